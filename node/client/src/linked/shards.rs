//! The client for a sharded namespace, and how it keeps its routes current.
//!
//! A *survey* reads every shard's ring and buckets. The client makes one before its first request, whenever a shard
//! refuses a bucket, and from time to time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, RwLock};
use quipu_crypto::id::NetworkId;
use quipu_ledger::operation::Namespace;
use quipu_ledger::shard::{BUCKETS, Bucket, BucketSet, Ring, ShardRecord};
use quipu_ledger::system::system_namespace;
use tokio::time::{Instant, timeout};

use super::routes::{Routes, held_buckets};
use super::{Backoff, Ledger, Ledgers, LinkedError};
use crate::protocol::Consistency;
use crate::{Journal, ReadError};

/// The age from which a ring is compared with that of the first ledger before a request, and the timeout for that.
const RING_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The age from which a survey is repeated before a request.
const SURVEY_INTERVAL: Duration = Duration::from_secs(30);
/// A survey for routing waits this long for a shard, or a fifteenth of the timeout if that is longer.
const MIN_SURVEY_WAIT: Duration = Duration::from_secs(2);

/// The result of a survey.
pub(super) type States = Vec<(NetworkId, Result<ShardState, LinkedError>)>;

/// A client for one sharded namespace. Its methods take and return keys without their bucket prefix. Clones share
/// their routes and connections.
#[derive(Clone, Debug)]
pub struct Shards {
    pub(super) ledgers: Ledgers,
    pub(super) namespace: Namespace,
    pub(super) routes: Arc<RwLock<Routes>>,
    pub(super) memo: Vec<u8>,
    pub(super) journal: Option<Arc<dyn Journal>>,
    pub(super) prechecks: bool,
    /// When the ring was last compared with that of the first ledger. `None` before the first survey.
    checked_at: Arc<Mutex<Option<Instant>>>,
    /// When the last survey for routing began. It is locked during one, so that concurrent requests share it.
    surveyed_at: Arc<tokio::sync::Mutex<Option<Instant>>>,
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
        self.part.as_ref().is_some_and(|(_, record)| !record.serving.is_empty() || record.outgoing.is_some())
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
            routes: Arc::new(RwLock::new(Routes::planned_by(ring))),
            memo: Vec::new(),
            journal: None,
            prechecks: false,
            checked_at: Arc::default(),
            surveyed_at: Arc::default(),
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

    /// The ledger that is believed to serve `bucket`. Call [`Self::refresh`] first.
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
            if let Some(result) = attempt(self.ledger(self.route(bucket)).await?).await? {
                return Ok(result);
            }
            self.correct(&mut backoff).await?;
        }
    }

    /// The ledger to which a request is routed. Waits until it has sharded the namespace: before that, it would accept
    /// any key, and could then no longer become a shard.
    ///
    /// # Errors
    /// [`LinkedError::NotJoined`] after the first ledger's timeout, or if the ledger cannot be read.
    pub async fn ledger(&self, network: NetworkId) -> Result<Ledger, LinkedError> {
        let ledger = self.ledgers.get(network).await?;
        let mut backoff = self.backoff();
        while !self.routes.read().claims.contains_key(&network) {
            if let Some((ring, record)) = self.read_state(network, Consistency::Linearizable).await?.part {
                self.routes.write().claims.insert(network, (ring.epoch, record));
            } else if !backoff.wait().await {
                return Err(LinkedError::NotJoined(ledger.name));
            }
        }
        Ok(ledger)
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(self.ledgers.first().timeout)
    }

    /// Starts a request.
    pub(super) async fn begin(&self) -> Backoff {
        self.refresh().await;
        self.backoff()
    }

    /// Updates the routes if they may be outdated. A shard that was shut down or restored from a backup refuses
    /// nothing, so the client cannot wait for a refusal. The methods that read and write call this themselves.
    pub async fn refresh(&self) {
        let now = Instant::now();
        let checked_at = *self.checked_at.lock();
        if checked_at.is_some_and(|at| at.elapsed() < RING_CHECK_INTERVAL) {
            return;
        }
        let mut max_age = SURVEY_INTERVAL;
        if checked_at.is_some() {
            // Concurrent requests go on with the old routes.
            *self.checked_at.lock() = Some(now);
            if let Ok(Ok(Some(ring))) = timeout(RING_CHECK_INTERVAL, self.ledgers.first().ring(&self.namespace)).await
                && ring.epoch > self.ring().epoch
            {
                self.routes.write().ring = ring;
                max_age = Duration::ZERO;
            }
        }
        let mut surveyed_at = self.surveyed_at.lock().await;
        if surveyed_at.is_none_or(|at| at.elapsed() >= max_age) {
            // Once two shards have responded, one that is down delays the request less.
            let wait = self.survey_wait();
            self.survey_within(Some([wait, wait.checked_div(4).unwrap_or(wait)]), Consistency::Local).await;
            *surveyed_at = Some(now);
        }
        *self.checked_at.lock() = Some(Instant::now());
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
        let mut surveyed_at = self.surveyed_at.lock().await;
        if surveyed_at.is_none_or(|at| at < refused_at) {
            *surveyed_at = Some(Instant::now());
            self.survey_briefly().await;
        }
        Ok(())
    }

    /// Reads the state of every ledger of the newest ring, and updates the routes. Unless those ledgers hold every
    /// bucket, it also reads former ones.
    pub async fn survey(&self) -> Vec<(NetworkId, Result<ShardState, LinkedError>)> {
        self.survey_within(None, Consistency::Linearizable).await
    }

    /// Like [`Self::survey`], but does not wait for the whole timeout if a shard is down.
    pub(super) async fn survey_briefly(&self) -> States {
        self.survey_within(Some([self.survey_wait(); 2]), Consistency::Linearizable).await
    }

    fn survey_wait(&self) -> Duration {
        self.ledgers.first().timeout.checked_div(15).unwrap_or_default().max(MIN_SURVEY_WAIT)
    }

    /// `waits` limit the time until the next response: before two shards have responded, and after that.
    async fn survey_within(&self, waits: Option<[Duration; 2]>, consistency: Consistency) -> States {
        let mut states = States::new();
        let mut ring = self.ring();
        let mut asked = BTreeSet::new();
        let mut reads = FuturesUnordered::new();
        let mut held = BucketSet::default();
        let read = |network, is_former| async move {
            // Only a restored shard may still lead to a former one that was unlinked and shut down.
            let is_unlinked = is_former && self.ledgers.first().link(network).await.is_ok_and(|link| link.is_none());
            let wait = if is_unlinked { self.survey_wait() } else { Duration::MAX };
            let state = timeout(wait, self.read_state(network, consistency)).await;
            (network, state.unwrap_or_else(|_| Err(LinkedError::NoResponse(self.ledgers.name(network)))))
        };
        loop {
            reads.extend(ring.ledgers.iter().copied().filter(|it| asked.insert(*it)).map(|it| read(it, false)));
            if reads.is_empty() && held.len() < usize::from(BUCKETS) {
                // One at a time and the latest first, because the earlier ones may have been shut down.
                reads.extend(ring.former.iter().copied().rfind(|it| asked.insert(*it)).map(|it| read(it, true)));
            }
            let responses = states.iter().filter(|(_, state)| state.is_ok()).count();
            let wait = waits.map_or(Duration::MAX, |[first, later]| if responses < 2 { first } else { later });
            match timeout(wait, reads.next()).await {
                Ok(Some((network, state))) => {
                    if let Some((own, record)) = state.as_ref().ok().and_then(|state| state.part.as_ref()) {
                        held_buckets(record).for_each(|bucket| held.set(bucket, true));
                        ring = std::cmp::max_by_key(own.clone(), ring, |ring| ring.epoch);
                    }
                    states.push((network, state));
                }
                Ok(None) => break,
                Err(_) => reads.clear(),
            }
        }
        asked.retain(|network| states.iter().all(|(read, _)| read != network));
        let silent = |network| (network, Err(LinkedError::NoResponse(self.ledgers.name(network))));
        states.extend(asked.into_iter().map(silent));
        states.sort_by_key(|(network, _)| (!ring.ledgers.contains(network), *network));
        self.update(ring, &states);
        states
    }

    pub(super) async fn read_state(
        &self,
        network: NetworkId,
        consistency: Consistency,
    ) -> Result<ShardState, LinkedError> {
        let ledger = self.ledgers.get(network).await?;
        let reader = ledger.reader();
        let system = system_namespace();
        let read = async |key: Vec<u8>| match reader.get_at(&system, &key, None, consistency).await {
            Ok((entry, _)) => Ok(entry),
            Err(error) => Err(ledger.error(error)),
        };
        let (ring, record) =
            tokio::try_join!(read(Ring::key(&self.namespace)), read(ShardRecord::key(&self.namespace)))?;
        let part = ring.zip(record).map(|(ring, record)| {
            let decoded = Ring::decode(&ring.value).ok().zip(ShardRecord::decode(&record.value).ok());
            decoded.ok_or_else(|| ledger.error(ReadError::Mismatch))
        });
        let part = part.transpose()?;
        Ok(ShardState { ledger, part })
    }

    fn update(&self, ring: Ring, states: &States) {
        let mut routes = self.routes.write();
        routes.responding.clear();
        for (network, state) in states {
            let Ok(ShardState { part, .. }) = state else { continue };
            routes.responding.insert(*network);
            match part {
                Some((own, record)) => routes.claims.insert(*network, (own.epoch, record.clone())),
                None => routes.claims.remove(network),
            };
        }
        // A former shard that was not asked has handed over its last buckets.
        routes.claims.retain(|network, _| states.iter().any(|(asked, _)| asked == network));
        routes.ring = ring;
        routes.assign();
    }
}
