//! Contract checks of how an engine responds to messages.
//!
//! - A message from an ended session has no effect (H-9), nor does a `Welcome` for another process (D-10).
//! - A rejection confirms a read only if its sender is active in the leader's term (C-2r).
//! - A rejection of a matching `Append` reports only a block that the leader has.
//! - A leader that presents a conflicting block is not followed (H-1).
//!
//! Rule numbers such as H-9 refer to `docs/consensus.md`.

use super::{AppendSummary, EngineStep, InvariantResult, StepInput, contract_violation};
use crate::engine::Role;
use crate::message::{AppendRejection, Message};
use crate::output::{LogOperation, Output};

pub(super) fn check_responses(step: &EngineStep<'_>) -> InvariantResult {
    match step.cause {
        StepInput::Void(rule) if !step.first => check_no_effect(step, rule),
        StepInput::Append(append) => {
            for (_, message) in step.sent_messages() {
                if let Message::Rejected(rejection) = message {
                    check_read_token_echo(step, append, rejection)?;
                    check_reported_tip(step, append, rejection)?;
                }
            }
            check_conflict_not_followed(step, append)
        }
        _ => Ok(()),
    }
}

/// Checks that a stale message causes no output, except for a write of piggybacked records that were already due.
fn check_no_effect(step: &EngineStep<'_>, rule: &'static str) -> InvariantResult {
    let is_piggybacked = |operation: &LogOperation<_>| {
        matches!(operation, LogOperation::Remember { .. } | LogOperation::CommitHint(_) | LogOperation::Watermark(_))
    };
    let is_effect = |output: &&Output<_>| match output {
        Output::Persist { operations, .. } => !operations.iter().all(is_piggybacked),
        _ => true,
    };
    match step.outputs.iter().find(is_effect) {
        Some(output) => contract_violation(rule, format!("a message that should be ignored caused {output:?}")),
        None => Ok(()),
    }
}

fn check_read_token_echo(
    step: &EngineStep<'_>,
    append: &AppendSummary,
    rejection: &AppendRejection,
) -> InvariantResult {
    let role = step.after.role;
    let is_active = !matches!(role, Role::Waiting | Role::Recovering);
    if rejection.read_token == 0 || (is_active && rejection.term == append.term) {
        return Ok(());
    }
    let append_term = append.term;
    let own_term = rejection.term;
    contract_violation(
        "C-2r",
        format!("a {role:?} in term {own_term} echoed the read token of an Append from term {append_term}"),
    )
}

/// Reporting a divergent tip would make the leader probe ever lower, for blocks that both logs have (D-8, D-10).
fn check_reported_tip(step: &EngineStep<'_>, append: &AppendSummary, rejection: &AppendRejection) -> InvariantResult {
    let logs_match = append.held == Some(append.previous) && append.term >= step.before.term;
    let shared = append.last.height.max(step.after.commit.height);
    if !logs_match || rejection.tip.height <= shared {
        return Ok(());
    }
    let reported = rejection.tip;
    let previous = append.previous;
    contract_violation("R-16", format!("reported tip {reported} although the leader's {previous} matches"))
}

fn check_conflict_not_followed(step: &EngineStep<'_>, append: &AppendSummary) -> InvariantResult {
    let from = append.from;
    let received = append.previous;
    let is_current_heartbeat =
        append.term == step.after.term && received.term <= append.term && append.last == received;
    let conflicting = append.held.filter(|held| held.term == received.term && *held != received);
    match conflicting.filter(|_| is_current_heartbeat && step.after.leader == Some(from)) {
        Some(held) => {
            contract_violation("H-1", format!("follows {from}, which presented {received} in conflict with {held}"))
        }
        None => Ok(()),
    }
}
