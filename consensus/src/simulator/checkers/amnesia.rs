//! How the checks adapt when a disk loses synced writes.
//!
//! The oracle resets its record of that node's disk, but not of what the node sent. Its votes and acknowledgements
//! still bind it (I8, D-10), and committed blocks stay committed (I3, I4). A lost block still counts as stored, because
//! a leader may count an acknowledgement that was true when it was sent.
//!
//! The one exception is a node's vote for itself in an election that it did not win, if the disk has lost that term.
//! The campaign ended with its process and the vote helped no other node, so the oracle discards it. Only peers that
//! happened to record the campaign could remind the node of it.
//!
//! Rule numbers such as D-10 refer to `docs/consensus.md`.

use quipu_crypto::id::{BlockId, Slot, Term};

use super::{InvariantResult, Oracle, SimNodeView, contains_block};

impl Oracle {
    /// Records that a fault has changed the disk of `node`, which previously had the blocks `before`.
    ///
    /// # Errors
    /// A violation of I2 or I15 in the remaining log.
    pub fn on_disk_fault(&mut self, node: SimNodeView<'_>, before: &[BlockId]) -> InvariantResult {
        let history = self.nodes.entry(node.slot).or_default();
        history.term_before_loss = history.term_before_loss.max(history.vote.term);
        history.vote = node.vote;
        let lost = before.iter().filter(|id| !contains_block(node.durable, **id));
        history.lost.extend(lost);
        let leaders = &self.leaders;
        self.votes.retain(|(slot, term), voted_for| {
            let still_binding = *term <= node.vote.term || leaders.get(term) == Some(&node.slot);
            *slot != node.slot || *voted_for != node.slot || still_binding
        });
        self.after_write(node.slot, node.vote.term, node.durable)?;
        Ok(())
    }

    /// Whether `slot` had reached a term after `term` before its disk lost writes.
    pub(super) fn had_later_term(&self, slot: Slot, term: Term) -> bool {
        self.nodes.get(&slot).is_some_and(|history| history.term_before_loss > term)
    }

    /// Whether the disk of `slot` once had block `id` and lost it to a fault.
    pub(super) fn has_lost_block(&self, slot: Slot, id: BlockId) -> bool {
        self.nodes.get(&slot).is_some_and(|history| history.lost.contains(&id))
    }
}
