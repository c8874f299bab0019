//! The components of a running node: spawning and connecting its threads, and shutting them down together.
//!
//! Every queue between the threads is bounded, either by its capacity or by the engine's limits on work in flight.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crossbeam_channel::Sender;
use quipu_client::protocol::{ClockStatus, CloseCode, DiskStatus, NodeStatus};
use quipu_consensus::engine::Role;
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::SecretKey;
use quipu_ledger::membership::Node;
use quipu_ledger::store::{Executor, Store};
use tokio::sync::{mpsc, oneshot, watch};

use super::identity::Place;
use super::load::Restart;
use super::rollback_check::Kept;
use super::state_sync::STATE_SYNC_DIR;
use super::{Prepared, StartError, state_sync};
use crate::api::admin::health::Running;
use crate::api::http::{About, Http, HttpError};
use crate::api::service::ClientService;
use crate::backup::Backups;
use crate::clock::Ticks;
use crate::config::NEXT_KEY_FILE;
use crate::event_loop::{Hands, Runner, peer_inbound};
use crate::evidence::Files;
use crate::inbox::{Ended, Inbox, RunEvent};
use crate::limits::{ADMITTED_QUEUE, CACHED_BLOCKS, EVENT_QUEUE, EVIDENCE_QUEUE, PEER_QUEUE};
use crate::membership::{Members, Own, Roll, Standing};
use crate::mempool::admission::{Admitted, Admitter};
use crate::mempool::ingress::{Door, DoorLoad};
use crate::network::{Directory, Network, NetworkError, NetworkSettings, PeerEvent, Peers};
use crate::queue::drop_oldest::Youngest;
use crate::replica::Replica;
use crate::storage::corruption::Damages;
use crate::storage::log_writer::LogWriter;
use crate::storage::watermark::WatermarkFile;
use crate::storage::{disk_monitor, executor, pruner, scrubber};
use crate::sync::backfill::Historian;
use crate::sync::lag_monitor::Watch;
use crate::sync::snapshot_server::Images;
use crate::telemetry::latency::Stages;
use crate::telemetry::status::SharedStatus;
use crate::validation::signature_cache::VerifiedMemory;
use crate::validation::signature_pool::Checkers;
use crate::validation::{ChainNews, Inspector};

/// The subdirectory for RocksDB's text log while the scrubber reads the tables.
const SCRUB_DIR: &str = "scrub";

/// The listeners and the event loop of a running node.
pub(super) struct Parts {
    network: Network,
    http: Option<Http>,
    handles: Running,
    events: Sender<RunEvent>,
    loop_exit: oneshot::Receiver<Result<Ended, String>>,
}

impl Parts {
    /// Spawns all threads and listeners. The node is active from then on.
    pub(super) fn start(
        prepared: &Prepared,
        place: &Place,
        store: Store,
        executor: Executor,
        restart: Restart,
        kept: Kept,
        ticks: Ticks,
    ) -> Result<Self, StartError> {
        let Place {
            node,
            keys,
            peer_membership: told,
        } = place;
        let committed = Standing {
            height: restart.base.membership_height(),
            membership: Arc::clone(restart.base.membership()),
        };
        let roll =
            Roll::new(own_keys(prepared, place), committed, told.clone()).with_contacts(&prepared.config.contacts);
        let (events, run_queue) = crossbeam_channel::bounded(EVENT_QUEUE);
        let (admitted, admitted_queue) = crossbeam_channel::bounded(ADMITTED_QUEUE);
        let inbox = Inbox {
            events: run_queue,
            admitted: admitted_queue,
        };
        let shared = Shared {
            members: roll.members(),
            status: Arc::new(SharedStatus::new(
                initial_status(prepared, &place.node, &restart, &kept),
                restart.beginning.executed_time,
            )),
            signature_cache: Arc::new(VerifiedMemory::with(Checkers::for_this_machine())),
            corruption: Damages::new(store.clone(), events.clone()),
            stages: Arc::new(Stages::default()),
            store,
        };
        let (door, door_load) = shared.spawn_admission(admitted, &events);
        let (peer_events, peer_queue) = mpsc::channel(PEER_QUEUE);
        let listens = Listens {
            slot: node.slot,
            key: keys.in_use(),
            directory: roll.directory(),
        };
        let service = shared.client_service(prepared, keys.in_use(), &door, &events);
        let network = listens.start(prepared, peer_events, Arc::clone(&service))?;
        let http = serve_http(prepared, keys.in_use(), service)?;
        tracing::info!(node = node.name, slot = %node.slot, listen = %network.local_addr(),
            http = http.as_ref().map(|http| http.address().to_string()),
            network = %prepared.genesis.network_id(), tip = %restart.tip.id(), "node started");

        let chain = Youngest::new(CACHED_BLOCKS);
        let to_inspector = chain.clone();
        let stored = restart.blocks.into_iter();
        let inspector = Inspector::new(node.slot, Arc::clone(&shared.signature_cache), restart.base, stored);
        let (inspected, stages) = (events.clone(), Arc::clone(&shared.stages));
        let stored_chain = shared.corruption.clone();
        spawn_essential("inspect", &events, move || {
            peer_inbound::run(inspector, &stored_chain, peer_queue, &chain, &inspected, &door, &stages);
        });
        let running = shared.monitoring_handles(&network, &door_load, &events);
        shared.spawn_disk_monitors(prepared, &events);
        shared.spawn_history_threads(prepared, node.slot, keys.in_use(), &events);
        let hands = shared.spawn_workers(executor, kept.file, &events, to_inspector, (network.peers(), roll));
        let replica = Replica::new(restart.beginning).with_timing(prepared.extra.timing);
        let runner = spawn_loop(Runner::new(replica, ticks, hands), inbox);
        Ok(Self {
            network,
            http,
            handles: running,
            events,
            loop_exit: runner,
        })
    }

    /// The handles that health checks and metrics read.
    pub(super) fn handles(&self) -> Running {
        self.handles.clone()
    }

    /// Serves until `stop` resolves or the event loop exits, then closes the listeners.
    pub(super) async fn serve(self, stop: impl Future<Output = ()>) -> Result<Ended, StartError> {
        let Self {
            network,
            http,
            handles: _,
            events,
            loop_exit: mut runner,
        } = self;
        let ended = tokio::select! {
            ended = &mut runner => ended,
            () = stop => {
                tracing::info!("shutting down; transferring leadership first if this node is the leader");
                let told = events.send(RunEvent::Stop(Ended::Stopped));
                if told.is_err() {
                    tracing::warn!("event loop has already exited");
                }
                (&mut runner).await
            }
        };
        if let Some(http) = http {
            http.close().await;
        }
        network.close(CloseCode::Stopping).await;
        match ended {
            Ok(result) => result.map_err(StartError::Halted),
            Err(_) => Err(StartError::Halted(
                "event loop exited unexpectedly; see the log".to_owned(),
            )),
        }
    }
}

/// Starts the event loop on a thread of its own. The returned channel receives its exit reason.
fn spawn_loop(runner: Runner, inbox: Inbox) -> oneshot::Receiver<Result<Ended, String>> {
    let (ended, result) = oneshot::channel();
    spawn("replica", move || drop(ended.send(runner.run(&inbox))));
    result
}

/// The identity with which the QUIC listener runs, and the keys that may connect to it.
struct Listens<'a> {
    slot: Slot,
    key: &'a SecretKey,
    directory: watch::Receiver<Arc<Directory>>,
}

impl Listens<'_> {
    fn start(
        self,
        prepared: &Prepared,
        peer_events: mpsc::Sender<PeerEvent>,
        service: Arc<ClientService>,
    ) -> Result<Network, NetworkError> {
        let network = prepared.genesis.network_id();
        let settings = NetworkSettings {
            max_clients: prepared.config.max_clients,
            ..NetworkSettings::new(prepared.config.listen, self.slot, network).with_timing(&prepared.extra.timing)
        };
        Network::start(settings, self.key, self.directory, peer_events, service)
    }
}

/// This node's slot and public keys, for the membership publisher.
fn own_keys(prepared: &Prepared, Place { node, keys, .. }: &Place) -> Own {
    Own {
        slot: node.slot,
        key: keys.in_use().public(),
        next_key: keys.next().map(SecretKey::public),
        next_key_file: prepared.dir.join(NEXT_KEY_FILE),
    }
}

/// Starts the HTTP API if it is configured.
fn serve_http(prepared: &Prepared, key: &SecretKey, service: Arc<ClientService>) -> Result<Option<Http>, HttpError> {
    let Some(settings) = &prepared.config.http else {
        return Ok(None);
    };
    let about = About {
        network: prepared.genesis.network_id(),
        name: prepared.genesis.name().to_owned(),
        key: key.clone(),
    };
    let (credentials, proxy) = (prepared.credentials.http.clone(), prepared.extra.proxy.clone());
    Http::start_with(settings, &prepared.dir, about, service, credentials, proxy).map(Some)
}

/// The handles that several components share.
struct Shared {
    store: Store,
    members: Members,
    status: Arc<SharedStatus>,
    signature_cache: Arc<VerifiedMemory>,
    corruption: Damages,
    stages: Arc<Stages>,
}

impl Shared {
    fn monitoring_handles(&self, network: &Network, door: &DoorLoad, events: &Sender<RunEvent>) -> Running {
        Running {
            store: self.store.clone(),
            status: Arc::clone(&self.status),
            stages: Arc::clone(&self.stages),
            verified: Arc::clone(&self.signature_cache),
            members: self.members.clone(),
            peers: network.peers(),
            clients: network.count_clients(),
            door: door.clone(),
            events: events.clone(),
        }
    }

    fn spawn_admission(&self, admitted: Sender<Admitted>, events: &Sender<RunEvent>) -> (Door, DoorLoad) {
        let (door, queue) = Door::new(self.members.clone());
        let admitter = Admitter {
            store: self.store.clone(),
            members: self.members.clone(),
            status: Arc::clone(&self.status),
            verified: Arc::clone(&self.signature_cache),
            admitted,
            stages: Arc::clone(&self.stages),
        };
        spawn_essential("admit", events, move || admitter.run(&queue));
        let load = door.load();
        (door, load)
    }

    /// Creates the client service, which handles both QUIC and HTTP requests.
    fn client_service(
        &self,
        prepared: &Prepared,
        key: &SecretKey,
        door: &Door,
        events: &Sender<RunEvent>,
    ) -> Arc<ClientService> {
        Arc::new(ClientService {
            store: self.store.clone(),
            door: door.clone(),
            events: events.clone(),
            members: self.members.clone(),
            status: Arc::clone(&self.status),
            damages: self.corruption.clone(),
            stages: Arc::clone(&self.stages),
            backups: Backups::new(
                &prepared.dir,
                &prepared.config,
                self.store.clone(),
                Arc::clone(&self.status),
            ),
            images: Images::new(self.store.clone(), key.clone()),
        })
    }

    /// Spawns the free-space monitor and, if enabled, the scrubber.
    fn spawn_disk_monitors(&self, prepared: &Prepared, events: &Sender<RunEvent>) {
        let (store, status, told) = (self.store.clone(), Arc::clone(&self.status), events.clone());
        let floor = prepared.config.min_free();
        spawn_essential("free-space", events, move || {
            disk_monitor::run(&store, floor, &told, &status)
        });
        let pace = prepared.config.scrub();
        if pace.bytes_per_second == 0 {
            return;
        }
        let (store, damages) = (self.store.clone(), self.corruption.clone());
        let scratch = prepared.dir.join(SCRUB_DIR);
        spawn_essential("scrubber", events, move || {
            scrubber::run(&store, pace, &damages, &scratch)
        });
    }

    /// Spawns the lag monitor, the backfiller and the pruner, each only if it is needed.
    fn spawn_history_threads(&self, prepared: &Prepared, slot: Slot, key: &SecretKey, events: &Sender<RunEvent>) {
        let wanted = prepared.config.history;
        if state_sync::is_possible(prepared) {
            let watch = Watch {
                store: self.store.clone(),
                members: self.members.clone(),
                slot,
                key: key.clone(),
                far: wanted.snapshot_blocks,
                mark: prepared.dir.join(STATE_SYNC_DIR),
                events: events.clone(),
            };
            spawn("behind", move || watch.run());
        }
        if self.store.gap().is_some() {
            let historian = Historian {
                store: self.store.clone(),
                members: self.members.clone(),
                slot,
                key: key.clone(),
                status: Arc::clone(&self.status),
            };
            spawn("history", move || historian.run());
        }
        if wanted.keep_blocks > 0 || wanted.keep_hours > 0 {
            let store = self.store.clone();
            spawn("pruner", move || pruner::run(&store, wanted));
        }
    }

    /// Spawns the evidence writer, log writer, executor and fetcher. The channels of the last three have no capacity of
    /// their own: they are bounded by the engine's limit on uncommitted blocks, by `EXECUTION_QUEUE_BLOCKS`, and by one
    /// request per peer.
    fn spawn_workers(
        self,
        executor: Executor,
        watermark: WatermarkFile,
        events: &Sender<RunEvent>,
        inspector: Youngest<ChainNews>,
        (peers, roll): (Peers, Roll),
    ) -> Hands {
        let Self {
            store,
            members: _,
            status,
            signature_cache: _,
            corruption: damages,
            stages,
        } = self;
        let (log, log_queue) = std::sync::mpsc::channel();
        let (executions, execution_queue) = std::sync::mpsc::channel();
        let (suspicions, suspicion_queue) = crossbeam_channel::bounded(EVIDENCE_QUEUE);
        let (files, accused) = (Files::open(store.clone()), Arc::clone(&status));
        spawn("evidence", move || files.run(&suspicion_queue, &accused));
        let (fetcher, fetch_queue) = std::sync::mpsc::channel();
        let writer = LogWriter {
            store: store.clone(),
            watermark,
            damages: damages.clone(),
            stages: Arc::clone(&stages),
        };
        let wrote = events.clone();
        spawn_essential("log-writer", events, move || writer.run(&log_queue, &wrote));
        let (read, executed, shown) = (damages.clone(), events.clone(), Arc::clone(&status));
        let times = Arc::clone(&stages);
        spawn_essential("executor", events, move || {
            executor::run(executor, &read, &execution_queue, &executed, &shown, &times);
        });
        let (fetched, told, found) = (store.clone(), damages.clone(), events.clone());
        spawn_essential("fetcher", events, move || {
            executor::run_fetcher(&fetched, &told, &fetch_queue, &found);
        });
        Hands {
            log,
            executor: executions,
            fetcher,
            inspector,
            peers,
            roll,
            store,
            damages,
            suspicions,
            status,
            stages,
        }
    }
}

/// A guard that halts the event loop when an essential thread exits or panics.
struct EndOf {
    name: &'static str,
    events: Sender<RunEvent>,
}

impl Drop for EndOf {
    fn drop(&mut self) {
        let broken = RunEvent::Broken(format!("thread '{}' exited unexpectedly; see the log", self.name));
        let _loop_is_gone = self.events.send_timeout(broken, Duration::from_secs(1));
    }
}

/// Spawns a thread whose exit halts the node.
fn spawn_essential(name: &'static str, events: &Sender<RunEvent>, work: impl FnOnce() + Send + 'static) {
    let end = EndOf {
        name,
        events: events.clone(),
    };
    spawn(name, move || {
        let _told_at_the_end = end;
        work();
    });
}

/// Spawns a named thread, and exits the process if that fails.
fn spawn(name: &str, work: impl FnOnce() + Send + 'static) {
    if let Err(error) = thread::Builder::new().name(name.to_owned()).spawn(work) {
        tracing::error!(name, %error, "cannot start a thread; exiting");
        crate::telemetry::logging::flush();
        std::process::exit(1);
    }
}

fn initial_status(prepared: &Prepared, node: &Node, restart: &Restart, kept: &Kept) -> NodeStatus {
    let engine = restart.beginning.engine.status();
    debug_assert_ne!(engine.role, Role::Leader, "a node never starts as leader");
    NodeStatus {
        network: prepared.genesis.network_id(),
        slot: node.slot,
        name: node.name.clone(),
        role: "waiting".to_owned(),
        term: engine.term,
        leader: engine.leader,
        tip: engine.tip,
        commit: engine.commit.height,
        certified: restart
            .beginning
            .certificate
            .as_ref()
            .map_or(Height::ZERO, |newest| newest.height),
        executed: restart
            .beginning
            .executed
            .values()
            .next_back()
            .copied()
            .unwrap_or_default(),
        waiting: 0,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        disk: DiskStatus {
            floor: prepared.config.min_free(),
            lost: kept.lost,
            ..DiskStatus::default()
        },
        clock: ClockStatus::default(),
        arriving: None,
        accused: Vec::new(),
    }
}
