//! A node's RocksDB database: the log of blocks, Raft's durable state, and the data derived by executing the blocks.
//!
//! Invariants:
//!
//! - One thread writes the log ([`Store::write_log`]), and one [`Executor`] writes the derived data.
//! - Executed blocks are never truncated.
//! - A failed write poisons the store: it rejects all later writes.
//! - After a crash the derived column families may lag behind the log, but they are all at the same height.
//! - A corrupt block is only replaced by a block with the hash that the chain expects.
//!
//! The store checks that blocks link to each other. The caller checks all other validity rules.

mod archived;
mod checkpoint;
mod cores;
pub(crate) mod db;
mod error;
mod ingest;
pub(crate) mod journal;
pub(crate) mod level;
mod log;
mod members;
mod migrate;
pub mod schema;
pub(crate) mod state;
mod tasks;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

pub use archived::{BlockArchive, PageDeadline};
pub use checkpoint::StoreSummary;
pub use cores::{plan_for_cores, planned_cores};
use db::compactor::Compactor;
pub use db::options::StoreOptions;
pub(crate) use db::scan::{FamilyScan, ScanSource};
pub use db::stats::StoreStats;
use db::{Database, Durability, OpenMode};
pub(crate) use error::is_environmental;
pub use error::{BlockCorruption, OpenError, RecordCorruption, StoreError};
pub(crate) use ingest::BackfillRecord;
pub use log::LogChange;
use log::chain_proofs::ChainSubtrees;
pub use log::gap::Gap;
use log::gap::MissingRanges;
pub(crate) use log::prune::SnapshotPin;
pub use log::uncached_reader::{OnDisk, UncachedReader};
use parking_lot::Mutex;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Incarnation, NetworkId, TimeMs};
use rocksdb::WriteBatch;
use schema::{Family, RUNS_FORMAT_VERSION, RequiredLevel, meta};
pub use state::exec_pool::ExecutionPool;
pub use state::executor::{ExecutedBlock, Executor};
pub(crate) use state::raw_records::RawRecord;
pub use state::raw_records::RawRecords;
pub use state::view::{FoundTransaction, HistoryItem, Page, ReadView};
pub(crate) use state::write_only::{RecordChecksums, WriteOnlyPolicy};
pub use tasks::{TaskStatus, Tasks};

use crate::chain::block::{Block, ExecutionCommitment, Header};
use crate::chain::membership::Membership;
use crate::chain::rules::Ancestors;
#[doc(hidden)]
pub use crate::compat::in_store::*;
use crate::encoding::codec;
use crate::execution::governance::Level;

/// A handle to an open store. It is cheap to clone and can be shared between threads.
#[derive(Clone)]
pub struct Store(Arc<StoreInner>, Option<Arc<dyn BlockArchive>>);

struct StoreInner {
    database: Arc<Database>,
    /// None if the store is read-only.
    compactor: Option<Compactor>,
    index: journal::SharedIndex,
    network: NetworkId,
    incarnation: Incarnation,
    /// The last block of the log, and the last executed height.
    position: Mutex<StorePosition>,
    /// The ranges that are absent because of state sync or pruning.
    missing: Mutex<MissingRanges>,
    /// The valid upgrades in the log, as in [`meta::LEVEL`]. Held while that record is written.
    upgrades: Mutex<Vec<RequiredLevel>>,
    initial_governance: Mutex<level::InitialGovernanceCache>,
    member_records: Mutex<members::MemberRecordsCache>,
    /// A membership block, and [`Store::replay_window_ms`] of the chain up to it. The block's hash covers all earlier
    /// blocks, so no truncation makes the entry wrong.
    replay_window: Mutex<Option<(BlockId, u64)>>,
    /// Whether a namespace may be sharded. If not, reads are spared a lookup. Without an executor, the level decides.
    may_have_shards: AtomicBool,
    /// The same for locks, which only a linked ledger can have.
    may_have_locks: AtomicBool,
    /// The heights of the snapshots being served, which limit pruning.
    snapshot_pins: Mutex<Vec<Height>>,
    /// Held while writing derived records, because backfill and execution may index the same transaction id.
    derived_write_lock: Mutex<()>,
    /// The reason why the store rejects writes, once it does.
    poison: OnceLock<String>,
    executor_exists: AtomicBool,
    /// Cached subtree roots of the Merkle tree under `chain_root`.
    chain_subtrees: Mutex<ChainSubtrees>,
    /// Whether the log had a corrupt tail when the store was opened.
    had_corrupt_tail: bool,
}

#[derive(Clone, Copy)]
struct StorePosition {
    tip: BlockId,
    executed: Height,
    /// The replay-protection set has every executed transaction that expires after this time. `None` until a block is
    /// executed through this handle.
    replay_set_complete_after: Option<TimeMs>,
}

impl Store {
    /// Creates a store in `dir` with `genesis` as block 0.
    ///
    /// # Errors
    /// If `dir` already holds a store or cannot be written.
    pub fn create(
        dir: &Path,
        network: NetworkId,
        genesis: &Block,
        incarnation: Incarnation,
    ) -> Result<Self, OpenError> {
        Self::create_with(dir, network, genesis, incarnation, &StoreOptions::default())
    }

    /// Like [`Self::create`], with the given options.
    ///
    /// # Errors
    /// Like [`Self::create`].
    pub fn create_with(
        dir: &Path,
        network: NetworkId,
        genesis: &Block,
        incarnation: Incarnation,
        options: &StoreOptions,
    ) -> Result<Self, OpenError> {
        let database = Database::open(dir, options, &OpenMode::Create)?;
        // The format version is written in the first batch, so a database without it is an interrupted creation and is
        // empty.
        if database.format()?.is_some() {
            return Err(OpenError::Exists { dir: dir.to_owned() });
        }
        let mut batch = WriteBatch::default();
        let family = database.family(Family::Meta)?;
        batch.put_cf(family, meta::FORMAT, RUNS_FORMAT_VERSION.to_be_bytes());
        batch.put_cf(family, meta::NETWORK, network.0.as_bytes());
        batch.put_cf(family, meta::INCARNATION, incarnation.0);
        log::put_block(&database, &mut batch, genesis)?;
        database.write(batch, Durability::Synced)?;
        Self::load(database, options)
    }

    /// Opens the store in `dir`.
    ///
    /// # Errors
    /// If there is no store, it is in use or has another format version, or its metadata or the header at its executed
    /// height is corrupt. Also if its log has an upgrade that this program does not implement
    /// ([`OpenError::is_upgrade_needed`]).
    pub fn open(dir: &Path) -> Result<Self, OpenError> {
        Self::open_with(dir, &StoreOptions::default())
    }

    /// Like [`Self::open`], with the given options.
    ///
    /// # Errors
    /// Like [`Self::open`].
    pub fn open_with(dir: &Path, options: &StoreOptions) -> Result<Self, OpenError> {
        Self::load(Database::open(dir, options, &OpenMode::Write)?, options)
    }

    /// Like [`Self::open_with`], with a [minimum of free space](Self::set_min_free) that also holds for the merges that
    /// are due at once.
    ///
    /// # Errors
    /// Like [`Self::open`].
    pub fn open_with_min_free(dir: &Path, options: &StoreOptions, min_free: u64) -> Result<Self, OpenError> {
        Self::load(Database::open_with_floor(dir, options, &OpenMode::Write, min_free)?, options)
    }

    /// Opens the store in `dir` read-only. Nothing is written into `dir`: RocksDB's info log goes to `scratch`, and so
    /// does the index of the state journal, which the first state proof builds.
    ///
    /// # Errors
    /// Like [`Self::open`], except that use by another process is not detected.
    pub fn open_read_only(dir: &Path, scratch: &Path) -> Result<Self, OpenError> {
        let options = StoreOptions::default();
        Self::load(Database::open(dir, &options, &OpenMode::Read(scratch))?, &options)
    }

    fn load(database: Database, options: &StoreOptions) -> Result<Self, OpenError> {
        let dir = || database.dir().to_owned();
        match database.format()? {
            Some(found) if schema::is_known_format(found) => {}
            Some(found) => {
                let known = RUNS_FORMAT_VERSION;
                return Err(OpenError::Format { dir: dir(), found, known });
            }
            None => return Err(OpenError::NoStore { dir: dir() }),
        }
        let upgrades = level::read_upgrades(&database)?;
        let may_have_locks = upgrades.iter().any(|upgrade| upgrade.level >= Level::LINKS);
        let may_have_shards = upgrades.iter().any(|upgrade| upgrade.level >= Level::SHARDS);
        let network = read_meta(&database, meta::NETWORK, schema::decode_hash)?;
        let incarnation = read_meta(&database, meta::INCARNATION, schema::decode_incarnation)?;
        let executed = read_executed(&database)?.map_or(Height::ZERO, |executed| executed.height);
        let log::repair::LogEnd { tip, has_corrupt_tail: damaged } = log::repair::read_end(&database, executed)?;
        if damaged && database.is_writable() {
            log::repair::truncate_corrupt_tail(&database, tip)?;
        }
        let database = Arc::new(database);
        let missing = MissingRanges::read(&database)?;
        let start = || Compactor::start(&database, options, missing.pruned, log::prune::deletion);
        let compactor = database.is_writable().then(start);
        let inner = Arc::new(StoreInner {
            compactor: compactor.transpose()?,
            index: journal::SharedIndex::default(),
            network: NetworkId(required(network, Family::Meta, meta::NETWORK)?),
            incarnation: required(incarnation, Family::Meta, meta::INCARNATION)?,
            position: Mutex::new(StorePosition { tip, executed, replay_set_complete_after: None }),
            missing: Mutex::new(missing),
            upgrades: Mutex::new(upgrades),
            initial_governance: Mutex::default(),
            member_records: Mutex::default(),
            replay_window: Mutex::default(),
            may_have_shards: may_have_shards.into(),
            may_have_locks: may_have_locks.into(),
            snapshot_pins: Mutex::default(),
            derived_write_lock: Mutex::new(()),
            poison: OnceLock::new(),
            executor_exists: AtomicBool::new(false),
            chain_subtrees: Mutex::default(),
            had_corrupt_tail: damaged,
            database,
        });
        let store = Self(inner, None);
        // A corrupt tail may have held an upgrade.
        store.update_upgrades(|upgrades| upgrades.retain(|upgrade| upgrade.height <= tip.height))?;
        Ok(store)
    }

    /// The network that the chain belongs to.
    #[must_use]
    pub fn network(&self) -> NetworkId {
        self.0.network
    }

    /// The incarnation of the node that owns this store.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.0.incarnation
    }

    /// The store's directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.0.database.dir()
    }

    /// Whether the log had a corrupt tail when the store was opened. That tail, which lies above the executed height,
    /// was truncated (or is ignored, if the store is read-only).
    #[must_use]
    pub fn had_corrupt_tail(&self) -> bool {
        self.0.had_corrupt_tail
    }

    /// The reason why the store rejects writes, if a write has failed or the store is closed.
    #[must_use]
    pub fn poisoned(&self) -> Option<&str> {
        self.0.poison.get().map(String::as_str)
    }

    /// The bytes available to this process on the store's file system.
    ///
    /// # Errors
    /// If the file system cannot be queried.
    pub fn free_space(&self) -> Result<u64, StoreError> {
        self.0.database.free_space()
    }

    /// Flushes all memtables, which makes the derived data durable.
    ///
    /// # Errors
    /// If the store is poisoned or the flush fails, which poisons it.
    pub fn flush(&self) -> Result<(), StoreError> {
        self.check_writable()?;
        self.0.database.flush().map_err(|error| self.poison(error))
    }

    /// Prepares a clean shutdown and rejects further writes.
    ///
    /// Memtables are flushed, so that the next start has nothing to replay. Running compactions are cancelled, because
    /// waiting for them could delay the exit by a minute on a busy machine.
    ///
    /// # Errors
    /// If the flush fails. Also if the checkpoint of the key index cannot be written, which loses no data.
    pub fn close(&self) -> Result<(), StoreError> {
        self.flush()?;
        self.save_index();
        self.0.poison.get_or_init(|| "it is closed".to_owned());
        if let Some(compactor) = &self.0.compactor {
            compactor.stop();
        }
        self.check_last_checkpoint()
    }

    fn check_writable(&self) -> Result<(), StoreError> {
        match self.0.poison.get() {
            Some(reason) => Err(StoreError::Poisoned(reason.clone())),
            None => Ok(()),
        }
    }

    /// Rejects all future writes because of `error`, and returns it.
    fn poison(&self, error: StoreError) -> StoreError {
        self.0.poison.get_or_init(|| error.to_string());
        error
    }

    fn claim_executor(&self) -> Result<(), StoreError> {
        if self.0.executor_exists.swap(true, Ordering::AcqRel) {
            return Err(StoreError::ExecutorExists);
        }
        Ok(())
    }

    fn release_executor(&self) {
        self.0.executor_exists.store(false, Ordering::Release);
    }
}

/// Access to the stored chain, for verifying certificates of earlier blocks. An unreadable block counts as absent.
impl Ancestors for Store {
    fn header(&self, height: Height) -> Option<(Hash, Header)> {
        let header = Self::header(self, height).ok()??;
        Some((header.hash(), header))
    }

    fn membership(&self, height: Height) -> Option<Arc<Membership>> {
        let block = self.block(height).ok()??;
        block.membership().cloned().map(Arc::new)
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Store({}, tip {})", self.dir().display(), self.tip())
    }
}

fn read_executed(database: &Database) -> Result<Option<ExecutionCommitment>, StoreError> {
    read_meta(database, meta::EXECUTED, |bytes| codec::decode(bytes, 256))
}

/// Reads and decodes a record of the `meta` column family.
fn read_meta<T>(
    database: &Database,
    key: &[u8],
    decode: impl FnOnce(&[u8]) -> Result<T, codec::DecodeError>,
) -> Result<Option<T>, StoreError> {
    let bytes = database.get(Family::Meta, key)?;
    bytes.map(|bytes| decoded(Family::Meta, key, decode(&bytes))).transpose()
}

fn decoded<T>(family: Family, key: &[u8], result: Result<T, codec::DecodeError>) -> Result<T, StoreError> {
    result.map_err(|error| corrupt_record(family, key, RecordCorruption::Decode(error)))
}

fn required<T>(record: Option<T>, family: Family, key: &[u8]) -> Result<T, StoreError> {
    record.ok_or_else(|| corrupt_record(family, key, RecordCorruption::Missing))
}

fn corrupt_record(family: Family, key: &[u8], error: RecordCorruption) -> StoreError {
    StoreError::DamagedRecord { family: family.name(), key: key.escape_ascii().to_string(), error }
}
