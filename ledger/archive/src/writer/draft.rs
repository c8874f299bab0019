//! A segment that is being written: what its index needs of each block, and optionally its frames in a temporary file.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom, Write as _};

use quipu_crypto::id::Height;
use quipu_crypto::merkle;
use quipu_ledger::recorded::ChainContext;
use quipu_ledger::result::BlockResults;
use quipu_ledger::rules::chain_leaf;
use quipu_ledger::verify::AuditFinding;

use crate::name::SegmentName;
use crate::seal::{FollowingBlock, RecordedResults, Seal};
use crate::segment::format::{FrameEntry, Index};

pub(super) struct Draft {
    /// The range of the segment once it is full.
    pub(super) full: SegmentName,
    start: Option<ChainContext>,
    /// The frames, unless the writer can produce them again.
    pub(super) file: Option<File>,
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
    pub(super) const fn new(full: SegmentName, start: Option<ChainContext>, file: Option<File>) -> Self {
        let blocks = Vec::new();
        Self { full, start, file, blocks }
    }

    pub(super) fn push(&mut self, block: DraftBlock, frame: &[u8]) -> io::Result<()> {
        if let Some(file) = &mut self.file {
            file.seek(SeekFrom::End(0))?;
            file.write_all(frame)?;
        }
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
}
