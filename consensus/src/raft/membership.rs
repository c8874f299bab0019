//! Tracking of the configuration in effect, and of which membership block may come next.
//!
//! A configuration takes effect when its block is appended, and reverts if that block is truncated (Raft thesis,
//! section 4.1; M-5, M-9).
//!
//! Invariants:
//! - The configurations ascend in height, and the last is in effect. At most one is uncommitted (I11).
//! - Every change passes through a joint configuration, so quorums of consecutive configurations intersect (I12). The
//!   only exception is a forced recovery, which the host performs offline.
//!
//! The host decides who may be a member, and checks that a joint block is certified.

use quipu_crypto::id::{Height, Slot};

use super::safety::Rules;
use super::state::Raft;
use crate::block::{Block, Configuration};
use crate::engine::Change;

/// The last committed configuration and the uncommitted ones after it.
#[derive(Clone, Debug)]
pub(crate) struct Membership {
    first: (Height, Configuration),
    later: Vec<(Height, Configuration)>,
    /// The height of the committed block that removed this node.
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

    /// Applies the configuration in a newly appended block, if it has one.
    pub(crate) fn appended<B: Block>(&mut self, block: &B) {
        if let Some(configuration) = block.configuration() {
            self.later.push((block.id().height, configuration));
        }
    }

    /// Reverts the configurations of the truncated blocks, at `from` and above.
    pub(crate) fn truncated(&mut self, from: Height) {
        self.later.retain(|(height, _)| *height < from);
    }

    /// Marks the configurations at or below `height` as committed. `own` is this node's slot.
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

    /// The height of the committed membership block that removed this node.
    pub(crate) fn retired(&self) -> Option<Height> {
        self.retired
    }

    /// Whether the configuration in effect is committed.
    pub(crate) fn is_settled(&self) -> bool {
        self.later.is_empty()
    }

    fn last(&self) -> &(Height, Configuration) {
        self.later.last().unwrap_or(&self.first)
    }

    /// The configuration in effect at `height` with the height of its block, or `None` if it precedes the last
    /// committed one.
    pub(crate) fn at(&self, height: Height) -> Option<&(Height, Configuration)> {
        let all = self.later.iter().rev().chain([&self.first]);
        all.into_iter().find(|(from, _)| *from <= height)
    }

    /// The height of the membership block in effect.
    pub(crate) fn height(&self) -> Height {
        self.last().0
    }

    /// The configuration in effect.
    pub(crate) fn configuration(&self) -> &Configuration {
        &self.last().1
    }

    /// Whether `slot` is a voter in the configuration in effect.
    pub(crate) fn votes(&self, slot: Slot) -> bool {
        self.configuration().votes(slot)
    }

    /// Whether `slot` is a voter in the last committed configuration or in a later one.
    pub(crate) fn may_still_vote(&self, slot: Slot) -> bool {
        let mut all = self.later.iter().chain([&self.first]);
        all.any(|(_, configuration)| configuration.votes(slot))
    }

    /// All incoming and outgoing voters except `own`.
    pub(crate) fn other_voters(&self, own: Slot) -> Vec<Slot> {
        let Configuration { voters, outgoing, .. } = self.configuration();
        voters.union(outgoing).copied().filter(|slot| *slot != own).collect()
    }

    /// All voters and learners except `own`.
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
    /// The kind of membership block that this leader may propose now.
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

    /// Whether `next` is a valid next configuration for the given kind of change.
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
