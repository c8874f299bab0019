//! The ranges of heights into which the tables are cut, and the names of their files.

use quipu_crypto::id::Height;

/// The number of heights in one file of a table.
pub const RANGE_BLOCKS: u64 = 1024;

/// An aligned range of heights. Its files are named after the whole range even while the chain ends inside it, so that
/// one rename replaces a short file and no reader sees a row twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HeightRange(u64);

impl HeightRange {
    pub(super) const fn of(height: Height) -> Self {
        Self(height.get() / RANGE_BLOCKS)
    }

    pub(super) const fn first(self) -> Height {
        Height(self.0.saturating_mul(RANGE_BLOCKS))
    }

    pub(super) const fn last(self) -> Height {
        self.first().plus(RANGE_BLOCKS - 1)
    }

    /// This range and all before it, in order.
    pub(super) fn and_earlier(self) -> impl Iterator<Item = Self> {
        (0..=self.0).map(Self)
    }

    pub(super) fn file_name(self) -> String {
        format!("{:012}-{:012}.parquet", self.first().get(), self.last().get())
    }

    /// The inverse of [`Self::file_name`].
    pub(super) fn parse(name: &str) -> Option<Self> {
        let range = Self::of(Height(name.split_once('-')?.0.parse().ok()?));
        (range.file_name() == name).then_some(range)
    }
}
