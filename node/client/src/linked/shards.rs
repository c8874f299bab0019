//! Which ledger has which bucket of a sharded namespace, as far as the client knows.
//!
//! The client first routes by the ring of the ledger that it was given. A shard refuses a bucket that it does not
//! serve. The client then reads what each shard does serve, and tries again.

use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::RwLock;
use quipu_crypto::id::NetworkId;
use quipu_ledger::operation::Namespace;
use quipu_ledger::shard::{Bucket, Ring, ShardRecord};
use tokio::time::Instant;

use super::{Backoff, Ledger, Ledgers, LinkedError};

/// The age from which a ring is compared with that of the first ledger before a request, and the timeout for that.
const RING_CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);

/// A client for one sharded namespace. Its methods take and return keys without their bucket prefix. Clones share
/// their routes and connections.
#[derive(Clone, Debug)]
pub struct Shards {
    pub(super) ledgers: Ledgers,
    pub(super) namespace: Namespace,
    routes: Arc<RwLock<Routes>>,
    /// When the last correction began. It is locked during one, so that concurrent requests share it.
    corrected_at: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

#[derive(Debug)]
struct Routes {
    ring: Ring,
    /// The ledger of each bucket.
    owners: Vec<NetworkId>,
    /// When the ring was last compared with that of the first ledger.
    checked_at: Instant,
}

impl Routes {
    fn by(ring: Ring) -> Self {
        let (owners, checked_at) = (ring.owners(), Instant::now());
        Self {
            ring,
            owners,
            checked_at,
        }
    }
}

/// One shard, as it describes itself.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ShardState {
    /// The shard's ledger.
    pub ledger: Ledger,
    /// The ring that it has approved, and its buckets. `None` if it has not made the namespace sharded yet.
    pub part: Option<(Ring, ShardRecord)>,
}

impl ShardState {
    /// Whether the shard serves a bucket, or is handing one over.
    #[must_use]
    pub fn holds_buckets(&self) -> bool {
        self.part
            .as_ref()
            .is_some_and(|(_, record)| !record.serving.is_empty() || record.outgoing.is_some())
    }
}

impl Ledgers {
    /// The client for `namespace`. `None` if the namespace is not sharded on the first ledger.
    ///
    /// # Errors
    /// If the first ledger cannot be read.
    pub async fn shards(&self, namespace: &Namespace) -> Result<Option<Shards>, LinkedError> {
        let ring = self.first().ring(namespace).await?;
        Ok(ring.map(|ring| Shards::new(self.clone(), namespace.clone(), ring)))
    }
}

impl Shards {
    /// A client that starts from `ring`, which may be outdated.
    #[must_use]
    pub fn new(ledgers: Ledgers, namespace: Namespace, ring: Ring) -> Self {
        Self {
            ledgers,
            namespace,
            routes: Arc::new(RwLock::new(Routes::by(ring))),
            corrected_at: Arc::default(),
        }
    }

    /// The ledgers.
    #[must_use]
    pub const fn ledgers(&self) -> &Ledgers {
        &self.ledgers
    }

    /// The sharded namespace.
    #[must_use]
    pub const fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// The newest ring that the client has seen.
    #[must_use]
    pub fn ring(&self) -> Ring {
        self.routes.read().ring.clone()
    }

    /// The ledger that is believed to serve `bucket`.
    #[must_use]
    pub fn route(&self, bucket: Bucket) -> NetworkId {
        let owner = self.routes.read().owners.get(usize::from(bucket.number())).copied();
        owner.unwrap_or_else(|| self.ledgers.first().network())
    }

    /// Calls `attempt` with the ledger of `bucket` until it returns something. It must return `None` if the ledger
    /// does not serve the bucket.
    ///
    /// # Errors
    /// That of `attempt`, or [`LinkedError::NotServed`] after the first ledger's timeout.
    pub async fn on_shard<T, E: From<LinkedError>, F: Future<Output = Result<Option<T>, E>>>(
        &self,
        bucket: Bucket,
        attempt: impl Fn(Ledger) -> F,
    ) -> Result<T, E> {
        let mut backoff = self.begin().await;
        loop {
            if let Some(result) = attempt(self.ledgers.get(self.route(bucket)).await?).await? {
                return Ok(result);
            }
            self.correct(&mut backoff).await?;
        }
    }

    /// Starts a request. A shard that was removed and shut down cannot refuse anything, so the client also looks for a
    /// newer ring from time to time.
    pub(super) async fn begin(&self) -> Backoff {
        if self.routes.read().checked_at.elapsed() >= RING_CHECK_INTERVAL {
            let read = tokio::time::timeout(RING_CHECK_INTERVAL, self.ledgers.first().ring(&self.namespace)).await;
            let mut routes = self.routes.write();
            match read {
                Ok(Ok(Some(ring))) if ring.epoch > routes.ring.epoch => *routes = Routes::by(ring),
                _ => routes.checked_at = Instant::now(),
            }
        }
        Backoff::new(self.ledgers.first().timeout)
    }

    /// Waits, and then updates the routes. Call it after a shard has refused a bucket.
    ///
    /// # Errors
    /// [`LinkedError::NotServed`] if `backoff` has timed out.
    pub async fn correct(&self, backoff: &mut Backoff) -> Result<(), LinkedError> {
        let refused_at = Instant::now();
        if !backoff.wait().await {
            return Err(LinkedError::NotServed);
        }
        let mut corrected_at = self.corrected_at.lock().await;
        if corrected_at.is_none_or(|at| at < refused_at) {
            *corrected_at = Some(Instant::now());
            self.survey().await;
        }
        Ok(())
    }

    /// Reads the state of every ledger of the newest ring, and updates the routes. Unless those ledgers hold every
    /// bucket, it also reads former ones.
    pub async fn survey(&self) -> Vec<(NetworkId, Result<ShardState, LinkedError>)> {
        let mut states: Vec<(NetworkId, Result<ShardState, LinkedError>)> = Vec::new();
        loop {
            let parts = states
                .iter()
                .filter_map(|(_, state)| state.as_ref().ok()?.part.as_ref());
            let newest = parts.clone().map(|(ring, _)| ring.clone()).chain([self.ring()]);
            let ring = newest.max_by_key(|ring| ring.epoch).unwrap_or_else(|| self.ring());
            let unread = |networks: &[NetworkId]| {
                let unread = networks
                    .iter()
                    .filter(|network| states.iter().all(|(read, _)| read != *network));
                unread.copied().collect::<Vec<NetworkId>>()
            };
            let mut next = unread(&ring.ledgers);
            let is_held = |bucket| {
                parts.clone().any(|(_, record)| {
                    let mut frozen = record.outgoing.iter().flat_map(|outgoing| &outgoing.buckets);
                    record.serving.contains(bucket) || frozen.any(|other| *other == bucket)
                })
            };
            if next.is_empty() && !Bucket::all().all(is_held) {
                // One at a time and the latest first, because the earlier ones may have been shut down.
                next.extend(unread(&ring.former).pop());
            }
            if next.is_empty() {
                self.update(ring, &states);
                return states;
            }
            let read = join_all(next.iter().map(|network| self.read_state(*network))).await;
            states.extend(next.into_iter().zip(read));
        }
    }

    pub(super) async fn read_state(&self, network: NetworkId) -> Result<ShardState, LinkedError> {
        let ledger = self.ledgers.get(network).await?;
        let (ring, record) = tokio::try_join!(ledger.ring(&self.namespace), ledger.shard_record(&self.namespace))?;
        let part = ring.zip(record);
        Ok(ShardState { ledger, part })
    }

    fn update(&self, ring: Ring, states: &[(NetworkId, Result<ShardState, LinkedError>)]) {
        let mut owners = ring.owners();
        for (network, state) in states {
            let Ok(ShardState {
                part: Some((_, record)),
                ..
            }) = state
            else {
                continue;
            };
            for (_, owner) in Bucket::all()
                .zip(&mut owners)
                .filter(|(bucket, _)| record.serving.contains(*bucket))
            {
                *owner = *network;
            }
        }
        let mut routes = self.routes.write();
        (routes.ring, routes.owners) = (ring, owners);
    }
}
