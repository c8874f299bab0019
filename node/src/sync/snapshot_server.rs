//! The snapshot server, which offers a snapshot of this node's state to peers in state sync.
//!
//! A snapshot is created on the first request, and released once it is idle or stale. All peers share one snapshot, and one
//! thread reads it, so the cost does not grow with the number of peers. The client service authorises
//! requests, and the ledger crate defines the snapshot format.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender};
use parking_lot::Mutex;
use quipu_client::protocol::{ResponseBody, SyncResponse, Unavailable};
use quipu_crypto::hash::Hash;
use quipu_crypto::key::SecretKey;
use quipu_ledger::snapshot::StateSnapshot;
use quipu_ledger::store::{Store, StoreError};
use quipu_ledger::sync::SignedManifest;
use tokio::sync::oneshot;

use crate::limits::LONG_POLL_TIMEOUT;

/// An idle snapshot is released after this time, because it makes RocksDB retain overwritten values.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A snapshot is also released if no new chunk of it was asked for in this time. Otherwise a peer that keeps starting
/// over would hold it for ever, and with it this node's pruning and disk space.
const STALE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The name under which failures are reported.
const TASK: &str = "snapshot-server";
/// Maximum number of queued requests.
const MAX_QUEUED_REQUESTS: usize = 64;

/// Serves state snapshots. Cheap to clone.
#[derive(Clone)]
pub struct SnapshotServer(Arc<SnapshotServerInner>);

struct SnapshotServerInner {
    store: Store,
    key: SecretKey,
    /// The request queue of the snapshot thread, if one has been started. The thread may have exited since.
    requests: Mutex<Option<Sender<SnapshotRequest>>>,
}

/// A request for the chunk with the given hash, or for the manifest if `chunk` is `None`.
struct SnapshotRequest {
    chunk: Option<Hash>,
    reply: oneshot::Sender<ResponseBody>,
}

impl SnapshotServer {
    /// Creates a server for the state in `store`. It signs manifests with the node's `key`.
    #[must_use]
    pub fn new(store: Store, key: SecretKey) -> Self {
        let requests = Mutex::new(None);
        Self(Arc::new(SnapshotServerInner { store, key, requests }))
    }

    /// The node's key.
    pub(crate) fn key(&self) -> &SecretKey {
        &self.0.key
    }

    /// Responds with the chunk that has this hash, or with the manifest if `chunk` is `None`. The response is
    /// [`SyncResponse::Later`] if the snapshot is not ready in time.
    pub async fn answer(&self, chunk: Option<Hash>) -> ResponseBody {
        let (reply, receiver) = oneshot::channel();
        if !self.enqueue(SnapshotRequest { chunk, reply }) {
            return ResponseBody::Unavailable(Unavailable::Busy);
        }
        match tokio::time::timeout(LONG_POLL_TIMEOUT, receiver).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) | Err(_) => ResponseBody::Supply(SyncResponse::Later),
        }
    }

    /// Queues a request for the snapshot thread, and spawns the thread if it is not running. Returns false if the queue
    /// is full or the thread cannot be spawned.
    fn enqueue(&self, request: SnapshotRequest) -> bool {
        let mut requests = self.0.requests.lock();
        let request = match requests.as_ref() {
            None => request,
            Some(thread) => match thread.try_send(request) {
                Ok(()) => return true,
                Err(refused) if refused.is_full() => return false,
                Err(disconnected) => disconnected.into_inner(),
            },
        };
        let (sender, queue) = crossbeam_channel::bounded(MAX_QUEUED_REQUESTS);
        let inner = Arc::clone(&self.0);
        let spawned = thread::Builder::new().name("image".to_owned()).spawn(move || inner.serve(&queue));
        if let Err(error) = spawned {
            let error = format!("cannot start the snapshot thread: {error}");
            self.0.store.tasks().failed(TASK, &error);
            return false;
        }
        let sent = sender.try_send(request).is_ok();
        *requests = Some(sender);
        sent
    }
}

impl SnapshotServerInner {
    /// Serves one snapshot. After a failure, the next request starts another thread.
    fn serve(&self, requests: &Receiver<SnapshotRequest>) {
        // The peer's own retries are the back-off.
        let _backoff = self.store.tasks().attempt(TASK, || {
            self.serve_snapshot(requests).inspect_err(|reason| {
                for SnapshotRequest { reply, .. } in requests.try_iter() {
                    let _gone = reply.send(unavailable(reason));
                }
            })
        });
    }

    /// Creates a snapshot and serves requests until it is idle or stale. Fails if its last read has failed.
    fn serve_snapshot(&self, requests: &Receiver<SnapshotRequest>) -> Result<(), String> {
        let snapshot = StateSnapshot::take(&self.store).map_err(|error| error.to_string())?;
        let snapshot = snapshot.ok_or("the state exceeds the maximum size of a snapshot")?;
        let signed = snapshot.manifest().clone().sign(&self.key);
        let height = signed.manifest.height;
        let chunks = signed.manifest.chunks.len();
        tracing::info!(%height, chunks, "created a state snapshot for a lagging peer");
        let mut progress = Progress::new(Instant::now());
        let mut last_read = Ok(());
        while let Ok(SnapshotRequest { chunk, reply }) = requests.recv_timeout(IDLE_TIMEOUT) {
            // The peer has been told to ask again, because the request has waited too long.
            if reply.is_closed() {
                continue;
            }
            let response = build_response(&snapshot, &signed, chunk).map_err(|error| error.to_string());
            let served = match &response {
                Ok(ResponseBody::Supply(SyncResponse::Chunk(Some(_)))) => {
                    self.store.tasks().succeeded(TASK);
                    last_read = Ok(());
                    chunk
                }
                Ok(_) => None,
                Err(error) => {
                    self.store.tasks().failed(TASK, error);
                    last_read = Err(error.clone());
                    None
                }
            };
            let _gone = reply.send(response.unwrap_or_else(|error| unavailable(&error)));
            if progress.is_stale_after(served, Instant::now()) {
                break;
            }
        }
        tracing::info!(%height, "released the idle state snapshot");
        last_read
    }
}

/// The chunks of a snapshot that have been served, and when the last new one was.
struct Progress {
    served: BTreeSet<Hash>,
    last_new: Instant,
}

impl Progress {
    const fn new(now: Instant) -> Self {
        Self { served: BTreeSet::new(), last_new: now }
    }

    /// Accounts for a response, which had the chunk `served` if it had any.
    fn is_stale_after(&mut self, served: Option<Hash>, now: Instant) -> bool {
        if served.is_some_and(|chunk| self.served.insert(chunk)) {
            self.last_new = now;
        }
        now.saturating_duration_since(self.last_new) >= STALE_TIMEOUT
    }
}

fn build_response(
    snapshot: &StateSnapshot<'_>,
    signed: &SignedManifest,
    chunk: Option<Hash>,
) -> Result<ResponseBody, StoreError> {
    let response = match chunk {
        None => SyncResponse::Image(Box::new(signed.clone())),
        Some(hash) => SyncResponse::Chunk(snapshot.chunk(hash)?.map(serde_bytes::ByteBuf::from)),
    };
    Ok(ResponseBody::Supply(response))
}

fn unavailable(reason: &str) -> ResponseBody {
    ResponseBody::Unavailable(Unavailable::Store(reason.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_chunks_keep_a_snapshot() {
        let start = Instant::now();
        let chunk = |byte| Some(Hash::from_bytes([byte; 32]));
        let mut progress = Progress::new(start);
        let mut is_stale =
            |served, minutes: u64| progress.is_stale_after(served, start + Duration::from_secs(minutes * 60));
        assert!(!is_stale(chunk(1), 20) && !is_stale(chunk(2), 40) && !is_stale(chunk(1), 60));
        assert!(is_stale(None, 70) && is_stale(chunk(2), 70));
    }
}
