//! The archive peer: starting it, and the state that its tasks share.
//!
//! The server and the Chord driver are async tasks. Repair and following the membership have a thread each. If one of
//! them panics, the peer stops.

mod accept;
mod directory;
mod overlay;
mod repair;
mod reports;
mod server;
mod store;

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{io, thread};

use quipu_archive::SegmentLength;
use quipu_client::protocol::CloseCode;
use quipu_client::{ClientError, KnownNetwork, SeedNode};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_ledger::block::Block;
use quipu_ledger::members::MemberRecords;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use self::directory::PeerDirectory;
use self::overlay::Overlay;
use self::repair::RepairQueue;
use self::reports::Reports;
use self::server::{Connections, WarningLimit};
use self::store::Store;
use crate::contact::{ContactRecord, MAX_PEERS_PER_MEMBER, PeerContact};
use crate::ledger::{Ledger as _, RemoteLedger};
use crate::ring::{Ring, RingSettings};

/// The number of intervals between two requests for the membership.
const MEMBERSHIP_INTERVALS: u32 = 5;
/// How often in a row the nodes must refuse the key before the peer stops. A single node may lag.
const REFUSALS_TO_STOP: u32 = 3;

/// What an [`ArchivePeer`] needs.
pub struct PeerSettings {
    /// The peer's own directory. It is created if necessary.
    pub dir: PathBuf,
    /// Block 0 of the network.
    pub genesis: Block,
    /// Nodes to try before those in the membership.
    pub contacts: Vec<SeedNode>,
    /// The key of a member.
    pub key: SecretKey,
    /// Which of the member's peers this is, below [`MAX_PEERS_PER_MEMBER`].
    pub index: u8,
    /// The `host:port` at which others reach the peer.
    pub address: String,
    /// The UDP address to listen on.
    pub listen: SocketAddr,
    /// The `host:port` of some other peers. Without any, the peer founds a ring or rejoins its former neighbours.
    pub join: Vec<String>,
    /// The limit on the total size of the segments.
    pub max_bytes: u64,
    /// The segment length of a new ring. If it is given, an existing ring must have it.
    pub segment_length: Option<SegmentLength>,
    /// The time between two stabilisations. The peer's other periods are multiples of it.
    pub interval: Duration,
    /// Whether the peer hands over all its segments, and then stops.
    pub is_leaving: bool,
}

/// Why a peer did not start, or has stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PeerError {
    /// A setting is not usable.
    #[error("{0}")]
    Settings(String),
    /// A file or a socket failed.
    #[error("{context}: {error}")]
    Io {
        /// What was being done.
        context: String,
        /// What the system reported.
        error: io::Error,
    },
    /// The key is not a member's, or no longer.
    #[error(
        "the key {0} is not that of a current member, or its member is hosted; if the member has a new key, start the peer again with that \
         --key and the same --dir. Otherwise an administrator adds a member with `quipu member add`"
    )]
    NotMember(PublicKey),
    /// A leaving peer could not place all of its segments.
    #[error(
        "{segments} segment(s) could not be handed over, and are kept ({reason}); each needs three other peers with \
         room, in no fewer organisations"
    )]
    NotHandedOver {
        /// The number of segments that the peer still has.
        segments: usize,
        /// What stood in the way of one of them.
        reason: String,
    },
    /// The task with this name has panicked.
    #[error("the task '{0}' panicked; see the log, and start the peer again")]
    Panicked(&'static str),
}

impl PeerError {
    fn io(context: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let context = context.into();
        |error| Self::Io { context, error }
    }
}

/// The figures of a running peer. Counters start at zero with the process.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct PeerMetrics {
    /// The sound copies that it holds.
    pub segments: u64,
    /// Its own copies that are damaged and not yet replaced.
    pub damaged_segments: u64,
    /// Its segments that lacked a copy or an organisation in the last repair pass.
    pub under_replicated_segments: u64,
    /// The size of its files.
    pub used_bytes: u64,
    /// The room for further files.
    pub free_bytes: u64,
    /// The length of its successor list, which is 0 if it is alone.
    pub successors: u64,
    /// Whether the last request for the membership succeeded.
    pub is_ledger_reachable: bool,
    /// The files of the membership and of the neighbours whose last write failed.
    pub unsaved_files: u64,
    /// The copies that it has sent to other peers.
    pub sent_segments: u64,
    /// The copies that it has deleted after a hand-over.
    pub handed_over_segments: u64,
    /// The failed checks of copies, its own included.
    pub failed_checks: u64,
}

/// A running archive peer. Its threads run until the process exits.
pub struct ArchivePeer {
    shared: Arc<Shared>,
    endpoint: quinn::Endpoint,
    outcome: mpsc::UnboundedReceiver<Result<(), PeerError>>,
}

/// The work of a thread. When one returns, the peer stops.
type Task = fn(&Shared) -> Result<(), PeerError>;

struct Shared {
    own: PeerContact,
    length: SegmentLength,
    interval: Duration,
    is_leaving: bool,
    directory: PeerDirectory,
    store: Store,
    ring: Arc<Ring>,
    ledger: Arc<RemoteLedger>,
    connections: Connections,
    overlay: Overlay,
    repairs: RepairQueue,
    reports: Arc<Reports>,
    stranger_warnings: WarningLimit,
    length_warnings: WarningLimit,
    is_ledger_reachable: AtomicBool,
    is_membership_unsaved: AtomicBool,
    are_neighbours_unsaved: AtomicBool,
    under_replicated: AtomicU64,
    sent: AtomicU64,
    handed_over: AtomicU64,
}

impl ArchivePeer {
    /// Opens the directory and joins the ring. At its first start, a peer waits here until a node has told it the
    /// membership, and a peer the ring's segment length.
    ///
    /// # Errors
    /// If a setting, the directory or the port is not usable, or the key is not a member's.
    pub fn start(settings: PeerSettings) -> Result<Self, PeerError> {
        let own = own_contact(&settings)?;
        let network = settings.genesis.header().network;
        if settings.is_leaving && !PeerDirectory::exists(&settings.dir) {
            let text =
                format!("no peer has run in {}, so there is nothing to hand over; check --dir", settings.dir.display());
            return Err(PeerError::Settings(text));
        }
        let directory = PeerDirectory::open(&settings.dir, network)?;
        let ledger = Arc::new(open_ledger(&settings, &directory)?);
        let reports = Arc::new(Reports::default());
        let recorder = Arc::clone(&reports);
        let ring = Ring::new(RingSettings {
            network,
            peers: settings.join.clone(),
            key: settings.key.clone(),
            ledger: ledger.clone(),
            scratch: settings.dir.clone(),
            on_damage: Box::new(move |damage| recorder.record(damage)),
        });
        let ring = Arc::new(ring.map_err(|error| PeerError::Settings(error.to_string()))?);
        let neighbours = Vec::from_iter(directory.neighbours().into_iter().filter_map(|record| ring.locate(record)));
        ring.remember(neighbours.iter().cloned());
        let length = agree_on_length(&settings, &directory, &ring)?;
        if settings.join.is_empty() && neighbours.is_empty() {
            tracing::info!(segment_blocks = %length, "founding a ring; to join an existing one, give --join");
        }
        overlay::check_position_is_free(&ring, &own)?;
        let shared = Arc::new(Shared {
            store: Store::open(&directory, network, length, settings.max_bytes)?,
            overlay: Overlay::new(own.clone(), settings.interval),
            own,
            length,
            interval: settings.interval,
            is_leaving: settings.is_leaving,
            directory,
            ring,
            ledger,
            connections: Connections::default(),
            repairs: RepairQueue::default(),
            reports,
            stranger_warnings: WarningLimit::default(),
            length_warnings: WarningLimit::default(),
            is_ledger_reachable: AtomicBool::new(true),
            is_membership_unsaved: AtomicBool::new(false),
            are_neighbours_unsaved: AtomicBool::new(false),
            under_replicated: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            handed_over: AtomicU64::new(0),
        });
        let (endpoint, accepting) = server::start(&shared, &settings.key, settings.listen)?;
        shared.ring.set_home(shared.own.clone());
        let runtime = shared.ring.transport.runtime;
        let introduce = overlay::introduce(Arc::clone(&shared), settings.join, neighbours);
        let (finish, outcome) = mpsc::unbounded_channel();
        for (name, task) in [
            ("accept", accepting),
            ("chord", runtime.spawn(overlay::drive(Arc::clone(&shared)))),
            ("introduce", runtime.spawn(introduce)),
            ("reachability", runtime.spawn(overlay::warn_if_unreachable(Arc::clone(&shared)))),
        ] {
            runtime.spawn(report_panic(name, task, finish.clone()));
        }
        let tasks: [(&str, Task); 2] = [("repair", repair::run), ("membership", follow_membership)];
        for (name, task) in tasks {
            let shared = Arc::clone(&shared);
            let finish = finish.clone();
            let spawned = thread::Builder::new().name(name.to_owned()).spawn(move || {
                let ended = catch_unwind(AssertUnwindSafe(|| task(&shared)));
                finish.send(ended.unwrap_or(Err(PeerError::Panicked(name))))
            });
            spawned.map_err(PeerError::io("cannot start a thread"))?;
        }
        let position = shared.own.position();
        let segments = shared.store.firsts().len();
        tracing::info!(address = %shared.own, index = settings.index, %position, segments, "archive peer started");
        Ok(Self { shared, endpoint, outcome })
    }

    /// Returns a function that reads the peer's current figures.
    pub fn metrics(&self) -> impl Fn() -> PeerMetrics + Clone + Send + Sync + use<> {
        let shared = Arc::clone(&self.shared);
        move || {
            let (segments, damaged_segments) = shared.store.counts();
            PeerMetrics {
                segments,
                damaged_segments,
                under_replicated_segments: shared.under_replicated.load(Ordering::Relaxed),
                used_bytes: shared.store.used_bytes(),
                free_bytes: shared.store.free_bytes(),
                successors: shared.overlay.successors().len().try_into().unwrap_or(u64::MAX),
                is_ledger_reachable: shared.is_ledger_reachable.load(Ordering::Relaxed),
                unsaved_files: [&shared.is_membership_unsaved, &shared.are_neighbours_unsaved]
                    .map(|is_unsaved| u64::from(is_unsaved.load(Ordering::Relaxed)))
                    .iter()
                    .sum(),
                sent_segments: shared.sent.load(Ordering::Relaxed),
                handed_over_segments: shared.handed_over.load(Ordering::Relaxed),
                failed_checks: shared.reports.total(),
            }
        }
    }

    /// Serves until `stop` resolves or a leaving peer has handed over everything. Then tells its neighbours.
    ///
    /// # Errors
    /// If the member is revoked, a task panics, or a leaving peer cannot hand over its segments.
    pub async fn run_until(mut self, stop: impl Future<Output = ()>) -> Result<(), PeerError> {
        let outcome = tokio::select! {
            () = stop => Ok(()),
            outcome = self.outcome.recv() => outcome.unwrap_or(Ok(())),
        };
        let runtime = self.shared.ring.transport.runtime;
        let leaving = runtime.spawn(async move {
            let code = CloseCode::Stopping;
            self.endpoint.close(code.number(), code.meaning().as_bytes());
            overlay::leave(&self.shared).await;
        });
        let _unless_panicked = leaving.await;
        outcome
    }
}

async fn report_panic(name: &'static str, task: JoinHandle<()>, finish: mpsc::UnboundedSender<Result<(), PeerError>>) {
    if task.await.is_err_and(|error| error.is_panic()) {
        let _peer_has_stopped = finish.send(Err(PeerError::Panicked(name)));
    }
}

fn own_contact(settings: &PeerSettings) -> Result<PeerContact, PeerError> {
    crate::check_addresses(std::slice::from_ref(&settings.address)).map_err(PeerError::Settings)?;
    let record = ContactRecord { key: settings.key.public(), index: settings.index, address: settings.address.clone() };
    let too_large = || PeerError::Settings(format!("the index must be below {MAX_PEERS_PER_MEMBER}"));
    record.locate(settings.genesis.header().network).ok_or_else(too_large)
}

/// Learns the members. The stored ones are enough if no node answers. The genesis is not, since it may list members
/// that have been revoked.
fn open_ledger(settings: &PeerSettings, directory: &PeerDirectory) -> Result<RemoteLedger, PeerError> {
    let stored = directory.members();
    let has_stored = stored.is_some();
    let key = settings.key.public();
    let network = KnownNetwork::new(settings.genesis.clone()).with_contacts(&settings.contacts);
    let (block, records) = stored.unwrap_or_else(|| (settings.genesis.clone(), MemberRecords::default()));
    let ledger = RemoteLedger::new(network, block, &settings.key);
    let ledger = ledger.map_err(PeerError::io("cannot prepare a connection to the nodes"))?.with_records(records);
    loop {
        match ledger.refresh() {
            Ok(_) => break save_members(&ledger, directory)?,
            Err(error) if is_refusal(&error) => return Err(PeerError::NotMember(key)),
            Err(error) if has_stored => break tracing::warn!(%error, "using the stored membership"),
            Err(error) => tracing::warn!(%error, "waiting for a node to report the membership"),
        }
        thread::sleep(settings.interval);
    }
    let is_member = ledger.members().reader(&key).is_some();
    is_member.then_some(ledger).ok_or(PeerError::NotMember(key))
}

fn save_members(ledger: &RemoteLedger, directory: &PeerDirectory) -> Result<(), PeerError> {
    let (block, records) = ledger.known();
    directory.save_members(&block, &records)
}

const fn is_refusal(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { code: CloseCode::Stranger, .. })
}

/// Takes the segment length from the directory or from the ring, or else founds a ring.
fn agree_on_length(
    settings: &PeerSettings,
    directory: &PeerDirectory,
    ring: &Ring,
) -> Result<SegmentLength, PeerError> {
    let stored = directory.segment_length();
    let others = settings.join.iter().any(|peer| *peer != settings.address);
    let mut has_warned = false;
    let of_ring = loop {
        match others.then(|| ring.segment_length()).transpose() {
            Err(error) if stored.or(settings.segment_length).is_none() => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(%error, "waiting for a peer to join; to found a ring, give no --join");
                }
                thread::sleep(settings.interval);
            }
            length => break length.ok().flatten(),
        }
    };
    let sources = [
        ("the directory", stored.filter(|_| directory.has_segments())),
        ("the ring", of_ring),
        ("--segment-blocks", settings.segment_length),
    ];
    let mut known = sources.into_iter().filter_map(|(source, length)| Some((source, length?)));
    let (source, length) = known.next().unwrap_or(("", stored.unwrap_or(SegmentLength::DEFAULT)));
    if let Some((other, differs)) = known.find(|(_, other)| *other != length) {
        let text =
            format!("{source} has segments of {length} blocks, but {other} has {differs}; that cannot be changed");
        return Err(PeerError::Settings(text));
    }
    ring.set_segment_length(length);
    directory.save_segment_length(length)?;
    Ok(length)
}

/// Runs until the nodes refuse this peer's key.
fn follow_membership(shared: &Shared) -> Result<(), PeerError> {
    let mut refusals = 0_u32;
    let mut must_save = false;
    while refusals < REFUSALS_TO_STOP && shared.ledger.members().reader(&shared.own.key()).is_some() {
        thread::sleep(shared.interval.saturating_mul(MEMBERSHIP_INTERVALS));
        let before = shared.ledger.members();
        let refreshed = shared.ledger.refresh();
        server::close_unauthorised(shared);
        let was_reachable = shared.is_ledger_reachable.swap(refreshed.is_ok(), Ordering::Relaxed);
        refusals = if refreshed.as_ref().is_err_and(is_refusal) { refusals.saturating_add(1) } else { 0 };
        match refreshed {
            Ok(Some(block)) => {
                tracing::info!(height = %block.header().height, "the membership has changed");
                shared.repairs.request_pass();
                must_save = true;
            }
            Ok(None) if shared.ledger.members().records() != before.records() => {
                tracing::info!("the delegations or the members' keys have changed");
                shared.repairs.request_pass();
                must_save = true;
            }
            Err(error) if was_reachable => tracing::warn!(%error, "cannot follow the membership; keeping the last one"),
            _ => {}
        }
        let saved = if must_save { save_members(&shared.ledger, &shared.directory) } else { Ok(()) };
        let was_unsaved = shared.is_membership_unsaved.swap(saved.is_err(), Ordering::Relaxed);
        match saved {
            Ok(()) => must_save = false,
            Err(_) if was_unsaved => {}
            Err(error) => tracing::error!(%error, "cannot store the membership; retrying"),
        }
    }
    Err(PeerError::NotMember(shared.own.key()))
}
