//! The event loop. It owns the replica, feeds it events and carries out its actions. All decisions are left to the
//! replica.
//!
//! Invariant: a message held by the durability barrier is sent as soon as its write is reported durable, before the
//! replica sees that event.

mod bypass;
pub mod durability_barrier;
pub(crate) mod misbehaviour;
pub mod peer_inbound;
pub(crate) mod port;
mod responses;
mod status;
pub(crate) mod validation_queues;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use crossbeam_channel::Sender;
use quipu_client::protocol::ResponseBody;
use quipu_consensus::engine::{EngineKind, Role};
use quipu_consensus::input::{PersistSeq, SessionId, Tick};
use quipu_consensus::output::{LogOperation, StreamClass};
use quipu_crypto::id::{Slot, Term};
use quipu_ledger::codec;
use quipu_ledger::membership::Membership;
use quipu_ledger::store::Store;
use tokio::sync::oneshot;

use crate::clock::{self, MonotonicClock, SystemEntropy};
use crate::diagnostics::peer_names;
use crate::event_loop::durability_barrier::DurabilityBarrier;
use crate::event_loop::misbehaviour::LogThrottle;
use crate::event_loop::port::{LIGHT_LOAD, LoopPort};
use crate::evidence::equivocation::EvidenceCandidate;
use crate::inbox::{EventBatch, ExitReason, Inbox, LoopEvent, PeerInput};
use crate::limits::{ADMIT_AGAIN_MS, TICK_MS};
use crate::membership::{MembershipAt, MembershipEffect, MembershipPublisher};
use crate::mempool::admission::AdmittedBatch;
use crate::mempool::ingress::Submitter;
use crate::network::Peers;
use crate::network::backlog::SAMPLE_INTERVAL;
use crate::network::reachability::LinkMonitor;
use crate::protocol::block::ChainBlock;
use crate::protocol::responder::Responder;
use crate::queue::drop_oldest::DropOldestQueue;
use crate::replica::{Action, Event, Origin, Replica, StepContext, Ticket};
use crate::storage::corruption::CorruptionReporter;
use crate::storage::executor::{ExecuteRequest, FetchRequest};
use crate::storage::log_writer::{LogTask, LogWriteRequest, PendingLocks};
use crate::telemetry::latency::PipelineLatencies;
use crate::telemetry::status::{SharedStatus, reported_engine};
use crate::telemetry::timestamps::InFlightTimestamps;
use crate::validation::{TipUpdate, ValidatedBlock};

/// The channels and shared state through which the event loop carries out actions.
pub struct Handles {
    /// The queue of the log writer thread.
    pub log: mpsc::Sender<LogTask>,
    /// The queue of the executor thread.
    pub executor: mpsc::Sender<ExecuteRequest>,
    /// The queue of the fetcher thread, which reads old blocks.
    pub fetcher: mpsc::Sender<FetchRequest>,
    /// The queue of tip updates for the message validator.
    pub inspector: DropOldestQueue<TipUpdate>,
    /// The connections to the peers.
    pub peers: Peers,
    /// Publishes membership changes to the other threads.
    pub roll: MembershipPublisher,
    /// The store, for looking up executed transactions and building evidence.
    pub store: Store,
    /// Holds the counters of corrupt and repaired blocks.
    pub damages: CorruptionReporter,
    /// The queue of the evidence thread.
    pub suspicions: Sender<EvidenceCandidate>,
    /// The status that other threads read.
    pub status: Arc<SharedStatus>,
    /// The latency histograms of the pipeline stages.
    pub stages: Arc<PipelineLatencies>,
}

/// An encoded message for a peer.
struct OutboundFrame {
    to: Slot,
    session: SessionId,
    class: StreamClass,
    frame: Bytes,
}

/// The event loop, which drives the replica.
pub struct EventLoop {
    replica: Replica,
    handles: Handles,
    /// Set on a BFT chain.
    locks: Option<PendingLocks>,
    clock: MonotonicClock,
    last_tick: Tick,
    barrier: DurabilityBarrier<OutboundFrame>,
    timestamps: InFlightTimestamps,
    /// When the current iteration began.
    iteration_start: Instant,
    /// When a batch of transactions was last accepted.
    last_batch_at: Instant,
    /// When the links were last checked for a backlog.
    links_sampled_at: Instant,
    link_monitor: LinkMonitor,
    next_ticket: u64,
    /// The clients that wait for a transaction's result or for a membership change to start, oldest first.
    submitters: BTreeMap<Ticket, Responder>,
    readers: HashMap<Ticket, oneshot::Sender<bool>>,
    shutdown: Option<PendingShutdown>,
    /// Whether the node must restart to use another key.
    must_restart: bool,
    /// The role, term and leader that were last logged.
    logged_role: Option<(Role, Term, Option<Slot>)>,
    /// Whether this node's clock was last logged as being too far from its peers' clocks.
    clock_wrong: bool,
    misbehaviour_log: LogThrottle,
}

/// A shutdown in progress.
struct PendingShutdown {
    /// The monotonic time, in milliseconds, at which to exit even if leadership has not been transferred.
    until: u64,
    reason: Result<ExitReason, String>,
}

/// How long a stopping leader waits for the leadership transfer, in milliseconds.
const LEADERSHIP_TRANSFER_TIMEOUT_MS: u64 = 1_500;

impl EventLoop {
    /// Creates an event loop for `replica`.
    #[must_use]
    pub fn new(replica: Replica, ticks: MonotonicClock, handles: Handles) -> Self {
        Self {
            link_monitor: LinkMonitor::new(handles.status.slot(), reported_engine(replica.engine_kind())),
            replica,
            locks: None,
            clock: ticks,
            last_tick: ticks.now(),
            barrier: DurabilityBarrier::default(),
            timestamps: InFlightTimestamps::new(Arc::clone(&handles.stages)),
            iteration_start: Instant::now(),
            last_batch_at: Instant::now(),
            links_sampled_at: Instant::now(),
            handles,
            next_ticket: 0,
            submitters: BTreeMap::new(),
            readers: HashMap::new(),
            shutdown: None,
            must_restart: false,
            logged_role: None,
            clock_wrong: false,
            misbehaviour_log: LogThrottle::default(),
        }
    }

    /// Sets the queue that takes the BFT engine's locks to the log writer.
    pub(crate) fn with_locks(self, locks: Option<PendingLocks>) -> Self {
        Self { locks, ..self }
    }

    /// Runs until the node stops.
    ///
    /// # Errors
    /// Returns the reason if the node halted because of a failure.
    pub fn run(self, inbox: &Inbox) -> Result<ExitReason, String> {
        let (port, queue) = LoopPort::new();
        port.run(Box::new(self), inbox, &queue)
    }

    fn check_locks(&self) -> Result<(), String> {
        if self.replica.engine_kind() == EngineKind::Bft && self.locks.is_none() {
            return Err("this event loop cannot store the BFT engine's locks; use `start::run`".to_owned());
        }
        Ok(())
    }

    fn until_tick(&self) -> Duration {
        self.clock.until(self.last_tick, TICK_MS)
    }

    /// Whether an iteration is short enough to run on another stage's thread. A shutdown stays on the loop's own.
    fn is_lightly_loaded(&self) -> bool {
        self.replica.waiting() <= LIGHT_LOAD && self.shutdown.is_none()
    }

    /// Feeds `batch` to the replica, with a tick if it `may_tick` and one is due, and carries out the actions.
    fn iterate(&mut self, batch: EventBatch, may_tick: bool) {
        let EventBatch { events, inputs, admitted } = batch;
        self.iteration_start = Instant::now();
        let mut actions = Vec::new();
        let mut input_count = u64::try_from(events.len().saturating_add(inputs.len())).unwrap_or(u64::MAX);
        events.into_iter().for_each(|event| self.on_event(event, &mut actions));
        for (input, _permit) in inputs {
            self.on_peer_input(input, &mut actions);
        }
        if let Some(admitted) = admitted {
            self.last_batch_at = self.iteration_start;
            input_count = input_count.saturating_add(self.submit(admitted, &mut actions));
        }
        let now = self.clock.now();
        if may_tick && now.since(self.last_tick) >= TICK_MS {
            self.last_tick = now;
            self.sample_links();
            for (from, session, frame) in self.handles.peers.take_extended_frames() {
                self.replica.on_extended_frame(from, session, frame, &mut actions);
            }
            self.step_replica(Event::Tick, &mut actions);
            self.handles.roll.tick();
            if std::mem::take(&mut self.must_restart) {
                self.begin_shutdown(ExitReason::BeginsAgain, &mut actions);
            }
            self.time_out_submissions();
            self.report_suppressed_writes(false);
            self.publish_status();
        }
        let mut entropy = SystemEntropy;
        let mut context = StepContext { now, wall: clock::wall(), entropy: &mut entropy };
        self.replica.advance(&mut context, &mut actions);
        // A block with an upgrade must not be sent before the older peers are disconnected.
        self.handles.peers.require_level(self.replica.required_level());
        actions.drain(..).for_each(|action| self.perform(action));
        self.replica.sign(&mut actions);
        actions.into_iter().for_each(|action| self.perform(action));
        self.timestamps.commit_reached(self.replica.committed_height(), self.iteration_start);
        self.handles.stages.replica.record_batch(self.iteration_start, input_count);
    }

    /// Tells the replica which peers have not responded only because their link is slow.
    fn sample_links(&mut self) {
        if self.iteration_start.saturating_duration_since(self.links_sampled_at) >= SAMPLE_INTERVAL {
            self.links_sampled_at = self.iteration_start;
            for peer in self.handles.peers.busy(self.iteration_start) {
                self.replica.link_is_busy(self.clock.now(), peer);
            }
        }
    }

    /// Returns `true` while the replica is below its limit of pending transactions. At the limit, one batch is still
    /// taken every `ADMIT_AGAIN_MS`, so that queued clients get a response.
    fn can_accept_transactions(&self) -> bool {
        self.replica.has_room() || self.last_batch_at.elapsed() >= Duration::from_millis(ADMIT_AGAIN_MS)
    }

    fn step_replica(&mut self, event: Event, actions: &mut Vec<Action>) {
        self.with_context(|replica, context| replica.handle(context, event, actions));
    }

    /// Runs one step of the replica at the present time.
    fn with_context(&mut self, step: impl FnOnce(&mut Replica, &mut StepContext<'_>)) {
        let mut entropy = SystemEntropy;
        let mut context = StepContext { now: self.clock.now(), wall: clock::wall(), entropy: &mut entropy };
        step(&mut self.replica, &mut context);
    }

    fn on_peer_input(&mut self, input: PeerInput, actions: &mut Vec<Action>) {
        match input {
            PeerInput::Event(event) => self.on_event(event, actions),
            PeerInput::FrameV3 { from, session, frame } => {
                self.timestamps.heard_blocks(peer_inbound::proposed_blocks(&frame), self.iteration_start);
                self.with_context(|replica, context| replica.on_frame_v3(context, from, session, frame, actions));
            }
        }
    }

    fn on_event(&mut self, event: LoopEvent, actions: &mut Vec<Action>) {
        match event {
            LoopEvent::Replica(event) => {
                if let Event::Engine { message, .. } = &event {
                    self.timestamps.heard(message, self.iteration_start);
                }
                if let Event::PeerUp { peer, session } = event
                    && let Some(level) = self.handles.peers.level(peer, session)
                {
                    self.replica.set_peer_level(peer, session, level);
                }
                if let Event::Persisted { seq } = &event {
                    self.timestamps.persisted(*seq, self.iteration_start);
                    self.barrier.release(*seq).for_each(|outbound| send(&self.handles.peers, outbound));
                }
                self.step_replica(event, actions);
            }
            LoopEvent::Executed { block, since } => {
                let count = u64::try_from(block.results.len()).unwrap_or(u64::MAX);
                self.handles.stages.answer.queue.record(self.time_queued(since), count);
                self.timestamps.executed(block.id.height, since);
                self.step_replica(Event::Executed(block), actions);
            }
            LoopEvent::Read(reply_sender) => {
                let ticket = self.issue_ticket();
                self.readers.insert(ticket, reply_sender);
                self.step_replica(Event::Read { ticket }, actions);
            }
            LoopEvent::Change { request, reply } => {
                let ticket = self.issue_ticket();
                self.submitters.insert(ticket, reply);
                self.step_replica(Event::Change { ticket, request }, actions);
            }
            LoopEvent::Suspicion(candidate) => self.send_evidence_candidate(candidate),
            // Queue the halt after the pending actions, so that the first failure is the one reported.
            LoopEvent::Broken(reason) => actions.push(Action::Halt(reason)),
            LoopEvent::Stop(exit_reason) => self.begin_shutdown(exit_reason, actions),
        }
    }

    /// Starts a graceful shutdown. A leader transfers leadership first.
    fn begin_shutdown(&mut self, exit_reason: ExitReason, actions: &mut Vec<Action>) {
        let until = self.clock.now().0.saturating_add(LEADERSHIP_TRANSFER_TIMEOUT_MS);
        let reason = Ok(exit_reason);
        self.shutdown.get_or_insert(PendingShutdown { until, reason });
        self.step_replica(Event::Stop, actions);
    }

    /// Submits a batch of admitted transactions to the replica, and returns their number.
    fn submit(&mut self, admitted: AdmittedBatch, actions: &mut Vec<Action>) -> u64 {
        let AdmittedBatch { transactions, since } = admitted;
        let count = u64::try_from(transactions.len()).unwrap_or(u64::MAX);
        self.handles.stages.replica.queue.record(self.time_queued(since), count);
        let is_leader = self.replica.leads();
        for (transaction, submitter) in transactions {
            if is_leader {
                self.timestamps.submitted(transaction.id(), self.iteration_start);
            }
            let origin = match submitter {
                Submitter::Client { key, mut reply } => {
                    if let Some(trace) = &mut reply.trace {
                        trace.admitted = Some(since);
                        trace.submitted = Some(self.iteration_start);
                        trace.first_term = self.logged_role.map(|(_, term, _)| term);
                    }
                    let ticket = self.issue_ticket();
                    self.submitters.insert(ticket, reply);
                    Origin::Client { key, ticket }
                }
                Submitter::Peer { slot, session } => Origin::Peer { slot, session },
            };
            self.step_replica(Event::Submit { origin, transaction }, actions);
        }
        count
    }

    fn time_queued(&self, since: Instant) -> Duration {
        self.iteration_start.saturating_duration_since(since)
    }

    fn issue_ticket(&mut self) -> Ticket {
        self.next_ticket = self.next_ticket.wrapping_add(1);
        Ticket(self.next_ticket)
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Persist { seq, operations, sync } => self.persist(seq, operations, sync),
            Action::Send { to, session, class, frame, after } => {
                let outbound = OutboundFrame { to, session, class, frame };
                if let Some(outbound) = self.barrier.pass_or_hold(after, outbound) {
                    send(&self.handles.peers, outbound);
                }
            }
            Action::Recall(tip) => self.handles.inspector.push(TipUpdate::Meets(tip)),
            Action::Execute { height, block } => {
                let since = Instant::now();
                self.timestamps.committed(height, since);
                self.send_or_halt(|handles| handles.executor.send(ExecuteRequest { height, block, since }).is_ok());
            }
            Action::Fetch { fetch, first, last, max_bytes } => {
                let request = FetchRequest { fetch, first, last, max_bytes };
                self.send_or_halt(|handles| handles.fetcher.send(request).is_ok());
            }
            Action::Answer { ticket, receipt } => self.respond(ticket, ResponseBody::Executed(receipt)),
            Action::AnswerFromIndex { ticket, id } => self.respond(ticket, self.response_from_index(id)),
            Action::Reject { ticket, rejection } => self.respond(ticket, ResponseBody::Rejected(rejection)),
            Action::Changed { ticket, outcome } => {
                let response = outcome.map_or_else(ResponseBody::Refused, |begun| ResponseBody::Changing { begun });
                self.respond(ticket, response);
            }
            Action::Members { committed, next } => self.on_membership_change(committed, next),
            Action::ReadNow { ticket, confirmed } => {
                if let Some(reader) = self.readers.remove(&ticket) {
                    let _gone = reader.send(confirmed);
                }
            }
            Action::Certify(certificate) => {
                self.handles.status.set_certified(certificate.height);
                self.send_or_halt(|handles| handles.log.send(LogTask::Certify(certificate)).is_ok());
            }
            Action::Evidence(evidence) => self.log_conflicting_blocks(&evidence),
            Action::Distrusted { leader, said: header } => self.report_wrong_result(leader, header),
            Action::Contradicted(fork) => {
                if let Some(reason) = fork.report(&self.handles.store) {
                    self.halt(reason);
                }
            }
            Action::Diverged(conflict) => self.halt(conflict.save_evidence(&self.handles.store)),
            Action::Halt(reason) => self.halt(reason),
        }
    }

    fn on_membership_change(&mut self, committed: MembershipAt, next: Option<Arc<Membership>>) {
        tracing::info!(height = %committed.height, pending = next.is_some(), "membership updated");
        match self.handles.roll.change(committed, next) {
            MembershipEffect::Kept => {}
            MembershipEffect::OtherKey => {
                tracing::info!("the membership lists this node's next key; restarting to use it");
                self.must_restart = true;
            }
            MembershipEffect::Gone => {
                tracing::warn!("this node was removed from the membership and can be shut down permanently");
            }
        }
    }

    fn persist(&mut self, seq: PersistSeq, operations: Vec<LogOperation<ChainBlock>>, sync: bool) {
        if let Some(locks) = &self.locks {
            for (seq, lock) in self.replica.take_locks() {
                locks.push(seq, codec::encode(&lock));
            }
        }
        for operation in &operations {
            if let LogOperation::Append(blocks) = operation {
                let validated = blocks.iter().filter_map(ValidatedBlock::of);
                validated.for_each(|validated| self.handles.inspector.push(TipUpdate::Ends(validated)));
            }
        }
        let write = LogWriteRequest {
            seq,
            transactions: self.timestamps.appended(seq, &operations, self.replica.leads()),
            operations,
            sync,
            since: Instant::now(),
        };
        self.send_or_halt(|handles| handles.log.send(LogTask::Write(write)).is_ok());
    }

    /// Sends work to another thread, and halts the node if that thread has exited. The thread reports the cause itself.
    fn send_or_halt(&mut self, try_send: impl FnOnce(&Handles) -> bool) {
        if !try_send(&self.handles) {
            self.halt("a worker thread exited unexpectedly; see the log".to_owned());
        }
    }

    /// Halts the node. Only the first reason is kept, because later failures are its consequences.
    fn halt(&mut self, reason: String) {
        if matches!(self.shutdown, Some(PendingShutdown { reason: Err(_), .. })) {
            tracing::debug!(reason, "further failure while halting");
            return;
        }
        tracing::error!(reason, "fatal error; halting the node");
        self.shutdown = Some(PendingShutdown { until: 0, reason: Err(reason) });
    }

    /// Returns the exit result if the loop should exit now. A failure exits at once. A graceful shutdown waits until
    /// leadership is transferred or the transfer times out.
    fn poll_exit(&mut self) -> Option<Result<ExitReason, String>> {
        let can_transfer = self.replica.can_transfer_leadership();
        let due = self
            .shutdown
            .as_ref()
            .is_some_and(|stop| stop.reason.is_err() || !can_transfer || self.clock.now().0 >= stop.until);
        if due {
            self.abandon_submissions();
        }
        due.then(|| self.shutdown.take().map_or(Ok(ExitReason::Stopped), |stop| stop.reason))
    }
}

fn send(peers: &Peers, outbound: OutboundFrame) {
    let OutboundFrame { to, session, class, frame } = outbound;
    if !peers.send(to, session, class, frame) {
        tracing::trace!(%to, peer_name = peer_names::get(to),
            "dropped a message: the session has ended, its queue is full or the peer is too old");
    }
}
