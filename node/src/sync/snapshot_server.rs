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
pub struct SnapshotServer(Arc<Inner>);

struct Inner {
    store: Store,
    key: SecretKey,
    /// The request queue of the snapshot thread, if one has been started. The thread may have exited since.
    requests: Mutex<Option<Sender<SnapshotRequest>>>,
}

/// A request for the chunk with the given hash, or for the manifest if `chunk` is `None`.
struct SnapshotRequest {
    chunk: Option<Hash>,
    answer: oneshot::Sender<ResponseBody>,
}

impl SnapshotServer {
    /// Creates a server for the state in `store`. It signs manifests with the node's `key`.
    #[must_use]
    pub fn new(store: Store, key: SecretKey) -> Self {
        let asks = Mutex::new(None);
        Self(Arc::new(Inner {
            store,
            key,
            requests: asks,
        }))
    }

    /// Responds with the chunk that has this hash, or with the manifest if `chunk` is `None`. The response is
    /// [`SyncResponse::Later`] if the snapshot is not ready in time.
    pub async fn answer(&self, chunk: Option<Hash>) -> ResponseBody {
        let (answer, answered) = oneshot::channel();
        if !self.enqueue(SnapshotRequest { chunk, answer }) {
            return ResponseBody::Unavailable(Unavailable::Busy);
        }
        match tokio::time::timeout(LONG_POLL_TIMEOUT, answered).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) | Err(_) => ResponseBody::Supply(SyncResponse::Later),
        }
    }

    /// Queues a request for the snapshot thread, and spawns the thread if it is not running. Returns false if the queue
    /// is full or the thread cannot be spawned.
    fn enqueue(&self, ask: SnapshotRequest) -> bool {
        let mut asks = self.0.requests.lock();
        let ask = match asks.as_ref() {
            None => ask,
            Some(thread) => match thread.try_send(ask) {
                Ok(()) => return true,
                Err(refused) if refused.is_full() => return false,
                Err(ended) => ended.into_inner(),
            },
        };
        let (sender, queue) = crossbeam_channel::bounded(MAX_QUEUED_REQUESTS);
        let inner = Arc::clone(&self.0);
        let begun = thread::Builder::new()
            .name("image".to_owned())
            .spawn(move || inner.serve(&queue));
        if let Err(error) = begun {
            tracing::error!(%error, "cannot start the snapshot thread");
            return false;
        }
        let sent = sender.try_send(ask).is_ok();
        *asks = Some(sender);
        sent
    }
}

impl Inner {
    /// Creates a snapshot and serves requests until it is idle.
    fn serve(&self, asks: &Receiver<SnapshotRequest>) {
        crate::priority::lower_thread_priority();
        let image = match StateSnapshot::take(&self.store) {
            Ok(Some(image)) => image,
            Ok(None) => return fail_queued_requests(asks, "the state exceeds the maximum size of a snapshot"),
            Err(error) => return fail_queued_requests(asks, &error.to_string()),
        };
        let signed = image.manifest().clone().sign(&self.key);
        let (height, chunks) = (signed.manifest.height, signed.manifest.chunks.len());
        tracing::info!(%height, chunks, "created a state snapshot for a lagging peer");
        while let Ok(SnapshotRequest { chunk, answer }) = asks.recv_timeout(IDLE_TIMEOUT) {
            let found = build_response(&image, &signed, chunk).unwrap_or_else(|error| {
                tracing::error!(%error, "cannot read the state snapshot");
                ResponseBody::Unavailable(Unavailable::Store(error.to_string()))
            });
            let _gone = answer.send(found);
        }
        tracing::info!(%height, "released the idle state snapshot");
    }
}

fn build_response(
    image: &StateSnapshot<'_>,
    signed: &SignedManifest,
    chunk: Option<Hash>,
) -> Result<ResponseBody, StoreError> {
    let supply = match chunk {
        None => SyncResponse::Image(Box::new(signed.clone())),
        Some(hash) => SyncResponse::Chunk(image.chunk(hash)?.map(serde_bytes::ByteBuf::from)),
    };
    Ok(ResponseBody::Supply(supply))
}

fn fail_queued_requests(asks: &Receiver<SnapshotRequest>, reason: &str) {
    tracing::error!(reason, "cannot create a state snapshot");
    for SnapshotRequest { answer, .. } in asks.try_iter() {
        let _gone = answer.send(ResponseBody::Unavailable(Unavailable::Store(reason.to_owned())));
    }
}
