//! Delivery of events to a simulated process, and execution of its effects: disk writes, and messages that wait for
//! them.
//!
//! The effects of an event are executed immediately and in order. Any that remain when the process crashes are dropped.
//! The invariants are checked after every step.

use quipu_crypto::id::Slot;

use super::checkers::{InvariantResult, Violation};
use super::coverage::CoverageMark;
use super::faults::Fault;
use super::process::{ProcessEvent, SimEffect, SimProcess};
use super::trace::TraceLineKind;
use super::world::{DriverTask, SimEvent, SimNode, World, node_view};
use crate::engine::{EngineStatus, Role};
use crate::input::{Entropy, PersistSeq, SessionId};

/// How many old messages are kept for replay faults.
const REPLAY_ARCHIVE_LEN: usize = 64;

/// The backlog that violates L4. A correct process stays far below it in every simulated configuration.
const MAX_BACKLOG: u64 = 5_000;

impl<P: SimProcess> World<P> {
    /// Delivers an event, or postpones it if the process is paused.
    pub(super) fn deliver_event(&mut self, slot: Slot, life: Option<u64>, event: ProcessEvent<P::Message>) {
        let Some(node) = self.nodes.get_mut(&slot) else { return };
        if life.is_some_and(|life| life != node.life) || node.process.is_none() {
            return;
        }
        if node.paused_until > self.now {
            let wait = node.paused_until.saturating_sub(self.now);
            if !matches!(event, ProcessEvent::Tick) {
                self.schedule(wait, SimEvent::Event { slot, life, event });
            }
            return;
        }
        let now = node.clock.read(self.now);
        // The event may have been postponed by a pause, so report the disk's current state.
        let event = match event {
            ProcessEvent::DiskFull(_) => ProcessEvent::DiskFull(node.full_until > self.now),
            other => other,
        };
        self.trace.record(self.now, slot, TraceLineKind::Event, "<-", &event);
        let mut effects = Vec::new();
        let life = node.life;
        let mut before = None;
        if let Some(process) = &mut node.process {
            process.handle(now, &mut node.entropy, &node.disk.view, event, &mut effects);
            let status = process.status();
            self.trace.record_status(node.status.as_ref(), &status);
            let digest = process.digest();
            let waiting = node.held_messages.len().saturating_add(node.disk.waiting());
            let backlog = process.backlog().saturating_add(u64::try_from(waiting).unwrap_or(u64::MAX));
            self.stats.backlog = self.stats.backlog.max(backlog);
            let result = self.oracle.executed(slot, &status, digest);
            before = node.status.replace(status);
            self.record_result(result);
        }
        self.observe_step(slot, before.as_ref());
        let writes = effects.iter().any(|effect| matches!(effect, SimEffect::Write { .. }));
        for effect in effects {
            let result = self.apply_effect(slot, effect);
            self.record_result(result);
            let is_running = |node: &SimNode<P>| node.life == life && node.process.is_some();
            if !self.nodes.get(&slot).is_some_and(is_running) {
                return;
            }
        }
        if let Some(node) = node_view(&self.nodes, slot)
            && let Some((before, after)) = before.as_ref().zip(node.status)
        {
            self.ballots.on_step(before, after, node.chain);
        }
        let result = self.check_invariants(slot);
        self.record_result(result);
        let armed_fault = self.nodes.get(&slot).and_then(|node| node.armed_fault);
        match armed_fault.filter(|_| writes) {
            Some(Fault::CrashInWrite) => self.trigger_crash(slot, Fault::CrashInWrite),
            Some(Fault::WriteError) => self.schedule(0, SimEvent::Task(DriverTask::FailWrite(slot))),
            _ => {}
        }
    }

    /// Checks the backlog and any recovery after a step, and counts role changes for coverage.
    fn observe_step(&mut self, slot: Slot, before: Option<&EngineStatus>) {
        let Some(status) = self.nodes.get(&slot).and_then(|node| node.status.as_ref()) else {
            return;
        };
        if self.stats.backlog > MAX_BACKLOG {
            let detail = format!("{slot}: {} items are queued in memory", self.stats.backlog);
            self.violation.get_or_insert(Violation { invariant: "L4", detail });
        }
        let lost_data = self.nodes.get(&slot).is_some_and(|node| node.lost_synced_data);
        if P::RECOVERS_ONLY_IF_IT_FORGOT && status.role == Role::Recovering && !lost_data {
            let detail = format!("{slot} is recovering, although its disk lost no synced writes");
            let invariant = "D-10";
            self.violation.get_or_insert(Violation { invariant, detail });
        }
        let was = before.map(|before| before.role);
        if was == Some(status.role) && before.map(|before| before.term) == Some(status.term) {
            return;
        }
        let mark = match (was, status.role) {
            (Some(Role::Recovering), Role::Recovering) => None,
            (_, Role::Recovering) => Some(CoverageMark::RecoveryEntered),
            (Some(Role::Recovering), _) => Some(CoverageMark::RecoveryLeft),
            (Some(Role::Leader), Role::Retired) => Some(CoverageMark::LeaderLeft),
            (Some(_), Role::Retired) => Some(CoverageMark::Left),
            (Some(Role::Candidate), Role::Candidate | Role::PreCandidate) => Some(CoverageMark::SplitVote),
            (Some(Role::Leader), Role::Follower) => Some(CoverageMark::Deposed),
            (_, Role::Leader) => self
                .requested_transfer
                .take_if(|(term, old, until)| *old != slot && *term < status.term && *until > self.now)
                .map(|_| CoverageMark::Transferred),
            _ => None,
        };
        if let Some(mark) = mark {
            self.coverage.record_mark(mark);
        }
    }

    fn apply_effect(&mut self, slot: Slot, effect: SimEffect<P::Message, P::Write>) -> InvariantResult {
        self.trace.record(self.now, slot, TraceLineKind::Effect, "->", &effect);
        match effect {
            SimEffect::Write { seq, write, sync } => return self.write(slot, seq, write, sync),
            SimEffect::Send { to, session, message, after } => {
                let Some(node) = self.nodes.get_mut(&slot) else {
                    return Ok(());
                };
                match after.filter(|seq| *seq > node.completed_write) {
                    Some(seq) => node.held_messages.push((seq, to, session, message)),
                    None => return self.transmit(slot, to, session, &message),
                }
            }
            SimEffect::Commit(upto) => {
                let Some(node) = node_view(&self.nodes, slot) else {
                    return Ok(());
                };
                let older = self.oracle.committed(node, upto, &|slot| node_view(&self.nodes, slot))?;
                if older {
                    self.coverage.record_mark(CoverageMark::OlderTermCommitted);
                }
            }
            SimEffect::Acknowledge(request, id) => {
                self.stats.acknowledged = self.stats.acknowledged.saturating_add(1);
                self.coverage.record_mark(CoverageMark::Acknowledged);
                return self.oracle.acknowledged(slot, request, id);
            }
            SimEffect::ReadReady(ticket, height) => {
                self.stats.reads = self.stats.reads.saturating_add(1);
                self.coverage.record_mark(CoverageMark::ReadConfirmed);
                return self.oracle.read_answered(slot, ticket, height);
            }
            SimEffect::Wake(after_ms) => {
                let life = self.nodes.get(&slot).map(|node| node.life);
                let event = ProcessEvent::Wake;
                self.schedule(after_ms, SimEvent::Event { slot, life, event });
            }
            SimEffect::Broken(violation) => return Err(violation),
            SimEffect::See(mark) => self.coverage.record_mark(mark),
            SimEffect::Halt(_, true) => self.crash(slot),
            SimEffect::Restart(after_ms) => {
                self.crash(slot);
                self.schedule(after_ms, SimEvent::Start(slot));
            }
            SimEffect::Halt(reason, false) => {
                return Err(Violation { invariant: "halt", detail: format!("{slot}: {reason}") });
            }
        }
        Ok(())
    }

    fn write(&mut self, slot: Slot, seq: PersistSeq, write: P::Write, sync: bool) -> InvariantResult {
        let Some(node) = self.nodes.get_mut(&slot) else {
            return Ok(());
        };
        node.disk.submit(seq, write, sync);
        self.start_disk_batch(slot);
        let Some(node) = self.nodes.get(&slot) else {
            return Ok(());
        };
        let term = P::vote(&node.disk.view).term;
        if self.oracle.after_write(slot, term, P::chain(&node.disk.view))? {
            self.coverage.record_mark(CoverageMark::Truncation);
            if let Some(node) = self.nodes.get_mut(&slot).filter(|_| self.faults.cuts_kill) {
                node.armed_fault = Some(Fault::CrashAfterWrite);
            }
        }
        Ok(())
    }

    /// Starts the next batch of writes if the disk is idle.
    fn start_disk_batch(&mut self, slot: Slot) {
        let mut wait = self.random.below(self.faults.sync_ms.saturating_add(1));
        let Some(node) = self.nodes.get_mut(&slot) else { return };
        let life = node.life;
        if node.slow_until > self.now {
            wait = wait.max(1).saturating_mul(100);
        }
        if let Some(sync) = node.disk.begin() {
            self.schedule(if sync { wait } else { 0 }, SimEvent::Written { slot, life });
        }
    }

    pub(super) fn on_write_complete(&mut self, slot: Slot, life: u64) {
        let Some(node) = self.nodes.get_mut(&slot).filter(|node| node.life == life) else {
            return;
        };
        if node.process.is_none() {
            return;
        }
        if node.paused_until > self.now {
            let wait = node.paused_until.saturating_sub(self.now);
            return self.schedule(wait, SimEvent::Written { slot, life });
        }
        let Some(seq) = node.disk.complete() else { return };
        if node.armed_fault == Some(Fault::CrashAfterWrite) {
            return self.trigger_crash(slot, Fault::CrashAfterWrite);
        }
        node.completed_write = seq;
        node.mute = node.armed_fault == Some(Fault::CrashBeforeSend);
        let (released, held) =
            std::mem::take(&mut node.held_messages).into_iter().partition(|(after, ..)| *after <= seq);
        node.held_messages = held;
        let released: Vec<(PersistSeq, Slot, SessionId, P::Message)> = released;
        for (_, to, session, message) in released {
            let result = self.transmit(slot, to, session, &message);
            self.record_result(result);
        }
        self.start_disk_batch(slot);
        self.deliver_event(slot, Some(life), ProcessEvent::Written(seq));
        if self.nodes.get(&slot).is_some_and(|node| node.mute) {
            self.trigger_crash(slot, Fault::CrashBeforeSend);
        }
    }

    /// Checks an outgoing message and passes it to the network.
    fn transmit(&mut self, slot: Slot, to: Slot, session: SessionId, message: &P::Message) -> InvariantResult {
        if self.nodes.get(&slot).is_some_and(|node| node.mute) {
            return Ok(());
        }
        if let Some(node) = node_view(&self.nodes, slot) {
            self.oracle.on_send(node, to, P::claim(message))?;
        }
        if let Some(message) = P::election_message(message) {
            self.oracle.on_election_message(slot, message);
            self.ballots.on_send(slot, message);
        }
        let outcome = self.network.route(slot, to, self.now, &self.faults, &mut self.random);
        let role = self.nodes.get(&to).and_then(SimNode::role);
        for fault in outcome.struck {
            self.coverage.record_fault(fault, role);
        }
        for at in outcome.arrivals {
            let event = ProcessEvent::Receive(slot, session, message.clone());
            self.schedule_event(at.saturating_sub(self.now), to, event);
        }
        self.replay(slot, to, session, message);
        Ok(())
    }

    /// Archives a message, and occasionally redelivers an archived one.
    fn replay(&mut self, slot: Slot, to: Slot, session: SessionId, message: &P::Message) {
        let rate = self.faults.amount(Fault::Replay);
        if rate == 0 {
            return;
        }
        if self.archive.len() < REPLAY_ARCHIVE_LEN {
            self.archive.push((slot, to, session, message.clone()));
        } else if self.random.chance(60) {
            let index = usize::try_from(self.random.below(64)).unwrap_or(0);
            if let Some(kept) = self.archive.get_mut(index) {
                *kept = (slot, to, session, message.clone());
            }
        }
        if self.random.chance(rate) {
            let count = u64::try_from(self.archive.len()).unwrap_or(0);
            let index = usize::try_from(self.random.below(count)).unwrap_or(0);
            if let Some((from, to, session, message)) = self.archive.get(index).cloned() {
                let role = self.nodes.get(&to).and_then(SimNode::role);
                self.coverage.record_fault(Fault::Replay, role);
                let wait = self.random.below(50);
                self.schedule_event(wait, to, ProcessEvent::Receive(from, session, message));
            }
        }
    }

    fn check_invariants(&mut self, slot: Slot) -> InvariantResult {
        let Some(node) = node_view(&self.nodes, slot) else {
            return Ok(());
        };
        self.oracle.after_step(node, &|slot| node_view(&self.nodes, slot))
    }
}
