//! The length of an archive's segments, and their file names.

use std::fmt;
use std::str::FromStr;

use quipu_crypto::id::Height;
use serde::{Deserialize, Serialize};

/// The end of the name of every segment.
pub(crate) const EXTENSION: &str = ".qseg";

/// The number of blocks in a full segment. It is a power of two, so a segment is a subtree of every later `chain_root`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentLength(u64);

impl SegmentLength {
    /// The default and the maximum. With blocks of 1 MiB, a segment has 1 GiB.
    pub const DEFAULT: Self = Self(1024);

    /// Checks a length.
    ///
    /// # Errors
    /// A message for the user, unless `blocks` is a power of two up to 1,024.
    pub fn new(blocks: u64) -> Result<Self, String> {
        if blocks.is_power_of_two() && blocks <= Self::DEFAULT.0 {
            return Ok(Self(blocks));
        }
        Err(format!("a segment has 1, 2, 4, ... or 1024 blocks, not {blocks}"))
    }

    /// The number of blocks.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }

    /// The full segment that contains the block at `height`.
    #[must_use]
    pub const fn segment_of(self, height: Height) -> SegmentName {
        let mask = self.0.saturating_sub(1);
        SegmentName { first: Height(height.get() & !mask), last: Height(height.get() | mask) }
    }
}

impl fmt::Display for SegmentLength {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for SegmentLength {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::new(text.parse().map_err(|_| "expected a number of blocks".to_owned())?)
    }
}

/// The range of a segment. It is displayed as the segment's file name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SegmentName {
    /// The height of the first block.
    pub first: Height,
    /// The height of the last block.
    pub last: Height,
}

impl SegmentName {
    /// Parses a file name. Returns `None` unless a segment of an archive with this `length` can have it.
    #[must_use]
    pub fn parse(text: &str, length: SegmentLength) -> Option<Self> {
        let (first, last) = text.strip_suffix(EXTENSION)?.split_once('-')?;
        let first = Height(first.parse().ok()?);
        let last = Height(last.parse().ok()?);
        let name = Self { first, last };
        (name.fits(length) && name.to_string() == text).then_some(name)
    }

    /// Whether a segment of an archive with this `length` can have this range.
    #[must_use]
    pub fn fits(self, length: SegmentLength) -> bool {
        length.segment_of(self.last).first == self.first && self.last < Height::MAX
    }

    /// The start of the names of all segments with the same first block.
    #[must_use]
    pub fn prefix(self) -> String {
        format!("{:012}-", self.first.get())
    }

    /// The number of blocks.
    #[must_use]
    pub const fn blocks(self) -> u64 {
        self.last.since(self.first).saturating_add(1)
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:012}{EXTENSION}", self.prefix(), self.last.get())
    }
}
