//! The contents of a simulated host's disk: blocks, their headers and the engine's other records.
//!
//! A read returns a block only if it matches the header at that height and its own hash.
//!
//! Rule numbers such as D-4 refer to `docs/consensus.md`.

use std::collections::BTreeMap;

use quipu_crypto::id::{BlockId, Height, Slot, Term};

use super::block::SimulatedBlock;
use super::process::{ChainLink, DiskFault};
use crate::block::Configuration;
use crate::input::{FetchId, Input};
use crate::message::Watermark;
use crate::output::{LogOperation, VoteRecord};

/// A request from the engine to load blocks from the store.
#[derive(Clone, Copy, Debug)]
pub(super) struct SimFetchRequest {
    pub(super) fetch: FetchId,
    pub(super) first: Height,
    pub(super) last: Height,
    pub(super) max_bytes: u64,
}

/// The contents of an `EngineHost`'s disk.
#[derive(Clone, Debug)]
pub struct EngineDisk {
    /// The last recorded start number.
    pub(super) starts: u64,
    pub(super) recovering: Option<BlockId>,
    pub(super) vote: VoteRecord,
    /// The block contents, which faults may corrupt.
    pub(super) blocks: Vec<SimulatedBlock>,
    /// The height that currently fails to read, if any.
    unreadable: Option<Height>,
    /// The header records, which identify the correct block at each height.
    pub(super) links: Vec<ChainLink>,
    pub(super) commit_hint: Height,
    pub(super) peer_watermarks: BTreeMap<Slot, Watermark>,
    pub(super) watermark: Option<Watermark>,
    pub(super) signed: Option<(Term, BlockId)>,
}

impl EngineDisk {
    /// A new disk that has only block 0.
    pub(super) fn blank() -> Self {
        let genesis = SimulatedBlock::genesis();
        Self {
            starts: 0,
            recovering: None,
            vote: VoteRecord::default(),
            links: vec![to_link(&genesis)],
            blocks: vec![genesis],
            unreadable: None,
            commit_hint: Height::ZERO,
            peer_watermarks: BTreeMap::new(),
            watermark: None,
            signed: None,
        }
    }

    /// Applies the operations of one write.
    pub(super) fn write(&mut self, write: &[LogOperation<SimulatedBlock>]) {
        for operation in write {
            match operation {
                LogOperation::SetVote(record) => self.vote = *record,
                LogOperation::Truncate { from } => self.truncate(*from),
                LogOperation::Append(blocks) => {
                    self.links.extend(blocks.iter().map(to_link));
                    self.blocks.extend(blocks.iter().cloned());
                }
                LogOperation::CommitHint(height) => self.commit_hint = *height,
                LogOperation::Remember { peer, promise: watermark } => {
                    self.peer_watermarks.insert(*peer, *watermark);
                }
                LogOperation::Watermark(watermark) => self.watermark = Some(*watermark),
                LogOperation::Start(number) => self.starts = *number,
                LogOperation::Recover(target) => self.recovering = *target,
                LogOperation::Signed { view, block } => self.signed = Some((*view, *block)),
                LogOperation::Restore(block) => {
                    // A rewritten block goes to a different location on the disk.
                    self.unreadable = self.unreadable.filter(|at| *at != block.id.height);
                    if let Some(stored) = self.blocks.get_mut(height_index(block.id.height)) {
                        *stored = block.clone();
                    }
                }
            }
        }
    }

    /// Applies a disk fault at height `at`, and returns whether it had any effect.
    pub(super) fn inject_fault(&mut self, damage: DiskFault, at: Height) -> bool {
        match damage {
            DiskFault::Readable => return self.unreadable.take().is_some(),
            _ if at == Height::ZERO || at > self.tip() => return false,
            DiskFault::Rot => {
                if let Some(block) = self.blocks.get_mut(height_index(at)) {
                    block.payload ^= 1 << 40;
                }
            }
            DiskFault::Unreadable => self.unreadable = Some(at),
            DiskFault::Misdirected => {
                let other = at.previous().and_then(|below| self.blocks.get(height_index(below)).cloned());
                if let (Some(other), Some(block)) = (other, self.blocks.get_mut(height_index(at))) {
                    *block = other;
                }
            }
            DiskFault::LostTail => self.lose_tail(at),
            DiskFault::LostTailAndOldWatermark => {
                let first = self.links.get(height_index(at)).map_or(BlockId::default(), |link| link.id);
                self.watermark = self.watermark.map(|watermark| Watermark {
                    vote: first.term,
                    accepted: first,
                    accepted_in: first.term,
                    ..watermark
                });
                self.lose_tail(at);
            }
            DiskFault::LostTailAndWatermark => {
                self.watermark = None;
                self.lose_tail(at);
            }
        }
        true
    }

    /// The block at `height`, or `None` if it is missing, corrupt or unreadable.
    pub(super) fn read(&self, height: Height) -> Option<&SimulatedBlock> {
        let link = self.links.get(height_index(height))?;
        let block = self.blocks.get(height_index(height))?;
        (block.id == link.id && block.has_valid_hash() && self.unreadable != Some(height)).then_some(block)
    }

    /// The configuration of the block at `height`, if that is a membership block.
    pub(super) fn configuration(&self, height: Height) -> Option<&Configuration> {
        self.links.get(height_index(height))?.configuration.as_ref()
    }

    pub(super) fn tip(&self) -> Height {
        self.links.last().map_or(Height::ZERO, |link| link.id.height)
    }

    /// Truncates an unreadable tail from `from` on, and records the old tip as the target of a recovery. Those blocks
    /// were durable, and the watermark may be too old to reveal their loss (D-4).
    pub(super) fn truncate_corrupt_tail(&mut self, from: Height) {
        let lost = self.links.last().map(|link| link.id).filter(|id| id.height >= from);
        let targets = self.recovering.into_iter().chain(lost);
        self.recovering = targets.max_by_key(|id| (id.term, id.height));
        self.truncate(from);
    }

    pub(super) fn truncate(&mut self, from: Height) {
        self.blocks.truncate(height_index(from));
        self.links.truncate(height_index(from));
    }

    fn lose_tail(&mut self, from: Height) {
        self.truncate(from);
        self.commit_hint = self.commit_hint.min(self.tip());
    }

    /// Loads blocks for the engine. Stops at the first corrupt block and reports it.
    pub(super) fn serve_fetch(&self, request: SimFetchRequest, inputs: &mut Vec<Input<SimulatedBlock>>) {
        let parent = request.first.previous().and_then(|height| self.links.get(height_index(height)));
        let mut blocks: Vec<SimulatedBlock> = Vec::new();
        let mut bytes = 0_u64;
        let mut height = request.first;
        while height <= request.last && height <= self.tip() {
            let Some(block) = self.read(height) else {
                inputs.extend(self.corruption_report(height));
                break;
            };
            bytes = bytes.saturating_add(block.size);
            if bytes > request.max_bytes && !blocks.is_empty() {
                break;
            }
            blocks.push(block.clone());
            height = height.next();
        }
        inputs.push(Input::Loaded {
            fetch: request.fetch,
            previous: parent.map_or(BlockId::default(), |link| link.id),
            blocks,
        });
    }

    /// The input that reports the block at `height` as corrupt.
    pub(super) fn corruption_report(&self, height: Height) -> Option<Input<SimulatedBlock>> {
        let link = self.links.get(height_index(height))?;
        Some(Input::Damaged { height, hash: link.id.hash })
    }
}

fn to_link(block: &SimulatedBlock) -> ChainLink {
    ChainLink {
        id: block.id,
        previous: block.previous,
        requests: (block.payload != 0).then_some(block.payload).into_iter().collect(),
        configuration: block.configuration.clone(),
    }
}

/// The index of `height` in a list that starts with block 0.
pub(super) fn height_index(height: Height) -> usize {
    usize::try_from(height.get()).unwrap_or(usize::MAX)
}
