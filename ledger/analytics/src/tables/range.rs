//! The ranges of heights into which the tables are cut, and the names of their files.

use std::path::PathBuf;

use quipu_archive::{SegmentLength, SegmentName};
use quipu_crypto::id::Height;

/// The number of heights in one file of a table.
pub const RANGE_BLOCKS: u64 = SegmentLength::DEFAULT.get();

/// The heights of a full segment of the default length. Its files are named after the whole range even while the chain
/// ends inside it, so that one rename replaces a short file and no reader sees a row twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HeightRange(SegmentName);

impl HeightRange {
    pub(super) const fn of(height: Height) -> Self {
        Self(SegmentLength::DEFAULT.segment_of(height))
    }

    pub(super) const fn first(self) -> Height {
        self.0.first
    }

    pub(super) const fn last(self) -> Height {
        self.0.last
    }

    /// This range and all before it, newest first.
    pub(super) fn and_earlier(self) -> impl Iterator<Item = Self> {
        std::iter::successors(Some(self), |range| range.first().previous().map(Self::of))
    }

    pub(super) fn file_name(self) -> PathBuf {
        PathBuf::from(self.0.to_string()).with_extension("parquet")
    }

    /// The inverse of [`Self::file_name`].
    pub(super) fn parse(name: &str) -> Option<Self> {
        let range = Self::of(Height(name.split_once('-')?.0.parse().ok()?));
        (range.file_name().as_os_str() == name).then_some(range)
    }
}
