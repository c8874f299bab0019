//! Checks of outgoing messages.
//!
//! - No message is sent before the writes that it depends on are durable (I20).
//! - A node sends at most one vote per term (I8).
//! - A follower acknowledges only blocks of its leader (I10).

use quipu_crypto::id::{BlockId, Slot, Term};

use super::{InvariantResult, Oracle, SimNodeView, contains_block, violation};
use crate::simulator::process::DurabilityClaim;

impl Oracle {
    /// Checks a message that `node` sends to `to` against the sender's disk.
    ///
    /// # Errors
    /// A violation of I8, I10, I16, I17 or I20.
    pub fn on_send(&mut self, node: SimNodeView<'_>, to: Slot, claim: DurabilityClaim) -> InvariantResult {
        let vote = node.vote;
        let is_durable = match claim {
            DurabilityClaim::Nothing => true,
            DurabilityClaim::Term(term) => vote.term >= term,
            DurabilityClaim::Started(term, start) => vote.term >= term && node.starts >= start,
            DurabilityClaim::Vote(term) => vote.term > term || (vote.term == term && vote.voted_for == Some(to)),
            DurabilityClaim::Candidacy(term) => {
                vote.term > term || (vote.term == term && vote.voted_for == Some(node.slot))
            }
            DurabilityClaim::Accepted(term, id) | DurabilityClaim::Signed(term, id) if vote.term == term => {
                contains_block(node.durable, id)
            }
            DurabilityClaim::Accepted(term, id) | DurabilityClaim::Signed(term, id) => {
                vote.term > term && self.had_block_in_term(node.slot, term, id)
            }
        };
        if !is_durable {
            return violation(
                "I20",
                format!("{} sent {to} {claim:?} before it was durable; its disk has {vote:?}", node.slot),
            );
        }
        if let DurabilityClaim::Accepted(term, id) = claim {
            self.check_ack(node.slot, to, term, id)?;
        }
        if let DurabilityClaim::Signed(view, id) = claim {
            self.on_signature(node, view, id)?;
        }
        if let DurabilityClaim::Vote(term) = claim {
            let first = *self.votes.entry((node.slot, term)).or_insert(to);
            if first != to {
                return violation("I8", format!("{} votes for {first} and {to} in term {term}", node.slot));
            }
        }
        if let DurabilityClaim::Candidacy(term) = claim {
            let first = *self.votes.entry((node.slot, term)).or_insert(node.slot);
            if first != node.slot {
                return violation("I8", format!("{} campaigns in term {term}, but voted for {first}", node.slot));
            }
        }
        Ok(())
    }

    /// Whether a node that is now in a later term had `id` in `term`. It may have truncated the block since, even under
    /// the same fsync as the append.
    ///
    /// Such a node may still send the acknowledgement. Its later term is durable, so all earlier writes completed too
    /// (P10). Every vote after the append compared logs with the block included (P8). If a leader was elected without
    /// the block, no quorum had it in `term`, so the acknowledgement cannot commit a truncated block.
    fn had_block_in_term(&self, slot: Slot, term: Term, id: BlockId) -> bool {
        let Some(history) = self.nodes.get(&slot) else {
            return false;
        };
        let index = usize::try_from(id.height.get()).unwrap_or(usize::MAX);
        let has_block =
            history.chain.get(index).is_some_and(|(block, appended_in)| *block == id && *appended_in <= term);
        let had_block = |(truncated, appended_in, truncated_in): &(BlockId, Term, Term)| {
            *truncated == id && *appended_in <= term && term < *truncated_in
        };
        has_block || history.truncated.iter().any(had_block)
    }

    /// I10: an acknowledgement goes only to the leader of its term, and only for a block of that leader's log.
    fn check_ack(&mut self, slot: Slot, to: Slot, term: Term, id: BlockId) -> InvariantResult {
        let index = usize::try_from(id.height.get()).unwrap_or(usize::MAX);
        let leader_has_block = self.leader_logs.get(&term).and_then(|chain| chain.get(index)) == Some(&id);
        if !leader_has_block || self.leaders.get(&term) != Some(&to) {
            return violation(
                "I10",
                format!("{slot} acknowledged {id} to {to}, which did not lead term {term} with that block"),
            );
        }
        let highest = self.acknowledged_heights.entry((slot, term)).or_default();
        *highest = id.height.max(*highest);
        Ok(())
    }
}
