//! D-10 what a node that waits or recovers owes: it is on its disk that it recovers, and it takes part only when the
//! disk says that it has all again; what it hears of forgotten votes counts as given; it believes only those who take
//! part themselves; and it asks every voter until there is an answer.

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::Slot;

use super::{Cause, Step, Verdict, broken};
use crate::engine::Role;
use crate::input::Tick;
use crate::message::Message;
use crate::output::LogOperation;
use crate::quorum;

/// How a start goes.
#[derive(Clone, Debug)]
pub(super) struct Starts {
    /// Whether its disk says that there is something to get again.
    lacks: bool,
    /// Whether this process has struck that out.
    recovered: bool,
    claimed: bool,
    /// Who has answered this process.
    answered: BTreeSet<Slot>,
    /// Who of them took part.
    sound: BTreeSet<Slot>,
    /// When each was last asked.
    asked: BTreeMap<Slot, Tick>,
}

impl Starts {
    pub(super) fn new(lacks: bool) -> Self {
        Self {
            lacks,
            recovered: false,
            claimed: false,
            answered: BTreeSet::new(),
            sound: BTreeSet::new(),
            asked: BTreeMap::new(),
        }
    }

    pub(super) fn judge(&mut self, step: &Step<'_>) -> Verdict {
        let role = step.after.role;
        let apart = matches!(role, Role::Waiting | Role::Recovering);
        if let Cause::Welcome(from, takes_part) = step.cause {
            self.answered.insert(*from);
            self.sound.extend(takes_part.then_some(*from));
        }
        for (to, message) in step.said() {
            if matches!(message, Message::Hello(_)) {
                self.asked.insert(to, step.now);
            }
        }
        for operation in step.written() {
            match operation {
                LogOperation::Start(_) => self.claimed = true,
                LogOperation::Recover(Some(_)) => self.lacks = true,
                LogOperation::Recover(None) => {
                    (self.lacks, self.recovered) = (false, true);
                    self.is_vouched_for(step)?;
                }
                LogOperation::SetVote(record) if apart && record.voted_for.is_none() => {
                    if matches!(step.cause, Cause::Tick | Cause::Welcome(..)) {
                        let detail = format!("the vote of term {}, be it given, is free again", record.term);
                        return broken("D-10", detail);
                    }
                }
                _ => {}
            }
        }
        if !apart && self.lacks {
            return broken("D-10", format!("a {role:?} whose disk says that it lacks something"));
        }
        if role == Role::Recovering && !self.lacks && !self.recovered {
            return broken("D-10", "it recovers, and a restart would not know".to_owned());
        }
        if role == Role::Waiting && !self.claimed && matches!(step.cause, Cause::Tick) {
            return self.asks_every_voter(step);
        }
        Ok(())
    }

    /// Itself and those who do not take part, or have not said so, must be no quorum: all of them may have forgotten
    /// what they decided.
    fn is_vouched_for(&self, step: &Step<'_>) -> Verdict {
        if quorum::reached(step.members, |slot| !self.sound.contains(&slot)) {
            let detail = format!("it has recovered by the word of {:?} alone", self.sound);
            return broken("D-10", detail);
        }
        Ok(())
    }

    fn asks_every_voter(&self, step: &Step<'_>) -> Verdict {
        let patience = step.settings.heartbeat_ms.saturating_mul(2);
        let voters = step.members.voters.union(&step.members.outgoing);
        let mut silent = voters.filter(|slot| step.sessions.contains_key(slot) && !self.answered.contains(slot));
        let late = |slot: &&Slot| {
            let asked = self.asked.get(slot);
            asked.is_some_and(|asked| step.now.since(*asked) > patience)
        };
        match silent.find(late) {
            Some(slot) => broken("D-10", format!("it does not ask {slot} again, who votes")),
            None => Ok(()),
        }
    }
}
