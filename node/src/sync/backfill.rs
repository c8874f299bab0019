//! Backfill of the blocks below a snapshot, with their results, transaction index entries and key history.
//!
//! It runs in the background while the node is active. It works downwards from the oldest local block, so the history
//! is always complete from some height onwards. After each batch it sleeps for as long as it took to verify and store
//! it. Peers are not trusted: the ledger crate verifies every block before it is stored. The same holds for the
//! archive, which supplies the blocks that no peer does.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use quipu_client::protocol::{SyncPhase, SyncProgress};
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::SecretKey;
use quipu_ledger::snapshot::{Backfill, StateSyncError};
use quipu_ledger::store::Store;
use quipu_ledger::sync::BackfillBlock;

use crate::archive::CachingReader;
use crate::membership::CurrentMembership;
use crate::sync::peer_set::{SyncEnvironment, SyncPeers};
use crate::telemetry::status::SharedStatus;

/// The name under which the backfiller reports to [`Store::tasks`].
const TASK: &str = "backfill";
/// Pause before the peers are tried again, after none of them could supply blocks.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The progress to report until the [`Backfiller`] has started, or `None` if there is nothing to backfill.
pub(crate) fn initial_progress(store: &Store) -> Option<SyncProgress> {
    store.gap().map(|gap| SyncProgress { step: SyncPhase::History, done: 0, total: gap.last.height.get() })
}

/// Downloads the blocks that state sync skipped.
pub struct Backfiller {
    /// The store to backfill.
    pub store: Store,
    /// The current membership, which lists the peers to download from.
    pub members: CurrentMembership,
    /// This node's slot.
    pub slot: Slot,
    /// The key with which this node authenticates to peers.
    pub key: SecretKey,
    /// The node's status, in which progress is published.
    pub status: Arc<SharedStatus>,
}

impl Backfiller {
    /// Downloads blocks until none is missing. Turns to `archive` whenever no peer supplies the next block.
    pub(crate) fn fill_gap(&self, archive: Option<&CachingReader>) {
        let Some(total) = self.store.gap().map(|gap| gap.last.height) else {
            return;
        };
        tracing::info!(below = %total, "backfilling blocks below the snapshot");
        let mut has_warned = false;
        loop {
            let result = self.store.tasks().attempt(TASK, || self.fetch_all(archive, total.get()));
            let Some(gap) = self.store.gap() else { break };
            if result.is_ok() {
                // The peers have pruned the next block, so no backfill is under way until a block arrives.
                self.status.set(|node| node.arriving = None);
            }
            if result.is_ok() && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(last = %gap.last.height,
                    "the peers that answer have pruned the older blocks, and this node has no archive; it runs \
                     without those blocks, and keeps asking");
            }
            thread::sleep(result.err().unwrap_or_default().max(RETRY_INTERVAL));
        }
        self.status.set(|node| node.arriving = None);
        tracing::info!("backfill complete; the node has the whole chain");
    }

    /// Tries the peers and then the archive. It is no failure if the peers have pruned a block and there is no archive,
    /// because a network may be run that way.
    fn fetch_all(&self, archive: Option<&CachingReader>, total: u64) -> Result<(), String> {
        let members = &self.members;
        // The membership may have changed since the last round.
        let membership = self.members.now();
        let peers = SyncPeers::with_contacts(&membership, members.contacts(), members.deny(), self.slot, &self.key);
        let from_peers = peers.map_err(|error| format!("cannot ask the peers: {error}"));
        let from_peers = from_peers.and_then(|mut peers| {
            let fetched = self.fetch_round(&mut peers, total);
            peers.close();
            fetched
        });
        match (from_peers, archive) {
            (from_peers, Some(archive)) if self.store.gap().is_some() => {
                let peers = from_peers.err().unwrap_or_else(|| "the peers have pruned the next block".to_owned());
                let read = self.read_archive(archive, total);
                read.map_err(|error| format!("cannot backfill from the peers or the archive: {peers}; {error}"))
            }
            (from_peers, _) => from_peers,
        }
    }

    /// Backfill must not use the space that the store needs for its flushes.
    fn check_disk(&self) -> Result<(), String> {
        let full = self.status.disk_full();
        full.map_or(Ok(()), |_| Err("the disk has less than disk.min_free_mib free".to_owned()))
    }

    fn publish_progress(&self, next: Height, total: u64) {
        let step = SyncPhase::History;
        let done = total.saturating_sub(next.get());
        self.status.set(|node| node.arriving = Some(SyncProgress { step, done, total }));
    }

    /// Reads from the archive until no block is missing.
    fn read_archive(&self, archive: &CachingReader, total: u64) -> Result<(), String> {
        let mut backfill = Backfill::new(self.store.clone());
        while let Some((_, height)) = backfill.wanted() {
            self.publish_progress(height, total);
            self.check_disk()?;
            let recorded = archive.unchecked(height)?;
            let block = BackfillBlock { block: recorded.block().encode(), outcomes: recorded.outcomes().to_vec() };
            let start = Instant::now();
            let added = backfill.add(vec![block]);
            thread::sleep(start.elapsed());
            added.map_err(|error| format!("cannot add block {height} from the archive: {error}"))?;
            self.store.tasks().succeeded(TASK);
        }
        Ok(())
    }

    /// Downloads from one peer at a time, until no block is missing or every peer has failed in a row.
    pub(crate) fn fetch_round<O: SyncEnvironment>(&self, peers: &mut SyncPeers<O>, total: u64) -> Result<(), String> {
        let mut backfill = Backfill::new(self.store.clone());
        let mut failures = 0;
        let mut source = None;
        while failures < peers.usable_count()
            && let Some(peer_key) = peers.current_key()
        {
            if source.replace(peer_key) != Some(peer_key) {
                backfill.forget();
            }
            let Some((first, last)) = backfill.wanted() else { break };
            self.check_disk()?;
            // A request for a single block is not served from the peer's archive. A surplus block is ignored.
            let first = first.min(last.previous().unwrap_or_default());
            let Some(blocks) = peers.blocks(first, last) else {
                failures = failures.saturating_add(1);
                continue;
            };
            let start = Instant::now();
            let missing = self.store.gap();
            match backfill.add(blocks) {
                // These blocks wait for lower ones, which every peer may have pruned. So they are no progress yet.
                Ok(()) if self.store.gap() == missing => {}
                Ok(()) => {
                    failures = 0;
                    self.publish_progress(backfill.wanted().map_or(Height::ZERO, |(_, next)| next), total);
                    self.store.tasks().succeeded(TASK);
                }
                Err(StateSyncError::Deceit(invalid)) => peers.ban_for_invalid_data(&invalid, peer_key),
                Err(error) => return Err(format!("cannot store backfilled blocks: {error}")),
            }
            thread::sleep(start.elapsed());
        }
        let unexplained = backfill.wanted().filter(|_| !peers.was_block_lacking);
        unexplained.map_or(Ok(()), |(_, last)| Err(format!("no peer supplied block {last}: {}", peers.last_problem())))
    }
}
