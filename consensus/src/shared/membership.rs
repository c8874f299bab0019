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
//!
//! Rule numbers such as M-5 refer to `docs/consensus.md`.

use quipu_crypto::id::{Height, Slot};

use super::safety::Rules;
use super::state::SharedCore;
use crate::block::{Block, Configuration};
use crate::engine::AllowedChange;

/// The last committed configuration and the uncommitted ones after it.
#[derive(Clone, Debug)]
pub(crate) struct MembershipTracker {
    committed: (Height, Configuration),
    uncommitted: Vec<(Height, Configuration)>,
    /// The height of the committed block that removed this node.
    retired: Option<Height>,
}

impl MembershipTracker {
    pub(crate) fn new((height, configuration): (Height, Configuration), retired: Option<Height>) -> Self {
        Self { committed: (height, configuration), uncommitted: Vec::new(), retired }
    }

    /// Applies the configuration in a newly appended block, if it has one.
    pub(crate) fn on_append<B: Block>(&mut self, block: &B) {
        if let Some(configuration) = block.configuration() {
            self.uncommitted.push((block.id().height, configuration));
        }
    }

    /// Reverts the configurations of the truncated blocks, at `from` and above.
    pub(crate) fn on_truncate(&mut self, from: Height) {
        self.uncommitted.retain(|(height, _)| *height < from);
    }

    /// Marks the configurations at or below `height` as committed. `own_slot` is this node's slot.
    pub(crate) fn on_commit(&mut self, height: Height, own_slot: Slot) {
        while self.uncommitted.first().is_some_and(|(first, _)| *first <= height) {
            let next = self.uncommitted.remove(0);
            // Absence alone is not a removal: a new node also commits the configurations from before it joined.
            if next.1.contains(own_slot) {
                self.retired = None;
            } else if self.committed.1.contains(own_slot) {
                self.retired = Some(next.0);
            }
            self.committed = next;
        }
    }

    /// The height of the committed membership block that removed this node.
    pub(crate) fn retired(&self) -> Option<Height> {
        self.retired
    }

    /// Whether the configuration in effect is committed.
    pub(crate) fn is_committed(&self) -> bool {
        self.uncommitted.is_empty()
    }

    fn last(&self) -> &(Height, Configuration) {
        self.uncommitted.last().unwrap_or(&self.committed)
    }

    /// The configuration in effect at `height` with the height of its block, or `None` if it precedes the last
    /// committed one.
    pub(crate) fn at(&self, height: Height) -> Option<&(Height, Configuration)> {
        let all = self.uncommitted.iter().rev().chain([&self.committed]);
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
    pub(crate) fn is_voter(&self, slot: Slot) -> bool {
        self.configuration().is_voter(slot)
    }

    /// Whether `slot` is a voter in the last committed configuration or in a later one.
    pub(crate) fn may_still_vote(&self, slot: Slot) -> bool {
        let mut all = self.uncommitted.iter().chain([&self.committed]);
        all.any(|(_, configuration)| configuration.is_voter(slot))
    }

    /// All incoming and outgoing voters except `own_slot`.
    pub(crate) fn other_voters(&self, own_slot: Slot) -> Vec<Slot> {
        let Configuration { voters, outgoing, .. } = self.configuration();
        voters.union(outgoing).copied().filter(|slot| *slot != own_slot).collect()
    }

    /// All voters and learners except `own_slot`.
    pub(crate) fn peers(&self, own_slot: Slot) -> Vec<Slot> {
        let mut peers = self.other_voters(own_slot);
        peers.extend(self.configuration().learners.iter().copied().filter(|slot| *slot != own_slot));
        // In a joint configuration, an outgoing voter can also be a learner.
        peers.sort_unstable();
        peers.dedup();
        peers
    }

    /// Whether `next` is a valid next configuration for the given kind of change.
    pub(crate) fn is_valid_change(&self, change: AllowedChange, next: &Configuration) -> bool {
        let current = self.configuration();
        match change {
            AllowedChange::None => false,
            AllowedChange::Joint => {
                let disjoint = next.voters.is_disjoint(&next.learners);
                disjoint && !next.voters.is_empty() && next.outgoing == current.voters
            }
            AllowedChange::Final => {
                !next.is_joint() && next.voters == current.voters && next.learners == current.learners
            }
        }
    }
}

impl<B: Block, R: Rules> SharedCore<B, R> {
    /// The kind of membership block that this leader may propose now.
    pub(super) fn allowed_change(&self) -> AllowedChange {
        let joint = self.membership.configuration().is_joint();
        let committed = self.membership.is_committed();
        let pending = joint || !committed;
        if self.rules.ends_change(joint, committed) {
            AllowedChange::Final
        } else if self.rules.begins_change(self.commit.term, self.vote.term, pending) {
            AllowedChange::Joint
        } else {
            AllowedChange::None
        }
    }
}
