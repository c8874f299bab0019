//! The node's status as other threads see it: the replica's state, the executed and certified heights, the most
//! recently executed blocks, the event loop's liveness, and cumulative counters.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, RwLockWriteGuard};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quipu_client::protocol::{LinkTable, NodeLinks, NodeStatus, OrderingEngine};
use quipu_consensus::engine::{BftStatus, EngineKind, Role};
use quipu_crypto::id::{Height, Slot, TimeMs};
use quipu_ledger::block::Block;
use quipu_ledger::governance::Level;
use quipu_ledger::members::{MemberRecords, Members};
use quipu_ledger::result::{Outcome, TransactionResult};
use tokio::sync::{Semaphore, watch};

use super::access_log::AccessLog;
use super::archive::ArchiveStats;
use super::reserve::DiskReserve;
use crate::clock;
use crate::diagnostics::slow_writes::SlowWriteLog;
use crate::limits::MAX_WAITING_PROOFS;

/// How the executor tells the rest of the node that an edit has changed the members in force.
pub(crate) trait RecordsPublisher: std::fmt::Debug + Send + Sync {
    /// Holds responses back until the guard is dropped, if `block` may have an edit. `members` are the executor's.
    fn close_gate_for(&self, block: &Block, members: &Members) -> Option<RwLockWriteGuard<'_, ()>>;

    /// Publishes the records of the executed state. This does no work if they are the very ones that are published.
    fn set_records(&self, records: &Arc<MemberRecords>);
}

/// The number of executed blocks kept in memory, so that subscribers that follow the chain need not read them from
/// disk.
const RECENT_BLOCKS: usize = 8;

/// The node's status, written mainly by the event loop and the executor, and readable from any thread.
#[derive(Debug)]
pub struct SharedStatus {
    node: Mutex<NodeStatus>,
    executed_time: AtomicU64,
    executed: watch::Sender<Height>,
    /// Recently executed blocks with their transactions' outcomes, oldest first.
    recent: Mutex<VecDeque<(Block, Vec<Outcome>)>>,
    certified: watch::Sender<Height>,
    /// A request holds a permit while it waits for the certificate of the latest state.
    pub(crate) waiting_proofs: Semaphore,
    started_at: Instant,
    /// When the event loop last ticked, in milliseconds since `started_at`.
    last_tick_ms: AtomicU64,
    /// The replica's estimate of the time at `started_at`, or 0 before the event loop's first tick.
    start_time_ms: AtomicU64,
    applied: AtomicU64,
    failed: AtomicU64,
    leader_changes: AtomicU64,
    /// The highest protocol level of each connected peer, ordered by slot.
    peer_levels: Mutex<Vec<(Slot, Level)>>,
    /// The engines and links of this node and of the nodes that it knows about.
    links: Mutex<LinkTable>,
    /// The counters of the BFT engine, if the node runs it.
    pub(crate) bft: Mutex<Option<BftStatus>>,
    pub(crate) reserve: DiskReserve,
    /// Set at startup if the node serves HTTP.
    pub(crate) http_url: OnceLock<String>,
    /// Set at startup if the node has an archive.
    pub(crate) archive: OnceLock<Arc<ArchiveStats>>,
    /// Where the executor publishes the member records. Set before the first block is executed.
    pub(crate) in_force: OnceLock<Arc<dyn RecordsPublisher>>,
    /// Set if the node accepts writes.
    pub(crate) slow_writes: Option<Arc<SlowWriteLog>>,
    /// Set if the node has an access log.
    pub(crate) access_log: Option<AccessLog>,
}

/// The released type has this trait, which the lock in `slow_writes` would remove. A panic there loses only log lines.
impl std::panic::UnwindSafe for SharedStatus {}

impl SharedStatus {
    /// Creates the status from the values loaded at startup.
    #[must_use]
    pub fn new(node: NodeStatus, executed_time: TimeMs) -> Self {
        let (executed, _) = watch::channel(node.executed.height);
        let (certified, _) = watch::channel(node.certified);
        Self {
            node: Mutex::new(node),
            executed_time: AtomicU64::new(executed_time.get()),
            executed,
            recent: Mutex::default(),
            certified,
            waiting_proofs: Semaphore::new(MAX_WAITING_PROOFS),
            started_at: Instant::now(),
            last_tick_ms: AtomicU64::new(0),
            start_time_ms: AtomicU64::new(0),
            applied: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            leader_changes: AtomicU64::new(0),
            peer_levels: Mutex::default(),
            links: Mutex::default(),
            bft: Mutex::default(),
            reserve: DiskReserve::default(),
            http_url: OnceLock::new(),
            archive: OnceLock::new(),
            in_force: OnceLock::new(),
            slow_writes: None,
            access_log: None,
        }
    }

    /// Records the node's engine, for the time before its links are first checked.
    pub(crate) fn with_engine(self, engine: EngineKind) -> Self {
        let own = NodeLinks::unreported(self.slot(), reported_engine(engine));
        self.set_links(LinkTable::from_iter([&own]));
        self
    }

    pub(crate) fn set_links(&self, links: LinkTable) {
        *self.links.lock() = links;
    }

    /// The engines and links of this node and of the nodes that it knows about.
    pub(crate) fn links(&self) -> LinkTable {
        self.links.lock().clone()
    }

    /// The engine that this node runs.
    pub(crate) fn engine(&self) -> OrderingEngine {
        let slot = self.slot();
        self.links.lock().get(slot).map_or(OrderingEngine::Raft, |own| own.engine)
    }

    pub(crate) fn set_peer_levels(&self, levels: Vec<(Slot, Level)>) {
        *self.peer_levels.lock() = levels;
    }

    /// The highest protocol level of each connected peer, ordered by slot.
    pub(crate) fn peer_levels(&self) -> Vec<(Slot, Level)> {
        self.peer_levels.lock().clone()
    }

    /// Records that the event loop is alive. Called at every tick.
    pub fn record_tick(&self) {
        self.last_tick_ms.store(self.age_ms(), Ordering::Relaxed);
    }

    fn age_ms(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Publishes the replica's estimate of the current time.
    pub(crate) fn set_time(&self, time: TimeMs) {
        let start_time = time.get().saturating_sub(self.age_ms());
        self.start_time_ms.store(start_time, Ordering::Relaxed);
    }

    /// Returns the current time by the replica's estimate, which is right even if this node's wall clock alone is
    /// wrong.
    pub(crate) fn time(&self) -> TimeMs {
        match self.start_time_ms.load(Ordering::Relaxed) {
            0 => clock::wall(),
            start_time => TimeMs(start_time).plus(self.age_ms()),
        }
    }

    /// How far the last executed block is ahead of [`Self::time`], in ms; 0 if it is not.
    pub(crate) fn chain_ahead_ms(&self) -> u64 {
        self.executed_time().since(self.time())
    }

    /// Returns the time since the event loop's last tick. Much more than 10 ms means that the loop is stalled.
    #[must_use]
    pub fn since_last_tick(&self) -> Duration {
        let last_tick = Duration::from_millis(self.last_tick_ms.load(Ordering::Relaxed));
        self.started_at.elapsed().saturating_sub(last_tick)
    }

    /// Counts a change of the known leader, including a change to or from no leader.
    pub fn count_leader_change(&self) {
        self.leader_changes.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of leader changes since startup.
    #[must_use]
    pub fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    /// Adds a block's results to the counters of applied and failed transactions.
    pub fn count_results(&self, results: &[TransactionResult]) {
        let all = u64::try_from(results.len()).unwrap_or(u64::MAX);
        let applied = results.iter().filter(|result| result.outcome == Outcome::Applied).count();
        let applied = u64::try_from(applied).unwrap_or(u64::MAX);
        self.applied.fetch_add(applied, Ordering::Relaxed);
        self.failed.fetch_add(all.saturating_sub(applied), Ordering::Relaxed);
    }

    /// Returns the numbers of applied and of failed transactions that this node has executed since startup.
    #[must_use]
    pub fn results(&self) -> (u64, u64) {
        (self.applied.load(Ordering::Relaxed), self.failed.load(Ordering::Relaxed))
    }

    /// Updates the status under its lock.
    pub fn set(&self, change: impl FnOnce(&mut NodeStatus)) {
        change(&mut self.node.lock());
    }

    /// Returns a copy of the current status.
    #[must_use]
    pub fn get(&self) -> NodeStatus {
        self.node.lock().clone()
    }

    /// Returns this node's slot.
    #[must_use]
    pub fn slot(&self) -> Slot {
        self.node.lock().slot
    }

    /// Returns the node's name if its disk is below the minimum free space, and `None` otherwise.
    #[must_use]
    pub fn disk_full(&self) -> Option<String> {
        let node = self.node.lock();
        node.disk.full.then(|| node.name.clone())
    }

    /// Returns whether this node is the leader.
    #[must_use]
    pub fn leads(&self) -> bool {
        let node = self.node.lock();
        node.leader == Some(node.slot)
    }

    /// Caches an executed block. Call it before [`Self::set_executed`], which wakes the subscribers that read the
    /// block.
    pub fn cache_block(&self, block: &Block, results: &[TransactionResult]) {
        let outcomes = results.iter().map(|result| result.outcome).collect();
        let mut recent = self.recent.lock();
        if recent.len() >= RECENT_BLOCKS {
            recent.pop_front();
        }
        recent.push_back((block.clone(), outcomes));
    }

    /// Returns an executed block and its transactions' outcomes, if the block is still cached.
    #[must_use]
    pub fn recent(&self, height: Height) -> Option<(Block, Vec<Outcome>)> {
        let recent = self.recent.lock();
        recent.iter().find(|(block, _)| block.header().height == height).cloned()
    }

    /// Publishes the height and time of the last executed block.
    pub fn set_executed(&self, height: Height, time: TimeMs) {
        self.executed_time.fetch_max(time.get(), Ordering::Relaxed);
        self.executed.send_replace(height);
    }

    /// Returns the time of the last executed block.
    #[must_use]
    pub fn executed_time(&self) -> TimeMs {
        TimeMs(self.executed_time.load(Ordering::Relaxed))
    }

    /// Publishes the height of the newest certificate.
    pub fn set_certified(&self, height: Height) {
        self.certified.send_replace(height);
    }

    /// Returns a receiver that follows the certified height.
    #[must_use]
    pub fn watch_certified(&self) -> watch::Receiver<Height> {
        self.certified.subscribe()
    }

    /// Returns a receiver that follows the executed height.
    #[must_use]
    pub fn watch_executed(&self) -> watch::Receiver<Height> {
        self.executed.subscribe()
    }
}

/// The engine as the client protocol names it. That crate does not depend on the engines.
pub(crate) fn reported_engine(engine: EngineKind) -> OrderingEngine {
    match engine {
        EngineKind::Paxos => OrderingEngine::Paxos,
        EngineKind::Bft => OrderingEngine::Bft,
        _ => OrderingEngine::Raft,
    }
}

/// Returns the name of a role as shown to operators.
#[must_use]
pub fn role_name(role: Role) -> &'static str {
    match role {
        Role::Waiting => "waiting",
        Role::Recovering => "recovering",
        Role::Follower => "follower",
        Role::PreCandidate | Role::Candidate => "candidate",
        Role::Leader => "leader",
        Role::Retired => "retired",
    }
}
