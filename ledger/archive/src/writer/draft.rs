//! A segment that is being written: its frames in a temporary file, and what its index needs of each block.

use std::fs::File;
use std::io::{self, Cursor, Read, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use quipu_crypto::id::Height;
use quipu_crypto::merkle;
use quipu_ledger::recorded::ChainContext;
use quipu_ledger::result::BlockResults;
use quipu_ledger::rules::chain_leaf;
use quipu_ledger::verify::AuditFinding;

use crate::name::SegmentName;
use crate::seal::{FollowingBlock, RecordedResults, Seal};
use crate::segment::format::{FrameEntry, Index, TITLE};
use crate::segment::to_u64;

pub(super) struct Draft {
    /// The range of the segment once it is full.
    pub(super) full: SegmentName,
    start: Option<ChainContext>,
    /// The title and the frames.
    file: File,
    pub(super) blocks: Vec<DraftBlock>,
}

pub(super) struct DraftBlock {
    /// The context after the block.
    pub(super) context: ChainContext,
    pub(super) results: BlockResults,
    pub(super) frame: FrameEntry,
}

impl DraftBlock {
    /// The block as the seal of an earlier segment has it.
    pub(super) fn to_following(&self) -> FollowingBlock {
        let header = self.context.tip().header();
        if header.membership == header.height {
            return FollowingBlock::Membership(self.context.membership_block().encode().into());
        }
        FollowingBlock::Header(Box::new(header.clone()), self.results)
    }
}

impl Draft {
    pub(super) fn new(full: SegmentName, start: Option<ChainContext>, scratch: &Path) -> io::Result<Self> {
        let mut file = tempfile::tempfile_in(scratch)?;
        file.write_all(TITLE)?;
        let blocks = Vec::new();
        Ok(Self {
            full,
            start,
            file,
            blocks,
        })
    }

    pub(super) fn push(&mut self, block: DraftBlock, frame: &[u8]) -> io::Result<()> {
        self.file.seek(SeekFrom::End(0))?;
        self.file.write_all(frame)?;
        self.blocks.push(block);
        Ok(())
    }

    /// The last block of the draft that a seal with the header at `certified` covers, if that commits to the results up
    /// to `executed`.
    pub(super) fn covered(&self, certified: Height, executed: Height) -> Option<Height> {
        let headers = self.blocks.iter().map(|block| block.context.tip().header());
        let covered = headers.take_while(|header| {
            header.height <= certified && (header.height <= executed || !header.has_transactions())
        });
        covered.last().map(|header| header.height)
    }

    /// Checks `seal` for the blocks up to `last`, and builds their index.
    pub(super) fn index(&self, last: Height, seal: Seal) -> Result<Index, AuditFinding> {
        let blocks = || self.blocks.iter().take_while(|block| block.context.height() <= last);
        let mut results = RecordedResults::new(self.start.as_ref());
        blocks().try_for_each(|block| results.push(&block.context))?;
        let end = &blocks().last().expect("`last` is a block of the draft").context;
        seal.check(end, results)?;
        let leaves = blocks().map(|block| chain_leaf(&block.context.tip().id().hash));
        Ok(Index {
            network: end.tip().network(),
            first: self.full.first,
            identity: merkle::root(&leaves.collect::<Vec<_>>()),
            transactions: blocks().map(|block| block.results.count).sum(),
            time: end.tip().header().time,
            start: self.start.as_ref().map(|start| start.encode().into()),
            frames: blocks().map(|block| block.frame).collect(),
            seal,
        })
    }

    /// The bytes of the segment with `index`.
    pub(super) fn contents(&self, index: &Index) -> io::Result<impl Read> {
        let end = index.encode_with_trailer();
        let end = end.ok_or_else(|| io::Error::other("its index would be too large"))?;
        let frames: u64 = index.frames.iter().map(|frame| u64::from(frame.length)).sum();
        (&self.file).rewind()?;
        Ok((&self.file)
            .take(frames.saturating_add(to_u64(TITLE.len())))
            .chain(Cursor::new(end)))
    }
}
