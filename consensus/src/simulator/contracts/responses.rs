//! H-9 what comes over an ended session changes nothing, nor does an answer to another process (D-10); C-2r a refusal
//! confirms a read only where its node takes part in that very term; R-16 a refusal of what fits shows no more than the
//! leader has; H-1 who shows two blocks where one can be is not followed.

use super::{Cause, Contact, Step, Verdict, broken};
use crate::engine::Role;
use crate::message::{Message, Rejected};
use crate::output::{LogOperation, Output};

pub(super) fn judge(step: &Step<'_>) -> Verdict {
    match step.cause {
        Cause::Void(rule) if !step.first => changes_nothing(step, rule),
        Cause::Append(contact) => {
            for (_, message) in step.said() {
                if let Message::Rejected(refusal) = message {
                    confirms_lawfully(step, contact, refusal)?;
                    shows_what_is_shared(step, contact, refusal)?;
                }
            }
            follows_no_contradiction(step, contact)
        }
        _ => Ok(()),
    }
}

/// What waited for its turn may be written meanwhile.
fn changes_nothing(step: &Step<'_>, rule: &'static str) -> Verdict {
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
        Some(output) => broken(rule, format!("a void message brings about {output:?}")),
        None => Ok(()),
    }
}

fn confirms_lawfully(step: &Step<'_>, contact: &Contact, refusal: &Rejected) -> Verdict {
    let role = step.after.role;
    let takes_part = !matches!(role, Role::Waiting | Role::Recovering);
    if refusal.read_token == 0 || (takes_part && refusal.term == contact.term) {
        return Ok(());
    }
    let (asked, own) = (contact.term, refusal.term);
    broken(
        "C-2r",
        format!("a {role:?} of term {own} echoes a contact of term {asked}"),
    )
}

/// The leader would ask ever lower, for blocks that both have (D-8, D-10).
fn shows_what_is_shared(step: &Step<'_>, contact: &Contact, refusal: &Rejected) -> Verdict {
    let fits = contact.held == Some(contact.previous) && contact.term >= step.before.term;
    let shared = contact.last.height.max(step.after.commit.height);
    if !fits || refusal.tip.height <= shared {
        return Ok(());
    }
    let (shown, previous) = (refusal.tip, contact.previous);
    broken("R-16", format!("shows {shown} to a leader whose {previous} fits"))
}

fn follows_no_contradiction(step: &Step<'_>, contact: &Contact) -> Verdict {
    let (from, shown) = (contact.from, contact.previous);
    let heard = contact.term == step.after.term && shown.term <= contact.term && contact.last == shown;
    let contradicts = contact.held.filter(|held| held.term == shown.term && *held != shown);
    match contradicts.filter(|_| heard && step.after.leader == Some(from)) {
        Some(held) => broken(
            "H-1",
            format!("follows {from}, who showed {shown} in the place of {held}"),
        ),
        None => Ok(()),
    }
}
