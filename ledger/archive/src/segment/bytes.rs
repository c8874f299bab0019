//! Checks of a segment's raw bytes against its index, for storage that has several copies and must choose a sound one.

use std::ops::Range;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::verify::FindingKind;

use super::Segment;
use super::format::{self, TITLE};
use crate::error::{ArchiveError, at_block, at_file};

/// The most bytes that a spot check reads, unless one frame is larger.
const SPOT_CHECK_BYTES: u64 = 256 * 1024;

impl Segment {
    /// The checksum of the index. Since the index has the checksum of every frame, it stands for the whole file.
    #[must_use]
    pub const fn index_checksum(&self) -> Hash {
        self.index_checksum
    }

    /// The end of the file: the index and the trailer.
    #[must_use]
    pub fn tail(&self) -> Vec<u8> {
        let tail = self.index.encode_with_trailer();
        tail.expect("the index was decoded from its canonical encoding, within the size limit")
    }

    /// Checks `bytes`, which were read as `range` of the file, against the title and the checksum of each frame that is
    /// entirely in that range.
    ///
    /// # Errors
    /// A finding about the first part that differs or is missing.
    pub fn check_bytes(&self, range: &Range<u64>, bytes: &[u8]) -> Result<(), ArchiveError> {
        if range.start == 0 && range.end >= super::to_u64(TITLE.len()) && !bytes.starts_with(TITLE) {
            let detail = "it does not start with the title of a segment";
            return Err(at_file(FindingKind::ChangedFile, self.name, detail).into());
        }
        let position = |offset: u64| usize::try_from(offset.checked_sub(range.start)?).ok();
        for (height, entry) in (self.name.first.get()..=self.name.last.get()).map(Height).zip(&self.index.frames) {
            let frame = self.frame_range(height)?;
            if frame.start < range.start || frame.end > range.end {
                continue;
            }
            let found = Option::zip(position(frame.start), position(frame.end));
            if found.and_then(|(start, end)| bytes.get(start..end)).map(format::checksum) != Some(entry.checksum) {
                let detail = format!("in {}, its bytes do not match their checksum", self.name);
                return Err(at_block(FindingKind::DamagedBlock, height, detail).into());
            }
        }
        Ok(())
    }

    /// Reads and checks the frames around the one that `random` selects: all of a small segment, and otherwise about
    /// 256 KiB.
    ///
    /// # Errors
    /// If those frames are damaged, or the storage fails.
    pub fn spot_check(&self, random: u64) -> Result<(), ArchiveError> {
        let selected = random.checked_rem(self.name.blocks()).unwrap_or(0);
        let frame = self.frame_range(self.name.first.plus(selected))?;
        let start = frame.start.min(self.end_of_frames().saturating_sub(SPOT_CHECK_BYTES));
        let end = start.saturating_add(SPOT_CHECK_BYTES).max(frame.end);
        let range = start..end.min(self.end_of_frames());
        self.check_bytes(&range, &self.read(range.clone())?)
    }
}
