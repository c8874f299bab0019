//! V-6 a vote goes to no chain that is worse than the own, blocks on their way to the disk included (P8); V-10 nor to
//! anybody while a leader lives; H-1 nor to one who has just shown a contradiction, and one at a time is kept; V-12
//! only the leader of the own term has a node stand without asking.

use std::collections::BTreeMap;

use quipu_crypto::id::Slot;

use super::{Cause, Step, Verdict, broken};
use crate::engine::Role;
use crate::input::Tick;
use crate::message::{Message, VoteRequest};
use crate::output::Output;

/// What keeps a node from giving its vote.
#[derive(Clone, Debug, Default)]
pub(super) struct Votes {
    /// When it last answered the leader that it follows.
    leader_heard: Option<Tick>,
    /// Until when at least those get none who showed a contradiction.
    suspects: BTreeMap<Slot, Tick>,
}

impl Votes {
    pub(super) fn judge(&mut self, step: &Step<'_>) -> Verdict {
        for output in step.outputs {
            if let Output::Evidence(evidence) = output {
                let until = step.now.plus(step.settings.election_max_ms);
                let before = self.suspects.insert(evidence.by, until);
                if before.is_some_and(|until| step.now < until) {
                    let by = evidence.by;
                    return broken("H-1", format!("keeps one lie of {by} after the other"));
                }
            }
        }
        for (to, message) in step.said() {
            match (message, step.cause) {
                (Message::VoteAnswer(answer) | Message::PreVoteAnswer(answer), Cause::Request(from, request))
                    if answer.granted && to == *from =>
                {
                    self.grants(step, to, request)?;
                }
                (Message::RequestVote(request), cause) if request.transfer => obeys_its_leader(step, cause)?,
                (Message::Accepted(_) | Message::Rejected(_), Cause::Append(contact))
                    if step.after.leader == Some(contact.from) && contact.term == step.after.term =>
                {
                    self.leader_heard = Some(step.now);
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn grants(&self, step: &Step<'_>, to: Slot, request: &VoteRequest) -> Verdict {
        let (shown, own) = (request.last, step.before.tip);
        if (shown.term, shown.height) < (own.term, own.height) {
            return broken("V-6", format!("would have {to} lead with {shown}, and holds {own}"));
        }
        if self.suspects.get(&to).is_some_and(|until| step.now < *until) {
            return broken(
                "H-1",
                format!("would have {to} lead, who has just shown a contradiction"),
            );
        }
        let least = step.settings.election_min_ms;
        let follows = step.before.leader.is_some_and(|leader| leader != to);
        let lives = self.leader_heard.is_some_and(|heard| step.now.since(heard) < least);
        if !request.transfer && (step.before.role == Role::Leader || (follows && lives)) {
            let leader = step.before.leader;
            return broken(
                "V-10",
                format!("would have {to} lead in the place of {leader:?}, who lives"),
            );
        }
        Ok(())
    }
}

fn obeys_its_leader(step: &Step<'_>, cause: &Cause) -> Verdict {
    match cause {
        Cause::Order(from, order) if step.before.leader == Some(*from) && order.term == step.before.term => Ok(()),
        _ => broken("V-12", format!("stands without asking, for {cause:?}")),
    }
}
