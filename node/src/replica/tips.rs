//! The local chain's tip at every height from the last committed block upwards. New blocks extend the last tip, a
//! truncation returns to an earlier one, and a leader's chain matches the local chain at one of them.
//!
//! Invariants: the heights are consecutive. The tip of the last committed block is always retained.

use std::collections::VecDeque;
use std::sync::Arc;

use quipu_consensus::output::LogOperation;
use quipu_crypto::id::{BlockId, Height};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::rules::ChainTip;

use super::Replica;
use crate::protocol::block::ChainBlock;

/// The chain tips from the last committed block to the last appended block.
#[derive(Debug)]
pub(super) struct ChainTips {
    /// The tips below `tip`, in ascending order of height.
    below: VecDeque<Arc<ChainTip>>,
    tip: Arc<ChainTip>,
}

impl ChainTips {
    /// Starts from the tip of the committed chain.
    pub(super) fn new(base: Arc<ChainTip>) -> Self {
        Self { below: VecDeque::new(), tip: base }
    }

    pub(super) fn tip(&self) -> &Arc<ChainTip> {
        &self.tip
    }

    /// Returns the tip at the last committed block.
    pub(super) fn committed_tip(&self) -> &Arc<ChainTip> {
        self.below.front().unwrap_or(&self.tip)
    }

    /// Returns the tip at block `id`, if that block is in the local chain at or above the commit height.
    pub(super) fn at(&self, id: BlockId) -> Option<&Arc<ChainTip>> {
        self.at_height(id.height).filter(|tip| tip.id() == id)
    }

    /// Like [`Self::at`], by height.
    pub(super) fn at_height(&self, height: Height) -> Option<&Arc<ChainTip>> {
        let first = self.committed_tip().header().height;
        let index = usize::try_from(height.get().checked_sub(first.get())?).ok()?;
        // Every index past `below` yields the last tip, so the height must be compared afterwards.
        let tip = self.below.get(index).unwrap_or(&self.tip);
        (tip.id().height == height).then_some(tip)
    }

    pub(super) fn push(&mut self, tip: Arc<ChainTip>) {
        let below = std::mem::replace(&mut self.tip, tip);
        self.below.push_back(below);
    }

    /// Removes the tips at height `from` and above.
    pub(super) fn truncate(&mut self, from: Height) {
        while self.tip.header().height >= from
            && let Some(below) = self.below.pop_back()
        {
            self.tip = below;
        }
    }

    /// Discards the tips below the commit height `height`. Committed blocks are never truncated.
    pub(super) fn discard_below(&mut self, height: Height) {
        while self.below.front().is_some_and(|tip| tip.header().height < height) {
            self.below.pop_front();
        }
    }
}

impl Replica {
    /// Applies the engine's appends and truncations to the replica's state. Returns the last certificate in the
    /// appended blocks.
    pub(super) fn track_log_operations(&mut self, operations: &[LogOperation<ChainBlock>]) -> Option<Certificate> {
        let mut certificate = None;
        for operation in operations {
            match operation {
                LogOperation::Truncate { from } => {
                    self.proposer.on_truncate(*from);
                    self.certificates.on_truncate(*from);
                    self.chain.truncate(*from);
                    self.governance.on_truncate(*from);
                }
                LogOperation::Append(blocks) => {
                    for block in blocks {
                        if let Some(tip) = block.tip() {
                            self.chain.push(Arc::clone(tip));
                        }
                        self.governance.on_append(block);
                        certificate = block.block().body().certificate.as_ref().or(certificate);
                        if !block.block().transactions().is_empty() {
                            self.proposer.record_transactions_at(block.block().header().height);
                        }
                    }
                }
                LogOperation::SetVote(_)
                | LogOperation::CommitHint(_)
                | LogOperation::Remember { .. }
                | LogOperation::Watermark(_)
                | LogOperation::Start(_)
                | LogOperation::Recover(_)
                | LogOperation::Signed { .. }
                | LogOperation::Restore(_) => {}
            }
        }
        certificate.cloned()
    }
}
