//! Keeps which configuration is in force: a function of the chain, from the append of a membership block on, rolled
//! back when that block is cut (thesis 4.1, CCF; M-5, M-9). And says which membership block may follow.
//!
//! Invariants: never empty; heights ascend; the last one is in force; at most one is not committed (I11). A change goes
//! from one set of voters over both to the other, so quorums of neighbours always share a voter (I12). Only where the
//! host's chain goes on without its quorum, by the word of those who own the network, does one set follow the other.
//! Leaves who may be in it, and what a joint one must be certified by, to the host.

use quipu_crypto::id::{Height, Slot};

use super::safety::Rules;
use super::state::Raft;
use crate::block::{Block, Configuration};
use crate::engine::Change;

/// The configurations of the chain, from the one in force at what is committed.
#[derive(Clone, Debug)]
pub(crate) struct Membership {
    first: (Height, Configuration),
    later: Vec<(Height, Configuration)>,
    /// The committed block that removed this node.
    retired: Option<Height>,
}

impl Membership {
    pub(crate) fn new((height, configuration): (Height, Configuration), retired: Option<Height>) -> Self {
        Self {
            first: (height, configuration),
            later: Vec::new(),
            retired,
        }
    }

    /// A block was appended.
    pub(crate) fn appended<B: Block>(&mut self, block: &B) {
        if let Some(configuration) = block.configuration() {
            self.later.push((block.id().height, configuration));
        }
    }

    /// Blocks from `from` on were cut.
    pub(crate) fn truncated(&mut self, from: Height) {
        self.later.retain(|(height, _)| *height < from);
    }

    /// What lies at or below `height` cannot be rolled back any more; `own` is this node.
    pub(crate) fn settled(&mut self, height: Height, own: Slot) {
        while self.later.first().is_some_and(|(first, _)| *first <= height) {
            let next = self.later.remove(0);
            if next.1.names(own) {
                self.retired = None;
            } else if self.first.1.names(own) {
                self.retired = Some(next.0);
            }
            self.first = next;
        }
    }

    /// The committed membership block that removed this node.
    pub(crate) fn retired(&self) -> Option<Height> {
        self.retired
    }

    /// Whether the configuration in force is committed.
    pub(crate) fn is_settled(&self) -> bool {
        self.later.is_empty()
    }

    fn last(&self) -> &(Height, Configuration) {
        self.later.last().unwrap_or(&self.first)
    }

    /// The configuration in force at `height`, and the height of its block; `None` where that is forgotten.
    pub(crate) fn at(&self, height: Height) -> Option<&(Height, Configuration)> {
        let all = self.later.iter().rev().chain([&self.first]);
        all.into_iter().find(|(from, _)| *from <= height)
    }

    /// Height of the membership block in force.
    pub(crate) fn height(&self) -> Height {
        self.last().0
    }

    /// The configuration in force.
    pub(crate) fn configuration(&self) -> &Configuration {
        &self.last().1
    }

    /// Whether `slot` votes.
    pub(crate) fn votes(&self, slot: Slot) -> bool {
        self.configuration().votes(slot)
    }

    /// Whether `slot` votes in the last committed configuration or in one after it.
    pub(crate) fn may_still_vote(&self, slot: Slot) -> bool {
        let mut all = self.later.iter().chain([&self.first]);
        all.any(|(_, configuration)| configuration.votes(slot))
    }

    /// Everybody else who votes.
    pub(crate) fn other_voters(&self, own: Slot) -> Vec<Slot> {
        let Configuration { voters, outgoing, .. } = self.configuration();
        voters.union(outgoing).copied().filter(|slot| *slot != own).collect()
    }

    /// Everybody else who receives blocks.
    pub(crate) fn peers(&self, own: Slot) -> Vec<Slot> {
        let mut peers = self.other_voters(own);
        peers.extend(
            self.configuration()
                .learners
                .iter()
                .copied()
                .filter(|slot| *slot != own),
        );
        peers.sort_unstable();
        peers.dedup();
        peers
    }
}

impl<B: Block, R: Rules> Raft<B, R> {
    /// Which membership block this leader may propose.
    pub(super) fn change(&self) -> Change {
        let joint = self.membership.configuration().is_joint();
        let settled = self.membership.is_settled();
        let pending = joint || !settled;
        if self.rules.ends_change(joint, settled) {
            Change::Final
        } else if self.rules.begins_change(self.commit.term, self.vote.term, pending) {
            Change::Joint
        } else {
            Change::None
        }
    }

    /// Whether a membership block that makes `next` may stand where `change` may.
    pub(super) fn admits(&self, change: Change, next: &Configuration) -> bool {
        let now = self.membership.configuration();
        match change {
            Change::None => false,
            Change::Joint => {
                let apart = next.voters.is_disjoint(&next.learners);
                apart && !next.voters.is_empty() && next.outgoing == now.voters
            }
            Change::Final => !next.is_joint() && next.voters == now.voters && next.learners == now.learners,
        }
    }
}
