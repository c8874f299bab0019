//! Keeps the one RocksDB of a node: the chain, what the node promised, and what follows from executing the chain.
//!
//! Invariants: one thread writes the log (`log`), one [`Executor`] writes what is derived; the log is never cut at or
//! below what is executed; after a write has failed nothing is written any more. Derived families may be behind the
//! log after a crash, but never among themselves. Damaged blocks are written back by their hash (`repair`). Leaves
//! whether a block may be appended to `rules`.

mod checkpoint;
pub(crate) mod db;
mod error;
mod log;
pub(crate) mod replay;
pub mod schema;
pub(crate) mod state;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

pub use checkpoint::Standing;
use db::blob_gc::Reclaimer;
use db::compactor::Compactor;
pub use db::options::StoreOptions;
pub(crate) use db::scan::{Scan, ScanSource};
pub use db::stats::Load;
use db::{Database, Durability, Mode};
pub(crate) use error::is_environmental;
pub use error::{BlockDamage, OpenError, RecordDamage, StoreError};
pub use log::LogChange;
use log::chain_proofs::Pieces;
pub use log::gap::Gap;
use log::gap::Missing;
pub(crate) use log::ingest::PastRecord;
pub(crate) use log::prune::Offered;
pub use log::uncached_reader::{OnDisk, Tables};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Incarnation, NetworkId, TimeMs};
pub(crate) use replay::write_only::{Counts, Unread};
use rocksdb::WriteBatch;
use schema::{FORMAT_VERSION, Family, meta};
pub(crate) use state::batch::{Known, Record, Records};
pub use state::exec_pool::Workers;
pub use state::executor::{ExecutedBlock, Executor};
pub use state::view::{FoundTransaction, HistoryItem, Page, RawRecords, ReadView};

use crate::block::{Block, Executed, Header};
use crate::codec;
use crate::membership::Membership;
use crate::rules::Ancestors;

/// An open store. Cheap to clone, and used from several threads.
#[derive(Clone)]
pub struct Store(Arc<Inner>);

struct Inner {
    database: Arc<Database>,
    /// None if the store is read-only.
    compactor: Option<Compactor>,
    network: NetworkId,
    incarnation: Incarnation,
    /// The last block of the log, and the last executed height.
    position: Mutex<Position>,
    /// What is not here, and known to be so.
    missing: Mutex<Missing>,
    /// Of which heights others are offered an image of the state.
    offered: Mutex<Vec<Height>>,
    /// Held while records are derived: what is fetched late and what is executed may speak of one transaction.
    deriving: Mutex<()>,
    /// Why nothing is written any more.
    poison: OnceLock<String>,
    executor_exists: AtomicBool,
    /// What paths between blocks are made of.
    pieces: Mutex<Pieces>,
    reclaimer: Mutex<Reclaimer>,
    /// Whether the log ended in damaged records when the store was opened, and was cut there.
    cut_at_opening: bool,
}

#[derive(Clone, Copy)]
struct Position {
    tip: BlockId,
    executed: Height,
    /// The replay memory has all that expire later than this; not known before a block is executed.
    remembers_after: Option<TimeMs>,
}

impl Store {
    /// Makes a store in `dir` that begins with block 0.
    ///
    /// # Errors
    /// Where there is one already, or `dir` cannot be written.
    pub fn create(
        dir: &Path,
        network: NetworkId,
        genesis: &Block,
        incarnation: Incarnation,
    ) -> Result<Self, OpenError> {
        Self::create_with(dir, network, genesis, incarnation, &StoreOptions::default())
    }

    /// [`Self::create`], tuned.
    ///
    /// # Errors
    /// As [`Self::create`].
    pub fn create_with(
        dir: &Path,
        network: NetworkId,
        genesis: &Block,
        incarnation: Incarnation,
        settings: &StoreOptions,
    ) -> Result<Self, OpenError> {
        let database = Database::open(dir, settings, &Mode::Create)?;
        // A format stands in the batch that makes a store, so one without it was cut short and holds nothing.
        if database.format()?.is_some() {
            return Err(OpenError::Exists { dir: dir.to_owned() });
        }
        let mut batch = WriteBatch::default();
        let family = database.family(Family::Meta)?;
        batch.put_cf(family, meta::FORMAT, FORMAT_VERSION.to_be_bytes());
        batch.put_cf(family, meta::NETWORK, network.0.as_bytes());
        batch.put_cf(family, meta::INCARNATION, incarnation.0);
        log::put_block(&database, &mut batch, genesis)?;
        database.write(batch, Durability::Synced)?;
        Self::load(database, settings)
    }

    /// Opens the store in `dir`.
    ///
    /// # Errors
    /// Where there is none, it is in use, of another format, or damaged at its ends.
    pub fn open(dir: &Path) -> Result<Self, OpenError> {
        Self::open_with(dir, &StoreOptions::default())
    }

    /// [`Self::open`], tuned.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_with(dir: &Path, settings: &StoreOptions) -> Result<Self, OpenError> {
        Self::load(Database::open(dir, settings, &Mode::Write)?, settings)
    }

    /// Opens the store in `dir` without writing anything into it; RocksDB's own text log goes to `scratch`.
    ///
    /// # Errors
    /// As [`Self::open`]; a store in use is not noticed.
    pub fn open_read_only(dir: &Path, scratch: &Path) -> Result<Self, OpenError> {
        let settings = StoreOptions::default();
        Self::load(Database::open(dir, &settings, &Mode::Read(scratch))?, &settings)
    }

    fn load(database: Database, settings: &StoreOptions) -> Result<Self, OpenError> {
        let dir = || database.dir().to_owned();
        match database.format()? {
            Some(FORMAT_VERSION) => {}
            Some(found) => {
                let known = FORMAT_VERSION;
                return Err(OpenError::Format {
                    dir: dir(),
                    found,
                    known,
                });
            }
            None => return Err(OpenError::NoStore { dir: dir() }),
        }
        let network = read_meta(&database, meta::NETWORK, schema::decode_hash)?;
        let incarnation = read_meta(&database, meta::INCARNATION, schema::decode_incarnation)?;
        let executed = read_executed(&database)?.map_or(Height::ZERO, |executed| executed.height);
        let log::repair::End { tip, damaged } = log::repair::read_end(&database, executed)?;
        if damaged && database.is_writable() {
            log::repair::cut_damaged(&database, tip)?;
        }
        let database = Arc::new(database);
        let trigger = usize::try_from(settings.merge_at).unwrap_or(1);
        let compactor = database.is_writable().then(|| Compactor::start(&database, trigger));
        Ok(Self(Arc::new(Inner {
            compactor: compactor.transpose()?,
            network: NetworkId(required(network, Family::Meta, meta::NETWORK)?),
            incarnation: required(incarnation, Family::Meta, meta::INCARNATION)?,
            position: Mutex::new(Position {
                tip,
                executed,
                remembers_after: None,
            }),
            missing: Mutex::new(Missing::read(&database)?),
            offered: Mutex::default(),
            deriving: Mutex::new(()),
            poison: OnceLock::new(),
            executor_exists: AtomicBool::new(false),
            pieces: Mutex::default(),
            reclaimer: Mutex::default(),
            cut_at_opening: damaged,
            database,
        })))
    }

    /// The network that the chain belongs to.
    #[must_use]
    pub fn network(&self) -> NetworkId {
        self.0.network
    }

    /// The incarnation of the node that this is the store of.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.0.incarnation
    }

    /// The directory that it is in.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.0.database.dir()
    }

    /// Whether the log ended in damaged records when the store was opened: it was cut there, behind what is executed.
    #[must_use]
    pub fn cut_at_opening(&self) -> bool {
        self.0.cut_at_opening
    }

    /// Why the store refuses writes, where it does.
    #[must_use]
    pub fn poisoned(&self) -> Option<&str> {
        self.0.poison.get().map(String::as_str)
    }

    /// Bytes that are free for this process on the store's file system.
    ///
    /// # Errors
    /// Where the file system does not answer.
    pub fn free_space(&self) -> Result<u64, StoreError> {
        let answer = rustix::fs::statvfs(self.dir()).map_err(|error| StoreError::System {
            what: "asking for free space",
            error: error.to_string(),
        })?;
        Ok(answer.f_bavail.saturating_mul(answer.f_frsize))
    }

    /// Brings everything that is in memory into tables.
    ///
    /// # Errors
    /// Where the database fails.
    pub fn flush(&self) -> Result<(), StoreError> {
        self.check_writable()?;
        self.0.database.flush().map_err(|error| self.poison(error))
    }

    /// Ends all writing, for a clean stop. Everything is in tables then, so that the next start replays nothing; merges
    /// under way are given up, for a process that ends would wait for them, on a busy machine for a minute.
    ///
    /// # Errors
    /// Where the database fails.
    pub fn close(&self) -> Result<(), StoreError> {
        self.flush()?;
        self.0.poison.get_or_init(|| "it is closed".to_owned());
        if let Some(compactor) = &self.0.compactor {
            compactor.stop();
        }
        Ok(())
    }

    fn check_writable(&self) -> Result<(), StoreError> {
        match self.0.poison.get() {
            Some(reason) => Err(StoreError::Poisoned(reason.clone())),
            None => Ok(()),
        }
    }

    /// Refuses all writes from now on, and gives the reason back.
    fn poison(&self, error: StoreError) -> StoreError {
        self.0.poison.get_or_init(|| error.to_string());
        error
    }

    fn position(&self) -> MutexGuard<'_, Position> {
        // Whoever panics while holding it has changed nothing: each change is one assignment.
        self.0.position.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn missing(&self) -> MutexGuard<'_, Missing> {
        self.0.missing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn offered(&self) -> MutexGuard<'_, Vec<Height>> {
        self.0.offered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn deriving(&self) -> MutexGuard<'_, ()> {
        self.0.deriving.lock().unwrap_or_else(PoisonError::into_inner)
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

/// The stored chain, for certificates of earlier blocks. One that cannot be read is not there.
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

fn read_executed(database: &Database) -> Result<Option<Executed>, StoreError> {
    read_meta(database, meta::EXECUTED, |bytes| codec::decode(bytes, 256))
}

/// Reads a record of `meta`.
fn read_meta<T>(
    database: &Database,
    key: &[u8],
    decode: impl FnOnce(&[u8]) -> Result<T, codec::DecodeError>,
) -> Result<Option<T>, StoreError> {
    let bytes = database.get(Family::Meta, key)?;
    bytes
        .map(|bytes| decoded(Family::Meta, key, decode(&bytes)))
        .transpose()
}

fn decoded<T>(family: Family, key: &[u8], result: Result<T, codec::DecodeError>) -> Result<T, StoreError> {
    result.map_err(|error| damaged(family, key, RecordDamage::Decode(error)))
}

fn required<T>(record: Option<T>, family: Family, key: &[u8]) -> Result<T, StoreError> {
    record.ok_or_else(|| damaged(family, key, RecordDamage::Missing))
}

fn damaged(family: Family, key: &[u8], error: RecordDamage) -> StoreError {
    StoreError::DamagedRecord {
        family: family.name(),
        key: key.escape_ascii().to_string(),
        error,
    }
}
