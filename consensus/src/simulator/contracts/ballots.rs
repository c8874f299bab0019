//! Contract checks of when a Paxos engine begins a ballot, and when it must give one up.
//!
//! - A waiting or recovering node sends no `Prepare` and no `Promise` (D-10).
//! - A node begins a ballot only if a quorum has said since its election timeout that it would promise (B1).
//! - A takeover needs no such support, but waits for a stall timeout that doubles each time (B2).
//! - A candidate gives its ballot up once it has adopted its own committed removal (M-7).
//!
//! Rule numbers such as D-10 refer to `docs/consensus.md`.

use std::collections::BTreeSet;

use quipu_crypto::id::Slot;

use super::{EngineStep, InvariantResult, StepInput, contract_violation};
use crate::engine::Role;
use crate::input::Tick;
use crate::paxos_message::PaxosMessage;
use crate::quorum;
use crate::simulator::partial_liveness::MAX_TAKEOVER_DOUBLINGS;

/// After how many stall timeouts without a takeover an engine may reset its wait.
const QUIET_STALLS: u64 = 2 << MAX_TAKEOVER_DOUBLINGS;

/// The observed support for a node's next ballot, and its takeovers.
#[derive(Clone, Debug, Default)]
pub(super) struct BallotContract {
    /// The latest round of heartbeats.
    round: u64,
    /// The latest round before the node became a pre-candidate.
    round_before_timeout: u64,
    /// The peers that have supported the node since then.
    supporters: BTreeSet<Slot>,
    /// The number of recent takeovers.
    takeovers: u32,
    last_takeover: Tick,
    /// The latest time at which the node is known to have had no plan to take over.
    waiting_since: Tick,
}

impl BallotContract {
    pub(super) fn check_step(&mut self, step: &EngineStep<'_>) -> InvariantResult {
        if step.first {
            self.waiting_since = step.now;
        }
        if step.before.role != Role::PreCandidate {
            self.round_before_timeout = self.round;
            self.supporters.clear();
        }
        match step.cause {
            StepInput::HeartbeatReply(from, reply)
                if reply.would_promise && reply.round > self.round_before_timeout =>
            {
                self.supporters.insert(*from);
            }
            StepInput::PreVoteGranted(from) => _ = self.supporters.insert(*from),
            StepInput::Piece(..) => check_removed_candidate(step)?,
            _ => {}
        }
        let role = step.after.role;
        let mut new_ballot = None;
        for output in step.paxos_outputs {
            match &output.message {
                PaxosMessage::HeartbeatRequest { round } => self.round = *round,
                PaxosMessage::HeartbeatReply(reply) if !reply.plans_takeover => self.waiting_since = step.now,
                PaxosMessage::Prepare(_) | PaxosMessage::Promise(_)
                    if matches!(role, Role::Waiting | Role::Recovering) =>
                {
                    return contract_violation("D-10", format!("a {role:?} node sent {:?}", output.message));
                }
                PaxosMessage::Prepare(request) if request.term > step.before.term => new_ballot = Some(request),
                _ => {}
            }
        }
        match new_ballot {
            Some(request) if request.transfer => self.check_takeover_wait(step),
            Some(_) => self.check_support(step),
            None => Ok(()),
        }
    }

    fn check_support(&self, step: &EngineStep<'_>) -> InvariantResult {
        let supporters = &self.supporters;
        if quorum::is_quorum(step.members, |slot| slot == step.after.slot || supporters.contains(&slot)) {
            return Ok(());
        }
        let term = step.after.term;
        contract_violation("B1", format!("began ballot {term} with the support of only {supporters:?}"))
    }

    fn check_takeover_wait(&mut self, step: &EngineStep<'_>) -> InvariantResult {
        let waited_ms = step.now.since(std::mem::replace(&mut self.waiting_since, step.now));
        let stall_ms = step.settings.stall_ms;
        let quiet_ms = step.now.since(std::mem::replace(&mut self.last_takeover, step.now));
        if quiet_ms >= stall_ms.saturating_mul(QUIET_STALLS) {
            self.takeovers = 0;
        }
        let required_ms = stall_ms.saturating_mul(2_u64.saturating_pow(self.takeovers));
        self.takeovers = self.takeovers.saturating_add(1).min(MAX_TAKEOVER_DOUBLINGS);
        if waited_ms >= required_ms {
            return Ok(());
        }
        contract_violation("B2", format!("took over after {waited_ms} ms, but had to wait {required_ms} ms"))
    }
}

fn check_removed_candidate(step: &EngineStep<'_>) -> InvariantResult {
    let after = step.after;
    let is_removed = !step.members.is_voter(after.slot) && after.membership <= after.commit.height;
    if after.role == Role::Candidate && after.tip != step.before.tip && is_removed {
        let height = after.membership;
        return contract_violation("M-7", format!("is still a candidate after adopting its removal at {height}"));
    }
    Ok(())
}
