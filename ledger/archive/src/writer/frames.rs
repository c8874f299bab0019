//! The frames of a segment, produced again while it is uploaded, so that the writer needs no disk space.

use std::io::{self, Cursor, Read};
use std::slice;

use quipu_crypto::id::Height;
use quipu_ledger::recorded::{ChainContext, RecordedBlock};

use super::draft::DraftBlock;
use crate::archive::Archive;
use crate::error::ArchiveError;
use crate::reader::SegmentReader;
use crate::segment::{format, to_u64};

/// Reads a block of the caller's chain.
pub(super) type ReadBlock = dyn Fn(Height) -> io::Result<RecordedBlock> + Send + Sync;

/// Streams the frames of `blocks`. Each is checked against the checksum that it had when it was pushed.
pub(super) struct Frames<'w> {
    read_block: &'w ReadBlock,
    archive: &'w Archive,
    /// The last block that the archive has.
    stored: Option<Height>,
    blocks: slice::Iter<'w, DraftBlock>,
    /// The short segment that is being replaced, once a frame was needed from it.
    replaced: Option<SegmentReader>,
    current: Cursor<Vec<u8>>,
}

impl<'w> Frames<'w> {
    pub(super) fn new(
        read_block: &'w ReadBlock,
        archive: &'w Archive,
        stored: Option<Height>,
        blocks: &'w [DraftBlock],
    ) -> Self {
        Self { read_block, archive, stored, blocks: blocks.iter(), replaced: None, current: Cursor::default() }
    }

    /// Compresses the caller's block again. A block that is archived already may have been pruned, or been compressed
    /// differently by another writer, and then its frame comes from the archive.
    fn frame(&mut self, block: &DraftBlock) -> io::Result<Vec<u8>> {
        let height = block.context.height();
        let check = |frame: Vec<u8>| {
            let is_same = format::checksum(&frame) == block.frame.checksum;
            (is_same.then_some(frame)).ok_or_else(|| io::Error::other("its bytes have changed"))
        };
        let own = (self.read_block)(height).and_then(|recorded| check(format::encode_frame(&recorded)?.0));
        let frame = match own {
            Err(_) if Some(height) <= self.stored => {
                self.stored_frame(height).map_err(io::Error::other).and_then(check)
            }
            own => own,
        };
        frame.map_err(|error| io::Error::other(format!("cannot read block {height} again for the upload: {error}")))
    }

    fn stored_frame(&mut self, height: Height) -> Result<Vec<u8>, ArchiveError> {
        let reader = match &mut self.replaced {
            Some(reader) => reader,
            unopened => unopened.insert(SegmentReader::new(self.archive.segment(height)?)?),
        };
        while reader.context().map(ChainContext::height) < Some(height) && reader.next_block()?.is_some() {}
        Ok(reader.last_frame().unwrap_or_default().to_vec())
    }
}

impl Read for Frames<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // No frame is empty.
        if self.current.position() >= to_u64(self.current.get_ref().len())
            && let Some(block) = self.blocks.next()
        {
            self.current = Cursor::new(self.frame(block)?);
        }
        self.current.read(buffer)
    }
}
