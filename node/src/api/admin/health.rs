//! Liveness and readiness checks, for the admin server and the systemd watchdog.
//!
//! A node is *alive* if its event loop is making progress; if not, it needs a restart. It is *ready* if it can serve
//! clients. A starting node is alive but not ready. Readiness measures lag with a linearizable read: within
//! [`MAX_READY_LAG`], the node must execute everything that the network had committed at the time of the check. The
//! result is cached for `READINESS_CACHE_TTL`, so frequent probes do not load the leader.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use quipu_client::protocol::{NodeStatus, OrderingEngine};
use quipu_crypto::key::SecretKey;
use quipu_ledger::governance::Level;
use quipu_ledger::limits::MAX_TIME_AHEAD_MS;
use quipu_ledger::membership::Node;
use quipu_ledger::quorum::QuorumRule;
use quipu_ledger::store::schema::RUNS_FORMAT_VERSION;
use quipu_ledger::store::{Store, Tasks};
use tokio::sync::{Mutex, oneshot};

use super::signers::Signers;
use crate::api::peer_statuses::PeerStatusCache;
use crate::evidence::fork::find_saved_fork;
use crate::inbox::LoopEvent;
use crate::membership::CurrentMembership;
use crate::mempool::ingress::IngressGauge;
use crate::network::{ClientCount, Peers};
use crate::sync::lag_monitor::CATCH_UP_TASK;
use crate::telemetry::access_log::AccessLog;
use crate::telemetry::latency::PipelineLatencies;
use crate::telemetry::status::SharedStatus;
use crate::validation::signature_cache::SignatureCache;

/// The event loop is considered stuck after this long without an iteration. It normally runs at least every 10 ms.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The node is not ready if it takes longer than this to execute up to the leader's commit height.
pub const MAX_READY_LAG: Duration = Duration::from_secs(2);
/// A node warns if the chain's time is more than this many milliseconds ahead of its clock. It is twice what a follower
/// accepts from a leader.
pub const CHAIN_AHEAD_WARNING_MS: u64 = 2 * MAX_TIME_AHEAD_MS;
/// How long the result of the lag check and the other voters' statuses are reused. A voter also has this long to send its
/// status, which keeps a probe within Kubernetes' default timeout of a second.
const READINESS_CACHE_TTL: Duration = Duration::from_millis(500);

/// Handles to an active node's components, for health checks and metrics.
#[derive(Clone)]
pub struct NodeHandles {
    /// The node's store.
    pub store: Store,
    /// The status that the event loop publishes.
    pub status: Arc<SharedStatus>,
    /// The latency histograms of the pipeline stages.
    pub stages: Arc<PipelineLatencies>,
    /// The signature cache, which also counts verifications.
    pub verified: Arc<SignatureCache>,
    /// The current membership.
    pub members: CurrentMembership,
    /// The peer sessions.
    pub peers: Peers,
    /// The number of client connections.
    pub clients: ClientCount,
    /// The occupancy of the ingress queue.
    pub door: IngressGauge,
    /// The event loop's queue, for the lag check.
    pub events: Sender<LoopEvent>,
}

impl NodeHandles {
    /// The chain's protocol level after the last executed block.
    pub(super) fn chain_level(&self) -> Level {
        let executed = *self.status.watch_executed().borrow();
        self.store.level_at(executed)
    }
}

/// A failed health check, or a warning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedCheck {
    /// The name of the check: `start`, `loop`, `membership`, `disk`, `leader`, `access_log`, `quorum` or `lag`; in a
    /// warning, `clock`, `chain_time`, `fork`, `archive` or `task`.
    pub part: &'static str,
    /// A human-readable explanation.
    pub reason: String,
}

impl FailedCheck {
    fn new(part: &'static str, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Self { part, reason }
    }

    /// Adds why the node cannot catch up, if that is known and this failure can follow from it.
    fn with_cause(self, tasks: &Tasks) -> Self {
        match tasks.statuses().remove(CATCH_UP_TASK).and_then(|task| task.error) {
            Some(cause) if matches!(self.part, "membership" | "leader" | "lag") => {
                Self::new(self.part, format!("{}; {cause}", self.reason))
            }
            _ => self,
        }
    }
}

/// The health checks of this process. Cheap to clone.
#[derive(Clone, Default)]
pub struct Health(Arc<HealthInner>);

#[derive(Default)]
struct HealthInner {
    /// Unset while the node is starting.
    running: OnceLock<NodeHandles>,
    /// The format that the store had when it was opened.
    opened_format: OnceLock<u32>,
    /// The other voters' statuses. Unset if the node's key is not known.
    voters: OnceLock<PeerStatusCache>,
    /// The count of the last readiness check.
    signers: parking_lot::Mutex<Option<Signers>>,
    /// The time and result of the last lag check.
    last_lag_check: Mutex<Option<(Instant, Result<(), FailedCheck>)>>,
}

impl Health {
    /// Marks startup as complete. Later calls have no effect.
    pub fn set_running(&self, handles: NodeHandles) {
        let _first = self.0.running.set(handles);
    }

    /// Sets the key with which this node asks the other voters for their statuses.
    pub(crate) fn set_key(&self, key: SecretKey) {
        let _first = self.0.voters.set(PeerStatusCache::new(key, READINESS_CACHE_TTL));
    }

    /// The voters that could sign at the last readiness check.
    pub(super) fn signers(&self) -> Option<Signers> {
        self.0.signers.lock().clone()
    }

    /// Records the store's format for the time until the node is active, which may be hours during state sync.
    pub(crate) fn set_opened_format(&self, format: u32) {
        let _first = self.0.opened_format.set(format);
    }

    /// The version of the store's format. Until the store is open, it is that of a new store.
    pub(super) fn store_format(&self) -> u32 {
        let current = self.running().and_then(|running| running.store.format_version().ok());
        current.or(self.0.opened_format.get().copied()).unwrap_or(RUNS_FORMAT_VERSION)
    }

    /// The node's handles, or `None` while it is starting.
    #[must_use]
    pub fn running(&self) -> Option<&NodeHandles> {
        self.0.running.get()
    }

    /// The liveness check.
    ///
    /// # Errors
    /// If the event loop is stuck, so that the node needs a restart.
    pub fn alive(&self) -> Result<(), FailedCheck> {
        let stuck = self.running().map(|running| running.status.since_last_tick());
        stuck.filter(|since| *since >= STALL_TIMEOUT).map_or(Ok(()), |since| {
            let text = format!("the event loop has made no progress for {} s", since.as_secs());
            Err(FailedCheck::new("loop", text))
        })
    }

    /// Problems that do not stop the node from serving clients. The chain's time is the same on every node, so failing
    /// readiness for it would only take the whole network out of a load balancer.
    pub(crate) fn warnings(&self) -> Vec<FailedCheck> {
        let Some(NodeHandles { status, store, .. }) = self.running() else {
            return Vec::new();
        };
        let chain_ahead_ms = status.chain_ahead_ms();
        let clock = status.get().clock;
        let chain = (chain_ahead_ms > CHAIN_AHEAD_WARNING_MS).then(|| {
            let seconds = chain_ahead_ms / 1_000;
            let text =
                format!("the chain's time is {seconds} s ahead of the clock; see \"Clocks\" in docs/deployment.md");
            FailedCheck::new("chain_time", text)
        });
        let clock = clock.wrong.then(|| {
            let side = if clock.ahead_ms < 0 { "behind" } else { "ahead of" };
            let seconds = clock.ahead_ms.unsigned_abs() / 1_000;
            FailedCheck::new("clock", format!("this node's clock is {seconds} s {side} the other voters'"))
        });
        let fork = find_saved_fork(store).map(|file| {
            let text = format!(
                "the file {file} in the node's directory shows a certified block that conflicts with this node's chain; \
                 see \"A dishonest node\" in docs/security.md"
            );
            FailedCheck::new("fork", text)
        });
        let archive =
            status.archive.get().and_then(|archive| archive.writes.error().or_else(|| archive.checks.error()));
        let archive = archive.map(|error| FailedCheck::new("archive", error));
        let tasks = store.tasks().statuses().into_iter().filter_map(|(name, task)| {
            let error = task.error?;
            let failures = task.consecutive_failures;
            let text = format!("{name}: {error} (failed attempts in a row: {failures})");
            Some(FailedCheck::new("task", text))
        });
        [chain, clock, fork, archive].into_iter().flatten().chain(tasks).collect()
    }

    /// The readiness check: whether clients should be sent to this node.
    ///
    /// # Errors
    /// The first check that fails, in the order startup, event loop, membership, disk, leader, access log, quorum and lag.
    pub async fn ready(&self) -> Result<(), FailedCheck> {
        let Some(running) = self.running() else {
            let text = "the node is starting: it is opening its store, waiting to be added to the network, or syncing \
                 state; see its log";
            return Err(FailedCheck::new("start", text));
        };
        self.alive()?;
        let (result, signers) = tokio::join!(self.check_running(running), self.count_signers(running));
        *self.0.signers.lock() = Some(signers.clone());
        let result = match result {
            _ if signers.has_quorum() => result,
            Err(failed) if failed.part == "leader" => {
                Err(FailedCheck::new("leader", format!("{}; {signers}", failed.reason)))
            }
            Err(failed) if failed.part != "lag" => Err(failed),
            // Voters that cannot sign may still follow the leader and confirm reads.
            _ => Err(FailedCheck::new("quorum", format!("no block can commit: {signers}"))),
        };
        result.map_err(|failed| failed.with_cause(running.store.tasks()))
    }

    /// Counts the voters that some node reaches, unless their own status shows that they cannot sign.
    async fn count_signers(&self, running: &NodeHandles) -> Signers {
        let own = running.status.get();
        let membership = running.members.now();
        let links = running.status.links();
        let is_asked = |slot| {
            let is_linked = links.get(own.slot).and_then(|own| own.reaches(slot)) == Some(true);
            is_linked && membership.voters().any(|voter| voter.slot == slot)
        };
        let statuses = match self.0.voters.get() {
            Some(voters) => voters.get_or_fetch(&running.members, is_asked).await,
            None => Arc::default(),
        };
        let obstacle = |voter: &Node| {
            let status = [&own].into_iter().chain(&*statuses).find(|status| status.slot == voter.slot);
            // A voter that is slow to send its status, or that only other nodes reach, still counts.
            Signers::obstacle(status).filter(|_| status.is_some() || !links.is_reached(voter.slot))
        };
        let is_bft = running.status.engine() == OrderingEngine::Bft;
        Signers::count(&membership, if is_bft { QuorumRule::Byzantine } else { QuorumRule::Majority }, &obstacle)
    }

    async fn check_running(&self, running: &NodeHandles) -> Result<(), FailedCheck> {
        let status = running.status.get();
        let membership = running.members.now();
        if !membership.nodes.iter().any(|node| node.slot == status.slot) {
            let height = status.executed.height;
            let text = format!("this node is not a member of the network as of block {height}");
            return Err(FailedCheck::new("membership", text));
        }
        check_status(&status)?;
        if running.status.access_log.as_ref().is_some_and(AccessLog::is_failing) {
            let text = "the access log cannot be written, so this node refuses reads; see its log";
            return Err(FailedCheck::new("access_log", text));
        }
        let mut cached = self.0.last_lag_check.lock().await;
        if let Some((checked_at, result)) = &*cached
            && checked_at.elapsed() < READINESS_CACHE_TTL
        {
            return result.clone();
        }
        let result = check_lag(&running.events, running.status.engine()).await;
        *cached = Some((Instant::now(), result.clone()));
        result
    }
}

/// Checks the node's status for a full disk or a missing leader.
fn check_status(status: &NodeStatus) -> Result<(), FailedCheck> {
    if status.disk.full {
        let free = status.disk.free >> 20;
        let floor = status.disk.floor >> 20;
        let resumes = crate::storage::disk_monitor::resume_level(status.disk.floor).div_ceil(1 << 20);
        let was = if free < floor { "" } else { "and had " };
        let text = format!(
            "the store's disk has {free} MiB free, {was}less than the minimum of {floor} MiB; the node resumes at {resumes} MiB"
        );
        return Err(FailedCheck::new("disk", text));
    }
    if status.leader.is_none() {
        let text = format!("no leader is known in term {}; this node is {}", status.term, status.role);
        return Err(FailedCheck::new("leader", text));
    }
    Ok(())
}

/// Checks that the node executes up to the network's commit height within [`MAX_READY_LAG`].
async fn check_lag(events: &Sender<LoopEvent>, engine: OrderingEngine) -> Result<(), FailedCheck> {
    let (sender, receiver) = oneshot::channel();
    if events.try_send(LoopEvent::Read(sender)).is_err() {
        return Err(FailedCheck::new("loop", "the event loop is not accepting events at the moment"));
    }
    match tokio::time::timeout(MAX_READY_LAG, receiver).await {
        Ok(Ok(true)) => Ok(()),
        Ok(Ok(false)) if engine == OrderingEngine::Bft => {
            Err(FailedCheck::new("leader", "no quorum of voters confirmed this node's commit height"))
        }
        Ok(Ok(false)) => Err(FailedCheck::new("leader", "the leader did not confirm its commit height")),
        Ok(Err(_)) => Err(FailedCheck::new("loop", "the node is shutting down")),
        Err(_) => {
            let text =
                format!("blocks committed {} s ago have not been executed on this node yet", MAX_READY_LAG.as_secs());
            Err(FailedCheck::new("lag", text))
        }
    }
}
