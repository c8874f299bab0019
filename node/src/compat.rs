//! The paths, method names and entry points of earlier releases that the node itself no longer uses.
//!
//! They keep released programs working and are hidden from the documentation. Each only forwards to the code that the
//! node runs. Each `in_*` module is re-exported by the module that it is named after.
#![allow(missing_docs, reason = "the items are documented under their new names")]

pub(crate) mod in_root {

    pub mod admit {
        pub use crate::mempool::admission::{
            AdmissionRules as Rules, AdmittedBatch as Admitted, Admitter, find_transaction_status as find,
        };
    }

    pub mod behind {
        pub use crate::sync::lag_monitor::LagMonitor as Watch;
    }

    pub mod chain_block {
        pub use crate::protocol::block::{
            ChainBlock, clamp_commit as clip, take_blocks, to_configuration as configuration, to_wire, with_blocks,
        };
    }

    pub mod checkers {
        pub use crate::validation::signature_pool::SignaturePool as Checkers;
    }

    pub mod client {
        pub use quipu_client::{Client, ClientError, ClientSettings, Endpoint};
    }

    pub mod client_protocol {
        pub use quipu_client::protocol::{
            CLIENT_ALPN, ChangeRejection as ChangeRefusal, ClockStatus, CloseCode, Consistency, DiskStatus, Entry,
            MAX_PAGE_ENTRIES, MAX_PENDING_REQUESTS as MAX_WAITING_REQUESTS, MAX_REQUEST_BYTES, MAX_RESPONSE_BYTES,
            MisbehavingNode as Accused, NODE_METRICS_VERSION as MEASURES_VERSION, NodeMetrics as Measures, NodeStatus,
            Rejection, Request, RequestBody as Call, Response, ResponseBody as Answer, SyncPhase as ArrivalStep,
            SyncProgress as Arriving, SyncRequest as SupplyCall, SyncResponse as Supply, TransactionStatus as Receipt,
            Unavailable, VersionEntry,
        };
    }

    pub mod client_service {
        pub use crate::api::service::ClientService;
    }

    pub mod contradiction {
        pub use crate::evidence::fork::{CertifiedFork as Contradiction, ForkTracker as Others};
    }

    pub mod damage {
        pub use crate::storage::corruption::{CorruptionReporter as Damages, CorruptionStats as Tally};
    }

    pub mod divergence {
        pub use crate::evidence::divergence::Divergence;
    }

    pub mod door {
        pub use crate::mempool::ingress::{
            IngressGauge as DoorLoad, IngressReceiver as Inside, IngressSender as Door, QueuedTransaction as Admission,
            Submitter as Bringer,
        };
    }

    pub mod executor {
        pub use crate::storage::executor::{
            ExecuteRequest as Execution, FetchRequest as Fetch, run, run_fetcher as fetch,
        };
    }

    pub mod fair {
        pub use crate::collections::fair::{Capacity as Room, FairQueue, Quotas as Shares};
    }

    pub mod gate {
        pub use crate::event_loop::durability_barrier::DurabilityBarrier as Gate;
    }

    pub mod history {
        pub use crate::sync::backfill::Backfiller as Historian;
    }

    pub mod http {
        pub use crate::api::http::{HttpError, HttpNodeInfo as About, HttpServer as Http};

        pub mod settings {
            pub use crate::config::http::{HttpSettings as Settings, Tls, Token};
        }
    }

    pub mod images {
        pub use crate::sync::snapshot_server::SnapshotServer as Images;
    }

    pub mod init {
        pub use crate::config::node_dir::{
            INCARNATION_FILE, InitError, InitOptions as Wish, adopt_next_key, default_config as usual,
            default_listen_address as listen_on, generate_next_key as next_key, init, init_with, mark_used,
            read_incarnation,
        };
    }

    pub mod inspect {
        pub use crate::validation::{
            CommitSignature as Signed, MessageValidator as Inspector, TipUpdate as ChainNews, ValidatedBlock as Known,
            ValidationError as Finding,
        };
    }

    pub mod inspect_peers {
        pub use crate::event_loop::peer_inbound::{FrameRoute as Passed, run, validate_frame as pass};
    }

    pub mod keys {
        pub use crate::membership::keyring::Keyring as Keys;
    }

    pub mod log_writer {
        pub use crate::storage::log_writer::{
            LogTask as Task, LogWriteRequest as Write, LogWriter, to_log_changes as changes,
        };
    }

    pub mod logs {
        pub use crate::telemetry::logging::{LogError, LogFilter, MAX_FILTER_BYTES};
    }

    pub mod members {
        pub use crate::membership::{
            CurrentMembership as Members, LocalNodeKeys as Own, MembershipAt as Standing, MembershipEffect as Place,
            MembershipPublisher as Roll,
        };
    }

    pub mod operations {
        pub use crate::api::admin::AdminServer as Server;
        pub use crate::config::AdminConfig as Operations;

        pub mod health {
            pub use crate::api::admin::health::{
                FailedCheck as Failing, Health, MAX_READY_LAG as LAG, NodeHandles as Running,
            };
        }

        pub mod metrics {
            pub use crate::api::admin::metrics::{CATALOGUE, Metric, MetricKind as Kind};
        }

        pub mod supervisor {
            pub use crate::api::admin::systemd::SystemdNotifier as Supervised;
        }
    }

    pub mod passage {
        pub use crate::telemetry::timestamps::{InFlightTimestamps as Passage, MEMPOOL_SAMPLE_RATE as SAMPLE};
    }

    pub mod peer_protocol {
        pub use crate::protocol::peer::{
            BULK_ALPN, BlockBytes, MAX_PEER_FRAME_BYTES, MinLengthBytes as LongBytes, PEER_ALPN, PEER_VERSION,
            PeerFrame, Preamble, TransactionBytes,
        };
    }

    pub mod pool {
        pub use crate::mempool::pool::{Mempool as Pool, MempoolAddResult as Added};
    }

    pub mod prune {
        pub use crate::storage::pruner::run;
    }

    pub mod reply {
        pub use crate::protocol::responder::Responder as Reply;
    }

    pub mod request_file {
        pub use quipu_client::change_request::{AdminRequest as Asked, RequestFile, RequestFileError};
    }

    pub mod run {
        pub use crate::event_loop::{EventLoop as Runner, Handles as Hands};
        pub use crate::inbox::{ExitReason as Ended, Inbox, LoopEvent as RunEvent};
    }

    pub mod scrub {
        pub use crate::config::ScrubRate as Pace;
        pub use crate::storage::scrubber::run;
        pub use crate::threads::priority::lower_thread_priority as be_least_urgent;
    }

    pub mod space {
        pub use crate::storage::disk_monitor::{DiskSpace as Room, run, space_for_copy as for_copy};
    }

    pub mod stages {
        pub use quipu_client::protocol::metrics::{
            BUCKETS, BoundedVec as Capped, LatencyHistogramSample as TimesRead, MAX_STAGES,
            StageLatencySample as StageRead, bucket_index as bucket, bucket_upper_bound as highest,
        };

        pub use crate::telemetry::latency::{
            LatencyHistogram as Times, PipelineLatencies as Stages, StageLatency as StageTimes,
        };
    }

    pub mod status {
        pub use crate::telemetry::status::{SharedStatus, role_name as role};
    }

    pub mod suppliers {
        pub use crate::sync::peer_set::{
            NetworkEnvironment as Lines, SyncEnvironment as Outside, SyncPeers as Suppliers,
        };
    }

    pub mod usage {
        pub use quipu_client::protocol::metrics::{MAX_THREADS, ProcessUsage as Usage, ThreadUsage};

        pub use crate::telemetry::process::{run_queue_wait as kept_waiting, steal_time as stolen};
    }

    pub mod verified {
        pub use crate::validation::signature_cache::SignatureCache as VerifiedMemory;
    }

    pub mod watermark {
        pub use crate::storage::watermark::{WATERMARK_FILE, WatermarkError, WatermarkFile};
    }

    pub mod youngest {
        pub use crate::collections::drop_oldest::DropOldestQueue as Youngest;
    }
}

pub(crate) mod in_http {
    pub mod shared {
        pub use crate::api::http::{Params, node_document};
        pub use crate::server::{
            BodyFormat, Digest, Listener, MemoryReservation, NO_ROUTE, NOT_FOUND, Number, Problem, ProblemType,
            TOO_LARGE, WRONG_MEDIA_TYPE, WRONG_METHOD, body_format, read_body,
        };
    }
}

pub(crate) mod in_witness {
    pub use crate::evidence::equivocation::{EquivocationDetector as Witness, EvidenceCandidate as Suspicion};
}

pub(crate) mod in_backup {
    pub use quipu_client::protocol::BackupState;

    pub use crate::backup::{BackupService as Backups, RestoredNode as Restored};
}

pub(crate) mod in_clock {
    pub use crate::clock::MonotonicClock as Ticks;
}

pub(crate) mod in_config {
    pub use quipu_client::SeedNode as Contact;

    pub use crate::config::{
        BackupConfig as Backup, DiskConfig as Disk, ExecutionConfig as Execution, HistoryConfig as History,
        MemoryConfig as Memory,
    };
}

pub(crate) mod in_evidence {
    pub use crate::evidence::{EvidenceFiles as Files, EvidenceFilesError as FilesError};
}

pub(crate) mod in_limits {
    pub use quipu_client::protocol::RETRY_AFTER_MS;

    pub use crate::limits::{
        CACHED_BLOCKS as REMEMBERED_BLOCKS, CACHED_TRANSACTIONS as REMEMBERED_TRANSACTIONS,
        EVIDENCE_QUEUE as SUSPICION_QUEUE, IDLE_COMMITMENT_DELAY_MS as IDLE_NAMING_MS,
        INGRESS_CAPACITY as ADMISSION_ROOM, MAX_DEFERRED_BYTES as HELD_BYTES,
        MAX_EVENTS_PER_ITERATION as EVENTS_AT_ONCE, MAX_PENDING_READS as WAITING_READS,
        MAX_PENDING_TRANSACTIONS as ENOUGH_TRANSACTIONS, MAX_RETRY_AFTER_MS as RETRY_AFTER_MOST_MS,
        MEMPOOL_CAPACITY as POOL_ROOM, PENDING_CAPACITY as WAITING_ROOM,
    };
}

pub(crate) mod in_network {
    pub use quipu_client::transport::frame::FrameError;
    pub use quipu_client::transport::runtime;

    pub use crate::network::{
        ConnectionDirectory as Directory, RequestHandler as CallHandler, SessionStats as SessionLoad,
    };
    pub use crate::protocol::peer::{decode_frame, encode_frame};
}

pub(crate) mod in_replica {
    use std::sync::Arc;

    use bytes::Bytes;
    use quipu_client::protocol::{ChangeRejection, Rejection, TransactionStatus};
    use quipu_consensus::bft_message::QuorumCertificate;
    use quipu_consensus::input::{FetchId, PersistSeq, SessionId, Tick};
    use quipu_consensus::output::{ConflictEvidence, LogOperation, StreamClass};
    use quipu_crypto::id::{Height, Slot, TimeMs, TransactionId};
    use quipu_ledger::block::Block;
    use quipu_ledger::certificate::Certificate;
    use quipu_ledger::evidence::SignedHeader;
    use quipu_ledger::governance::Level;
    use quipu_ledger::membership::Membership;
    use quipu_ledger::rules::ChainTip;

    use crate::clock::SystemEntropy;
    use crate::evidence::divergence::Divergence;
    use crate::evidence::fork::CertifiedFork;
    use crate::membership::MembershipAt;
    use crate::protocol::block::ChainBlock;
    use crate::protocol::peer_extension::ExtendedPeerFrame;
    use crate::protocol::peer_v3::PeerFrameV3;
    use crate::replica::{Event, Input, Output, Replica, StepContext, Ticket};
    pub use crate::replica::{InitialState as Beginning, StepContext as Moment};

    /// The replica's `Output`, without the lock in a write.
    #[derive(Debug)]
    pub enum Action {
        Persist { seq: PersistSeq, operations: Vec<LogOperation<ChainBlock>>, sync: bool },
        Send { to: Slot, session: SessionId, class: StreamClass, frame: Bytes, after: Option<PersistSeq> },
        Recall(Arc<ChainTip>),
        Execute { height: Height, block: Option<Block> },
        Fetch { fetch: FetchId, first: Height, last: Height, max_bytes: u64 },
        Answer { ticket: Ticket, receipt: TransactionStatus },
        AnswerFromIndex { ticket: Ticket, id: TransactionId },
        Reject { ticket: Ticket, rejection: Rejection },
        Changed { ticket: Ticket, outcome: Result<Height, ChangeRejection> },
        Members { committed: MembershipAt, next: Option<Arc<Membership>> },
        ReadNow { ticket: Ticket, confirmed: bool },
        Certify(Certificate),
        Evidence(ConflictEvidence),
        Contradicted(Box<CertifiedFork>),
        Distrusted { leader: Slot, said: Option<Box<SignedHeader>> },
        Diverged(Box<Divergence>),
        Halt(String),
    }

    impl Replica {
        #[doc(hidden)]
        pub fn handle(&mut self, context: &mut StepContext<'_>, event: Event, out: &mut Vec<Action>) {
            self.step_released(context, event.into(), out);
        }

        #[doc(hidden)]
        pub fn on_frame_v3(
            &mut self,
            context: &mut StepContext<'_>,
            from: Slot,
            session: SessionId,
            frame: PeerFrameV3<ChainBlock>,
            out: &mut Vec<Action>,
        ) {
            match frame {
                PeerFrameV3::Paxos(message) => {
                    self.step_released(context, Input::Paxos { from, session, message }, out);
                }
                PeerFrameV3::Bft(message) => self.step_released(context, Input::Bft { from, session, message }, out),
                PeerFrameV3::Links(_) => {}
            }
        }

        #[doc(hidden)]
        pub fn on_extended_frame(
            &mut self,
            from: Slot,
            session: SessionId,
            frame: ExtendedPeerFrame,
            out: &mut Vec<Action>,
        ) {
            let ExtendedPeerFrame::UpgradeRefused(id, blockers) = frame;
            self.step_without_wall_clock(Tick(0), Input::UpgradeRefused { from, session, id, blockers }, out);
        }

        #[doc(hidden)]
        pub fn set_peer_level(&mut self, peer: Slot, session: SessionId, level: Level) {
            self.step_without_wall_clock(Tick(0), Input::PeerLevel { peer, session, level }, &mut Vec::new());
        }

        #[doc(hidden)]
        pub fn link_is_busy(&mut self, now: Tick, peer: Slot) {
            self.step_without_wall_clock(now, Input::LinkBusy { peer }, &mut Vec::new());
        }

        #[doc(hidden)]
        pub fn advance(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Action>) {
            self.step_released(context, Input::Advance, out);
        }

        #[doc(hidden)]
        pub fn sign(&mut self, out: &mut Vec<Action>) {
            self.step_without_wall_clock(Tick(0), Input::Sign, out);
        }

        /// Removes and returns the locks to store. Call it before performing the actions, and write each lock
        /// atomically with the [`Action::Persist`] of its number.
        #[doc(hidden)]
        pub fn take_locks(&mut self) -> Vec<(PersistSeq, QuorumCertificate)> {
            std::mem::take(&mut self.released_locks)
        }

        /// For the inputs that use neither the wall clock nor randomness. Of those, only `LinkBusy` uses `now`.
        fn step_without_wall_clock(&mut self, now: Tick, input: Input, out: &mut Vec<Action>) {
            self.step_released(&mut StepContext { now, wall: TimeMs::ZERO, entropy: &mut SystemEntropy }, input, out);
        }

        fn step_released(&mut self, context: &mut StepContext<'_>, input: Input, out: &mut Vec<Action>) {
            let mut outputs = Vec::new();
            self.step(context, input, &mut outputs);
            for output in outputs {
                out.push(match output {
                    Output::Persist { seq, operations, lock, sync } => {
                        self.released_locks.extend(lock.map(|lock| (seq, lock)));
                        Action::Persist { seq, operations, sync }
                    }
                    Output::Send { to, session, class, frame, after } => {
                        Action::Send { to, session, class, frame, after }
                    }
                    Output::Recall(tip) => Action::Recall(tip),
                    // It only saves the validator some work.
                    Output::QuorumReached { .. } => continue,
                    Output::Execute { height, block } => Action::Execute { height, block },
                    Output::Fetch { fetch, first, last, max_bytes } => Action::Fetch { fetch, first, last, max_bytes },
                    Output::Answer { ticket, receipt } => Action::Answer { ticket, receipt },
                    Output::AnswerFromIndex { ticket, id } => Action::AnswerFromIndex { ticket, id },
                    Output::Reject { ticket, rejection } => Action::Reject { ticket, rejection },
                    Output::Changed { ticket, outcome } => Action::Changed { ticket, outcome },
                    Output::Members { committed, next } => Action::Members { committed, next },
                    // The released loop has no such action. A retired key's grace period ends by itself there.
                    Output::RetireKeys => continue,
                    Output::ReadNow { ticket, confirmed } => Action::ReadNow { ticket, confirmed },
                    Output::Certify(certificate) => Action::Certify(certificate),
                    Output::Evidence(evidence) => Action::Evidence(evidence),
                    Output::Contradicted(fork) => Action::Contradicted(fork),
                    Output::Distrusted { leader, said } => Action::Distrusted { leader, said },
                    Output::Diverged(divergence) => Action::Diverged(divergence),
                    Output::Halt(reason) => Action::Halt(reason),
                });
            }
        }
    }
}

pub(crate) mod in_event_loop {
    use std::sync::{Arc, mpsc};
    use std::time::Instant;

    use crossbeam_channel::Sender;
    use quipu_consensus::engine::EngineKind;
    use quipu_ledger::store::Store;

    use super::in_log_writer::LogTask;
    use crate::clock::{MonotonicClock, SystemEntropy};
    use crate::collections::drop_oldest::DropOldestQueue;
    use crate::event_loop::ReplicaLoop;
    use crate::event_loop::misbehaviour::IncidentReporter;
    use crate::event_loop::node_environment::{NodeEnvironment, StatusPublisher};
    use crate::event_loop::port::LoopPort;
    use crate::evidence::equivocation::EvidenceCandidate;
    use crate::inbox::{ExitReason, Inbox, LoopInput};
    use crate::membership::MembershipPublisher;
    use crate::network::{InboundEvent, InboundKind, Peers, QuotaSender};
    use crate::protocol::any_frame::AnyFrame;
    use crate::protocol::peer_extension::ExtendedPeerFrame;
    use crate::replica::{Input, Replica};
    use crate::storage::corruption::CorruptionReporter;
    use crate::storage::executor::{ExecuteRequest, FetchRequest};
    use crate::storage::log_writer::LogJob;
    use crate::telemetry::latency::PipelineLatencies;
    use crate::telemetry::status::{RecordsPublisher as _, SharedStatus};
    use crate::validation::TipUpdate;

    /// The parts of a `NodeEnvironment`.
    pub struct Handles {
        pub log: mpsc::Sender<LogTask>,
        pub executor: mpsc::Sender<ExecuteRequest>,
        pub fetcher: mpsc::Sender<FetchRequest>,
        pub inspector: DropOldestQueue<TipUpdate>,
        pub peers: Peers,
        pub roll: MembershipPublisher,
        pub store: Store,
        pub damages: CorruptionReporter,
        pub suspicions: Sender<EvidenceCandidate>,
        pub status: Arc<SharedStatus>,
        pub stages: Arc<PipelineLatencies>,
    }

    /// A `ReplicaLoop` for Raft or Paxos that has not started yet.
    pub struct EventLoop {
        replica: Replica,
        clock: MonotonicClock,
        handles: Handles,
    }

    impl EventLoop {
        #[must_use]
        pub fn new(replica: Replica, ticks: MonotonicClock, handles: Handles) -> Self {
            Self { replica, clock: ticks, handles }
        }

        /// Runs until the node stops. Returns the reason if it halted because of a failure.
        pub fn run(self, inbox: &Inbox) -> Result<ExitReason, String> {
            let Self { replica, clock, handles } = self;
            let engine = replica.engine_kind();
            if engine == EngineKind::Bft {
                return Err("this event loop cannot store the BFT engine's locks; use `start::run`".to_owned());
            }
            let records = handles.store.view().and_then(|view| view.member_records());
            handles.roll.in_force().set_records(&records.map_err(|error| error.to_string())?);
            handles.status.in_force.get_or_init(|| handles.roll.in_force().clone());
            let (port, queue) = LoopPort::new();
            handles.peers.set_released_loop(pass_upgrade_refusals(port.clone()));
            let log = handles.log;
            let environment = NodeEnvironment {
                clock,
                entropy: SystemEntropy,
                log: Box::new(move |job| match job {
                    // Only the BFT engine has locks.
                    LogJob::Write { request, lock: _ } => log.send(LogTask::Write(request)).is_ok(),
                    LogJob::Certify(certificate) => log.send(LogTask::Certify(certificate)).is_ok(),
                }),
                executor: handles.executor,
                fetcher: handles.fetcher,
                tip_updates: handles.inspector,
                quorums: Default::default(),
                peers: handles.peers,
                links_sampled_at: Instant::now(),
                membership: handles.roll,
                store: handles.store,
                incidents: IncidentReporter::new(handles.suspicions),
                status: StatusPublisher::new(handles.status, handles.damages, engine),
            };
            port.run(ReplicaLoop::new(replica, environment, handles.stages), inbox, &queue)
        }
    }

    /// The released queues to the loop cannot carry a leader's refusal of an upgrade. It needs no validation.
    pub(crate) fn pass_upgrade_refusals(port: LoopPort) -> QuotaSender {
        QuotaSender::new(move |InboundEvent { peer: from, session, kind }, permit| {
            let InboundKind::Frame { frame, .. } = kind else { return true };
            let AnyFrame::V2(ExtendedPeerFrame::UpgradeRefused(id, blockers)) = *frame else { return true };
            port.send((LoopInput::Replica(Input::UpgradeRefused { from, session, id, blockers }), Some(permit)))
        })
    }
}

pub(crate) mod in_peer_inbound {
    use crossbeam_channel::Sender;
    use quipu_consensus::input::SessionId;
    use quipu_crypto::id::Slot;
    use quipu_ledger::rules::Ancestors;
    use tokio::sync::mpsc;

    use crate::collections::drop_oldest::DropOldestQueue;
    use crate::event_loop::peer_inbound::{FrameValidator, Route, route_frame};
    use crate::inbox::{LoopEvent, LoopInput};
    use crate::mempool::ingress::IngressSender;
    use crate::network::{InboundEvent, InboundKind, PeerEvent};
    use crate::protocol::any_frame::AnyFrame;
    use crate::protocol::block::ChainBlock;
    use crate::protocol::peer::{PeerFrame, TransactionBytes};
    use crate::protocol::peer_v3::PeerFrameV3;
    use crate::replica::{Event, Input};
    use crate::storage::corruption::CorruptionReporter;
    use crate::telemetry::latency::PipelineLatencies;
    use crate::validation::{MessageValidator, TipUpdate, ValidationError};

    /// The `Route` of a frame of version 1.
    #[derive(Debug)]
    pub enum FrameRoute {
        On(Event),
        ToAdmission(Vec<TransactionBytes>),
        Left,
        Faulty(ValidationError),
    }

    pub fn validate_frame(
        validator: &mut MessageValidator,
        stored: &dyn Ancestors,
        from: Slot,
        session: SessionId,
        frame: PeerFrame,
    ) -> FrameRoute {
        match route_frame(validator, stored, from, session, AnyFrame::V1(frame)) {
            Route::Replica(Input::Event(event)) => FrameRoute::On(event),
            Route::Admission(transactions) => FrameRoute::ToAdmission(transactions),
            // A frame of version 1 becomes no other input.
            Route::Replica(_) | Route::Ignored => FrameRoute::Left,
            Route::Faulty(error) => FrameRoute::Faulty(error),
        }
    }

    /// Runs the validation thread until the network or the event loop is gone. These queues carry only frames of version
    /// 1, so this suits only the Raft engine.
    pub fn run(
        validator: MessageValidator,
        stored: &CorruptionReporter,
        mut peer_events: mpsc::Receiver<PeerEvent>,
        tip_updates: &DropOldestQueue<TipUpdate>,
        events: &Sender<LoopEvent>,
        ingress: &IngressSender,
        stages: &PipelineLatencies,
    ) {
        let mut validator = FrameValidator::new(validator, tip_updates.clone());
        let send = |input| match input {
            LoopInput::Event(event) => events.send(event).is_ok(),
            LoopInput::Replica(Input::Event(event)) => events.send(LoopEvent::Replica(event)).is_ok(),
            LoopInput::Replica(_) => true,
        };
        while let Some(event) = peer_events.blocking_recv() {
            let event = match event {
                PeerEvent::Up { slot, session } => InboundEvent { peer: slot, session, kind: InboundKind::Up },
                PeerEvent::Down { slot, session } => InboundEvent { peer: slot, session, kind: InboundKind::Down },
                PeerEvent::Frame { from, session, frame, since } => {
                    let kind = InboundKind::Frame { frame: Box::new(AnyFrame::V1(*frame)), received_at: since };
                    InboundEvent { peer: from, session, kind }
                }
            };
            if !validator.validate(stored, ingress, stages, event, Default::default()).all(send) {
                return;
            }
        }
    }

    impl MessageValidator {
        /// Validates a Paxos frame. Returns `None` for any other.
        #[doc(hidden)]
        pub fn validate_v3(
            &mut self,
            stored: &dyn Ancestors,
            frame: PeerFrameV3,
        ) -> Result<Option<PeerFrameV3<ChainBlock>>, ValidationError> {
            let PeerFrameV3::Paxos(message) = frame else { return Ok(None) };
            Ok(self.validate_paxos(stored, message)?.map(PeerFrameV3::Paxos))
        }

        #[doc(hidden)]
        pub fn validate_v3_from(
            &mut self,
            stored: &dyn Ancestors,
            from: Slot,
            frame: PeerFrameV3,
        ) -> Result<Option<PeerFrameV3<ChainBlock>>, ValidationError> {
            let PeerFrameV3::Bft(message) = frame else { return self.validate_v3(stored, frame) };
            Ok(self.validate_bft(stored, from, message)?.map(PeerFrameV3::Bft))
        }
    }
}

pub(crate) mod in_log_writer {
    use std::sync::mpsc::Receiver;

    use crossbeam_channel::Sender;
    use quipu_ledger::certificate::Certificate;

    use crate::inbox::LoopEvent;
    use crate::storage::log_writer::{LogJob, LogWriteRequest, LogWriter};

    /// A `LogJob` without a lock.
    #[derive(Debug)]
    pub enum LogTask {
        Write(LogWriteRequest),
        Certify(Certificate),
    }

    impl From<LogTask> for LogJob {
        fn from(task: LogTask) -> Self {
            match task {
                LogTask::Write(request) => Self::Write { request, lock: None },
                LogTask::Certify(certificate) => Self::Certify(certificate),
            }
        }
    }

    impl LogWriter {
        #[doc(hidden)]
        pub fn run(self, queue: &Receiver<LogTask>, events: &Sender<LoopEvent>) {
            self.serve(queue, false, |event| events.send(event).is_ok());
        }
    }
}

pub(crate) mod in_executor {
    use std::sync::mpsc::Receiver;

    use crossbeam_channel::Sender;
    use quipu_ledger::store::Executor;

    use crate::inbox::LoopEvent;
    use crate::storage::corruption::CorruptionReporter;
    use crate::storage::executor::{ExecuteRequest, serve};
    use crate::telemetry::latency::PipelineLatencies;
    use crate::telemetry::status::SharedStatus;

    pub fn run(
        executor: Executor,
        corruption: &CorruptionReporter,
        queue: &Receiver<ExecuteRequest>,
        events: &Sender<LoopEvent>,
        status: &SharedStatus,
        stages: &PipelineLatencies,
    ) {
        serve(executor, corruption, queue, |event| events.send(event).is_ok(), status, stages);
    }
}

pub(crate) mod in_load {
    use quipu_consensus::engine::EngineKind;
    use quipu_consensus::input::{Entropy, Tick};
    use quipu_ledger::block::ExecutionCommitment;

    use crate::start::load::{LoadOptions, StartupState, StartupStorage, read_with_engine};

    pub fn read<S: StartupStorage>(
        storage: &S,
        executed: ExecutionCommitment,
        options: &LoadOptions<'_>,
        now: Tick,
        entropy: &mut dyn Entropy,
    ) -> Result<StartupState, String> {
        read_with_engine(EngineKind::Raft, storage, executed, options, now, entropy)
    }
}

/// Methods whose arguments have changed, and so have a new name.
mod entry_points {
    use std::path::Path;
    use std::sync::Arc;
    use std::time::Instant;

    use quipu_consensus::engine::EngineKind;
    use quipu_consensus::message::Message;

    use crate::api::http::{HttpError, HttpNodeInfo, HttpServer};
    use crate::api::service::ClientService;
    use crate::config::Proxy;
    use crate::config::http::HttpSettings;
    use crate::protocol::block::ChainBlock;
    use crate::sync::backfill::Backfiller;
    use crate::sync::lag_monitor::LagMonitor;
    use crate::telemetry::timestamps::InFlightTimestamps;

    impl HttpServer {
        #[doc(hidden)]
        pub fn start(
            settings: &HttpSettings,
            dir: &Path,
            node_info: HttpNodeInfo,
            service: Arc<ClientService>,
        ) -> Result<Self, HttpError> {
            Self::bind(settings, dir, node_info, service, None, Proxy::default())
        }
    }

    impl Backfiller {
        #[doc(hidden)]
        pub fn run(&self) {
            self.fill_gap(None);
        }
    }

    impl LagMonitor {
        #[doc(hidden)]
        pub fn run(&self) {
            self.watch(EngineKind::Raft, None, None, false);
        }
    }

    impl InFlightTimestamps {
        #[doc(hidden)]
        pub fn heard(&mut self, message: &Message<ChainBlock>, now: Instant) {
            if let Message::Append(append) = message {
                self.heard_blocks(&append.blocks, now);
            }
        }
    }
}

pub(crate) mod in_start {
    pub use crate::start::PreparedNode as Prepared;

    pub mod recover {
        pub use crate::start::force_recover::{ProbedPeer as Other, RecoverError, Survivor};
    }

    pub mod restore {
        pub use crate::start::load::{LoadOptions as Start, StartupState as Restart, StartupStorage as Stored, read};
    }
}

mod methods {
    use std::time::{Duration, Instant};

    use quipu_client::protocol::ResponseBody;
    use quipu_consensus::input::{PersistSeq, SessionId};
    use quipu_consensus::message::Message;
    use quipu_crypto::hash::Hash;
    use quipu_crypto::id::{BlockId, Height, Slot, TimeMs, TransactionId};
    use quipu_crypto::key::PublicKey;
    use quipu_crypto::signature::{Signature, SignedHash};
    use quipu_ledger::block::{Block, Header};
    use quipu_ledger::certificate::Certificate;
    use quipu_ledger::evidence::{SignedHeader, VerifiedEvidence};
    use quipu_ledger::membership::Membership;
    use quipu_ledger::recovery::{RecoverySummary, SignedRecovery};
    use quipu_ledger::result::TransactionResult;
    use quipu_ledger::rules::Ancestors;
    use quipu_ledger::snapshot::{InvalidSyncData, StateSyncError};
    use quipu_ledger::store::{Store, StoreError};
    use quipu_ledger::vote::VoteStatement;

    use crate::api::admin::health::{Health, NodeHandles};
    use crate::api::admin::systemd::SystemdNotifier;
    use crate::collections::fair::{Capacity, Quotas};
    use crate::event_loop::durability_barrier::DurabilityBarrier;
    use crate::evidence::divergence::Divergence;
    use crate::evidence::equivocation::{EquivocationDetector, EvidenceCandidate};
    use crate::evidence::fork::{CertifiedFork, ForkTracker};
    use crate::evidence::{EvidenceFiles, EvidenceFilesError};
    use crate::membership::keyring::Keyring;
    use crate::mempool::ingress::{IngressReceiver, IngressSender, QueuedTransaction};
    use crate::protocol::block::ChainBlock;
    use crate::protocol::peer::{BlockBytes, TransactionBytes};
    use crate::protocol::responder::Responder;
    use crate::replica::{Action, Replica, StepContext};
    use crate::start::force_recover::{RecoverError, Survivor};
    use crate::storage::corruption::{CorruptionReporter, CorruptionStats};
    use crate::sync::peer_set::{SyncEnvironment, SyncPeers};
    use crate::telemetry::latency::StageLatency;
    use crate::telemetry::logging::LogFilter;
    use crate::telemetry::status::SharedStatus;
    use crate::validation::signature_cache::SignatureCache;
    use crate::validation::signature_pool::SignaturePool;
    use crate::validation::{CommitSignature, MessageValidator, TipUpdate, ValidatedBlock, ValidationError};

    quipu_ledger::renamed_methods! {
        impl SystemdNotifier {
            fn stops(self: &Self) = stopping;
        }
        impl Health {
            fn takes_part(self: &Self, running: NodeHandles) = set_running;
        }
        impl SyncPeers<O> where [O: SyncEnvironment] {
            fn leave_out(self: &mut Self, signer: PublicKey, reason: &str) = ban_for_unusable_snapshot;
            fn blame(self: &mut Self, deceit: &InvalidSyncData, liar: PublicKey) = ban_for_invalid_data;
            fn honest(self: &Self) -> usize = usable_count;
            fn pass(self: &mut Self) = next_peer;
            fn turn(self: &Self) -> Option<PublicKey> = current_key;
            fn shown(self: &mut Self, store: &Store, enough: Height)
                -> Result<Height, StateSyncError> = verified_height;
            fn newest(self: &Self) -> Option<Height> = highest_reported_height;
            const fn outside(self: &Self) -> &O = environment;
        }
        impl Survivor {
            fn go_on(self: Self, request: SignedRecovery) -> Result<RecoverySummary, RecoverError> = force_recover;
        }
        impl LogFilter {
            fn now(self: &Self) -> String = current;
        }
        impl EquivocationDetector {
            fn suspect(self: &mut Self, found: Option<EvidenceCandidate>) = push_candidate;
            fn certificate(self: &mut Self, header: &Header, certificate: &Certificate) = record_certificate;
            fn vote(self: &mut Self, vote: (VoteStatement, Signature)) = record_vote;
            fn opening(self: &mut Self, block: &Block, last: BlockId) = record_opening_votes;
            fn block(self: &mut Self, header: &Header, signature: Option<Signature>) = record_header;
        }
        impl SignatureCache {
            fn are_good(self: &Self, claims: &[SignedHash]) -> bool = are_valid;
        }
        impl SharedStatus {
            fn keep(self: &Self, block: &Block, results: &[TransactionResult]) = cache_block;
            fn since_turn(self: &Self) -> Duration = since_last_tick;
            fn turn(self: &Self) = record_tick;
        }
        impl StageLatency {
            fn served(self: &Self, begun: Instant, count: u64) = record_batch;
        }
        impl Responder {
            fn give(self: Self, answer: ResponseBody) = respond;
        }
        impl Replica {
            fn flow(self: &mut Self, moment: &mut StepContext<'_>, out: &mut Vec<Action>) = advance;
            fn hands_over(self: &Self) -> bool = can_transfer_leadership;
        }
        impl Keyring {
            fn suffice(self: &Self, slot: Slot, membership: &Membership) -> bool = has_all_keys;
        }
        impl MessageValidator {
            fn certificate(
                self: &mut Self, stored: &dyn Ancestors, certificate: &Certificate, shown: Option<SignedHeader>
            ) -> Result<bool, ValidationError> = validate_certificate;
            fn signed(self: &mut Self, from: Slot, block: BlockId, outgoing: bool, signature: Signature)
                -> Result<Option<CommitSignature>, ValidationError> = validate_commit_signature;
            fn inspect(self: &mut Self, stored: &dyn Ancestors, from: Slot, message: Message<BlockBytes>)
                -> Result<Message<ChainBlock>, ValidationError> = validate;
            fn remember(self: &mut Self, known: ValidatedBlock) = cache_block;
            fn hear(self: &mut Self, news: TipUpdate) = on_tip_update;
            fn suspicions(self: &mut Self) -> Vec<EvidenceCandidate> = take_evidence_candidates;
            fn contradiction(self: &mut Self) -> Option<CertifiedFork> = take_fork;
            fn remembering(self: Self, most: usize) -> Self = with_cache_limit;
        }
        impl DurabilityBarrier<T> where [T] {
            fn open(self: &mut Self, seq: PersistSeq) -> impl Iterator<Item = T> + '_ = release;
            fn pass(self: &mut Self, after: Option<PersistSeq>, message: T) -> Option<T> = pass_or_hold;
        }
        impl Quotas<K> where [K: Copy + Eq + std::hash::Hash] {
            fn take(self: &mut Self, sender: K, bytes: usize) = acquire;
            fn give_back(self: &mut Self, sender: &K, bytes: usize) = release;
            const fn held(self: &Self) -> Capacity = used;
        }
        impl EvidenceFiles {
            fn look_again(self: &mut Self) -> Result<Vec<VerifiedEvidence>, EvidenceFilesError> = recheck_pending;
            fn take(self: &mut Self, suspicion: EvidenceCandidate)
                -> Result<Option<VerifiedEvidence>, EvidenceFilesError> = examine;
        }
        impl IngressReceiver {
            fn disbelieve(self: &Self, slot: Slot) = mark_untrusted;
            fn batch(self: &Self) -> Option<Vec<QueuedTransaction>> = next_batch;
        }
        impl IngressSender {
            fn forwarded(self: &Self, slot: Slot, session: SessionId, transactions: Vec<TransactionBytes>)
                -> Vec<TransactionId> = offer_forwarded;
        }
        impl Divergence {
            fn keep(self: &Self, store: &Store) -> String = save_evidence;
        }
        impl CorruptionReporter {
            fn ask(self: &Self, height: Height, hash: Hash) -> bool = request_repair;
            fn tell(self: &Self, error: &StoreError) -> bool = report;
            fn tally(self: &Self) -> &CorruptionStats = stats;
        }
        impl CorruptionStats {
            fn passed(self: &Self) -> Option<TimeMs> = last_scrub_time;
        }
        impl ForkTracker {
            fn judge(self: &mut Self, stored: &dyn Ancestors, end: Height, certificate: &Certificate)
                = observe_certificate;
            fn see(self: &mut Self, stored: &dyn Ancestors, end: Height, hash: Hash, shown: &SignedHeader)
                = observe_header;
        }
        impl CertifiedFork {
            fn keep(self: &Self, store: &Store) -> String = save_evidence;
        }
        impl SignaturePool {
            fn are_good(self: &Self, claims: &[SignedHash]) -> bool = are_valid;
        }
    }
}

/// These types were unwind-safe in the release, whose locks were the standard library's.
mod unwind_safety {
    use std::panic::{RefUnwindSafe, UnwindSafe};

    use crate::api::http::HttpServer;
    use crate::collections::drop_oldest::DropOldestQueue;
    use crate::membership::{CurrentMembership, MembershipPublisher};
    use crate::mempool::ingress::{IngressGauge, IngressReceiver, IngressSender};
    use crate::network::{ClientCount, Peers};
    use crate::start::PreparedNode;
    use crate::telemetry::archive::Failures;
    use crate::telemetry::status::SharedStatus;

    impl RefUnwindSafe for Failures {}
    impl UnwindSafe for CurrentMembership {}
    impl RefUnwindSafe for CurrentMembership {}
    impl UnwindSafe for MembershipPublisher {}
    impl RefUnwindSafe for MembershipPublisher {}
    impl UnwindSafe for IngressSender {}
    impl RefUnwindSafe for IngressSender {}
    impl UnwindSafe for IngressGauge {}
    impl RefUnwindSafe for IngressGauge {}
    impl UnwindSafe for IngressReceiver {}
    impl RefUnwindSafe for IngressReceiver {}
    impl UnwindSafe for HttpServer {}
    impl RefUnwindSafe for HttpServer {}
    impl UnwindSafe for ClientCount {}
    impl RefUnwindSafe for ClientCount {}
    impl UnwindSafe for Peers {}
    impl RefUnwindSafe for Peers {}
    impl UnwindSafe for PreparedNode {}
    impl RefUnwindSafe for PreparedNode {}
    impl RefUnwindSafe for SharedStatus {}
    impl<T> UnwindSafe for DropOldestQueue<T> {}
    impl<T> RefUnwindSafe for DropOldestQueue<T> {}
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::path::Path;
    use std::sync::{Arc, mpsc};
    use std::thread;

    use quipu_client::protocol::{ClockStatus, DiskStatus, NodeStatus};
    use quipu_consensus::input::{SessionId, Tick};
    use quipu_consensus::output::LogOperation;
    use quipu_crypto::id::{Height, Term, TimeMs};
    use quipu_fixtures::fixture;
    use quipu_ledger::governance::Level;
    use quipu_ledger::store::{Executor, Store};

    use crate::clock::{MonotonicClock, SystemEntropy};
    use crate::collections::drop_oldest::DropOldestQueue;
    use crate::event_loop::peer_inbound::{FrameRoute, validate_frame};
    use crate::event_loop::{EventLoop, Handles};
    use crate::inbox::{ExitReason, Inbox, LoopEvent};
    use crate::limits::ENGINE_SETTINGS;
    use crate::membership::keyring::Keyring;
    use crate::membership::{LocalNodeKeys, MembershipAt, MembershipPublisher};
    use crate::network::Peers;
    use crate::protocol::peer::decode_frame;
    use crate::protocol::peer_v3::PeerFrameV3;
    use crate::replica::{Action, Event, Replica, StepContext};
    use crate::start::load::{self, LoadOptions, StartupState};
    use crate::storage::corruption::CorruptionReporter;
    use crate::storage::executor;
    use crate::storage::log_writer::LogWriter;
    use crate::storage::watermark::WatermarkFile;
    use crate::telemetry::status::SharedStatus;
    use crate::tests::genesis::{BEGIN_MS, Founding, slot_of};
    use crate::validation::{MessageValidator, TipUpdate, ValidatedBlock};

    /// Creates the store of a node in `dir`, and loads it.
    fn load_new(founding: &Founding, index: usize, dir: &Path) -> (Store, StartupState) {
        let genesis = &founding.genesis;
        let keys = Keyring::new(founding.keys[index].clone(), None);
        let node = genesis.membership().node(slot_of(genesis, keys.in_use())).unwrap();
        let data = dir.join(&node.name);
        let store = Store::create_with(
            &data,
            genesis.network_id(),
            &genesis.block(),
            node.incarnation,
            &fixture::small_store(),
        )
        .unwrap();
        let options = LoadOptions { node, keys: &keys, watermark: None, settings: ENGINE_SETTINGS };
        let executed = genesis.block().header().executed;
        let state = load::read(&store, executed, &options, Tick(0), &mut SystemEntropy).unwrap();
        (store, state)
    }

    #[test]
    fn two_bft_voters_commit_through_the_released_methods_and_each_lock_has_its_write() {
        let founding = Founding::bft(2, 0);
        let dir = tempfile::tempdir().unwrap();
        let session = SessionId(1);
        let slots = [0, 1].map(|index| slot_of(&founding.genesis, &founding.keys[index]));
        let mut nodes = [0, 1].map(|index| {
            let (store, state) = load_new(&founding, index, dir.path());
            let validator = MessageValidator::new(slots[index], Arc::default(), state.base, std::iter::empty());
            let stored = CorruptionReporter::new(store, crossbeam_channel::unbounded().0);
            (Replica::new(state.beginning), validator, stored)
        });
        let mut events = [1, 0].map(|peer| VecDeque::from([Event::PeerUp { peer: slots[peer], session }]));
        let mut frames: [VecDeque<bytes::Bytes>; 2] = Default::default();
        let mut locks = [Height::ZERO; 2];
        for (now, (index, peer)) in (0..400).zip([(0, 1), (1, 0)].into_iter().cycle()) {
            let (replica, validator, stored) = &mut nodes[index];
            let context =
                &mut StepContext { now: Tick(now), wall: TimeMs(BEGIN_MS + now), entropy: &mut SystemEntropy };
            let mut actions = Vec::new();
            events[index].drain(..).chain([Event::Tick]).for_each(|event| replica.handle(context, event, &mut actions));
            for bytes in frames[index].drain(..) {
                let from = slots[peer];
                if let Some(frame) = PeerFrameV3::decode(&bytes) {
                    let frame = validator.validate_v3_from(stored, from, frame.unwrap()).unwrap();
                    frame
                        .into_iter()
                        .for_each(|frame| replica.on_frame_v3(context, from, session, frame, &mut actions));
                } else if let FrameRoute::On(event) =
                    validate_frame(validator, stored, from, session, decode_frame(&bytes).unwrap())
                {
                    replica.handle(context, event, &mut actions);
                }
            }
            replica.advance(context, &mut actions);
            replica.sign(&mut actions);
            for (seq, lock) in replica.take_locks() {
                assert!(
                    actions.iter().any(|action| matches!(action, Action::Persist { seq: write, .. } if *write == seq))
                );
                locks[index] = lock.block.height;
            }
            for action in actions {
                match action {
                    Action::Send { frame, .. } => frames[peer].push_back(frame),
                    Action::Persist { seq, operations, .. } => {
                        events[index].push_back(Event::Persisted { seq });
                        for operation in operations {
                            let LogOperation::Append(blocks) = operation else { continue };
                            let appended = blocks.iter().filter_map(ValidatedBlock::of);
                            appended.for_each(|block| validator.on_tip_update(TipUpdate::Ends(block)));
                        }
                    }
                    Action::Halt(reason) => panic!("{reason}"),
                    _ => {}
                }
            }
        }
        assert_eq!(nodes.each_ref().map(|(replica, ..)| replica.status().commit.height), [Height(1); 2]);
        assert_eq!(locks, [Height(1); 2]);
    }

    #[test]
    fn the_released_loop_and_threads_elect_a_sole_voter_and_confirm_a_read() {
        let founding = Founding::new(1);
        let dir = tempfile::tempdir().unwrap();
        let (store, state) = load_new(&founding, 0, dir.path());
        let slot = state.beginning.slot;
        let (events, event_queue) = crossbeam_channel::unbounded();
        let (_admitted, admitted) = crossbeam_channel::unbounded();
        let (log, log_queue) = mpsc::channel();
        let (executions, execution_queue) = mpsc::channel();
        let damages = CorruptionReporter::new(store.clone(), events.clone());
        let status = NodeStatus {
            network: store.network(),
            slot,
            name: String::new(),
            role: String::new(),
            term: Term(0),
            leader: None,
            tip: store.tip(),
            commit: Height::ZERO,
            certified: Height::ZERO,
            executed: state.base.header().executed,
            waiting: 0,
            version: String::new(),
            disk: DiskStatus::default(),
            clock: ClockStatus::default(),
            arriving: None,
            accused: Vec::new(),
        };
        let status = Arc::new(SharedStatus::new(status, TimeMs::ZERO));
        let own = LocalNodeKeys {
            slot,
            key: founding.keys[0].public(),
            next_key: None,
            next_key_file: dir.path().join("none"),
        };
        let committed = MembershipAt { height: Height::ZERO, membership: Arc::clone(state.base.membership()) };
        let handles = Handles {
            log,
            executor: executions,
            fetcher: mpsc::channel().0,
            inspector: DropOldestQueue::new(1),
            peers: Peers::new(Level::INITIAL),
            roll: MembershipPublisher::new(own, committed, None),
            store: store.clone(),
            damages: damages.clone(),
            suspicions: crossbeam_channel::bounded(1).0,
            status: Arc::clone(&status),
            stages: Arc::default(),
        };
        let watermark = WatermarkFile::open(dir.path(), store.incarnation()).unwrap().0;
        let writer = LogWriter { store: store.clone(), watermark, damages: damages.clone(), stages: Arc::default() };
        let executor = Executor::open(&store).unwrap();
        let written = events.clone();
        let executed = events.clone();
        let executor_status = Arc::clone(&status);
        let workers = [
            thread::spawn(move || writer.run(&log_queue, &written)),
            thread::spawn(move || {
                executor::run(executor, &damages, &execution_queue, &executed, &executor_status, &Default::default());
            }),
        ];
        let event_loop = EventLoop::new(Replica::new(state.beginning), MonotonicClock::start(), handles);
        let running = thread::spawn(move || event_loop.run(&Inbox { events: event_queue, admitted }));
        quipu_testkit::wait_until("a read is confirmed", || {
            let (reply, response) = tokio::sync::oneshot::channel();
            events.send(LoopEvent::Read(reply)).unwrap();
            response.blocking_recv().unwrap()
        });
        assert_eq!(*status.watch_executed().borrow(), Height(1));
        events.send(LoopEvent::Stop(ExitReason::Stopped)).unwrap();
        assert_eq!(running.join().unwrap(), Ok(ExitReason::Stopped));
        workers.into_iter().for_each(|worker| worker.join().unwrap());
    }
}
