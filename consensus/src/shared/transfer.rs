//! Leadership transfer. The leader waits until the target has caught up, then sends it `TimeoutNow`.
//!
//! The leader accepts no proposals during a transfer. It abandons the transfer and resumes after the maximum election
//! timeout (V-12). A follower obeys `TimeoutNow` only from the leader of its current term.
//!
//! Rule numbers such as V-12 refer to `docs/consensus.md`.

use quipu_crypto::id::{Height, Slot};

use super::safety::Rules;
use super::state::{LeadershipTransfer, RoleState, SharedCore};
use crate::block::Block;
use crate::message::{Message, TimeoutNow};
use crate::output::StreamClass;
use crate::step_down::StepDownReason;

impl<B: Block, R: Rules> SharedCore<B, R> {
    /// Starts a transfer to `to`, or to the most up-to-date voter that is responding. Does nothing if a transfer is
    /// running: restarting it on every request could block proposals forever (V-12).
    pub(super) fn begin_transfer(&mut self, to: Option<Slot>, reason: StepDownReason) {
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        // The requested target is already the leader.
        if to == Some(self.slot) {
            return;
        }
        if !self.rules.begins_transfer(leader.transfer.is_some()) {
            return;
        }
        let timeout_ms = self.settings.election_max_ms;
        let responsive: Vec<(Slot, Height)> = leader
            .progress
            .iter()
            .filter(|(slot, peer)| self.membership.is_voter(**slot) && self.now.since(peer.last_response) < timeout_ms)
            .map(|(slot, peer)| (*slot, peer.matched_height()))
            .collect();
        let failed = &mut leader.failed_transfers;
        if responsive.iter().all(|(slot, _)| failed.contains(slot)) {
            failed.clear();
        }
        // Prefer a voter to which no transfer has failed, even over a more up-to-date one. Otherwise the leader could
        // retry one target forever (V-12).
        let best = responsive
            .into_iter()
            .max_by_key(|(slot, matched)| (!failed.contains(slot), *matched, std::cmp::Reverse(*slot)))
            .map(|(slot, _)| slot);
        let target = to.filter(|slot| self.membership.is_voter(*slot)).or(best);
        if let Some(target) = target {
            leader.transfer =
                Some(LeadershipTransfer { target, until: self.now.plus(timeout_ms), timeout_now_sent: false });
            self.step_downs.intended = reason;
            self.try_send_timeout_now();
        }
    }

    /// Abandons a transfer that has timed out. Later transfers try all other targets first.
    pub(super) fn expire_transfer(&mut self) {
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        let now = self.now;
        let rules = &self.rules;
        let expired = |transfer: &mut LeadershipTransfer| rules.gives_up_transfer(now >= transfer.until);
        if let Some(transfer) = leader.transfer.take_if(expired) {
            if !rules.remembers_targets() {
                leader.failed_transfers.clear();
            }
            leader.failed_transfers.insert(transfer.target);
        }
    }

    /// Sends `TimeoutNow` once the transfer's target has the whole log.
    pub(super) fn try_send_timeout_now(&mut self) {
        let term = self.vote.term;
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        let Some(transfer) = leader.transfer.as_mut().filter(|transfer| !transfer.timeout_now_sent) else {
            return;
        };
        let target = transfer.target;
        let caught_up = leader.progress.get(&target).is_some_and(|peer| peer.matched == Some(self.log.tip()));
        if caught_up {
            transfer.timeout_now_sent = true;
            self.send(target, StreamClass::Control, Message::TimeoutNow(TimeoutNow { term, target }));
        }
    }

    /// Campaigns immediately, without a pre-vote, if the current leader requests it.
    pub(super) fn on_timeout_now(&mut self, from: Slot, request: &TimeoutNow) {
        let from_leader = self.leader == Some(from);
        let valid = self.rules.obeys_order(request.term, self.vote.term, from_leader) && request.target == self.slot;
        if valid && matches!(self.role_state, RoleState::Follower) {
            self.campaign_in_next_term(true);
        }
    }
}
