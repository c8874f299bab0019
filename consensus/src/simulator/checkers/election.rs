//! Checks of elections.
//!
//! - Each term has at most one leader, elected by a quorum. The votes name the parent of its opening block, and a
//!   promise is no vote (I1).
//! - A leader has every block that was committed (I3) or certified (I16) in an earlier term.
//! - A node stores at most one vote per term (I8).

use quipu_crypto::id::Slot;

use super::{InvariantResult, Oracle, SimNodeView, contains_block, violation};
use crate::engine::EngineStatus;
use crate::output::VoteRecord;
use crate::quorum;
use crate::simulator::ballots::ElectionMessage;

impl Oracle {
    /// Records what a message from `voter` means for an election. The caller also passes it to [`Self::on_send`].
    pub fn on_election_message(&mut self, voter: Slot, message: ElectionMessage) {
        match message {
            ElectionMessage::Vote(term, tip) => _ = self.voted_tips.entry((voter, term)).or_default().insert(tip),
            ElectionMessage::Promise(term) => _ = self.voted_tips.entry((voter, term)).or_default(),
            ElectionMessage::Takeover(_) => {}
        }
    }

    /// I8: the stored term never decreases, and the stored vote of a term never changes.
    pub(super) fn check_stored_vote(&mut self, node: SimNodeView<'_>) -> InvariantResult {
        let history = self.nodes.entry(node.slot).or_default();
        let before = std::mem::replace(&mut history.vote, node.vote);
        let changed = before.term == node.vote.term && before.voted_for.is_some() && before != node.vote;
        if node.vote.term < before.term || changed {
            return violation("I8", format!("{}: vote record {before:?} became {:?}", node.slot, node.vote));
        }
        Ok(())
    }

    /// Checks I1, I3 and I16 when a node first appears as the leader of a term.
    pub(super) fn check_election_safety(&mut self, node: SimNodeView<'_>, status: &EngineStatus) -> InvariantResult {
        let history = self.nodes.entry(node.slot).or_default();
        if history.leader_term == Some(status.term) {
            return Ok(());
        }
        history.leader_term = Some(status.term);
        history.compared = 0;
        let first = *self.leaders.entry(status.term).or_insert(node.slot);
        if first != node.slot {
            return violation("I1", format!("{first} and {} both lead term {}", node.slot, status.term));
        }
        let own_vote = VoteRecord { term: status.term, voted_for: Some(node.slot) };
        // The host may already have proposed blocks in the new term.
        let elected_with = node.chain.iter().map(|link| link.id).rfind(|id| id.term < status.term);
        let voted = |slot| {
            let tips = self.voted_tips.get(&(slot, status.term));
            let names_log = tips.is_none_or(|tips| elected_with.is_some_and(|tip| tips.contains(&tip)));
            let sent = names_log && self.votes.get(&(slot, status.term)) == Some(&node.slot);
            sent || (slot == node.slot && node.vote == own_vote)
        };
        if !quorum::is_quorum(self.configuration_at(node, status.tip.height), voted) {
            let detail = format!("{} leads term {} without a quorum's votes for its log", node.slot, status.term);
            return violation("I1", detail);
        }
        self.check_leader_completeness(node, status)?;
        let mut certified = self.signatures.certified.iter().filter(|id| id.term < status.term);
        if let Some(lost) = certified.find(|id| !contains_block(node.chain, **id)) {
            return violation("I16", format!("{} leads without {lost}, which is certified", node.slot));
        }
        Ok(())
    }

    /// I3, checked on every step: delayed acknowledgements can let an earlier leader commit after this one was elected.
    pub(super) fn check_leader_completeness(
        &mut self,
        node: SimNodeView<'_>,
        status: &EngineStatus,
    ) -> InvariantResult {
        let history = self.nodes.entry(node.slot).or_default();
        let compared = std::mem::replace(&mut history.compared, self.committed.len());
        let since = self.committed.get(compared..).unwrap_or_default();
        let before = since.iter().rev().find(|(_, term)| *term < status.term);
        if let Some((link, term)) = before.filter(|(link, _)| !contains_block(node.chain, link.id)) {
            return violation(
                "I3",
                format!("{} leads term {} without {}, committed in term {term}", node.slot, status.term, link.id),
            );
        }
        Ok(())
    }
}
