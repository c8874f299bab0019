//! The simulated nodes and the event queue that advances simulated time.
//!
//! Events scheduled for the same time run in the order in which they were scheduled. An event scheduled for a specific
//! process is dropped if that process has crashed.

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::{Height, Slot, Term};

use super::ballots::BallotObserver;
use super::checkers::{InvariantResult, Oracle, SimNodeView, Violation};
use super::clock::SimClock;
use super::coverage::Coverage;
use super::disk::SimDisk;
use super::faults::{Fault, FaultConfig};
use super::network::SimNetwork;
use super::process::{ProcessEvent, SimProcess};
use super::random::SimRng;
use super::run::RunOptions;
use super::trace::{Trace, TraceLineKind};
use crate::block::Configuration;
use crate::engine::{EngineStatus, Role};
use crate::input::{Entropy, PersistSeq, SessionId};

/// The interval between two ticks of a process, in ms.
const TICK_MS: u64 = 10;

/// The number of events in one simulated millisecond that indicates a livelock (L4).
const MAX_EVENTS_PER_MS: u64 = 20_000;

/// The simulated cluster: its nodes, network, event queue and checkers.
pub struct World<P: SimProcess> {
    pub(super) setup: P::Setup,
    pub(super) now: u64,
    pub(super) random: SimRng,
    pub(super) faults: FaultConfig,
    pub(super) nodes: BTreeMap<Slot, SimNode<P>>,
    pub(super) network: SimNetwork,
    pub(super) oracle: Oracle,
    pub(super) trace: Trace,
    pub(super) coverage: Coverage,
    pub(super) ballots: BallotObserver,
    pub(super) stats: RunStats,
    pub(super) violation: Option<Violation>,
    /// Whether the fault phase has ended.
    pub(super) healed: bool,
    /// A sample of sent messages of any age, for replay faults.
    pub(super) archive: Vec<SentMessage<P::Message>>,
    /// A requested leadership transfer, for coverage: the term, the old leader and the deadline.
    pub(super) requested_transfer: Option<(Term, Slot, u64)>,
    /// The number of events in the current millisecond.
    events_this_ms: u64,
    /// Pending events by time and scheduling order. Boxed, because the tree moves its entries and a message can be
    /// large.
    queue: BTreeMap<(u64, u64), Box<SimEvent<P::Message>>>,
    scheduled_count: u64,
}

/// The counters of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RunStats {
    pub(super) acknowledged: u64,
    pub(super) reads: u64,
    /// The largest number of items queued in any one process and its disk.
    pub(super) backlog: u64,
}

/// A sent message: sender, receiver, session and contents.
pub(super) type SentMessage<M> = (Slot, Slot, SessionId, M);

/// A simulated node. Its disk persists across the processes that run on it.
pub(super) struct SimNode<P: SimProcess> {
    pub(super) process: Option<P>,
    pub(super) status: Option<EngineStatus>,
    pub(super) disk: SimDisk<P>,
    /// Whether the node is permanently down.
    pub(super) dead: bool,
    /// The number of the node's current process, incremented at every start.
    pub(super) life: u64,
    pub(super) paused_until: u64,
    pub(super) clock: SimClock,
    /// A fault that triggers when the process reaches a certain step of a write.
    pub(super) armed_fault: Option<Fault>,
    /// The height that currently fails to read, if any.
    pub(super) unreadable: Option<Height>,
    /// Whether outgoing messages are dropped, because the process crashes at the end of this step.
    pub(super) mute: bool,
    pub(super) full_until: u64,
    pub(super) slow_until: u64,
    /// A copy of the data directory, taken at an earlier crash.
    pub(super) old_copy: Option<P::Image>,
    /// Whether the disk has ever lost or corrupted synced data.
    pub(super) lost_synced_data: bool,
    pub(super) entropy: SimRng,
    /// Messages that wait for a write.
    pub(super) held_messages: Vec<(PersistSeq, Slot, SessionId, P::Message)>,
    /// The last write of the current process that has completed.
    pub(super) completed_write: PersistSeq,
}

impl<P: SimProcess> SimNode<P> {
    fn new(image: P::Image, entropy: SimRng) -> Self {
        Self {
            process: None,
            status: None,
            disk: SimDisk::new(image),
            dead: false,
            life: 0,
            paused_until: 0,
            clock: SimClock::default(),
            armed_fault: None,
            unreadable: None,
            mute: false,
            full_until: 0,
            slow_until: 0,
            old_copy: None,
            lost_synced_data: false,
            entropy,
            held_messages: Vec::new(),
            completed_write: PersistSeq(0),
        }
    }

    /// The node's role, or `None` while it is down.
    pub(super) fn role(&self) -> Option<Role> {
        self.status.as_ref().map(|status| status.role)
    }
}

/// An entry in the simulator's event queue.
#[derive(Debug)]
pub(super) enum SimEvent<M> {
    /// An event for the process `life`, or for whichever process is running then if `life` is `None`.
    Event { slot: Slot, life: Option<u64>, event: ProcessEvent<M> },
    /// A periodic tick of a process.
    Tick { slot: Slot, life: u64 },
    /// A disk completes its running batch of writes.
    Written { slot: Slot, life: u64 },
    /// An unreadable block becomes readable again.
    Readable(Slot),
    /// Two nodes establish a session.
    Connect(Slot, Slot),
    /// A process starts.
    Start(Slot),
    /// One direction of a link is cut or restored.
    Link { from: Slot, to: Slot, cut: bool },
    /// A task for the driver of the run.
    Task(DriverTask),
}

/// A task that the driver of a run schedules for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DriverTask {
    /// A client writes or reads.
    Client,
    /// Inject a fault, and schedule its next occurrence.
    InjectPeriodic(Fault),
    /// Inject a fault once, timed to disturb an operation that has just begun.
    InjectOnce(Fault),
    /// Fail the node's pending write.
    FailWrite(Slot),
    /// Restore all links.
    HealLinks,
    /// Replace the partial topology. The node, if any, has been cut off to become the hub of the next one.
    ChangeTopology(Option<Slot>),
    /// Make the leaders request a certificate.
    Certify,
}

impl<P: SimProcess> World<P> {
    /// Creates a cluster of nodes with blank disks, and samples its faults from `seed`.
    pub fn new(setup: P::Setup, members: Configuration, seed: u64, trace: Trace, options: RunOptions) -> Self {
        let mut random = SimRng::new(seed);
        let oracle = Oracle::new(members.clone());
        // With a joint configuration, learners or membership changes, a minority of all nodes may be a majority of the
        // voters, so no disk may lose synced data.
        let lossy_candidates =
            if oracle.is_plain() && !options.changes_members() { members.voters.clone() } else { BTreeSet::new() };
        let mut faults = FaultConfig::draw(&mut random, &lossy_candidates);
        if options.frail_disks {
            faults = faults.with_lossy_disks(&mut random, &lossy_candidates);
        }
        if options.parted {
            faults = faults.with_divergent_logs(&mut random);
        }
        let mut nodes = BTreeMap::new();
        let Configuration { voters, learners, outgoing, .. } = members;
        let former = outgoing.difference(&voters);
        for slot in voters.iter().chain(former).chain(&learners).copied() {
            nodes.insert(slot, SimNode::new(P::blank(&setup, slot), random.split()));
        }
        if options.changes_members() {
            faults = faults.with_changes(&mut random);
            let last = nodes.keys().last().copied().unwrap_or_default();
            for slot in (1..=options.spare_nodes).map(|number| last.plus(number)) {
                nodes.insert(slot, SimNode::new(P::blank(&setup, slot), random.split()));
            }
        }
        if options.certificates {
            faults = faults.with_certificates(&mut random);
        }
        if options.read_errors {
            faults = faults.with_read_errors(&mut random);
        }
        Self {
            setup,
            now: 0,
            random,
            faults,
            nodes,
            network: SimNetwork::default(),
            oracle,
            trace,
            coverage: Coverage::default(),
            ballots: BallotObserver::default(),
            stats: RunStats::default(),
            violation: None,
            healed: false,
            archive: Vec::new(),
            requested_transfer: None,
            events_this_ms: 0,
            queue: BTreeMap::new(),
            scheduled_count: 0,
        }
    }

    /// The slots of all nodes.
    pub(super) fn slots(&self) -> Vec<Slot> {
        self.nodes.keys().copied().collect()
    }

    /// The slot of a random node.
    pub(super) fn random_slot(&mut self) -> Slot {
        let count = u64::try_from(self.nodes.len()).unwrap_or(1);
        let index = usize::try_from(self.random.below(count)).unwrap_or(0);
        self.nodes.keys().nth(index).copied().unwrap_or_default()
    }

    pub(super) fn schedule(&mut self, after_ms: u64, event: SimEvent<P::Message>) {
        self.scheduled_count = self.scheduled_count.saturating_add(1);
        self.queue.insert((self.now.saturating_add(after_ms), self.scheduled_count), Box::new(event));
    }

    /// Schedules an event for whichever process runs on the node at that time.
    pub(super) fn schedule_event(&mut self, after_ms: u64, slot: Slot, event: ProcessEvent<P::Message>) {
        let life = None;
        self.schedule(after_ms, SimEvent::Event { slot, life, event });
    }

    /// Processes the next event before `until`. Returns `None` if there is none or the run has failed, and
    /// `Some(Some(task))` if the caller must run a task.
    pub(super) fn advance(&mut self, until: u64) -> Option<Option<DriverTask>> {
        let entry = self.queue.first_entry().filter(|entry| entry.key().0 < until);
        let Some(entry) = entry.filter(|_| self.violation.is_none()) else {
            self.now = self.now.max(until);
            return None;
        };
        let (at, _) = *entry.key();
        let queued = entry.remove();
        self.events_this_ms = if at > self.now { 0 } else { self.events_this_ms.saturating_add(1) };
        self.now = self.now.max(at);
        if self.events_this_ms > MAX_EVENTS_PER_MS {
            let detail = format!("livelock: more than {MAX_EVENTS_PER_MS} events at {} ms", self.now);
            self.record_result(Err(Violation { invariant: "L4", detail }));
        }
        P::clock(&self.setup, self.now, self.healed);
        match *queued {
            SimEvent::Task(task) => return Some(Some(task)),
            SimEvent::Start(slot) => self.start(slot),
            SimEvent::Readable(slot) => self.clear_read_error(slot),
            SimEvent::Connect(left, right) => self.connect(left, right),
            SimEvent::Link { from, to, cut } => self.network.set_cut(from, to, cut),
            SimEvent::Tick { slot, life } => self.tick(slot, life),
            SimEvent::Written { slot, life } => self.on_write_complete(slot, life),
            SimEvent::Event { slot, life, event } => self.deliver_event(slot, life, event),
        }
        Some(None)
    }

    /// Drops all messages in flight from a node.
    pub(super) fn drop_messages_from(&mut self, slot: Slot) {
        self.queue.retain(|_, queued| {
            !matches!(**queued, SimEvent::Event { event: ProcessEvent::Receive(from, ..), .. } if from == slot)
        });
    }

    /// Cancels all scheduled tasks, link faults and operator requests, including requests postponed by a pause.
    pub(super) fn cancel_tasks(&mut self) {
        self.queue.retain(|_, queued| {
            !matches!(
                **queued,
                SimEvent::Task(_)
                    | SimEvent::Link { .. }
                    | SimEvent::Event { event: ProcessEvent::Transfer(_) | ProcessEvent::Change(_), .. }
            )
        });
    }

    fn start(&mut self, slot: Slot) {
        let Some(node) = self.nodes.get_mut(&slot).filter(|node| node.process.is_none() && !node.dead) else {
            return;
        };
        let now = node.clock.read(self.now);
        node.life = node.life.saturating_add(1);
        node.completed_write = PersistSeq(0);
        // Starting may truncate a corrupt tail, which the oracle must treat as lost.
        let before: Vec<_> = if node.lost_synced_data {
            P::chain(&node.disk.durable).iter().map(|link| link.id).collect()
        } else {
            Vec::new()
        };
        let process = P::start(&self.setup, slot, &mut node.disk.durable, now, &mut node.entropy);
        node.disk.view = node.disk.durable.clone();
        node.process = Some(process);
        let life = node.life;
        if node.full_until > self.now {
            self.schedule_event(0, slot, ProcessEvent::DiskFull(true));
        }
        self.oracle.restarted(slot);
        self.ballots.on_start(slot);
        if let Some(view) = node_view(&self.nodes, slot).filter(|_| !before.is_empty()) {
            let result = self.oracle.on_disk_fault(view, &before);
            self.record_result(result);
        }
        self.trace.record(self.now, slot, TraceLineKind::Starts, "starts, life", &life);
        self.schedule(TICK_MS, SimEvent::Tick { slot, life });
        for other in self.slots() {
            let wait = self.random.between(1, 40);
            if other != slot {
                self.schedule(wait, SimEvent::Connect(slot, other));
            }
        }
    }

    /// Crashes the node's process, which ends its sessions and may lose unsynced writes.
    pub(super) fn crash(&mut self, slot: Slot) {
        self.clear_read_error(slot);
        let all_lost = self.faults.amount(Fault::LostWrites);
        let Some(node) = self.nodes.get_mut(&slot).filter(|node| node.process.is_some()) else {
            return;
        };
        let role = node.role();
        node.process = None;
        node.status = None;
        node.held_messages.clear();
        node.paused_until = 0;
        node.armed_fault = None;
        node.mute = false;
        let lost = node.disk.crash(all_lost, &mut self.random);
        if let Some(fault) = lost {
            self.coverage.record_fault(fault, role);
        }
        if self.faults.amount(Fault::OldCopy) > 0 && self.faults.frail.contains(&slot) && self.random.chance(300) {
            node.old_copy = Some(node.disk.durable.clone());
        }
        self.trace.record(self.now, slot, TraceLineKind::Dies, "dies, loses", &lost);
        for other in self.slots() {
            self.end_session(slot, other);
        }
        let result = self.check_disk(slot);
        self.record_result(result);
    }

    /// Ends a session. Each side is notified shortly afterwards or never.
    pub(super) fn end_session(&mut self, left: Slot, right: Slot) {
        let Some(session) = self.network.disconnect(left, right) else {
            return;
        };
        for (slot, peer) in [(left, right), (right, left)] {
            if self.random.chance(700) {
                let wait = self.random.below(50);
                self.schedule_event(wait, slot, ProcessEvent::PeerDown(peer, session));
            }
        }
    }

    fn connect(&mut self, left: Slot, right: Slot) {
        let up = |slot: &Slot| self.nodes.get(slot).is_some_and(|node| node.process.is_some());
        if !up(&left) || !up(&right) || self.network.is_connected(left, right) {
            return;
        }
        let session = self.network.connect(left, right);
        for (slot, peer) in [(left, right), (right, left)] {
            let wait = self.random.below(5);
            self.schedule_event(wait, slot, ProcessEvent::PeerUp(peer, session));
        }
    }

    fn tick(&mut self, slot: Slot, life: u64) {
        if self.nodes.get(&slot).is_some_and(|node| node.life == life && node.process.is_some()) {
            self.schedule(TICK_MS, SimEvent::Tick { slot, life });
            self.deliver_event(slot, Some(life), ProcessEvent::Tick);
        }
    }

    fn check_disk(&mut self, slot: Slot) -> InvariantResult {
        let Some(node) = node_view(&self.nodes, slot) else {
            return Ok(());
        };
        self.oracle.after_write(slot, node.vote.term, node.durable)?;
        self.oracle.after_step(node, &|slot| node_view(&self.nodes, slot))
    }

    pub(super) fn record_result(&mut self, result: InvariantResult) {
        if let Err(violation) = result {
            self.violation.get_or_insert(violation);
        }
    }
}

/// The checkers' view of a node. A free function, so that the oracle can be borrowed mutably at the same time.
pub(super) fn node_view<P: SimProcess>(nodes: &BTreeMap<Slot, SimNode<P>>, slot: Slot) -> Option<SimNodeView<'_>> {
    let node = nodes.get(&slot)?;
    Some(SimNodeView {
        slot,
        status: node.status.as_ref(),
        chain: P::chain(&node.disk.view),
        durable: P::chain(&node.disk.durable),
        vote: P::vote(&node.disk.durable),
        starts: P::starts(&node.disk.durable),
    })
}
