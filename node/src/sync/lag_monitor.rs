//! The lag monitor, which restarts the node for state sync if log replication cannot catch it up.
//!
//! A snapshot is faster for a node that is far behind, and is the only option if the peers that could send the next
//! block have pruned it. The monitor queries no peer while the local chain grows, and backs off while the tip does not
//! move. It restarts the node only if certified headers prove that it lags, because otherwise one Byzantine peer could
//! stop the whole network. The startup code then decides again whether to download a snapshot.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use crossbeam_channel::Sender;
use quipu_consensus::engine::EngineKind;
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::SecretKey;
use quipu_ledger::store::Store;

use crate::inbox::{ExitReason, LoopEvent};
use crate::membership::CurrentMembership;
use crate::sync::peer_set::{SyncEnvironment, SyncPeers};

/// Delay before the first check, and the minimum interval between checks.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum interval between checks.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// Maximum number of headers to verify as proof that the node is far behind.
const MAX_LAG_PROOF_BLOCKS: u64 = 16_384;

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
    /// The lag, in blocks, from which a snapshot is preferred to replication.
    pub far: u64,
    /// The state-sync directory. If it exists, the next start attempts state sync.
    pub mark: PathBuf,
    /// The event loop's queue, for the restart request.
    pub events: Sender<LoopEvent>,
}

impl LagMonitor {
    /// Monitors the tip of a Raft node until the process exits or a restart has been requested.
    pub fn run(&self) {
        self.run_with(EngineKind::Raft);
    }

    /// Like [`Self::run`], for a node with the given engine.
    pub(crate) fn run_with(&self, engine: EngineKind) {
        // A failed state sync leaves this directory behind. Replication is then preferred, unless the blocks are
        // pruned.
        let already_tried = self.mark.exists();
        let (mut interval, mut last_tip) = (MIN_CHECK_INTERVAL, None);
        loop {
            thread::sleep(interval);
            let tip = self.store.tip().height;
            // The first check always queries the peers. Later ones do so only if the tip has not moved.
            if last_tip.is_some_and(|last_tip| last_tip != tip) {
                (interval, last_tip) = (MIN_CHECK_INTERVAL, Some(tip));
                continue;
            }
            last_tip = Some(tip);
            interval = interval.saturating_mul(2).min(MAX_CHECK_INTERVAL);
            let membership = self.members.now();
            let Ok(peers) = SyncPeers::with_contacts(
                &membership,
                self.members.contacts(),
                self.members.deny(),
                self.slot,
                &self.key,
            ) else {
                continue;
            };
            let mut peers = peers.with_engine(engine);
            let should_restart =
                membership.parameters.certificates && needs_snapshot(&self.store, &mut peers, self.far, already_tried);
            peers.close();
            if should_restart && std::fs::create_dir_all(&self.mark).is_ok() {
                tracing::warn!(%tip, "node cannot catch up by replication; restarting for state sync");
                let _ignored = self.events.send(LoopEvent::Stop(ExitReason::BeginsAgain));
                return;
            }
        }
    }
}

/// Whether the certified chain is at least `min_lag` blocks ahead (ignored if `already_tried`), or is ahead and
/// the next block is pruned.
fn needs_snapshot<O: SyncEnvironment>(
    store: &Store,
    peers: &mut SyncPeers<O>,
    min_lag: u64,
    already_tried: bool,
) -> bool {
    let tip = store.tip().height;
    let Some(newest) = peers.highest_reported_height().filter(|newest| *newest > tip) else {
        return false;
    };
    let is_far = !already_tried && newest.since(tip) >= min_lag;
    let target = tip.plus(if is_far {
        min_lag.clamp(1, MAX_LAG_PROOF_BLOCKS)
    } else {
        1
    });
    let verified = peers.verified_height(store, target).unwrap_or_else(|error| {
        tracing::error!(%error, "cannot verify whether peers are ahead");
        Height::ZERO
    });
    let needs_snapshot = (is_far && verified >= target) || (verified > tip && peers.is_pruned(tip.next()));
    tracing::debug!(claimed = %newest, needs_snapshot, %verified, "checked a peer's claim to be ahead");
    needs_snapshot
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

    #[test]
    fn a_node_needs_a_snapshot_if_the_leader_has_pruned_its_next_block() {
        let (chain, dir) = (Chain::new(), tempfile::tempdir().unwrap());
        let own = chain.begun(&dir.path().join("data"), Height(20));
        let next = chain.store.backfill_blocks(Height(21), Height(21), 1).unwrap();
        let lost = |leaders: &[u32]| {
            let mut world = World::new(&chain.store, dir.path(), vec![offering(&next), honest()]);
            world.leaders = leaders.iter().copied().map(Slot).collect();
            needs_snapshot(&own, &mut world.suppliers(), 1_000_000, false)
        };
        assert!(!lost(&[3]), "the leader has it still");
        assert!(chain.store.prune(Height::MAX).unwrap() > Height(21));
        assert!(lost(&[3]) && lost(&[2, 3]));
        assert!(!lost(&[]), "who leads next may have it");
    }

    #[test]
    fn a_paxos_node_without_a_leader_needs_a_snapshot_only_if_it_is_far_behind_or_every_peer_has_pruned() {
        let (chain, dir) = (Chain::new(), tempfile::tempdir().unwrap());
        let own = chain.begun(&dir.path().join("data"), Height(20));
        let next = chain.store.backfill_blocks(Height(21), Height(21), 1).unwrap();
        let needs = |store: &Store, second, min_lag| {
            let world = World::new(&chain.store, dir.path(), vec![honest(), second]);
            needs_snapshot(
                store,
                &mut world.suppliers().with_engine(EngineKind::Paxos),
                min_lag,
                false,
            )
        };
        assert!(!needs(&own, honest(), 1_000_000));
        assert!(needs(&own, honest(), 2));
        assert!(chain.store.prune(Height::MAX).unwrap() > Height(21));
        assert!(needs(&own, honest(), 1_000_000));
        assert!(!needs(&own, offering(&next), 1_000_000));
        assert!(!needs(&chain.store, honest(), 2), "this node keeps up");
    }
}
