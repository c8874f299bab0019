//! The lag monitor, which restarts the node for state sync if log replication cannot catch it up, and otherwise reports
//! why the node stays behind.
//!
//! A snapshot is faster for a node that is far behind, and is the only option if the peers that could send the next
//! block have pruned it. The monitor queries no peer while the local chain grows, and backs off while the tip does not
//! move. It restarts the node only if certified headers prove that it lags, because otherwise one Byzantine peer could
//! stop the whole network. The startup code then decides again whether to download a snapshot.
//!
//! It also restarts a node that is stuck because keys or addresses have changed; see `Rejoin`.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, thread};

use crossbeam_channel::Sender;
use quipu_consensus::engine::EngineKind;
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::SecretKey;
use quipu_ledger::membership::Membership;
use quipu_ledger::snapshot::StateSyncError;
use quipu_ledger::store::Store;

use crate::inbox::{ExitReason, LoopEvent};
use crate::membership::CurrentMembership;
use crate::sync::peer_set::{SyncEnvironment, SyncPeers};
use crate::sync::rejoin::Rejoin;
use crate::telemetry::status::SharedStatus;

/// The name under which state sync and the monitor report to [`Store::tasks`].
pub(crate) const CATCH_UP_TASK: &str = "catch-up";
/// How long a node runs after a failed state sync before it restarts for another one. It shows the reason meanwhile.
const SYNC_RETRY_DELAY: Duration = Duration::from_secs(30);
/// Delay before the first check, and the minimum interval between checks.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum interval between checks.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// Maximum number of headers to verify as proof that the node is far behind.
const MAX_LAG_PROOF_BLOCKS: u64 = 16_384;

/// The log message before a restart for state sync.
const NEEDS_SNAPSHOT: &str = "node cannot catch up by replication; restarting for state sync";

/// Detects that the node needs a state snapshot to catch up.
pub struct LagMonitor {
    /// The local store, whose tip is monitored.
    pub store: Store,
    /// The current membership, which lists the peers to query.
    pub members: CurrentMembership,
    /// This node's slot.
    pub slot: Slot,
    /// The key with which this node authenticates to peers.
    pub key: SecretKey,
    /// The lag, in blocks, from which a snapshot is preferred to replication. 0 disables snapshots.
    pub far: u64,
    /// The state-sync directory. If it exists, the next start asks for the membership and attempts state sync.
    pub mark: PathBuf,
    /// The event loop's queue, for the restart request.
    pub events: Sender<LoopEvent>,
}

/// How a node whose tip has not moved compares with its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lag {
    /// The node is not known to be behind.
    None,
    /// No peer answers, and the node knows no leader.
    Isolated,
    /// Certified headers prove that a snapshot is preferable.
    Far,
    /// Peers are ahead. `is_proven` if certified headers extend the local chain, and `is_pruned` if the peers that
    /// would send the next block lack it.
    Behind { newest: Height, is_proven: bool, is_pruned: bool },
}

impl Lag {
    const fn needs_snapshot(self) -> bool {
        matches!(self, Self::Far | Self::Behind { is_proven: true, is_pruned: true, .. })
    }
}

/// What the node knows about itself that can explain a lag.
#[derive(Clone, Copy)]
struct Circumstances {
    tip: Height,
    /// The leader, if it is this node or has a connection to it.
    leader: Option<Slot>,
    is_disk_full: bool,
    has_certificates: bool,
    has_snapshots: bool,
}

impl LagMonitor {
    /// Monitors the tip until the process exits or a restart has been requested. Without a `status`, no leader counts
    /// as known. `has_synced` says that this start has installed a snapshot.
    pub(crate) fn watch(
        &self,
        engine: EngineKind,
        status: Option<&SharedStatus>,
        rejoin: Option<&Rejoin>,
        has_synced: bool,
    ) {
        let tasks = self.store.tasks();
        let started = Instant::now();
        // A failed state sync leaves this directory behind. Replication is then preferred, unless the blocks are
        // pruned. The same holds after a successful one: the lag is then what has arrived during the download, and
        // another download would end with the same lag.
        let far = Some(self.far).filter(|far| *far > 0 && !self.mark.exists() && !has_synced);
        let mut sync_failure = tasks.statuses().remove(CATCH_UP_TASK).and_then(|task| task.error);
        let mut interval = Duration::ZERO;
        let mut checked_at = started;
        let mut last_tip = self.store.tip().height;
        let mut was_stuck = false;
        loop {
            thread::sleep(MIN_CHECK_INTERVAL);
            let own = self.circumstances(status);
            let has_moved = std::mem::replace(&mut last_tip, own.tip) != own.tip;
            if has_moved {
                tasks.succeeded(CATCH_UP_TASK);
                was_stuck = false;
                interval = interval.min(MIN_CHECK_INTERVAL);
                if sync_failure.take().is_some() {
                    // The download has links to the store's files, which would keep their space for ever.
                    clear_download(&self.mark);
                }
            }
            // The first check always queries the peers. Later ones do so only if the tip has not moved.
            let is_due = was_stuck || own.leader.is_none() || checked_at.elapsed() >= interval;
            if !interval.is_zero() && (has_moved || !is_due) {
                continue;
            }
            interval = interval.max(MIN_CHECK_INTERVAL).saturating_mul(2).min(MAX_CHECK_INTERVAL);
            checked_at = Instant::now();
            let newer = rejoin.and_then(|rejoin| rejoin.newer_than(&self.store));
            let lag = self.ask_peers(engine, &newer.unwrap_or_else(|| self.members.now()), far, own.leader);
            let reason = match (lag, &sync_failure) {
                (Ok(lag), failure) if lag.needs_snapshot() && own.has_certificates && own.has_snapshots => {
                    match failure.as_ref().filter(|_| started.elapsed() < SYNC_RETRY_DELAY) {
                        Some(failure) => Some(format!("its peers have pruned block {}, and {failure}", own.tip.next())),
                        None => match fs::create_dir_all(&self.mark) {
                            Ok(()) => return self.restart(own.tip, NEEDS_SNAPSHOT),
                            Err(error) => Some(format!("cannot create {}: {error}", self.mark.display())),
                        },
                    }
                }
                (Ok(lag), _) => explain(lag, own),
                (Err(error), _) => Some(format!("cannot ask its peers: {error}")),
            };
            // A stale peer can make a node that knows no leader look up to date.
            if (reason.is_some() || own.leader.is_none())
                && let Some(cause) = rejoin.and_then(|rejoin| rejoin.reason_to_restart(&self.store, self.slot))
                && self.store.tip().height == own.tip
                && fs::create_dir_all(&self.mark).is_ok()
            {
                return self.restart(own.tip, cause);
            }
            // A block may just have been on its way, so a reason counts only if the tip stays for another interval.
            match (std::mem::replace(&mut was_stuck, reason.is_some()), reason) {
                (true, Some(reason)) => {
                    tasks.failed(CATCH_UP_TASK, &format_args!("this node cannot catch up: {reason}"));
                }
                (false, Some(_)) => {}
                (_, None) => tasks.succeeded(CATCH_UP_TASK),
            }
        }
    }

    fn circumstances(&self, status: Option<&SharedStatus>) -> Circumstances {
        // A learner has no election timeout, so it goes on naming its last leader when it is cut off.
        let peers = status.map(SharedStatus::peer_levels).unwrap_or_default();
        let is_connected = |leader: &Slot| *leader == self.slot || peers.iter().any(|(peer, _)| peer == leader);
        let status = status.map(SharedStatus::get);
        Circumstances {
            tip: self.store.tip().height,
            leader: status.as_ref().and_then(|status| status.leader).filter(is_connected),
            is_disk_full: status.is_some_and(|status| status.disk.full),
            has_certificates: self.members.now().parameters.certificates,
            has_snapshots: self.far > 0,
        }
    }

    fn ask_peers(
        &self,
        engine: EngineKind,
        membership: &Membership,
        far: Option<u64>,
        leader: Option<Slot>,
    ) -> Result<Lag, String> {
        let members = &self.members;
        if membership.nodes.iter().all(|node| node.slot == self.slot) {
            return Ok(Lag::None);
        }
        let peers = SyncPeers::with_contacts(membership, members.contacts(), members.deny(), self.slot, &self.key);
        let mut peers = peers.map_err(|error| error.to_string())?.with_engine(engine);
        // A leader that joined after this node's last block cannot be asked.
        let leader = leader.filter(|leader| membership.nodes.iter().any(|node| node.slot == *leader));
        let lag = measure_lag(&self.store, &mut peers, far, leader);
        peers.close();
        lag.map_err(|error| error.to_string())
    }

    fn restart(&self, tip: Height, message: &str) {
        tracing::warn!(%tip, "{message}");
        let _ignored = self.events.send(LoopEvent::Stop(ExitReason::BeginsAgain));
    }
}

/// Deletes the downloaded data. The empty directory stays, as a record that state sync was tried.
pub(crate) fn clear_download(dir: &Path) {
    if let Err(error) = fs::remove_dir_all(dir).and_then(|()| fs::create_dir(dir)) {
        tracing::warn!(dir = %dir.display(), %error, "cannot remove the state-sync download");
    }
}

/// Compares the store with the peers. `far` is the lag from which a snapshot is preferred, if it ever is. While the
/// node has a `leader`, another peer's claim to be ahead counts only with a proof.
fn measure_lag<O: SyncEnvironment>(
    store: &Store,
    peers: &mut SyncPeers<O>,
    far: Option<u64>,
    leader: Option<Slot>,
) -> Result<Lag, StateSyncError> {
    let tip = store.tip().height;
    let heights = peers.reported_heights();
    let newest = match peers.highest_credible(&heights) {
        Some(newest) if newest > tip => newest,
        None if leader.is_none() => return Ok(Lag::Isolated),
        _ => return Ok(Lag::None),
    };
    let far = far.filter(|far| newest.since(tip) >= *far);
    let target = tip.plus(far.map_or(1, |far| far.clamp(1, MAX_LAG_PROOF_BLOCKS)));
    let verified = peers.verified_height(store, target)?;
    let is_proven = verified > tip;
    let lag = if far.is_some() && verified >= target {
        Lag::Far
    } else if is_proven || leader.is_none_or(|leader| heights.get(&leader).is_some_and(|height| *height > tip)) {
        let is_pruned = peers.is_pruned(tip.next());
        Lag::Behind { newest, is_proven, is_pruned }
    } else {
        Lag::None
    };
    let needs_snapshot = lag.needs_snapshot();
    tracing::debug!(claimed = %newest, needs_snapshot, %verified, "checked a peer's claim to be ahead");
    Ok(lag)
}

/// Why a node that will not download a snapshot stays behind, and what to do. `None` if it is not known to.
fn explain(lag: Lag, own: Circumstances) -> Option<String> {
    let (newest, is_proven, is_pruned) = match lag {
        Lag::None | Lag::Far => return None,
        Lag::Isolated => {
            return Some("no peer answers, or none accepts its key; `quipu doctor` checks each of them".to_owned());
        }
        Lag::Behind { newest, is_proven, is_pruned } => (newest, is_proven, is_pruned),
    };
    let cause = if own.is_disk_full {
        "its disk has less than disk.min_free_mib free; free up space"
    } else if is_pruned && !own.has_certificates {
        "they have pruned the next block, and a snapshot needs certificates, which this network has disabled; \
         replace the node with one restored from a recent backup"
    } else if is_pruned && !own.has_snapshots {
        "they have pruned the next block, and history.snapshot_blocks = 0 disables snapshots; raise it in node.toml \
         and restart the node"
    } else if own.has_certificates && !is_proven {
        "no peer supplies certified blocks that extend its chain; if the chain has forked, as after a forced \
         recovery, replace the node"
    } else if own.leader.is_none() {
        "it knows no leader; `quipu doctor` checks its links"
    } else {
        "no block arrives from the leader; see the leader's log, and `quipu doctor` for the links"
    };
    Some(format!("it stays at block {} while peers report block {newest}: {cause}", own.tip))
}

#[cfg(test)]
mod tests {
    use quipu_client::protocol::{ResponseBody, SyncRequest, SyncResponse};
    use quipu_ledger::sync::BackfillBlock;

    use super::*;
    use crate::sync::peer_set::tests::chain::Chain;
    use crate::sync::peer_set::tests::{Manner, World, honest};

    /// A peer that sends `blocks` for every request for blocks, as if it had not pruned them.
    fn offering(blocks: &[BackfillBlock]) -> Manner<'_> {
        Box::new(move |wanted, answer| {
            let answer = match wanted {
                SyncRequest::Blocks { .. } => ResponseBody::Supply(SyncResponse::Blocks(blocks.to_vec())),
                _ => answer,
            };
            (Some(answer), Duration::ZERO)
        })
    }

    fn needs_snapshot(store: &Store, peers: &mut SyncPeers<&World<'_>>, far: u64) -> bool {
        measure_lag(store, peers, Some(far), None).unwrap().needs_snapshot()
    }

    #[test]
    fn a_node_that_stays_behind_says_why() {
        let chain = Chain::new();
        let dir = tempfile::tempdir().unwrap();
        let store = chain.begun(&dir.path().join("data"), Height(20));
        let why = |change: &dyn Fn(&mut Circumstances, &mut World<'_>)| {
            let mut own = Circumstances {
                tip: Height(20),
                leader: Some(Slot(2)),
                is_disk_full: false,
                has_certificates: true,
                has_snapshots: true,
            };
            let mut world = World::new(&chain.store, dir.path(), vec![honest()]);
            world.leaders = vec![Slot(2)];
            change(&mut own, &mut world);
            let lag = measure_lag(&store, &mut world.suppliers(), None, own.leader).unwrap();
            explain(lag, own).unwrap_or_default()
        };
        assert!(why(&|_, _| ()).contains("at block 20 while peers report block 101: no block arrives"));
        assert!(why(&|own, _| own.leader = None).contains("knows no leader"));
        assert!(why(&|own, _| own.is_disk_full = true).contains("disk.min_free_mib"));
        assert_eq!(why(&|_, world| world.silent_for = Duration::MAX), "");
        let isolated = why(&|own, world| (own.leader, world.silent_for) = (None, Duration::MAX));
        assert!(isolated.contains("no peer answers"));
        assert!(chain.store.prune(Height::MAX).unwrap() > Height(21));
        assert!(why(&|own, _| own.has_snapshots = false).contains("history.snapshot_blocks = 0"));
        assert!(why(&|own, _| own.has_certificates = false).contains("needs certificates"));

        // A claim without a proof counts only if it is the leader's.
        let silent: Manner<'_> = Box::new(|_, _| (None, Duration::ZERO));
        let world = World::new(&chain.store, dir.path(), vec![silent]);
        let lag = |leader| measure_lag(&store, &mut world.suppliers(), Some(2), Some(Slot(leader))).unwrap();
        assert_eq!(lag(3), Lag::None);
        assert!(matches!(lag(2), Lag::Behind { is_proven: false, .. }));
    }

    #[test]
    fn a_node_needs_a_snapshot_if_the_leader_has_pruned_its_next_block() {
        let chain = Chain::new();
        let dir = tempfile::tempdir().unwrap();
        let own = chain.begun(&dir.path().join("data"), Height(20));
        let next = chain.store.backfill_blocks(Height(21), Height(21), 1).unwrap();
        let lost = |leaders: &[u32]| {
            let mut world = World::new(&chain.store, dir.path(), vec![offering(&next), honest()]);
            world.leaders = leaders.iter().copied().map(Slot).collect();
            needs_snapshot(&own, &mut world.suppliers(), 1_000_000)
        };
        assert!(!lost(&[3]), "the leader has it still");
        assert!(chain.store.prune(Height::MAX).unwrap() > Height(21));
        assert!(lost(&[3]) && lost(&[2, 3]));
        assert!(!lost(&[]), "who leads next may have it");
    }

    #[test]
    fn on_a_bft_chain_no_single_peer_causes_or_prevents_a_snapshot() {
        let chain = Chain::new();
        let dir = tempfile::tempdir().unwrap();
        let own = chain.begun(&dir.path().join("data"), Height(20));
        let next = chain.store.backfill_blocks(Height(21), Height(21), 1).unwrap();
        assert!(chain.store.prune(Height::MAX).unwrap() > Height(21));
        let needs = |peers| {
            let mut world = World::new(&chain.store, dir.path(), peers);
            world.leaders = vec![Slot(2)];
            needs_snapshot(&own, &mut world.suppliers().with_engine(EngineKind::Bft), 1_000_000)
        };
        assert!(!needs(vec![honest(), offering(&next), offering(&next)]));
        assert!(needs(vec![offering(&next), honest(), honest()]));

        let world = World::new(&chain.store, dir.path(), vec![honest(), honest(), honest()]);
        let peers = world.suppliers().with_engine(EngineKind::Bft);
        let believed = |heights: &[u64]| peers.highest_credible(&(2..).map(Slot).zip(heights).collect()).copied();
        assert_eq!(believed(&[999, 50, 49, 999]), Some(50), "the last is a learner");
        assert_eq!(believed(&[0, 50, 49]), Some(49));
        assert_eq!(believed(&[50]), Some(50));
    }

    #[test]
    fn a_paxos_node_without_a_leader_needs_a_snapshot_only_if_it_is_far_behind_or_every_peer_has_pruned() {
        let chain = Chain::new();
        let dir = tempfile::tempdir().unwrap();
        let own = chain.begun(&dir.path().join("data"), Height(20));
        let next = chain.store.backfill_blocks(Height(21), Height(21), 1).unwrap();
        let needs = |store: &Store, second, min_lag| {
            let world = World::new(&chain.store, dir.path(), vec![honest(), second]);
            needs_snapshot(store, &mut world.suppliers().with_engine(EngineKind::Paxos), min_lag)
        };
        assert!(!needs(&own, honest(), 1_000_000));
        assert!(needs(&own, honest(), 2));
        assert!(chain.store.prune(Height::MAX).unwrap() > Height(21));
        assert!(needs(&own, honest(), 1_000_000));
        assert!(!needs(&own, offering(&next), 1_000_000));
        assert!(!needs(&chain.store, honest(), 2), "this node keeps up");
    }
}
