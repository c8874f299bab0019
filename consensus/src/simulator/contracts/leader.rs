//! Contract checks that a leader acts in time.
//!
//! - It resends lost blocks, and sends new ones as soon as a peer has all earlier ones.
//! - It skips the blocks that a recovering peer reports having.
//! - It resumes proposing after a failed transfer, however often transfers are requested (V-12).
//! - It gives up leadership if its disk keeps lagging (D-9), but not while a quorum is making progress (P-6).
//!
//! Rule numbers such as R-13 refer to `docs/consensus.md`.

use std::collections::BTreeMap;

use quipu_crypto::id::{Height, Slot, Term};

use super::{EngineStep, InvariantResult, StepInput, contract_violation};
use crate::engine::Role;
use crate::input::Tick;
use crate::message::{AppendRejection, Message};
use crate::output::Output;
use crate::quorum;

/// The observed behaviour of a leader in one term.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaderContract {
    term: Term,
    peers: BTreeMap<Slot, ObservedPeer>,
    /// The number of outstanding requests to load blocks from the store.
    pending_fetches: usize,
    /// Since when the commit height has been ahead of the leader's disk while it accepted proposals.
    disk_lags_since: Option<Tick>,
    /// The time of the leader's last step.
    last_step: Tick,
    /// Since when it has refused proposals although all blocks are committed.
    refusing_since: Option<Tick>,
}

#[derive(Clone, Copy, Debug, Default)]
struct ObservedPeer {
    /// Whether the peer has sent any acknowledgement.
    acknowledges: bool,
    matched: Height,
    /// When the match index last advanced.
    last_advance: Option<Tick>,
    /// Since when blocks have been in flight without the match index advancing.
    waiting_since: Option<Tick>,
    /// Whether blocks were sent to the peer, or loaded for any peer, and no response has shown progress since.
    sent: bool,
}

impl LeaderContract {
    /// Checks one step. `accepts_proposals` describes the engine after the step.
    pub(super) fn check_step(
        &mut self,
        step: &EngineStep<'_>,
        accepts_proposals: bool,
        disk_full: bool,
    ) -> InvariantResult {
        let is_fetch = |output: &&Output<_>| matches!(output, Output::Fetch { .. });
        let completed = usize::from(matches!(step.cause, StepInput::Loaded));
        self.pending_fetches = self.pending_fetches.saturating_sub(completed);
        self.pending_fetches = self.pending_fetches.saturating_add(step.outputs.iter().filter(is_fetch).count());
        if step.after.role != Role::Leader {
            let stepped_down = step.before.role == Role::Leader && step.before.term == step.after.term;
            return if stepped_down { self.check_step_down(step) } else { Ok(()) };
        }
        if self.term != step.after.term {
            let term = step.after.term;
            let fetches = self.pending_fetches;
            *self = Self { term, pending_fetches: fetches, ..Self::default() };
        }
        self.observe_step(step, accepts_proposals, disk_full);
        self.check_sends_promptly(step)?;
        match step.cause {
            StepInput::Tick => self.check_deadlines(step),
            StepInput::Rejected(from, rejection, true) => self.check_skips_reported_blocks(step, *from, rejection),
            _ => Ok(()),
        }
    }

    /// A recovering peer does not acknowledge, and reports its tip in a rejection instead. The leader must continue
    /// above it.
    fn check_skips_reported_blocks(
        &self,
        step: &EngineStep<'_>,
        from: Slot,
        rejection: &AppendRejection,
    ) -> InvariantResult {
        let acknowledges = self.peers.get(&from).is_some_and(|peer| peer.acknowledges);
        let reported = rejection.tip.height;
        let applies = rejection.term == self.term && reported >= rejection.previous && !acknowledges;
        let next = step.after.peers.get(&from).map(|peer| peer.next);
        match next.filter(|next| applies && *next <= reported) {
            Some(next) => {
                contract_violation("R-16", format!("{from} reported tip {reported}, but its next index is {next}"))
            }
            None => Ok(()),
        }
    }

    fn observe_step(&mut self, step: &EngineStep<'_>, accepts_proposals: bool, disk_full: bool) {
        let now = step.now;
        let status = step.after;
        // A clock jump or a pause invalidates the measured durations.
        let clock_jumped = now.since(self.last_step) > step.settings.election_max_ms;
        self.last_step = now;
        self.peers.retain(|slot, _| status.peers.contains_key(slot));
        for (slot, progress) in &status.peers {
            let peer = self.peers.entry(*slot).or_default();
            peer.acknowledges |= matches!(step.cause, StepInput::Accepted(from, _) if from == slot);
            if progress.matched > peer.matched {
                peer.last_advance = Some(now);
            }
            let stalled = progress.matched == peer.matched && progress.in_flight > 0 && !clock_jumped;
            peer.waiting_since = if stalled { peer.waiting_since.or(Some(now)) } else { None };
            peer.matched = progress.matched;
        }
        let behind = status.durable.height < status.commit.height && accepts_proposals && !clock_jumped;
        self.disk_lags_since = self.disk_lags_since.or(Some(now)).filter(|_| behind);
        let idle =
            status.tip == status.commit && !accepts_proposals && !disk_full && step.members.is_voter(status.slot);
        self.refusing_since = self.refusing_since.or(Some(now)).filter(|_| idle && !clock_jumped);
    }

    /// A response that leaves nothing in flight must make the leader send the missing blocks or another probe.
    fn check_sends_promptly(&mut self, step: &EngineStep<'_>) -> InvariantResult {
        if let StepInput::Accepted(from, _) | StepInput::Rejected(from, ..) = step.cause {
            self.check_next_send(*from, step)?;
        }
        for output in step.outputs {
            match output {
                Output::Fetch { .. } => self.peers.values_mut().for_each(|peer| peer.sent = true),
                Output::Send { to, message: Message::Append(append), .. } if !append.blocks.is_empty() => {
                    self.peers.entry(*to).and_modify(|peer| peer.sent = true);
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn check_next_send(&mut self, from: Slot, step: &EngineStep<'_>) -> InvariantResult {
        let before = step.before.peers.get(&from);
        let after = step.after.peers.get(&from);
        let (Some(peer), Some(before), Some(after)) = (self.peers.get_mut(&from), before, after) else {
            return Ok(());
        };
        let applies = match step.cause {
            StepInput::Accepted(_, term) => *term == self.term,
            StepInput::Rejected(_, rejection, has_tip) => {
                let probed = before.next.previous() == Some(rejection.previous);
                *has_tip && probed && rejection.term == self.term && !peer.acknowledges
            }
            _ => false,
        };
        if !applies {
            return Ok(());
        }
        peer.sent &= after.matched <= before.matched && after.next <= before.next;
        let lacks_blocks = after.next <= step.after.tip.height && after.in_flight == 0;
        let probed = step.sent_messages().any(|(to, message)| to == from && matches!(message, Message::Append(_)));
        if lacks_blocks && !peer.sent && !probed && self.pending_fetches == 0 {
            let next = after.next;
            return contract_violation(
                "R-7",
                format!("{from} has received everything sent, but block {next} is not sent"),
            );
        }
        Ok(())
    }

    fn check_deadlines(&self, step: &EngineStep<'_>) -> InvariantResult {
        let now = step.now;
        let election_max_ms = step.settings.election_max_ms;
        let lost = |peer: &ObservedPeer| peer.waiting_since.is_some_and(|since| now.since(since) > election_max_ms);
        if let Some((slot, _)) = self.peers.iter().find(|(_, peer)| lost(peer)) {
            return contract_violation("R-13", format!("blocks in flight to {slot} were lost and not sent again"));
        }
        let limit = election_max_ms.saturating_mul(3);
        if self.refusing_since.is_some_and(|since| now.since(since) > limit) {
            return contract_violation("V-12", format!("the leader has refused proposals for {limit} ms"));
        }
        let limit = step.settings.stall_ms.saturating_mul(2).saturating_add(election_max_ms);
        if self.disk_lags_since.is_some_and(|since| now.since(since) > limit) {
            let detail = format!("the leader's disk has lagged behind the commit height for {limit} ms");
            return contract_violation("D-9", detail);
        }
        Ok(())
    }

    /// On a tick, a leader may step down only if no quorum is responding or making progress.
    fn check_step_down(&self, step: &EngineStep<'_>) -> InvariantResult {
        let advanced_recently = |slot: Slot| {
            let advanced_at = self.peers.get(&slot).and_then(|peer| peer.last_advance);
            advanced_at.is_some_and(|advanced_at| step.now.since(advanced_at) < step.settings.election_min_ms)
        };
        let own_slot = step.after.slot;
        let quorum_progressing = quorum::is_quorum(step.members, |slot| slot == own_slot || advanced_recently(slot));
        if quorum_progressing && matches!(step.cause, StepInput::Tick) {
            return contract_violation(
                "P-6",
                "the leader stepped down although a quorum is making progress".to_owned(),
            );
        }
        Ok(())
    }
}
