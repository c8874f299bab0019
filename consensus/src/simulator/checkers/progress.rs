//! Checks of the leader's match index: the peer has acknowledged that block and has it on disk (I10).
//!
//! Rule numbers such as R-7 refer to `docs/consensus.md`.

use quipu_crypto::id::{Height, Slot, Term};

use super::{InvariantResult, Oracle, SimNodeView, contains_block, link_at, violation};
use crate::engine::EngineStatus;

impl Oracle {
    /// Records the leader's log, which acknowledgements are checked against. A leader only appends, so the record only
    /// grows.
    pub(super) fn record_leader_log(&mut self, node: SimNodeView<'_>, term: Term) {
        let log = self.leader_logs.entry(term).or_default();
        let added = node.chain.iter().skip(log.len()).map(|link| link.id);
        let is_first_record = log.is_empty();
        log.extend(added.take_while(|id| is_first_record || id.term == term));
    }

    /// Checks that the match index does not exceed what the peer acknowledged in this term (I10, R-7), and that the
    /// next index is above it.
    pub(super) fn check_match_acknowledged(&self, node: SimNodeView<'_>, status: &EngineStatus) -> InvariantResult {
        for (slot, peer) in &status.peers {
            let acknowledged = self.acknowledged_heights.get(&(*slot, status.term)).copied().unwrap_or(Height::ZERO);
            if peer.matched > acknowledged {
                let matched = peer.matched;
                return violation(
                    "I10",
                    format!(
                        "{} has match index {matched} for {slot}, which acknowledged only {acknowledged}",
                        node.slot
                    ),
                );
            }
            if peer.next <= peer.matched {
                return violation(
                    "R-14",
                    format!("{} has for {slot} next index {} and match index {}", node.slot, peer.next, peer.matched),
                );
            }
        }
        Ok(())
    }

    /// I10: the matched block is durable on the peer. A peer in a later term is skipped, because it may have truncated
    /// the block legitimately. So is a block lost to a disk fault, which the leader cannot know about.
    pub(super) fn check_match_durable<'a>(
        &self,
        node: SimNodeView<'a>,
        status: &EngineStatus,
        view_of: &dyn Fn(Slot) -> Option<SimNodeView<'a>>,
    ) -> InvariantResult {
        for (slot, peer) in &status.peers {
            let in_term =
                |other: &SimNodeView<'_>| other.vote.term <= status.term && !self.had_later_term(*slot, status.term);
            let Some(other) = view_of(*slot).filter(in_term) else {
                continue;
            };
            let Some(link) = link_at(node.chain, peer.matched) else {
                return violation(
                    "I10",
                    format!("{} matched {slot} at {}, beyond its own log", node.slot, peer.matched),
                );
            };
            if !contains_block(other.durable, link.id) && !self.has_lost_block(*slot, link.id) {
                return violation(
                    "I10",
                    format!("{} matched {slot} at {}, which is not durable there", node.slot, link.id),
                );
            }
        }
        Ok(())
    }
}
