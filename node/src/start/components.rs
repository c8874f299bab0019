//! The components of a running node: spawning and connecting its threads, and shutting them down together.
//!
//! Every queue between the threads is bounded, either by its capacity or by the engine's limits on work in flight.

use std::sync::Arc;
use std::thread;
use std::time::Instant;

use crossbeam_channel::{Receiver, Sender};
use quipu_client::protocol::CloseCode;
use quipu_consensus::engine::EngineKind;
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::SecretKey;
use quipu_ledger::governance::Governance;
use quipu_ledger::rules::ChainTip;
use quipu_ledger::store::{Executor, Store, planned_cores};
use tokio::sync::{oneshot, watch};

use super::identity::NodeIdentity;
use super::load::StartupState;
use super::rollback_check::LoadedWatermark;
use super::{PreparedNode, StartError, initial_status, state_sync};
use crate::api::admin::health::NodeHandles;
use crate::api::http::{HttpError, HttpNodeInfo, HttpServer};
use crate::api::service::ClientService;
use crate::archive::{Archiver, CachingReader, NodeArchive, NodeRing, OwnLedger};
use crate::backup::BackupService;
use crate::clock::{MonotonicClock, SystemEntropy};
use crate::collections::drop_oldest::DropOldestQueue;
use crate::config::{NEXT_KEY_FILE, SCRUB_DIR};
use crate::diagnostics::slow_writes::SlowWriteLog;
use crate::event_loop::ReplicaLoop;
use crate::event_loop::misbehaviour::IncidentReporter;
use crate::event_loop::node_environment::{NodeEnvironment, StatusPublisher};
use crate::event_loop::peer_inbound::FrameValidator;
use crate::event_loop::port::LoopPort;
use crate::event_loop::validation_queues::{ValidationQueues, validation_queues};
use crate::evidence::EvidenceFiles;
use crate::inbox::{ExitReason, Inbox, LoopEvent, QueuedInput};
use crate::limits::{ADMITTED_QUEUE, CACHED_BLOCKS, EVENT_QUEUE, EVIDENCE_QUEUE};
use crate::membership::{CurrentMembership, LocalNodeKeys, MembershipAt, MembershipPublisher};
use crate::mempool::admission::{AdmittedBatch, Admitter};
use crate::mempool::ingress::{IngressGauge, IngressSender};
use crate::mempool::pipeline;
use crate::network::{
    ConnectionDirectory, InboundSender, Network, NetworkError, NetworkExtras, NetworkSettings, Peers, ReadLog,
};
use crate::replica::Replica;
use crate::storage::corruption::CorruptionReporter;
use crate::storage::log_writer::{LogJob, LogWriter};
use crate::storage::pruner::Pruner;
use crate::storage::watermark::WatermarkFile;
use crate::storage::{disk_monitor, executor, scrubber};
use crate::sync::backfill::Backfiller;
use crate::sync::lag_monitor::LagMonitor;
use crate::sync::recovery_watch::RecoveryWatch;
use crate::sync::rejoin::Rejoin;
use crate::sync::snapshot_server::SnapshotServer;
use crate::telemetry::latency::PipelineLatencies;
use crate::telemetry::status::SharedStatus;
use crate::threads::panics::guard_thread;
use crate::validation::precheck::Prechecker;
use crate::validation::quorums::ReachedQuorums;
use crate::validation::signature_cache::SignatureCache;
use crate::validation::signature_pool::SignaturePool;
use crate::validation::{MessageValidator, TipUpdate};

/// The listeners and the event loop of a running node.
pub(super) struct Components {
    network: Network,
    http: Option<HttpServer>,
    handles: NodeHandles,
    events: Sender<LoopEvent>,
    loop_exit: oneshot::Receiver<Result<ExitReason, String>>,
}

/// The store with which a node starts.
pub(super) struct OpenedStore {
    pub(super) store: Store,
    pub(super) executor: Executor,
    /// Whether this start has built the store from a snapshot.
    pub(super) has_synced: bool,
}

impl Components {
    /// Spawns all threads and listeners. The node is active from then on.
    pub(super) fn start(
        prepared: &PreparedNode,
        identity: &NodeIdentity,
        OpenedStore { store, executor, has_synced }: OpenedStore,
        startup: StartupState,
        watermark: LoadedWatermark,
        clock: MonotonicClock,
    ) -> Result<Self, StartError> {
        let NodeIdentity { node, keys, peer_membership } = identity;
        let committed = MembershipAt {
            height: startup.base.membership_height(),
            membership: Arc::clone(startup.base.membership()),
        };
        let publisher = MembershipPublisher::new(local_keys(prepared, identity), committed, peer_membership.clone())
            .with_records(executor.members().records())
            .with_next_key_file(prepared.next_key_file.clone())
            .with_contacts(&prepared.config.contacts)
            .with_deny(&prepared.deny, prepared.quorum_rule());
        let (events, event_queue) = crossbeam_channel::bounded(EVENT_QUEUE);
        let (admitted, admitted_queue) = crossbeam_channel::bounded(ADMITTED_QUEUE);
        let inbox = Inbox { events: event_queue, admitted: admitted_queue };
        let evidence = EvidenceFiles::open(store.clone());
        let mut status = initial_status::starting(prepared, node, &store, &evidence, &startup, &watermark);
        let slow_writes = SlowWriteLog::new(prepared.slow_write.clone(), publisher.members().into_receiver());
        status.slow_writes = Some(Arc::new(slow_writes));
        status.access_log = prepared.access_log.get().cloned();
        status.in_force.get_or_init(|| publisher.in_force().clone());
        let (port, inputs) = LoopPort::new();
        let shared = SharedHandles {
            port: port.clone(),
            members: publisher.members(),
            status: Arc::new(status),
            signature_cache: Arc::new(SignatureCache::with(SignaturePool::for_this_machine())),
            corruption: CorruptionReporter::new(store.clone(), events.clone()),
            stages: Arc::new(PipelineLatencies::default()),
            archive: open_archive(prepared, keys.in_use(), &store, publisher.members()),
            store,
        };
        let governance = committed_governance(&shared, &startup.base);
        let (ingress, ingress_gauge) = shared.spawn_admission(admitted, &events);
        let engine = startup.beginning.engine.kind();
        let prechecker =
            Prechecker { signatures: Arc::clone(&shared.signature_cache), status: Arc::clone(&shared.status) };
        let (peer_events, validation) = validation_queues(engine, port.clone(), Some(prechecker));
        let listener = ListenerIdentity {
            slot: node.slot,
            key: keys.in_use(),
            directory: publisher.directory(),
            peers: fenced_peers(&shared.store),
        };
        let service = shared.client_service(prepared, keys.in_use(), &ingress, &events);
        let network = listener.start(prepared, peer_events, Arc::clone(&service))?;
        let http = serve_http(prepared, keys.in_use(), service)?;
        tracing::info!(node = node.name, slot = %node.slot, %engine, listen = %network.local_addr(),
            cores = planned_cores(),
            http = http.as_ref().map(|http| http.address().to_string()),
            network = %prepared.genesis.network_id(), tip = %startup.tip.id(), "node started");

        let tip_updates = DropOldestQueue::new(CACHED_BLOCKS);
        let stored = startup.blocks.into_iter();
        let validator = MessageValidator::new(node.slot, Arc::clone(&shared.signature_cache), startup.base, stored);
        let quorums = validator.quorums.clone();
        shared.spawn_validation(validator.with_engine(engine), validation, &tip_updates, ingress, &events);
        let node_handles = shared.monitoring_handles(&network, &ingress_gauge, &events);
        shared.spawn_disk_monitors(prepared, &events);
        shared.spawn_history_threads(prepared, identity, &events, has_synced);
        let stages = Arc::clone(&shared.stages);
        let resources =
            WorkerResources { engine, clock, executor, watermark: watermark.file, evidence_files: evidence };
        let environment = shared.spawn_workers(resources, &events, tip_updates, quorums, network.peers(), publisher);
        let replica = Replica::new(startup.beginning).with_timing(prepared.extra.timing).with_governance(governance);
        let loop_exit = spawn_loop(ReplicaLoop::new(replica, environment, stages), inbox, port, inputs);
        Ok(Self { network, http, handles: node_handles, events, loop_exit })
    }

    /// The handles that health checks and metrics read.
    pub(super) fn handles(&self) -> NodeHandles {
        self.handles.clone()
    }

    /// Serves until `stop` resolves or the event loop exits, then closes the listeners.
    pub(super) async fn serve(self, stop: impl Future<Output = ()>) -> Result<ExitReason, StartError> {
        let Self { network, http, handles: _, events, mut loop_exit } = self;
        let exit = tokio::select! {
            exit = &mut loop_exit => exit,
            () = stop => {
                tracing::info!("shutting down; transferring leadership first if this node is the leader");
                let sent = events.send(LoopEvent::Stop(ExitReason::Stopped));
                if sent.is_err() {
                    tracing::warn!("event loop has already exited");
                }
                (&mut loop_exit).await
            }
        };
        if let Some(http) = http {
            http.close().await;
        }
        network.close(CloseCode::Stopping).await;
        match exit {
            Ok(result) => result.map_err(StartError::Halted),
            Err(_) => Err(StartError::Halted("event loop exited unexpectedly; see the log".to_owned())),
        }
    }
}

/// The governance after the committed block `base`. A corrupt old membership block must not prevent the start, because
/// only a running node repairs it. The chain is then at level 0, and is assumed to be upgradable.
fn committed_governance(shared: &SharedHandles, base: &ChainTip) -> Governance {
    let stored = shared.store.governance_in_log(base.id().height);
    stored.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read an old membership block; assuming that the chain can be upgraded");
        shared.corruption.report(&error);
        Governance::genesis(base.membership())
    })
}

/// The configured archive and its reader. This does not contact the archive.
fn open_archive(
    prepared: &PreparedNode,
    key: &SecretKey,
    store: &Store,
    members: CurrentMembership,
) -> Option<(NodeArchive, Arc<CachingReader>)> {
    let config = prepared.extra.archive.clone()?;
    let network = prepared.genesis.network_id();
    let store = store.clone();
    let stats = Arc::default();
    let ring = config.ring_peers().map(|peers| {
        let ledger = OwnLedger { store, members };
        let ring = NodeRing::new(network, peers, &prepared.dir, key, ledger, Arc::clone(&stats));
        ring.map(Arc::new).map_err(|error| error.to_string())
    });
    let archive = NodeArchive { config: Arc::new(config), dir: prepared.dir.clone(), network, stats, ring };
    let reader = CachingReader::start(archive.clone(), |work| spawn_guarded("archive-read", work));
    Some((archive, reader))
}

/// An empty table of sessions, which refuses the peers that could not follow the log in `store`.
pub(super) fn fenced_peers(store: &Store) -> Peers {
    Peers::new(store.level_at(Height::MAX))
}

/// What [`SharedHandles::spawn_workers`] moves into the worker threads and the event loop's environment.
struct WorkerResources {
    engine: EngineKind,
    /// The clock by which the engine was started.
    clock: MonotonicClock,
    /// Executes the committed blocks.
    executor: Executor,
    /// The watermark file that the log writer updates.
    watermark: WatermarkFile,
    /// Where the evidence writer saves evidence.
    evidence_files: EvidenceFiles,
}

/// Starts the event loop on a thread of its own. The returned channel receives its exit reason.
fn spawn_loop(
    event_loop: ReplicaLoop<NodeEnvironment>,
    inbox: Inbox,
    port: LoopPort,
    inputs: Receiver<QueuedInput>,
) -> oneshot::Receiver<Result<ExitReason, String>> {
    let (sender, receiver) = oneshot::channel();
    spawn("replica", move || {
        drop(sender.send(port.run(event_loop, &inbox, &inputs)));
    });
    receiver
}

/// The identity with which the QUIC listener runs, and the keys that may connect to it.
struct ListenerIdentity<'a> {
    slot: Slot,
    key: &'a SecretKey,
    directory: watch::Receiver<Arc<ConnectionDirectory>>,
    peers: Peers,
}

impl ListenerIdentity<'_> {
    fn start(
        self,
        prepared: &PreparedNode,
        peer_events: InboundSender,
        service: Arc<ClientService>,
    ) -> Result<Network, NetworkError> {
        let network = prepared.genesis.network_id();
        let settings = NetworkSettings {
            max_clients: prepared.config.max_clients,
            ..NetworkSettings::new(prepared.listen(), self.slot, network).with_timing(&prepared.extra.timing)
        };
        let members = service.members.clone().into_receiver();
        let read_log = service.status.access_log.clone().map(|log| ReadLog { log, members });
        let extras = NetworkExtras { read_log, tunnel_listeners: prepared.tunnel_listeners() };
        Network::start_with(self.peers, settings, self.key, self.directory, peer_events, service, extras)
    }
}

/// This node's slot and public keys, for the membership publisher.
fn local_keys(prepared: &PreparedNode, NodeIdentity { node, keys, .. }: &NodeIdentity) -> LocalNodeKeys {
    LocalNodeKeys {
        slot: node.slot,
        key: keys.in_use().public(),
        next_key: keys.next().map(SecretKey::public),
        next_key_file: prepared.dir.join(NEXT_KEY_FILE),
    }
}

/// Starts the HTTP API if it is configured.
fn serve_http(
    prepared: &PreparedNode,
    key: &SecretKey,
    service: Arc<ClientService>,
) -> Result<Option<HttpServer>, HttpError> {
    let Some(settings) = &prepared.config.http else {
        return Ok(None);
    };
    let info = HttpNodeInfo {
        network: prepared.genesis.network_id(),
        name: prepared.genesis.name().to_owned(),
        key: key.clone(),
    };
    let credentials = prepared.credentials.http.clone();
    let proxy = prepared.extra.proxy.clone();
    HttpServer::bind(settings, &prepared.dir, info, service, credentials, proxy).map(Some)
}

/// The handles that several components share.
struct SharedHandles {
    port: LoopPort,
    /// A handle that never waits for the archive.
    store: Store,
    archive: Option<(NodeArchive, Arc<CachingReader>)>,
    members: CurrentMembership,
    status: Arc<SharedStatus>,
    signature_cache: Arc<SignatureCache>,
    corruption: CorruptionReporter,
    stages: Arc<PipelineLatencies>,
}

impl SharedHandles {
    fn monitoring_handles(&self, network: &Network, ingress: &IngressGauge, events: &Sender<LoopEvent>) -> NodeHandles {
        NodeHandles {
            store: self.store.clone(),
            status: Arc::clone(&self.status),
            stages: Arc::clone(&self.stages),
            verified: Arc::clone(&self.signature_cache),
            members: self.members.clone(),
            peers: network.peers(),
            clients: network.count_clients(),
            door: ingress.clone(),
            events: events.clone(),
        }
    }

    fn spawn_admission(
        &self,
        admitted: Sender<AdmittedBatch>,
        events: &Sender<LoopEvent>,
    ) -> (IngressSender, IngressGauge) {
        let (ingress, queue) = IngressSender::new(self.members.clone());
        let admitter = Arc::new(Admitter {
            store: self.store.clone(),
            members: self.members.clone(),
            status: Arc::clone(&self.status),
            verified: Arc::clone(&self.signature_cache),
            admitted,
            stages: Arc::clone(&self.stages),
        });
        let port = self.port.clone();
        spawn_essential("admit", events, move || {
            pipeline::run(&admitter, &queue, |batch| port.send_admitted(batch, &admitter.admitted));
        });
        let gauge = ingress.load();
        (ingress, gauge)
    }

    fn spawn_validation(
        &self,
        validator: MessageValidator,
        queues: ValidationQueues,
        tip_updates: &DropOldestQueue<TipUpdate>,
        ingress: IngressSender,
        events: &Sender<LoopEvent>,
    ) {
        let stored = self.corruption.clone();
        let tip_updates = tip_updates.clone();
        let stages = Arc::clone(&self.stages);
        spawn_essential("inspect", events, move || {
            let validator = queues.share(FrameValidator::new(validator, tip_updates), &stages);
            queues.serve(|event, prechecked| validator.lock().validate(&stored, &ingress, &stages, event, prechecked));
        });
    }

    /// Creates the client service, which handles both QUIC and HTTP requests.
    fn client_service(
        &self,
        prepared: &PreparedNode,
        key: &SecretKey,
        ingress: &IngressSender,
        events: &Sender<LoopEvent>,
    ) -> Arc<ClientService> {
        Arc::new(ClientService {
            store: match &self.archive {
                Some((_, reader)) => self.store.with_archive(Arc::<CachingReader>::clone(reader)),
                None => self.store.clone(),
            },
            door: ingress.clone(),
            events: events.clone(),
            members: self.members.clone(),
            status: Arc::clone(&self.status),
            damages: self.corruption.clone(),
            stages: Arc::clone(&self.stages),
            backups: BackupService::new(&prepared.dir, &prepared.config, self.store.clone(), Arc::clone(&self.status)),
            images: SnapshotServer::new(self.store.clone(), key.clone()),
        })
    }

    /// Spawns the free-space monitor and, if enabled, the scrubber.
    fn spawn_disk_monitors(&self, prepared: &PreparedNode, events: &Sender<LoopEvent>) {
        let store = self.store.clone();
        let status = Arc::clone(&self.status);
        let monitor_events = events.clone();
        let min_free = prepared.config.min_free();
        spawn_essential("free-space", events, move || {
            disk_monitor::run(&store, min_free, &monitor_events, &status);
        });
        let rate = prepared.config.scrub();
        if rate.bytes_per_second == 0 {
            return;
        }
        let store = self.store.clone();
        let corruption = self.corruption.clone();
        let scratch = prepared.dir.join(SCRUB_DIR);
        spawn_essential("scrubber", events, move || {
            scrubber::run(&store, rate, &corruption, &scratch);
        });
    }

    /// Spawns the lag monitor and, if they are needed, the thread that prepares proofs, the watch for a forced recovery,
    /// the backfiller, the archiver and the pruner.
    fn spawn_history_threads(
        &self,
        prepared: &PreparedNode,
        identity: &NodeIdentity,
        events: &Sender<LoopEvent>,
        has_synced: bool,
    ) {
        let slot = identity.node.slot;
        let key = identity.keys.in_use();
        let history = prepared.config.history;
        let (archive, reader) = self.archive.clone().unzip();
        let monitor = LagMonitor {
            store: self.store.clone(),
            members: self.members.clone(),
            slot,
            key: key.clone(),
            far: history.snapshot_blocks,
            mark: state_sync::download_dir(prepared),
            events: events.clone(),
        };
        let engine = prepared.extra.engine;
        let status = Arc::clone(&self.status);
        let rejoin = Rejoin {
            query: prepared.membership_query(),
            next_key_file: prepared.next_key_file.clone(),
            from_peers: identity.peer_membership.clone(),
        };
        spawn_guarded("behind", move || monitor.watch(engine, Some(&status), Some(&rejoin), has_synced));
        // Every proof needs a certificate.
        if self.members.now().parameters.certificates {
            let store = self.store.clone();
            spawn_guarded("proof-cache", move || store.prepare_chain_proofs());
            let watch = RecoveryWatch {
                query: prepared.membership_query(),
                store: self.store.clone(),
                members: self.members.clone(),
                slot,
                status: Arc::clone(&self.status),
                events: events.clone(),
            };
            spawn_guarded("recovery-watch", move || watch.run());
        }
        if self.store.gap().is_some() {
            let backfiller = Backfiller {
                store: self.store.clone(),
                members: self.members.clone(),
                slot,
                key: key.clone(),
                status: Arc::clone(&self.status),
            };
            spawn_guarded("history", move || backfiller.fill_gap(reader.as_deref()));
        }
        if let Some(archive) = archive.clone() {
            tracing::info!(place = archive.config.place, "archiving blocks");
            self.status.archive.get_or_init(|| Arc::clone(&archive.stats));
            let store = self.store.clone();
            let corruption = self.corruption.clone();
            let status = Arc::clone(&self.status);
            let archiver = Archiver { archive, store, status };
            spawn_guarded("archiver", move || archiver.run(|error| _ = corruption.report(error)));
        }
        if history.keep_blocks > 0 || history.keep_hours > 0 {
            let store = self.store.clone();
            let corruption = self.corruption.clone();
            let status = Arc::clone(&self.status);
            spawn_guarded("pruner", move || {
                let pruner = Pruner {
                    store: &store,
                    retention: history,
                    archive: archive.as_ref(),
                    report: &|error| _ = corruption.report(error),
                    is_disk_full: &|| status.disk_full().is_some(),
                };
                pruner.run();
            });
        }
    }

    /// Spawns the evidence writer, log writer, executor and fetcher. The channels of the last three have no capacity of
    /// their own: they are bounded by the engine's limit on uncommitted blocks, by `EXECUTION_QUEUE_BLOCKS`, and by one
    /// request per peer.
    fn spawn_workers(
        self,
        resources: WorkerResources,
        events: &Sender<LoopEvent>,
        tip_updates: DropOldestQueue<TipUpdate>,
        quorums: ReachedQuorums,
        peers: Peers,
        publisher: MembershipPublisher,
    ) -> NodeEnvironment {
        let Self { store, port, archive: _, members: _, status, signature_cache: _, corruption, stages } = self;
        let WorkerResources { engine, clock, executor, watermark, evidence_files } = resources;
        let (log, log_queue) = std::sync::mpsc::channel::<LogJob>();
        let (executions, execution_queue) = std::sync::mpsc::channel();
        let (evidence, evidence_queue) = crossbeam_channel::bounded(EVIDENCE_QUEUE);
        let evidence_status = Arc::clone(&status);
        spawn_guarded("evidence", move || {
            evidence_files.run(&evidence_queue, &evidence_status);
        });
        let (fetcher, fetch_queue) = std::sync::mpsc::channel();
        let writer =
            LogWriter { store: store.clone(), watermark, damages: corruption.clone(), stages: Arc::clone(&stages) };
        let failures = events.clone();
        let report = move |event| port.send_event(event, &failures);
        let report_write = report.clone();
        spawn_essential("log-writer", events, move || {
            writer.serve(&log_queue, engine == EngineKind::Bft, report_write);
        });
        let executor_corruption = corruption.clone();
        let executor_status = Arc::clone(&status);
        let executor_stages = Arc::clone(&stages);
        spawn_essential("executor", events, move || {
            executor::serve(
                executor,
                &executor_corruption,
                &execution_queue,
                report,
                &executor_status,
                &executor_stages,
            );
        });
        let fetcher_store = store.clone();
        let fetcher_corruption = corruption.clone();
        let fetcher_events = events.clone();
        spawn_essential("fetcher", events, move || {
            executor::run_fetcher(&fetcher_store, &fetcher_corruption, &fetch_queue, &fetcher_events);
        });
        NodeEnvironment {
            clock,
            entropy: SystemEntropy,
            log: Box::new(move |job| log.send(job).is_ok()),
            executor: executions,
            fetcher,
            tip_updates,
            quorums,
            peers,
            links_sampled_at: Instant::now(),
            membership: publisher,
            store,
            incidents: IncidentReporter::new(evidence),
            status: StatusPublisher::new(status, corruption, engine),
        }
    }
}

/// A guard that halts the event loop when an essential thread exits or panics.
struct ThreadExitGuard {
    name: &'static str,
    events: Sender<LoopEvent>,
}

impl Drop for ThreadExitGuard {
    fn drop(&mut self) {
        let broken = LoopEvent::Broken(format!("thread '{}' exited unexpectedly; see the log", self.name));
        let _loop_is_gone = self.events.send(broken);
    }
}

/// Spawns a thread whose exit halts the node.
fn spawn_essential(name: &'static str, events: &Sender<LoopEvent>, work: impl FnOnce() + Send + 'static) {
    let guard = ThreadExitGuard { name, events: events.clone() };
    spawn(name, move || {
        let _guard = guard;
        work();
    });
}

/// Spawns a thread that may finish, but whose panic ends the process.
fn spawn_guarded(name: &'static str, work: impl FnOnce() + Send + 'static) {
    spawn(name, move || guard_thread(name, work));
}

/// Spawns a named thread, and exits the process if that fails.
pub(super) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) {
    if let Err(error) = thread::Builder::new().name(name.to_owned()).spawn(work) {
        tracing::error!(name, %error, "cannot start a thread; exiting");
        crate::telemetry::logging::flush();
        std::process::exit(1);
    }
}
