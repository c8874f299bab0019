//! Contract checks of voting.
//!
//! - No vote goes to a candidate whose log is behind the voter's, including blocks that are not durable yet (V-6, P8).
//! - No vote or promise is granted while the leader is alive (V-10).
//! - No vote or promise goes to a peer that has just presented a conflicting block, and evidence against it is
//!   rate-limited (H-1).
//! - Only the current leader can make a node campaign without a pre-vote (V-12).
//!
//! Rule numbers such as V-6 refer to `docs/consensus.md`.

use std::collections::BTreeMap;

use quipu_crypto::id::Slot;

use super::{EngineStep, InvariantResult, StepInput, contract_violation};
use crate::engine::Role;
use crate::input::Tick;
use crate::message::{Message, VoteRequest};
use crate::output::Output;
use crate::paxos_message::PaxosMessage;

/// The observed reasons for which a node must refuse votes.
#[derive(Clone, Debug, Default)]
pub(super) struct VotingContract {
    /// When the node last responded to its current leader.
    leader_heard: Option<Tick>,
    /// The earliest end of the penalty of each peer that presented a conflicting block.
    suspects: BTreeMap<Slot, Tick>,
}

impl VotingContract {
    pub(super) fn check_step(&mut self, step: &EngineStep<'_>) -> InvariantResult {
        for output in step.outputs {
            if let Output::Evidence(evidence) = output {
                let until = step.now.plus(step.settings.election_max_ms);
                let before = self.suspects.insert(evidence.by, until);
                if before.is_some_and(|until| step.now < until) {
                    let by = evidence.by;
                    return contract_violation(
                        "H-1",
                        format!("reported evidence against {by} again during its penalty"),
                    );
                }
            }
        }
        for output in step.paxos_outputs {
            if let (PaxosMessage::Promise(_), StepInput::Request(_, request)) = (&output.message, step.cause) {
                self.check_open_to_candidate(step, output.to, request)?;
            }
        }
        for (to, message) in step.sent_messages() {
            match (message, step.cause) {
                (
                    Message::VoteAnswer(response) | Message::PreVoteAnswer(response),
                    StepInput::Request(from, request),
                ) if response.granted && to == *from => {
                    self.check_grant(step, to, request)?;
                }
                (Message::RequestVote(request), cause) if request.transfer => check_transfer_campaign(step, cause)?,
                (Message::Accepted(_) | Message::Rejected(_), StepInput::Append(append))
                    if step.after.leader == Some(append.from) && append.term == step.after.term =>
                {
                    self.leader_heard = Some(step.now);
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn check_grant(&self, step: &EngineStep<'_>, to: Slot, request: &VoteRequest) -> InvariantResult {
        let candidate_tip = request.last;
        let own_tip = step.before.tip;
        if (candidate_tip.term, candidate_tip.height) < (own_tip.term, own_tip.height) {
            return contract_violation("V-6", format!("voted for {to}, whose tip {candidate_tip} is behind {own_tip}"));
        }
        self.check_open_to_candidate(step, to, request)
    }

    /// The conditions that a vote and a promise share.
    fn check_open_to_candidate(&self, step: &EngineStep<'_>, to: Slot, request: &VoteRequest) -> InvariantResult {
        if self.suspects.get(&to).is_some_and(|until| step.now < *until) {
            return contract_violation("H-1", format!("supported {to}, which has just presented a conflicting block"));
        }
        let election_min_ms = step.settings.election_min_ms;
        let follows = step.before.leader.is_some_and(|leader| leader != to);
        let leader_is_live = self.leader_heard.is_some_and(|heard| step.now.since(heard) < election_min_ms);
        if !request.transfer && (step.before.role == Role::Leader || (follows && leader_is_live)) {
            let leader = step.before.leader;
            return contract_violation("V-10", format!("supported {to} while leader {leader:?} is alive"));
        }
        Ok(())
    }
}

fn check_transfer_campaign(step: &EngineStep<'_>, cause: &StepInput) -> InvariantResult {
    match cause {
        StepInput::Order(from, timeout_now)
            if step.before.leader == Some(*from) && timeout_now.term == step.before.term =>
        {
            Ok(())
        }
        _ => contract_violation("V-12", format!("skipped the pre-vote without its leader's request, on {cause:?}")),
    }
}
