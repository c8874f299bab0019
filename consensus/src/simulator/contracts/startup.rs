//! Contract checks of the startup handshake and of recovery from lost writes (D-10).
//!
//! - A recovery is recorded on disk, and the node becomes active only after its completion is recorded too.
//! - A vote that may have been lost is forfeited.
//! - A recovering node relies only on active peers.
//! - A waiting node resends `Hello` to every voter until it responds.

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::Slot;

use super::{Cause, Step, Verdict, broken};
use crate::engine::Role;
use crate::input::Tick;
use crate::message::Message;
use crate::output::LogOperation;
use crate::quorum;

/// The observed progress of a process's startup.
#[derive(Clone, Debug)]
pub(super) struct Starts {
    /// Whether the disk records an unfinished recovery.
    lacks: bool,
    /// Whether this process has recorded the end of a recovery.
    recovered: bool,
    claimed: bool,
    /// The peers that have sent a `Welcome` to this process.
    answered: BTreeSet<Slot>,
    /// Those of them that were active.
    sound: BTreeSet<Slot>,
    /// When each peer was last sent a `Hello`.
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
                        let detail = format!(
                            "the vote in term {} is free again, although it may have been cast",
                            record.term
                        );
                        return broken("D-10", detail);
                    }
                }
                _ => {}
            }
        }
        if !apart && self.lacks {
            return broken("D-10", format!("a {role:?} has an unfinished recovery on disk"));
        }
        if role == Role::Recovering && !self.lacks && !self.recovered {
            return broken("D-10", "the recovery is not recorded on disk".to_owned());
        }
        if role == Role::Waiting && !self.claimed && matches!(step.cause, Cause::Tick) {
            return self.asks_every_voter(step);
        }
        Ok(())
    }

    /// This node and the peers not known to be active must not form a quorum, because all of them may have lost the
    /// same blocks.
    fn is_vouched_for(&self, step: &Step<'_>) -> Verdict {
        if quorum::reached(step.members, |slot| !self.sound.contains(&slot)) {
            let detail = format!("the recovery ended with only {:?} known to be active", self.sound);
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
            Some(slot) => broken("D-10", format!("Hello is not sent again to voter {slot}")),
            None => Ok(()),
        }
    }
}
