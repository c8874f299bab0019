//! The snapshot server, which offers a snapshot of this node's state to peers in state sync.
//!
//! A snapshot is created on the first request, and released once it is idle. All peers share one snapshot, and one
//! low-priority thread reads it, so the cost does not grow with the number of peers. The client service authorises
//! requests, and the ledger crate defines the snapshot format.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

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
        let spawned = thread::Builder::new()
            .name("image".to_owned())
            .spawn(move || inner.serve(&queue));
        if let Err(error) = spawned {
            tracing::error!(%error, "cannot start the snapshot thread");
            return false;
        }
        let sent = sender.try_send(request).is_ok();
        *requests = Some(sender);
        sent
    }
}

impl SnapshotServerInner {
    /// Creates a snapshot and serves requests until it is idle.
    fn serve(&self, requests: &Receiver<SnapshotRequest>) {
        crate::priority::lower_thread_priority();
        let snapshot = match StateSnapshot::take(&self.store) {
            Ok(Some(snapshot)) => snapshot,
            Ok(None) => return fail_queued_requests(requests, "the state exceeds the maximum size of a snapshot"),
            Err(error) => return fail_queued_requests(requests, &error.to_string()),
        };
        let signed = snapshot.manifest().clone().sign(&self.key);
        let (height, chunks) = (signed.manifest.height, signed.manifest.chunks.len());
        tracing::info!(%height, chunks, "created a state snapshot for a lagging peer");
        while let Ok(SnapshotRequest { chunk, reply }) = requests.recv_timeout(IDLE_TIMEOUT) {
            let response = build_response(&snapshot, &signed, chunk).unwrap_or_else(|error| {
                tracing::error!(%error, "cannot read the state snapshot");
                ResponseBody::Unavailable(Unavailable::Store(error.to_string()))
            });
            let _gone = reply.send(response);
        }
        tracing::info!(%height, "released the idle state snapshot");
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

fn fail_queued_requests(requests: &Receiver<SnapshotRequest>, reason: &str) {
    tracing::error!(reason, "cannot create a state snapshot");
    for SnapshotRequest { reply, .. } in requests.try_iter() {
        let _gone = reply.send(ResponseBody::Unavailable(Unavailable::Store(reason.to_owned())));
    }
}
