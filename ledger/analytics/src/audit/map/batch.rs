//! Divides a segment into batches of blocks. Reading them and checking the chain rules needs the blocks in order.
//! Verifying the signatures of a batch and deriving its rows needs no other batch.

use quipu_archive::SegmentReader;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::recorded::{ChainContext, RecordedBlock};
use quipu_ledger::rules::BlockValidationError;
use quipu_ledger::rules::signatures::{self, SIGNATURE_BATCH_SIZE};
use serde_bytes::ByteBuf;

use super::{Ended, emit};
use crate::audit::ancestors::SegmentAncestors;
use crate::audit::finding::Finding;
use crate::audit::row::{BlockInput, Events};
use crate::audit::{Job, list};

/// A batch ends when its blocks have this fraction of [`Job::sort_bytes`], or enough signatures.
const BATCHES_PER_SORT_BUFFER: usize = 32;

/// Consecutive blocks of a segment.
pub(super) struct Batch<B> {
    pub(super) blocks: Vec<B>,
    /// What is wrong after these blocks, with the rows about the ancestors on which that finding rests.
    pub(super) ended: Option<(Ended, Events)>,
}

/// A block that obeys the chain rules. The signatures of its transactions have not been verified.
pub(super) struct LinkedBlock {
    recorded: RecordedBlock,
    before: Option<ChainContext>,
    after: ChainContext,
    events: Events,
}

/// A block that is valid if all earlier ones are.
pub(super) struct MappedBlock {
    pub(super) block: Block,
    pub(super) after: ChainContext,
    /// The digest of `after`.
    pub(super) digest: Hash,
    pub(super) events: Events,
    /// The key prefixes whose use the block depends on.
    pub(super) probes: Vec<ByteBuf>,
}

impl Batch<LinkedBlock> {
    /// Verifies the signatures, and derives the rows of the blocks before the first invalid one.
    pub(super) fn map(self, whole_values: bool) -> Batch<MappedBlock> {
        let Self { mut blocks, mut ended } = self;
        let checked = signatures::check(&Vec::from_iter(blocks.iter().map(|linked| linked.recorded.block())));
        if let Err(invalid) = checked {
            blocks.retain(|linked| linked.recorded.height() < invalid.height);
            let detail = format!("transaction {} ({}): {}", invalid.position, invalid.id, invalid.fault);
            let finding = Finding::at(invalid.height, invalid.fault.code(), detail);
            ended = Some((finding.into(), Events::default()));
        }
        let blocks = blocks.into_iter().map(|linked| linked.map(whole_values)).collect();
        Batch { blocks, ended }
    }
}

impl LinkedBlock {
    fn map(mut self, whole_values: bool) -> MappedBlock {
        let before = self.before.as_ref();
        let digest = self.after.digest();
        MappedBlock {
            probes: emit::block(&mut self.events, before, &self.recorded, &self.after, digest, whole_values),
            block: self.recorded.block().clone(),
            after: self.after,
            digest,
            events: self.events,
        }
    }

    /// Whether the context after the block has a copy of the policies, and does not share those of the one before.
    fn copies_policies(&self) -> bool {
        let before = self.before.as_ref();
        before.is_some_and(|before| !std::ptr::eq(before.governance(), self.after.governance()))
    }
}

/// The batches of a segment, up to its first fault.
pub(super) struct Batches<'b> {
    job: &'b Job,
    reader: &'b mut SegmentReader,
    ancestors: SegmentAncestors<'b>,
    /// The last block of the segment when it was listed.
    last: Height,
    is_finished: bool,
}

impl<'b> Batches<'b> {
    pub(super) fn new(job: &'b Job, reader: &'b mut SegmentReader, last: Height) -> Result<Self, Ended> {
        let mut ancestors = SegmentAncestors::new(job.archive()?);
        reader.context().iter().for_each(|start| ancestors.push(start));
        Ok(Self { job, reader, ancestors, last, is_finished: false })
    }

    /// Reads and checks the next block. If that fails, the block's rows so far stay in `events`.
    fn next_block(&mut self, events: &mut Events) -> Result<Option<LinkedBlock>, Ended> {
        let before = self.reader.context().cloned();
        let recorded = loop {
            match self.reader.next_block()? {
                // A longer segment has replaced the listed one. Its further blocks matter only for the seal.
                Some(recorded) if recorded.height() > self.last => {}
                Some(recorded) => break recorded,
                None => return Ok(None),
            }
        };
        self.check_rules(before.as_ref(), recorded.block(), events)?;
        let after = self.reader.context().expect("a block has been read").clone();
        self.ancestors.push(&after);
        Ok(Some(LinkedBlock { recorded, before, after, events: std::mem::take(events) }))
    }

    fn check_rules(&mut self, before: Option<&ChainContext>, block: &Block, events: &mut Events) -> Result<(), Ended> {
        let Some(before) = before else {
            let finding = list::check_genesis(self.job, block)?;
            return finding.map_or(Ok(()), |finding| Err(Finding::from(finding).into()));
        };
        let checked = before.tip().check_with_ancestors(block, &self.ancestors);
        for (height, hash) in self.ancestors.take_fetched()? {
            emit::input(events, height, &BlockInput::Fetched(hash));
        }
        let finding = |error: BlockValidationError| Finding::at(block.header().height, error.code(), error.to_string());
        Ok(checked.map(drop).map_err(finding)?)
    }
}

impl Iterator for Batches<'_> {
    type Item = Batch<LinkedBlock>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_finished {
            return None;
        }
        let max_bytes = self.job.sort_bytes.div_euclid(BATCHES_PER_SORT_BUFFER);
        let mut blocks = Vec::new();
        let mut events = Events::default();
        let mut bytes = 0_usize;
        let mut count = 0_usize;
        loop {
            let linked = match self.next_block(&mut events) {
                Ok(Some(linked)) => linked,
                end => {
                    self.is_finished = true;
                    let ended = end.err().map(|ended| (ended, events));
                    return Some(Batch { blocks, ended });
                }
            };
            bytes = bytes.saturating_add(linked.recorded.block().size());
            count = count.saturating_add(linked.recorded.outcomes().len());
            // The policies can be large, so a batch must not collect many copies.
            let is_full = linked.copies_policies() || bytes >= max_bytes || count >= SIGNATURE_BATCH_SIZE;
            blocks.push(linked);
            if is_full {
                return Some(Batch { blocks, ended: None });
            }
        }
    }
}
