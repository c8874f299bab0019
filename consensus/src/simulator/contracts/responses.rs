//! Contract checks of how an engine responds to messages.
//!
//! - A message from an ended session has no effect (H-9), nor does a `Welcome` for another process (D-10).
//! - A rejection confirms a read only if its sender is active in the leader's term (C-2r).
//! - A rejection of a matching `Append` reports only a block that the leader has.
//! - A leader that presents a conflicting block is not followed (H-1).

use super::{AppendSummary, EngineStep, InvariantResult, StepInput, contract_violation};
use crate::engine::Role;
use crate::message::{AppendRejection, Message};
use crate::output::{LogOperation, Output};

pub(super) fn check_responses(step: &EngineStep<'_>) -> InvariantResult {
    match step.cause {
        StepInput::Void(rule) if !step.first => check_no_effect(step, rule),
        StepInput::Append(contact) => {
            for (_, message) in step.sent_messages() {
                if let Message::Rejected(refusal) = message {
                    check_read_token_echo(step, contact, refusal)?;
                    check_reported_tip(step, contact, refusal)?;
                }
            }
            check_conflict_not_followed(step, contact)
        }
        _ => Ok(()),
    }
}

/// Checks that a stale message causes no output, except for a write of piggybacked records that were already due.
fn check_no_effect(step: &EngineStep<'_>, rule: &'static str) -> InvariantResult {
    let waited = |done: &LogOperation<_>| {
        matches!(
            done,
            LogOperation::Remember { .. } | LogOperation::CommitHint(_) | LogOperation::Watermark(_)
        )
    };
    let other = |output: &&Output<_>| match output {
        Output::Persist { operations, .. } => !operations.iter().all(waited),
        _ => true,
    };
    match step.outputs.iter().find(other) {
        Some(output) => contract_violation(rule, format!("a message that should be ignored caused {output:?}")),
        None => Ok(()),
    }
}

fn check_read_token_echo(step: &EngineStep<'_>, contact: &AppendSummary, refusal: &AppendRejection) -> InvariantResult {
    let role = step.after.role;
    let takes_part = !matches!(role, Role::Waiting | Role::Recovering);
    if refusal.read_token == 0 || (takes_part && refusal.term == contact.term) {
        return Ok(());
    }
    let (asked, own) = (contact.term, refusal.term);
    contract_violation(
        "C-2r",
        format!("a {role:?} in term {own} echoed the read token of an Append from term {asked}"),
    )
}

/// Reporting a divergent tip would make the leader probe ever lower, for blocks that both logs have (D-8, D-10).
fn check_reported_tip(step: &EngineStep<'_>, contact: &AppendSummary, refusal: &AppendRejection) -> InvariantResult {
    let fits = contact.held == Some(contact.previous) && contact.term >= step.before.term;
    let shared = contact.last.height.max(step.after.commit.height);
    if !fits || refusal.tip.height <= shared {
        return Ok(());
    }
    let (shown, previous) = (refusal.tip, contact.previous);
    contract_violation(
        "R-16",
        format!("reported tip {shown} although the leader's {previous} matches"),
    )
}

fn check_conflict_not_followed(step: &EngineStep<'_>, contact: &AppendSummary) -> InvariantResult {
    let (from, shown) = (contact.from, contact.previous);
    let heard = contact.term == step.after.term && shown.term <= contact.term && contact.last == shown;
    let contradicts = contact.held.filter(|held| held.term == shown.term && *held != shown);
    match contradicts.filter(|_| heard && step.after.leader == Some(from)) {
        Some(held) => contract_violation(
            "H-1",
            format!("follows {from}, which presented {shown} in conflict with {held}"),
        ),
        None => Ok(()),
    }
}
