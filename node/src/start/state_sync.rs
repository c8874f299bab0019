//! State sync at startup: a node that is new or far behind downloads a state snapshot, and the headers and blocks that
//! go with it, before it starts its consensus engine.
//!
//! The node's own store is unchanged until the new one is complete, and is then replaced atomically. After a crash, the
//! next start resumes the download. No single peer can stall the sync for long or fill the disk. If state sync fails,
//! the node starts with its own store and catches up by replication.
//!
//! The ledger crate verifies the downloaded data, and [`SyncPeers`] chooses the peer to download from.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use quipu_client::protocol::{CloseCode, SyncPhase, SyncProgress, SyncRequest, SyncResponse};
use quipu_client::transport::quic;
use quipu_crypto::id::Height;
use quipu_crypto::key::PublicKey;
use quipu_ledger::limits::CHUNK_BYTES;
use quipu_ledger::snapshot::{InvalidSyncData, NextFetch, RestoreOutcome, SnapshotDownload, StateSyncError};
use quipu_ledger::store::{ExecutionPool, Store, StoreOptions};
use quipu_ledger::sync::SignedManifest;
use tokio::sync::oneshot;

use super::identity::NodeIdentity;
use super::{PreparedNode, StartError, identity, initial_status, syncing_service};
use crate::config::{DATA_DIR, STATE_SYNC_DIR};
use crate::evidence;
use crate::sync::lag_monitor::{CATCH_UP_TASK, clear_download};
use crate::sync::peer_set::{SyncEnvironment, SyncPeers};
use crate::telemetry::status::SharedStatus;

#[cfg(test)]
#[allow(clippy::arithmetic_side_effects, reason = "an overflow is a failed test")]
mod tests;

/// If no peer reports its height within this time, the node starts without state sync.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// If no data arrives for this long, the node abandons state sync.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// Replaces `PROGRESS_TIMEOUT` once a peer has said that it is still creating its snapshot.
const SNAPSHOT_CREATION_TIMEOUT: Duration = Duration::from_secs(900);
/// If a manifest was received but no data follows for this long, another peer's snapshot is tried.
const STALLED_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(20);
/// How many chunks are requested at once, so that a long link stays full. It is what a peer reserves memory for.
const CHUNKS_IN_FLIGHT: usize = 8;
/// Pause before a request or check is repeated.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum wait for the UDP port to be released. QUIC keeps it for several round trips, which are long on a busy machine.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between progress messages in the log.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Runs state sync if it is needed. Returns the store to start with: `store`, or the one built from a snapshot.
///
/// # Errors
/// If the certified chain conflicts with a block that this node has committed or needs a later version of the program,
/// or if the node's own store, socket or sync thread fails.
pub(super) async fn run(
    prepared: &PreparedNode,
    node_identity: &NodeIdentity,
    store: Store,
) -> Result<Store, StartError> {
    let dir = download_dir(prepared);
    adopt_outer_download(&prepared.dir.join(STATE_SYNC_DIR), &dir);
    if prepared.config.history.snapshot_blocks == 0 {
        let _usually_absent = std::fs::remove_dir_all(&dir);
        return Ok(store);
    }
    // A node that found its identity in its own chain has run before. It skips state sync, unless the lag monitor or an
    // earlier attempt has left the sync directory.
    if node_identity.peer_membership.is_none() && !dir.exists() {
        return Ok(store);
    }
    let store_error = |message: String| StartError::Store { data: store.dir().to_owned(), message };
    let stored = identity::membership_at(&store, store.tip().height).map_err(|error| store_error(error.to_string()))?;
    let latest = node_identity.peer_membership.as_ref().unwrap_or(&stored);
    let status = Arc::new(initial_status::joining(prepared, &node_identity.node, &store));
    let listener = syncing_service::serve_status(prepared, node_identity, &stored, &store, Arc::clone(&status))?;
    let stop = StopOnDrop(Arc::default());
    let job = StateSyncJob {
        dir: dir.clone(),
        data: prepared.dir.join(DATA_DIR),
        store_options: prepared.config.store(),
        threads: prepared.config.execution.threads,
        min_lag: prepared.config.history.snapshot_blocks,
        has_certificates: latest.membership.parameters.certificates,
        status,
        stop: Arc::clone(&stop.0),
        min_free: prepared.config.min_free(),
    };
    let membership = Arc::clone(&latest.membership);
    let slot = node_identity.node.slot;
    let key = node_identity.keys.in_use().clone();
    let contacts = prepared.config.contacts.clone();
    let engine = prepared.extra.engine;
    let deny = prepared.deny.clone();
    // Without that directory this is only a first look. The lag monitor will ask all peers.
    let is_first_look = !dir.exists() && identity::find_local_node(prepared, &stored.membership).is_some();
    let (done, finished) = oneshot::channel();
    let spawned = thread::Builder::new().name("arrival".to_owned()).spawn(move || {
        let result = match SyncPeers::with_contacts(&membership, &contacts, &deny, slot, &key) {
            Ok(peers) if is_first_look => job.run(store, peers.with_engine(engine).without_waiting_for_all()),
            Ok(peers) => job.run(store, peers.with_engine(engine)),
            Err(_) => Ok(Some(store)),
        };
        let _ignored = done.send(result);
    });
    spawned.map_err(|source| StartError::File { path: prepared.dir.clone(), source })?;
    let store = finished
        .await
        .map_err(|_| StartError::Halted("the state-sync thread exited unexpectedly; see the log".to_owned()));
    listener.close(CloseCode::Stopping).await;
    wait_for_port(prepared.listen()).await;
    let data = prepared.dir.join(DATA_DIR);
    let failure = match store? {
        Ok(Some(store)) => return Ok(store),
        Ok(None) => None,
        Err(error @ StateSyncError::Conflict(_)) => {
            let message = error.to_string();
            return Err(StartError::Store { data, message });
        }
        Err(error) if error.is_upgrade_needed() => return Err(StartError::Halted(error.to_string())),
        // The node's own store is intact. Delete the failed download, which may have filled the disk.
        Err(error) => {
            clear_download(&dir);
            Some(error)
        }
    };
    let store = super::open_store(prepared, &data);
    match (&store, failure) {
        (Ok(store), Some(error)) => report_failure(store, &error),
        (Err(_), Some(error)) => tracing::error!(%error, "state sync failed"),
        (_, None) => {}
    }
    store
}

/// The directory of the download. It is inside the data directory, which may be a volume of its own.
pub(super) fn download_dir(prepared: &PreparedNode) -> PathBuf {
    prepared.dir.join(DATA_DIR).join(STATE_SYNC_DIR)
}

/// Moves a download to `dir` from `outer`, next to the data directory, where earlier versions keep it. If that is
/// impossible, the download starts again.
fn adopt_outer_download(outer: &Path, dir: &Path) {
    if outer.exists()
        && std::fs::rename(outer, dir).is_err()
        && let Err(error) = std::fs::create_dir_all(dir).and_then(|()| std::fs::remove_dir_all(outer))
    {
        tracing::warn!(dir = %outer.display(), %error, "cannot remove the state-sync download");
    }
}

/// Logs and publishes why state sync failed. The lag monitor withdraws that if replication catches the node up.
fn report_failure(store: &Store, reason: &dyn Display) {
    store.tasks().failed(CATCH_UP_TASK, &format_args!("state sync failed: {reason}"));
}

/// Waits until `address` can be bound. The status-only listener releases it shortly after it is closed, and the node's
/// real listener needs it next.
async fn wait_for_port(address: SocketAddr) {
    let start = Instant::now();
    while quic::bind(address).is_err() && start.elapsed() < PORT_RELEASE_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Cancels the state-sync thread when dropped.
struct StopOnDrop(Arc<AtomicBool>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The settings and shared state of the state-sync thread.
struct StateSyncJob {
    dir: PathBuf,
    data: PathBuf,
    store_options: StoreOptions,
    threads: usize,
    /// The lag, in blocks, from which a snapshot is preferred to replication.
    min_lag: u64,
    /// Whether the network has certificates enabled. A snapshot cannot be verified without them.
    has_certificates: bool,
    status: Arc<SharedStatus>,
    stop: Arc<AtomicBool>,
    /// Minimum free disk space that must remain, in bytes.
    min_free: u64,
}

/// The timers of a download.
struct SyncTimers {
    /// When progress was last logged.
    logged_at: Instant,
    /// When data last arrived.
    progressed_at: Instant,
    /// When a peer last sent a manifest or responded that it is not ready.
    offered_at: Instant,
    /// How long the download may go without data.
    timeout: Duration,
    /// Since when the current manifest has waited for headers at the end of the chain.
    at_tip_since: Option<Instant>,
    /// The peers whose snapshots have waited in vain for a later header.
    awaited: BTreeSet<PublicKey>,
}

impl SyncTimers {
    const fn new(now: Instant) -> Self {
        Self {
            logged_at: now,
            progressed_at: now,
            offered_at: now,
            timeout: PROGRESS_TIMEOUT,
            at_tip_since: None,
            awaited: BTreeSet::new(),
        }
    }
}

/// The outcome of one sync request.
enum FetchOutcome {
    /// A chunk, or a batch of headers or blocks, was received.
    Data,
    /// A manifest was received. This is not progress, because the peer may never deliver the chunks.
    Manifest,
    /// The peer is not ready yet.
    NotReady,
    /// The peer has no further certified headers.
    AtTip,
    Nothing,
}

impl StateSyncJob {
    /// Runs state sync if the node is far enough behind. Returns `local_store` unchanged, or `None` if a new store has
    /// replaced it on disk.
    fn run<O: SyncEnvironment>(
        self,
        local_store: Store,
        mut peers: SyncPeers<O>,
    ) -> Result<Option<Store>, StateSyncError> {
        let executed = local_store.view()?.height();
        let Some(newest) = self.wait_for_peer_height(&peers) else {
            if !self.stop.load(Ordering::Relaxed) {
                tracing::warn!("no peer reported its height; starting without state sync");
                let _ignored = std::fs::remove_dir_all(&self.dir);
            }
            return Ok(Some(local_store));
        };
        let is_far = newest.since(executed) >= self.min_lag;
        if !is_far && (newest <= executed || !peers.is_pruned(executed.next())) {
            let _ignored = std::fs::remove_dir_all(&self.dir);
            return Ok(Some(local_store));
        }
        if !self.has_certificates {
            tracing::warn!(
                "state sync needs certificates, which this network has disabled; catching up by replication"
            );
            return Ok(Some(local_store));
        }
        tracing::info!(%executed, %newest, "node is far behind; downloading a state snapshot");
        // This thread keeps its priority: the node has no other work yet, and a busy machine would starve the download.
        let download = SnapshotDownload::open(&self.dir, &local_store, &self.store_options)?;
        let Some(download) = self.fetch(download, &local_store, &mut peers, newest)? else {
            return Ok(Some(local_store));
        };
        let tip = download.tip();
        download.install(local_store, &self.data, &[])?;
        tracing::info!(%tip, "state sync complete; the snapshot matches the certified state");
        peers.close();
        Ok(None)
    }

    /// The highest executed height that a peer reports. Retries for up to `STATUS_TIMEOUT`, because silence does not
    /// mean that no peer is ahead.
    fn wait_for_peer_height<O: SyncEnvironment>(&self, peers: &SyncPeers<O>) -> Option<Height> {
        let environment = peers.environment();
        let start = environment.now();
        loop {
            // Ignore peers at height 0: they are new too.
            let newest = peers.highest_reported_height().filter(|newest| *newest > Height::ZERO);
            let waited = environment.now().saturating_duration_since(start);
            if newest.is_some() || waited >= STATUS_TIMEOUT || self.stop.load(Ordering::Relaxed) {
                return newest;
            }
            environment.rest(POLL_INTERVAL);
        }
    }

    /// Downloads the snapshot and builds a store from it. Returns `None` if no peer supplies it or the sync is
    /// cancelled. `newest` is the height that the peers have reported.
    fn fetch<O: SyncEnvironment>(
        &self,
        mut download: SnapshotDownload,
        local_store: &Store,
        peers: &mut SyncPeers<O>,
        newest: Height,
    ) -> Result<Option<SnapshotDownload>, StateSyncError> {
        let mut timers = SyncTimers::new(peers.environment().now());
        let mut source = None;
        loop {
            if self.stop.load(Ordering::Relaxed) {
                return Ok(None);
            }
            let now = peers.environment().now();
            let Some(peer_key) =
                peers.current_key().filter(|_| now.saturating_duration_since(timers.progressed_at) < timers.timeout)
            else {
                let problem = peers.last_problem();
                report_failure(local_store, &format_args!("no peer supplied a usable snapshot: {problem}"));
                return Ok(None);
            };
            if source.replace(peer_key) != Some(peer_key) {
                // Discard unverified data from the previous peer, so that the new one is not blamed for it.
                download.forget_pending();
            }
            let needed = download.wanted()?;
            if matches!(needed, NextFetch::Headers(first) if first > newest) {
                timers.at_tip_since.get_or_insert(now);
            }
            self.report_progress(&download, &needed, &mut timers.logged_at, now);
            if self.abandon_unusable_snapshot(&mut download, &needed, peers, &mut timers)? {
                continue;
            }
            if needed == NextFetch::Nothing {
                download = match self.assemble(download, local_store, peers)? {
                    ControlFlow::Break(whole) => return Ok(Some(whole)),
                    ControlFlow::Continue(download) => download,
                };
                // The time of assembling must not count against the next peer.
                timers.progressed_at = peers.environment().now();
                continue;
            }
            let outcome = fetch_next(&mut download, needed, peer_key, peers);
            let now = peers.environment().now();
            match outcome {
                Ok(FetchOutcome::Data) => {
                    timers.progressed_at = now;
                    timers.timeout = PROGRESS_TIMEOUT;
                }
                Ok(FetchOutcome::Manifest) => {
                    timers.offered_at = now;
                    timers.at_tip_since = None;
                }
                Ok(FetchOutcome::AtTip) => {
                    timers.at_tip_since.get_or_insert(now);
                    peers.environment().rest(POLL_INTERVAL);
                }
                Ok(FetchOutcome::NotReady) => {
                    timers.offered_at = now;
                    timers.timeout = SNAPSHOT_CREATION_TIMEOUT;
                    peers.environment().rest(POLL_INTERVAL);
                }
                Ok(FetchOutcome::Nothing) => peers.environment().rest(POLL_INTERVAL),
                Err(StateSyncError::Deceit(invalid)) => peers.ban_for_invalid_data(&invalid, peer_key),
                Err(error) => return Err(error),
            }
        }
    }

    /// Builds the store from a complete download. If the snapshot is unusable, drops its signer and continues.
    fn assemble<O: SyncEnvironment>(
        &self,
        mut download: SnapshotDownload,
        local_store: &Store,
        peers: &mut SyncPeers<O>,
    ) -> Result<ControlFlow<SnapshotDownload, SnapshotDownload>, StateSyncError> {
        download.set_min_free(self.min_free);
        let signer = download.manifest().map(|signed| signed.signer);
        let workers = ExecutionPool::new(self.threads)?;
        let fetch_block = &mut |height| peers.copies_of_block(height);
        let outcome = download.assemble_with(local_store, &self.store_options, workers, fetch_block);
        // The journal is not verified yet, so another peer's may be smaller.
        if let (Err(StateSyncError::File { source, .. }), Some(signer)) = (&outcome, signer)
            && source.kind() == ErrorKind::StorageFull
        {
            peers.ban_for_unusable_snapshot(signer, &source.to_string());
            return SnapshotDownload::open(&self.dir, local_store, &self.store_options).map(ControlFlow::Continue);
        }
        Ok(match outcome? {
            RestoreOutcome::Whole(download) => ControlFlow::Break(download),
            RestoreOutcome::Deceived(download, signed, InvalidSyncData::Block { height }) => {
                peers.skip_for_unverifiable_upgrade(signed.signer, height);
                ControlFlow::Continue(download)
            }
            RestoreOutcome::Deceived(download, signed, invalid) => {
                peers.ban_for_invalid_data(&invalid, signed.signer);
                if matches!(invalid, InvalidSyncData::State(_)) {
                    self.save_evidence(&signed, peers);
                }
                ControlFlow::Continue(download)
            }
        })
    }

    /// Saves the signed manifest of an invalid snapshot as evidence, which anyone with the chain can verify.
    fn save_evidence<O: SyncEnvironment>(&self, signed: &SignedManifest, peers: &SyncPeers<O>) {
        let saved = self.data.parent().zip(peers.slot(&signed.signer));
        let saved = saved.map_or(Ok(()), |(dir, slot)| evidence::save_invalid_snapshot(dir, slot, signed));
        if let Err(error) = saved {
            tracing::error!(%error, "cannot save evidence of the invalid snapshot");
        }
    }

    /// Drops the current manifest if the snapshot does not fit on the disk or has stalled, and bans its signer unless only
    /// a header is missing. A manifest is unverified at this point, so it may describe anything. Returns whether it was
    /// dropped.
    fn abandon_unusable_snapshot<O: SyncEnvironment>(
        &self,
        download: &mut SnapshotDownload,
        needed: &NextFetch,
        peers: &mut SyncPeers<O>,
        timers: &mut SyncTimers,
    ) -> Result<bool, StateSyncError> {
        let Some(signer) = download.manifest().map(|signed| signed.signer) else {
            return Ok(false);
        };
        let now = peers.environment().now();
        let waited = now.saturating_duration_since(timers.progressed_at.max(timers.offered_at));
        // New headers keep coming on a busy chain, but never reach the snapshot of a liar that claims a far height.
        let waited_at_tip = timers.at_tip_since.map(|since| now.saturating_duration_since(since)).unwrap_or_default();
        if matches!(needed, NextFetch::Chunk(_)) && !self.ensure_disk_space(download, peers.environment())? {
            peers.ban_for_unusable_snapshot(signer, "not enough free disk space for the snapshot");
            download.forget_manifest()?;
            download.forget_other_chunks()?;
        } else if matches!(needed, NextFetch::Headers(_)) && waited.max(waited_at_tip) >= STALLED_SNAPSHOT_TIMEOUT {
            peers.skip_for_missing_header(signer, download.tip().height);
            download.forget_manifest()?;
            // Each peer gets its full time once. After that, the sync must be able to time out.
            if !timers.awaited.insert(signer) {
                return Ok(true);
            }
        } else if *needed != NextFetch::Nothing && waited >= STALLED_SNAPSHOT_TIMEOUT {
            peers.ban_for_unusable_snapshot(signer, "the download has stalled");
            download.forget_manifest()?;
        } else {
            return Ok(false);
        }
        timers.progressed_at = now;
        Ok(true)
    }

    /// Whether the disk has space for the missing chunks and for the state built from all chunks. If not, deletes the
    /// chunks of earlier snapshots and checks again.
    fn ensure_disk_space(
        &self,
        download: &SnapshotDownload,
        environment: &impl SyncEnvironment,
    ) -> Result<bool, StateSyncError> {
        let (chunks, missing) = download.chunks();
        let bytes = chunks.saturating_add(missing).saturating_mul(CHUNK_BYTES);
        let needed = u64::try_from(bytes).unwrap_or(u64::MAX).saturating_add(self.min_free);
        if environment.free_space(download)? >= needed {
            return Ok(true);
        }
        download.forget_other_chunks()?;
        Ok(environment.free_space(download)? >= needed)
    }

    /// Publishes the progress and the free space in the node's status, and logs the progress periodically.
    fn report_progress(&self, download: &SnapshotDownload, needed: &NextFetch, logged_at: &mut Instant, now: Instant) {
        let (chunks, missing) = download.chunks();
        let snapshot_height = download.manifest().map_or(Height::ZERO, |signed| signed.manifest.height);
        let count = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
        let (step, done, total) = match needed {
            NextFetch::Manifest => (SyncPhase::State, 0, 0),
            NextFetch::Chunk(_) => (SyncPhase::State, count(chunks.saturating_sub(missing)), count(chunks)),
            NextFetch::Headers(first) => (SyncPhase::Headers, first.get(), snapshot_height.get().max(first.get())),
            NextFetch::Blocks(_, last) => {
                (SyncPhase::Blocks, download.tip().height.since(*last), snapshot_height.get())
            }
            NextFetch::Nothing => (SyncPhase::Execution, 0, 0),
        };
        let free = download.free_space().ok();
        self.status.set(|node| {
            node.arriving = Some(SyncProgress { step, done, total });
            node.disk.free = free.unwrap_or(node.disk.free);
        });
        if now.saturating_duration_since(*logged_at) >= PROGRESS_LOG_INTERVAL {
            *logged_at = now;
            tracing::info!(step = step.name(), done, total, "state sync in progress");
        }
    }
}

/// Sends the next request to the current peer, whose key is `source`, and adds the response to the download.
fn fetch_next<O: SyncEnvironment>(
    download: &mut SnapshotDownload,
    needed: NextFetch,
    source: PublicKey,
    peers: &mut SyncPeers<O>,
) -> Result<FetchOutcome, StateSyncError> {
    let request = match needed {
        NextFetch::Nothing => return Ok(FetchOutcome::Nothing),
        NextFetch::Manifest => SyncRequest::Image,
        NextFetch::Chunk(hash) => SyncRequest::Chunk { hash },
        NextFetch::Headers(first) => SyncRequest::Headers { first },
        NextFetch::Blocks(first, last) => SyncRequest::Blocks { first, last },
    };
    peers.prefetch(download.missing_chunks().take(CHUNKS_IN_FLIGHT).map(|hash| SyncRequest::Chunk { hash }));
    match (peers.ask(request), needed) {
        (Some(SyncResponse::Image(signed)), NextFetch::Manifest) => {
            download.add_manifest(*signed, &source)?;
            return Ok(FetchOutcome::Manifest);
        }
        (Some(SyncResponse::Chunk(Some(bytes))), NextFetch::Chunk(hash)) => download.add_chunk(hash, &bytes)?,
        (Some(SyncResponse::Headers(Some(batch))), NextFetch::Headers(_)) => download.add_headers(*batch)?,
        (Some(SyncResponse::Blocks(blocks)), NextFetch::Blocks(..)) if !blocks.is_empty() => {
            download.add_blocks(blocks)?;
        }
        (Some(SyncResponse::Headers(None)), NextFetch::Headers(_)) => {
            if !download.add_reported_results(&peers.reported_results())? {
                peers.next_peer();
                return Ok(FetchOutcome::AtTip);
            }
        }
        (Some(SyncResponse::Later), NextFetch::Manifest | NextFetch::Chunk(_)) => return Ok(FetchOutcome::NotReady),
        (Some(SyncResponse::Chunk(None)), NextFetch::Chunk(_)) => {
            // The peer has a newer snapshot, so fetch a new manifest; chunks that both share are kept. If the peer
            // lacks a chunk of its own manifest, switch peers, because it could repeat that forever.
            if download.manifest().map(|signed| signed.signer) == Some(source) {
                peers.next_peer();
            }
            download.forget_manifest()?;
            return Ok(FetchOutcome::Nothing);
        }
        (Some(_), _) => {
            peers.next_peer();
            return Ok(FetchOutcome::Nothing);
        }
        (None, _) => return Ok(FetchOutcome::Nothing),
    }
    Ok(FetchOutcome::Data)
}
