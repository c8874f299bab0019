//! What holds of the engine's state after every step, whatever its peers send. If one of these is broken, the engine
//! halts before it writes or sends anything that came of the step.

use super::{Bft, BftBlock, BftRules};

impl<B: BftBlock, R: BftRules> Bft<B, R> {
    /// States the first invariant that does not hold.
    pub(super) fn broken_invariant(&self) -> Option<&'static str> {
        let term = self.vote.term;
        let tip = self.log.tip();
        let lock = self.lock.block;
        let leads = self.leadership.is_some();
        let invariants = [
            (self.has(self.commit), "the commit point is in the log"),
            (
                self.has(lock) && lock.height >= self.commit.height,
                "the lock is in the log, and not below the commit point",
            ),
            (self.certified.block.height <= self.commit.height, "the newest commit certificate is applied"),
            (self.membership.height() <= tip.height, "the newest membership is in the log"),
            (tip.term <= term && self.signed.term <= term, "no block of a later term is stored or signed"),
            (self.pending.blocks.last().is_none_or(|last| last.id().term == term), "proposals are of the current term"),
            (!leads || self.vote.voted_for == Some(self.slot), "a leader has voted for itself"),
            (!leads || self.may_sign(), "a leader may sign"),
            (self.may_sign() || self.signatures.is_empty(), "a node that may not sign has no signature to send"),
            (self.reads.has_round_if_needed(), "a waiting read has a round to wait for"),
            (self.peers.values().all(|peer| peer.download.is_within_limit()), "a download's buffer is bounded"),
        ];
        invariants.into_iter().find_map(|(holds, invariant)| (!holds).then_some(invariant))
    }
}
