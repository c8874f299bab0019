//! Copying a network into the database: one follower for each ledger, and the search for further shards.
//!
//! The caller's thread decodes, verifies and builds the next batch while the database's thread commits the last one.

mod error;
mod follower;
mod nodes;
mod status;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use quipu_archive::Archive;
use quipu_client::SeedNode;
use quipu_client::linked::Ledgers;
use quipu_crypto::id::NetworkId;
use quipu_ledger::shard::Ring;
use tokio::sync::oneshot;
use tokio::time::timeout;

pub use self::error::FollowError;
pub use self::status::LedgerStatus;
use crate::database::Warn;
use crate::{Database, Target};

/// How soon a shard that a follower has found gets a follower of its own.
const SHARD_INTERVAL: Duration = Duration::from_millis(200);
/// How long [`Mirror::close`] waits for the database.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

type DatabaseJob = Box<dyn FnOnce(&mut Database) + Send>;

/// The settings of a [`Mirror`].
#[derive(Default)]
#[non_exhaustive]
pub struct MirrorOptions {
    /// Whether to keep copying new blocks, and to wait for nodes and the database without a limit.
    pub follow: bool,
    /// How long to retry without progress.
    pub timeout: Duration,
    /// Further nodes of the first ledger, or further addresses of its nodes.
    pub contacts: Vec<SeedNode>,
    /// The archives for blocks that no node has.
    pub archives: Vec<Archive>,
    /// Whether to wait for a restore if the database has no tables, instead of creating them.
    pub wait_for_tables: bool,
}

/// Copies the verified blocks of a ledger, and of the other shards of its namespaces, into a database.
pub struct Mirror {
    options: MirrorOptions,
    warn: Warn,
    /// The queue of the database's thread. Each follower has at most one job in it.
    jobs: mpsc::Sender<DatabaseJob>,
    statuses: Mutex<BTreeMap<NetworkId, LedgerStatus>>,
    /// The newest ring of each sharded namespace, by its key. They come from the mirrored state, so they are verified.
    rings: Mutex<BTreeMap<Vec<u8>, Ring>>,
}

impl Mirror {
    /// Prepares a mirror without connecting. `warn` gets the failures that are retried, which may quote a node.
    ///
    /// # Errors
    /// If the database's thread cannot be started.
    pub fn new(
        target: Target,
        options: MirrorOptions,
        warn: impl Fn(String) + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel::<DatabaseJob>();
        let warn: Warn = Arc::new(warn);
        let mut database = Database::new(target).with_options(Arc::clone(&warn), options.wait_for_tables);
        let thread = std::thread::Builder::new().name("database".to_owned());
        thread.spawn(move || queue.into_iter().for_each(|job| job(&mut database)))?;
        Ok(Self { options, warn, jobs, statuses: Mutex::default(), rings: Mutex::default() })
    }

    /// Copies the first of `ledgers` and the other shards of its namespaces, until the database has every write that
    /// was acknowledged before the call. With [`MirrorOptions::follow`], it returns only an error. It is safe to
    /// cancel.
    ///
    /// # Errors
    /// [`FollowError`], with the name of its ledger. An unavailable shard is reported after the others are copied, and
    /// only as [`LedgerStatus::is_missing`] if it has been removed.
    pub async fn run(&self, ledgers: &Ledgers) -> Result<(), (String, FollowError)> {
        let mut started = BTreeSet::new();
        let mut running = FuturesUnordered::new();
        let mut unavailable = Vec::new();
        loop {
            for network in self.shards().into_iter().chain([ledgers.first().network()]) {
                if started.insert(network) {
                    running.push(async move { (network, follower::run(self, ledgers, network).await) });
                }
            }
            match timeout(SHARD_INTERVAL, running.next()).await {
                Ok(None) => break,
                Ok(Some((network, Err(error)))) if error.is_source_unavailable() && !self.options.follow => {
                    unavailable.push((network, error));
                }
                Ok(Some((network, Err(error)))) => return Err((self.status(network).name.clone(), error)),
                Ok(Some((_, Ok(())))) | Err(_) => {}
            }
        }
        for (network, error) in unavailable {
            if !self.is_removed(network) {
                return Err((self.status(network).name.clone(), error));
            }
            self.report_missing(network, &error);
        }
        Ok(())
    }

    /// The progress of each ledger that has been found, sorted by name.
    #[must_use]
    pub fn statuses(&self) -> Vec<LedgerStatus> {
        let mut statuses = Vec::from_iter(self.statuses.lock().values().cloned());
        statuses.sort_by(|a, b| a.name.cmp(&b.name));
        statuses
    }

    /// Closes the connection to the database. SQLite then moves its write-ahead log into the file.
    pub async fn close(&self) {
        let _stalled = timeout(CLOSE_TIMEOUT, self.in_database(Database::disconnect)).await;
    }

    /// Queues `job` at once, and returns its future result.
    fn in_database<T, F>(&self, job: F) -> impl Future<Output = T> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&mut Database) -> T + Send + 'static,
    {
        let (reply, result) = oneshot::channel();
        let _ = self.jobs.send(Box::new(|database| drop(reply.send(job(database)))));
        async { result.await.expect("the database's thread runs every job") }
    }

    fn status(&self, network: NetworkId) -> MappedMutexGuard<'_, LedgerStatus> {
        MutexGuard::map(self.statuses.lock(), |all| all.entry(network).or_insert_with(|| LedgerStatus::new(network)))
    }

    fn warn(&self, network: NetworkId, text: impl std::fmt::Display) {
        let warning = format!("{}: {text}", self.status(network).name);
        (self.warn)(warning);
    }

    fn add_rings(&self, records: Vec<(Vec<u8>, Vec<u8>)>) {
        let mut rings = self.rings.lock();
        for (key, value) in records {
            let is_newer = |ring: &Ring| rings.get(&key).is_none_or(|known| known.epoch < ring.epoch);
            if let Some(ring) = Ring::decode(&value).ok().filter(is_newer) {
                rings.insert(key, ring);
            }
        }
    }

    /// The ledgers that are or were shards.
    fn shards(&self) -> Vec<NetworkId> {
        self.rings.lock().values().flat_map(Ring::all_ledgers).collect()
    }

    /// Whether the ledger is no longer a shard, so that its operators may have shut it down.
    fn is_removed(&self, network: NetworkId) -> bool {
        let rings = self.rings.lock();
        !rings.is_empty() && !rings.values().any(|ring| ring.ledgers.contains(&network))
    }

    fn report_missing(&self, network: NetworkId, error: &FollowError) {
        if !std::mem::replace(&mut self.status(network).is_missing, true) {
            let text = "this removed shard cannot be read, so its rows may be incomplete or out of date";
            self.warn(network, format_args!("{text}: {error}"));
        }
    }
}
