//! The event loop. It owns the replica, gives it its inputs and carries out its outputs. All decisions are left to the
//! replica.
//!
//! The loop reaches the disk, the peers and the clocks only through an `Environment`. So the simulator runs this same
//! loop, and a node adds only the threads (`port.rs`) and the real environment (`node_environment.rs`).
//!
//! Invariant: a message held by the durability barrier is sent as soon as its write is reported durable, before the
//! replica sees that event.

mod bypass;
pub mod durability_barrier;
pub(crate) mod environment;
mod hand_over;
pub(crate) mod misbehaviour;
pub(crate) mod node_environment;
pub mod peer_inbound;
pub(crate) mod port;
mod responses;
mod status;
pub(crate) mod validation_queues;

/// What `hand_over.rs` is built of. Its test substitutes loom's types.
mod primitives {
    pub(super) use std::sync::atomic::{AtomicUsize, Ordering};

    pub(super) use parking_lot::Mutex;
}

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quipu_client::protocol::ResponseBody;
use quipu_consensus::bft_message::QuorumCertificate;
use quipu_consensus::input::{PersistSeq, Tick};
use quipu_consensus::output::LogOperation;
use quipu_crypto::id::Term;
use quipu_ledger::membership::Membership;
use tokio::sync::oneshot;

use self::durability_barrier::DurabilityBarrier;
use self::environment::{Environment, OutboundFrame};
use self::misbehaviour::Incident;
use self::responses::WaitingClient;
#[doc(hidden)]
pub use crate::compat::in_event_loop::*;
use crate::diagnostics::peer_names;
use crate::inbox::{EventBatch, ExitReason, LoopEvent, LoopInput};
use crate::limits::{ADMIT_AGAIN_MS, TICK_MS};
use crate::membership::{MembershipAt, MembershipEffect};
use crate::mempool::admission::AdmittedBatch;
use crate::mempool::ingress::Submitter;
use crate::protocol::block::ChainBlock;
use crate::replica::{Event, Input, Origin, Output, Replica, StepContext, Ticket};
use crate::storage::executor::{ExecuteRequest, FetchRequest};
use crate::storage::log_writer::{LogJob, LogWriteRequest};
use crate::telemetry::latency::PipelineLatencies;
use crate::telemetry::timestamps::InFlightTimestamps;
use crate::validation::{TipUpdate, ValidatedBlock};

/// The event loop, which drives the replica.
///
/// It uses `Instant` only to measure latencies. Whatever it decides by time, it decides by the environment's clock.
pub(crate) struct ReplicaLoop<E> {
    replica: Replica,
    pub(crate) environment: E,
    /// The replica's outputs in this iteration that have not been carried out yet.
    outputs: Vec<Output>,
    barrier: DurabilityBarrier<OutboundFrame>,
    last_tick: Tick,
    /// The replica's term at that tick.
    term_at_tick: Option<Term>,
    /// When a batch of transactions was last accepted.
    last_batch_at: Tick,
    next_ticket: u64,
    /// The clients that wait for a transaction's result or for a membership change to start, oldest first.
    submitters: BTreeMap<Ticket, WaitingClient>,
    readers: HashMap<Ticket, oneshot::Sender<bool>>,
    /// The last ticket to which the loop has responded without the replica.
    #[cfg(test)]
    given_up: Ticket,
    shutdown: Option<PendingShutdown>,
    /// Whether the node must restart to use another key.
    must_restart: bool,
    stages: Arc<PipelineLatencies>,
    timestamps: InFlightTimestamps,
    /// When the current iteration began.
    iteration_start: Instant,
}

/// A shutdown in progress.
struct PendingShutdown {
    /// When to exit even if leadership has not been transferred.
    until: Tick,
    reason: Result<ExitReason, String>,
}

/// How long a stopping leader waits for the leadership transfer, in milliseconds.
const LEADERSHIP_TRANSFER_TIMEOUT_MS: u64 = 1_500;

impl<E: Environment> ReplicaLoop<E> {
    /// Creates an event loop for `replica`, which records its latencies in `stages`.
    pub(crate) fn new(replica: Replica, environment: E, stages: Arc<PipelineLatencies>) -> Self {
        let now = environment.now();
        Self {
            replica,
            environment,
            outputs: Vec::new(),
            barrier: DurabilityBarrier::default(),
            last_tick: now,
            term_at_tick: None,
            last_batch_at: now,
            next_ticket: 0,
            submitters: BTreeMap::new(),
            readers: HashMap::new(),
            #[cfg(test)]
            given_up: Ticket(0),
            shutdown: None,
            must_restart: false,
            timestamps: InFlightTimestamps::new(Arc::clone(&stages)),
            stages,
            iteration_start: Instant::now(),
        }
    }

    pub(crate) const fn replica(&self) -> &Replica {
        &self.replica
    }

    /// The time until the next tick is due, or zero if it is overdue.
    fn until_tick(&self) -> Duration {
        Duration::from_millis(self.last_tick.plus(TICK_MS).since(self.environment.now()))
    }

    /// Returns `true` while the replica is below its limit of pending transactions. At the limit, one batch is still
    /// taken every `ADMIT_AGAIN_MS`, so that queued clients get a response.
    pub(crate) fn can_accept_transactions(&self) -> bool {
        self.replica.has_room() || self.environment.now().since(self.last_batch_at) >= ADMIT_AGAIN_MS
    }

    /// Gives `batch` to the replica, with a tick if it `may_tick` and one is due, and carries out the outputs.
    pub(crate) fn iterate(&mut self, batch: EventBatch, may_tick: bool) {
        let EventBatch { events, inputs, admitted } = batch;
        self.iteration_start = Instant::now();
        let mut input_count = u64::try_from(events.len().saturating_add(inputs.len())).unwrap_or(u64::MAX);
        // This comes first, so that the replica knows every key that admission knew when it passed this batch.
        if let Some(members) = self.environment.take_changed_members() {
            self.step(Input::Members(members));
        }
        events.into_iter().for_each(|event| self.on_event(event));
        for (input, _permit) in inputs {
            match input {
                LoopInput::Event(event) => self.on_event(event),
                LoopInput::Replica(input) => self.on_input(input),
            }
        }
        if let Some(admitted) = admitted {
            input_count = input_count.saturating_add(self.submit(admitted));
        }
        if may_tick && self.until_tick().is_zero() {
            self.tick();
        }
        self.step(Input::Advance);
        // A block with an upgrade must not be sent before the older peers are disconnected.
        self.environment.require_level(self.replica.required_level());
        self.perform_outputs();
        self.step(Input::Sign);
        self.perform_outputs();
        self.timestamps.commit_reached(self.replica.committed_height(), self.iteration_start);
        self.stages.replica.record_batch(self.iteration_start, input_count);
        #[cfg(test)]
        self.check_invariants();
    }

    /// Runs one step of the replica at the present time.
    fn step(&mut self, input: impl Into<Input>) {
        let now = self.environment.now();
        let wall = self.environment.wall();
        let mut context = StepContext { now, wall, entropy: self.environment.entropy() };
        self.replica.step(&mut context, input.into(), &mut self.outputs);
    }

    fn tick(&mut self) {
        self.last_tick = self.environment.now();
        // These peers have not responded only because their link is slow, which the tick's timeouts must know.
        for peer in self.environment.busy_links() {
            self.step(Input::LinkBusy { peer });
        }
        self.step(Event::Tick);
        if std::mem::take(&mut self.must_restart) {
            self.begin_shutdown(ExitReason::BeginsAgain);
        }
        self.time_out_submissions();
        self.term_at_tick = Some(self.replica.status().term);
        self.environment.on_tick(&self.replica);
    }

    fn on_input(&mut self, input: Input) {
        if let Some(blocks) = input.proposed_blocks() {
            self.timestamps.heard_blocks(blocks, self.iteration_start);
        }
        match input {
            Input::Event(Event::PeerUp { peer, session }) => {
                if let Some(level) = self.environment.peer_level(peer, session) {
                    self.step(Input::PeerLevel { peer, session, level });
                }
            }
            Input::Event(Event::Persisted { seq }) => {
                self.timestamps.persisted(seq, self.iteration_start);
                self.barrier.release(seq).for_each(|outbound| send(&mut self.environment, outbound));
            }
            _ => {}
        }
        self.step(input);
    }

    fn on_event(&mut self, event: LoopEvent) {
        match event {
            LoopEvent::Replica(event) => self.on_input(event.into()),
            LoopEvent::Executed { block, since } => {
                let count = u64::try_from(block.results.len()).unwrap_or(u64::MAX);
                self.stages.answer.queue.record(self.time_queued(since), count);
                self.timestamps.executed(block.id.height, since);
                self.step(Event::Executed(block));
            }
            LoopEvent::Read(reply_sender) => {
                let ticket = self.issue_ticket();
                self.readers.insert(ticket, reply_sender);
                self.step(Event::Read { ticket });
            }
            LoopEvent::Change { request, reply } => {
                let ticket = self.await_response(reply);
                self.step(Event::Change { ticket, request });
            }
            LoopEvent::Suspicion(candidate) => self.report(Incident::Suspicion(candidate)),
            // Queue the halt after the pending outputs, so that the first failure is the one reported.
            LoopEvent::Broken(reason) => self.outputs.push(Output::Halt(reason)),
            LoopEvent::Stop(exit_reason) => self.begin_shutdown(exit_reason),
        }
    }

    /// Starts a graceful shutdown. A leader transfers leadership first.
    fn begin_shutdown(&mut self, exit_reason: ExitReason) {
        let until = self.environment.now().plus(LEADERSHIP_TRANSFER_TIMEOUT_MS);
        self.shutdown.get_or_insert(PendingShutdown { until, reason: Ok(exit_reason) });
        self.step(Event::Stop);
    }

    /// Submits a batch of admitted transactions to the replica, and returns their number.
    fn submit(&mut self, admitted: AdmittedBatch) -> u64 {
        let AdmittedBatch { transactions, since } = admitted;
        let count = u64::try_from(transactions.len()).unwrap_or(u64::MAX);
        self.last_batch_at = self.environment.now();
        self.stages.replica.queue.record(self.time_queued(since), count);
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
                        trace.first_term = self.term_at_tick;
                    }
                    Origin::Client { key, ticket: self.await_response(reply) }
                }
                Submitter::Peer { slot, session } => Origin::Peer { slot, session },
            };
            self.step(Event::Submit { origin, transaction });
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

    fn perform_outputs(&mut self) {
        std::mem::take(&mut self.outputs).into_iter().for_each(|output| self.perform(output));
    }

    fn perform(&mut self, output: Output) {
        match output {
            Output::Persist { seq, operations, lock, sync } => self.persist(seq, operations, lock, sync),
            Output::Send { to, session, class, frame, after } => {
                if let Some(outbound) = self.barrier.pass_or_hold(after, OutboundFrame { to, session, class, frame }) {
                    send(&mut self.environment, outbound);
                }
            }
            Output::Recall(tip) => self.environment.update_validator(TipUpdate::Meets(tip)),
            Output::QuorumReached { phase, block } => self.environment.reached_quorums().record(phase, block),
            Output::Execute { height, block } => {
                let since = Instant::now();
                self.timestamps.committed(height, since);
                self.queue_or_halt(|environment| environment.execute(ExecuteRequest { height, block, since }));
            }
            Output::Fetch { fetch, first, last, max_bytes } => {
                self.queue_or_halt(|environment| environment.read_log(FetchRequest { fetch, first, last, max_bytes }));
            }
            Output::Answer { ticket, receipt } => self.respond(ticket, ResponseBody::Executed(receipt)),
            Output::AnswerFromIndex { ticket, id } => self.respond(ticket, self.response_from_index(id)),
            Output::Reject { ticket, rejection } => self.respond(ticket, ResponseBody::Rejected(rejection)),
            Output::Changed { ticket, outcome } => {
                let response = outcome.map_or_else(ResponseBody::Refused, |begun| ResponseBody::Changing { begun });
                self.respond(ticket, response);
            }
            Output::Members { committed, next } => self.on_membership_change(committed, next),
            Output::RetireKeys => self.environment.retire_keys(),
            Output::ReadNow { ticket, confirmed } => {
                #[cfg(test)]
                assert!(self.readers.contains_key(&ticket), "the replica responds to a read once");
                if let Some(reader) = self.readers.remove(&ticket) {
                    let _gone = reader.send(confirmed);
                }
            }
            Output::Certify(certificate) => {
                self.queue_or_halt(|environment| environment.write_log(LogJob::Certify(certificate)));
            }
            Output::Evidence(evidence) => self.report(Incident::ConflictingBlocks(evidence)),
            Output::Distrusted { leader, said: header } => self.report(Incident::WrongResult { leader, header }),
            Output::Contradicted(fork) => self.report(Incident::Fork(fork)),
            Output::Diverged(divergence) => self.report(Incident::Divergence(divergence)),
            Output::Halt(reason) => self.halt(reason),
        }
    }

    fn on_membership_change(&mut self, committed: MembershipAt, next: Option<Arc<Membership>>) {
        tracing::info!(height = %committed.height, pending = next.is_some(), "membership updated");
        match self.environment.change_membership(committed, next) {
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

    fn persist(
        &mut self,
        seq: PersistSeq,
        operations: Vec<LogOperation<ChainBlock>>,
        lock: Option<QuorumCertificate>,
        sync: bool,
    ) {
        for operation in &operations {
            if let LogOperation::Append(blocks) = operation {
                let validated = blocks.iter().filter_map(ValidatedBlock::of);
                validated.for_each(|validated| self.environment.update_validator(TipUpdate::Ends(validated)));
            }
        }
        let transactions = self.timestamps.appended(seq, &operations, self.replica.leads());
        let request = LogWriteRequest { seq, operations, sync, transactions, since: Instant::now() };
        self.queue_or_halt(|environment| environment.write_log(LogJob::Write { request, lock }));
    }

    /// Queues work for another thread, and halts the node if that thread has exited. The thread reports the cause
    /// itself.
    fn queue_or_halt(&mut self, queue: impl FnOnce(&mut E) -> bool) {
        if !queue(&mut self.environment) {
            self.halt("a worker thread exited unexpectedly; see the log".to_owned());
        }
    }

    fn report(&mut self, incident: Incident) {
        if let Some(reason) = self.environment.report(incident) {
            self.halt(reason);
        }
    }

    /// Halts the node. Only the first reason is kept, because later failures are its consequences.
    fn halt(&mut self, reason: String) {
        if matches!(self.shutdown, Some(PendingShutdown { reason: Err(_), .. })) {
            tracing::debug!(reason, "further failure while halting");
            return;
        }
        tracing::error!(reason, "fatal error; halting the node");
        self.shutdown = Some(PendingShutdown { until: Tick(0), reason: Err(reason) });
    }

    /// Returns the exit result if the loop should exit now. A failure exits at once. A graceful shutdown waits until
    /// leadership is transferred or the transfer times out.
    pub(crate) fn poll_exit(&mut self) -> Option<Result<ExitReason, String>> {
        let stop = self.shutdown.take_if(|stop| {
            stop.reason.is_err() || !self.replica.can_transfer_leadership() || self.environment.now() >= stop.until
        })?;
        self.abandon_submissions();
        Some(stop.reason)
    }

    /// What holds between the loop and the replica after every iteration.
    #[cfg(test)]
    fn check_invariants(&self) {
        assert!(self.outputs.is_empty(), "every output is carried out");
        assert!(self.barrier.is_empty() || self.replica.writes_in_flight() > 0, "a held message waits for a write");
        assert!(self.readers.len() <= self.replica.pending_reads(), "the replica knows of every waiting reader");
        let has_work = self.replica.waiting() > 0 || self.replica.holds_change();
        assert!(self.submitters.is_empty() || has_work, "the replica knows of the waiting writers");
    }
}

fn send(environment: &mut impl Environment, outbound: OutboundFrame) {
    let to = outbound.to;
    if !environment.send(outbound) {
        tracing::trace!(%to, peer_name = peer_names::get(to),
            "dropped a message: the session has ended, its queue is full or the peer is too old");
    }
}
