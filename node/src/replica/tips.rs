//! Keeps the own chain as it ends at each height from the last committed one on: the next block is made on its tip, a
//! truncation goes back to an earlier end, and a leader's chain meets this one at one of them.
//!
//! Invariant: the ends have one height after the other, the tip's the greatest; the last committed one is never
//! forgotten.

use std::collections::VecDeque;
use std::sync::Arc;

use quipu_consensus::output::LogOperation;
use quipu_crypto::id::{BlockId, Height};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::rules::ChainTip;

use super::Replica;
use crate::protocol::block::ChainBlock;

/// The ends of the own chain.
#[derive(Debug)]
pub(super) struct Chain {
    /// Ascending.
    below: VecDeque<Arc<ChainTip>>,
    tip: Arc<ChainTip>,
}

impl Chain {
    /// Begins with the end of the committed chain.
    pub(super) fn new(base: Arc<ChainTip>) -> Self {
        Self {
            below: VecDeque::new(),
            tip: base,
        }
    }

    pub(super) fn tip(&self) -> &Arc<ChainTip> {
        &self.tip
    }

    /// The chain up to the last committed block.
    pub(super) fn settled_end(&self) -> &Arc<ChainTip> {
        self.below.front().unwrap_or(&self.tip)
    }

    /// The chain up to this block, where it stands in what is not settled.
    pub(super) fn at(&self, id: BlockId) -> Option<&Arc<ChainTip>> {
        let first = self.settled_end().header().height;
        let place = usize::try_from(id.height.get().checked_sub(first.get())?).ok()?;
        let end = self.below.get(place).unwrap_or(&self.tip);
        (end.id() == id).then_some(end)
    }

    pub(super) fn appended(&mut self, tip: Arc<ChainTip>) {
        let below = std::mem::replace(&mut self.tip, tip);
        self.below.push_back(below);
    }

    /// The blocks from `from` on are gone.
    pub(super) fn truncated(&mut self, from: Height) {
        while self.tip.header().height >= from
            && let Some(below) = self.below.pop_back()
        {
            self.tip = below;
        }
    }

    /// What is committed at `height` is never cut.
    pub(super) fn settled(&mut self, height: Height) {
        while self.below.front().is_some_and(|end| end.header().height < height) {
            self.below.pop_front();
        }
    }
}

impl Replica {
    /// Moves the chain along with what the engine appends; answers with the last certificate in that.
    pub(super) fn note_operations(&mut self, operations: &[LogOperation<ChainBlock>]) -> Option<Certificate> {
        let mut certificate = None;
        for operation in operations {
            match operation {
                LogOperation::Truncate { from } => {
                    self.leading.truncated(*from);
                    self.certifying.truncated();
                    self.chain.truncated(*from);
                }
                LogOperation::Append(blocks) => {
                    for block in blocks {
                        if let Some(tip) = block.tip() {
                            self.chain.appended(Arc::clone(tip));
                        }
                        certificate = block.block().body().certificate.as_ref().or(certificate);
                        if !block.block().transactions().is_empty() {
                            self.leading.transactions_at(block.block().header().height);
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
