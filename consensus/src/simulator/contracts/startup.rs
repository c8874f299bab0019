//! Contract checks of the startup handshake and of recovery from lost writes (D-10).
//!
//! - A recovery is recorded on disk, and the node becomes active only after its completion is recorded too.
//! - A vote that may have been lost is forfeited.
//! - A recovering node relies only on active peers.
//! - A waiting node resends `Hello` to every voter until it responds.
//!
//! Rule numbers such as D-10 refer to `docs/consensus.md`.

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::Slot;

use super::{EngineStep, InvariantResult, StepInput, contract_violation};
use crate::engine::Role;
use crate::input::Tick;
use crate::message::Message;
use crate::output::LogOperation;
use crate::quorum;

/// The observed progress of a process's startup.
#[derive(Clone, Debug)]
pub(super) struct StartupContract {
    /// Whether the disk records an unfinished recovery.
    recovery_on_disk: bool,
    /// Whether this process has recorded the end of a recovery.
    recovered: bool,
    start_recorded: bool,
    /// The peers that have sent a `Welcome` to this process.
    responded: BTreeSet<Slot>,
    /// Those of them that were active.
    active_peers: BTreeSet<Slot>,
    /// When each peer was last sent a `Hello`.
    hello_sent_at: BTreeMap<Slot, Tick>,
}

impl StartupContract {
    pub(super) fn new(recovery_on_disk: bool) -> Self {
        Self {
            recovery_on_disk,
            recovered: false,
            start_recorded: false,
            responded: BTreeSet::new(),
            active_peers: BTreeSet::new(),
            hello_sent_at: BTreeMap::new(),
        }
    }

    pub(super) fn check_step(&mut self, step: &EngineStep<'_>) -> InvariantResult {
        let role = step.after.role;
        let inactive = matches!(role, Role::Waiting | Role::Recovering);
        if let StepInput::Welcome(from, is_active) = step.cause {
            self.responded.insert(*from);
            self.active_peers.extend(is_active.then_some(*from));
        }
        for (to, message) in step.sent_messages() {
            if matches!(message, Message::Hello(_)) {
                self.hello_sent_at.insert(to, step.now);
            }
        }
        for operation in step.log_operations() {
            match operation {
                LogOperation::Start(_) => self.start_recorded = true,
                LogOperation::Recover(Some(_)) => self.recovery_on_disk = true,
                LogOperation::Recover(None) => {
                    self.recovery_on_disk = false;
                    self.recovered = true;
                    self.check_enough_active_peers(step)?;
                }
                LogOperation::SetVote(record) if inactive && record.voted_for.is_none() => {
                    if matches!(step.cause, StepInput::Tick | StepInput::Welcome(..)) {
                        let detail =
                            format!("the vote in term {} is free again, although it may have been cast", record.term);
                        return contract_violation("D-10", detail);
                    }
                }
                _ => {}
            }
        }
        if !inactive && self.recovery_on_disk {
            return contract_violation("D-10", format!("a {role:?} has an unfinished recovery on disk"));
        }
        if role == Role::Recovering && !self.recovery_on_disk && !self.recovered {
            return contract_violation("D-10", "the recovery is not recorded on disk".to_owned());
        }
        if role == Role::Waiting && !self.start_recorded && matches!(step.cause, StepInput::Tick) {
            return self.check_hello_resent(step);
        }
        Ok(())
    }

    /// This node and the peers not known to be active must not form a quorum, because all of them may have lost the
    /// same blocks.
    fn check_enough_active_peers(&self, step: &EngineStep<'_>) -> InvariantResult {
        if quorum::is_quorum(step.members, |slot| !self.active_peers.contains(&slot)) {
            let detail = format!("the recovery ended with only {:?} known to be active", self.active_peers);
            return contract_violation("D-10", detail);
        }
        Ok(())
    }

    fn check_hello_resent(&self, step: &EngineStep<'_>) -> InvariantResult {
        let timeout_ms = step.settings.heartbeat_ms.saturating_mul(2);
        let voters = step.members.voters.union(&step.members.outgoing);
        let mut silent = voters.filter(|slot| step.sessions.contains_key(slot) && !self.responded.contains(slot));
        let late = |slot: &&Slot| {
            let sent_at = self.hello_sent_at.get(slot);
            sent_at.is_some_and(|sent_at| step.now.since(*sent_at) > timeout_ms)
        };
        match silent.find(late) {
            Some(slot) => contract_violation("D-10", format!("Hello is not sent again to voter {slot}")),
            None => Ok(()),
        }
    }
}
