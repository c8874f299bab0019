//! Removal of nodes from the membership, including the leader.
//!
//! The leader keeps replicating to a removed node until that node knows that its removal is committed, or stops
//! responding. Commits never wait for it.
//!
//! A leader that has removed itself proposes nothing and does not count towards a quorum. Once a quorum of the
//! remaining voters knows that the change is committed (M-7, CCF#5919), it sends `TimeoutNow` to an up-to-date voter
//! and steps down. If its last messages are lost, the remaining voters can still elect a leader (M-8).
//!
//! The host is responsible for notifying clients and stopping the process.
//!
//! Rule numbers such as M-7 refer to `docs/consensus.md`.

use std::collections::BTreeSet;

use quipu_crypto::id::Slot;

use super::safety::Rules;
use super::state::{RoleState, SharedCore};
use crate::block::Block;
use crate::message::{AppendAck, Message, TimeoutNow, VoteRequest};
use crate::output::StreamClass;
use crate::step_down::StepDownReason;

/// The leader's state for a membership change that removes nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct RemovalState {
    /// Removed nodes that may not know of their removal yet.
    leaving: BTreeSet<Slot>,
    /// The token of the first heartbeat that announced the commit. A peer knows of the commit once it echoes this or a
    /// later token while acknowledging the membership block.
    announce_token: Option<u64>,
    /// The peers that know that the change is committed.
    informed: BTreeSet<Slot>,
}

impl RemovalState {
    /// Removed nodes to which the leader still replicates.
    pub(super) fn leaving(&self) -> impl Iterator<Item = Slot> {
        self.leaving.iter().copied()
    }
}

impl<B: Block, R: Rules> SharedCore<B, R> {
    /// Updates the replication targets after the leader has appended a membership block.
    pub(super) fn on_membership_appended(&mut self) {
        let members = self.membership.peers(self.slot);
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        let tracked = leader.progress.keys().copied();
        // The token and the informed peers refer to the previous membership block, so they start afresh.
        leader.removal = RemovalState {
            leaving: tracked.filter(|slot| !members.contains(slot)).collect(),
            ..RemovalState::default()
        };
        self.refresh_peers();
    }

    /// If a vote request comes from a node that is unaware of its removal, replicates to it so that it finds out.
    pub(super) fn notify_removed_candidate(&mut self, from: Slot, request: &VoteRequest) {
        // A candidate with a later membership may have been added by a block that this node lacks.
        let is_removed =
            request.membership <= self.membership.height() && !self.membership.configuration().contains(from);
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        if is_removed && leader.removal.leaving.insert(from) {
            self.refresh_peers();
            self.announce_removal();
            self.replicate(from);
        }
    }

    /// Starts a heartbeat round that announces the commit, once a change that removes a node is committed.
    pub(super) fn announce_removal(&mut self) {
        let committed = self.membership.is_committed();
        let leader_removed = !self.membership.is_voter(self.slot);
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        let removal = &mut leader.removal;
        if committed && removal.announce_token.is_none() && (leader_removed || !removal.leaving.is_empty()) {
            // Only messages sent after the commit carry the new token, so an echo proves that the peer got one.
            leader.read_token = leader.read_token.saturating_add(1);
            removal.announce_token = Some(leader.read_token);
            self.broadcast_heartbeat();
        }
    }

    /// Records whether an acknowledgement shows that its sender knows of the committed change. If so, and the sender
    /// was removed, stops replicating to it.
    pub(super) fn record_removal_ack(&mut self, from: Slot, ack: &AppendAck) {
        let membership_height = self.membership.height();
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        let removal = &mut leader.removal;
        let saw_announcement = removal.announce_token.is_some_and(|first| ack.read_token >= first);
        // The echo is not enough, because a peer can commit the membership block only if it has that block.
        if saw_announcement && ack.upto.height >= membership_height {
            removal.informed.insert(from);
            if removal.leaving.remove(&from) {
                leader.progress.remove(&from);
            }
        }
    }

    /// Stops replicating to removed nodes that have not responded within the stall timeout.
    pub(super) fn drop_unresponsive_removed_peers(&mut self) {
        let now = self.now;
        let timeout_ms = self.settings.stall_ms;
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        let progress = &mut leader.progress;
        leader.removal.leaving.retain(|slot| {
            let responsive = progress.get(slot).is_some_and(|peer| now.since(peer.last_response) < timeout_ms);
            if !responsive {
                progress.remove(slot);
            }
            responsive
        });
    }

    /// Transfers leadership and steps down if this leader is no longer a voter and can leave safely.
    pub(super) fn step_down_if_removed(&mut self) {
        let tip = self.log.tip();
        let term = self.vote.term;
        let RoleState::Leader(leader) = &self.role_state else {
            return;
        };
        if self.rules.proposes(self.membership.is_voter(self.slot)) {
            return;
        }
        let informed = &leader.removal.informed;
        let members = self.membership.configuration();
        let quorum_informed = self.rules.quorum(members, &|slot| informed.contains(&slot));
        // A removed node can be elected because only it had the whole log. It cannot commit blocks of earlier terms, so
        // it transfers leadership as soon as a voter has them all.
        let tip_is_of_earlier_term = tip.term < term;
        let caught_up = leader.progress.iter().filter(|(_, peer)| peer.matched == Some(tip));
        let best = caught_up.filter(|(slot, _)| members.is_voter(**slot)).max_by_key(|(_, peer)| peer.last_response);
        let target = best.map(|(slot, _)| *slot);
        if let Some(target) = target.filter(|_| tip_is_of_earlier_term || self.rules.leaves(quorum_informed)) {
            self.send(target, StreamClass::Control, Message::TimeoutNow(TimeoutNow { term, target }));
            self.resign(StepDownReason::Removed);
        }
    }
}
