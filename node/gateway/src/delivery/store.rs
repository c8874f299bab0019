//! The durable map from keys to records, in RocksDB.
//!
//! Writes go through a [`GroupCommit`]. Reads ignore expired records, and compaction removes them.

use std::fs::{DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use quipu_crypto::id::NetworkId;
use quipu_ledger::codec;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, CompactionDecision, DBCompressionType, DBRecoveryMode, LogLevel,
    Options, ReadOptions, ReadTier,
};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::database::Database;
use super::group_commit::{GroupCommit, Put};
use super::key::Key;
use super::locks::{Lock, Locks};
use super::record::Record;

/// Its value is [`FORMAT`] and the network's id. Every other key has 32 bytes.
const IDENTITY_KEY: &[u8] = b"identity";
const FORMAT: &str = "format 1, network ";
const USUAL_RECORD_BYTES: usize = 512;
const CACHE_BYTES: usize = 64 << 20;
const WRITE_BUFFER_BYTES: usize = 16 << 20;

/// Why the store cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot open the idempotency keys in {}: {cause}", dir.display())]
pub(crate) struct StoreError {
    dir: PathBuf,
    cause: OpenError,
}

#[derive(Debug, thiserror::Error)]
enum OpenError {
    #[error("another gateway is using them; give each gateway its own --dir")]
    InUse,
    #[error("they belong to another network, {0}; use that network, or another --dir")]
    OtherNetwork(String),
    #[error("their format is unknown; use the version of Quipu that wrote them")]
    UnknownFormat,
    #[error("{0}. If you remove the directory, a repeated request can be executed again")]
    Database(#[from] rocksdb::Error),
    #[error("{0}. If you remove the directory, a repeated request can be executed again")]
    Unreadable(io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[derive(Debug)]
pub(super) struct Store {
    pub(super) database: Arc<Database>,
    pub(super) locks: Locks,
    retention: Duration,
    /// Whether the latest write has failed.
    is_failing: Arc<AtomicBool>,
    /// It is bounded by the number of requests, because each waits for this queue before it adds its reply.
    queue: mpsc::Sender<Put>,
    /// Fields are dropped in order, so the queue closes first, and the lock is released last.
    _writer: JoinOnDrop,
    _lock: File,
}

#[derive(Debug)]
struct JoinOnDrop(Option<JoinHandle<()>>);

impl Drop for JoinOnDrop {
    fn drop(&mut self) {
        let _panic = self.0.take().map(JoinHandle::join);
    }
}

impl Store {
    /// It must be called in the Tokio runtime of the requests.
    pub(super) fn open(dir: &Path, network: NetworkId, retention: Duration) -> Result<Self, StoreError> {
        Self::try_open(dir, network, retention).map_err(|cause| StoreError { dir: dir.to_owned(), cause })
    }

    fn try_open(dir: &Path, network: NetworkId, retention: Duration) -> Result<Self, OpenError> {
        // Anyone who can read a signed transaction can submit it.
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        // RocksDB has a lock too, but rotates the other process's log file before it finds that out.
        let lock = File::create(dir.join("gateway.lock"))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => OpenError::InUse,
            TryLockError::Error(error) => error.into(),
        })?;
        let database = Arc::new(Database::open(dir, options(retention))?);
        match database.with(|open| open.get(IDENTITY_KEY)).map_err(OpenError::Unreadable)? {
            Some(identity) => match String::from_utf8_lossy(&identity).strip_prefix(FORMAT) {
                Some(found) if found == network.to_string() => {}
                Some(found) => return Err(OpenError::OtherNetwork(found.escape_debug().to_string())),
                None => return Err(OpenError::UnknownFormat),
            },
            None => {
                File::open(dir.join(".."))?.sync_all()?;
                database.with(|open| open.put(IDENTITY_KEY, format!("{FORMAT}{network}")))?;
            }
        }
        let (queue, puts) = mpsc::channel();
        let locks = Locks::default();
        let is_failing = Arc::default();
        let group_commit = GroupCommit {
            database: Arc::clone(&database),
            locks: locks.clone(),
            is_failing: Arc::clone(&is_failing),
            runtime: Handle::current(),
        };
        let writer =
            std::thread::Builder::new().name("idempotency".to_owned()).spawn(move || group_commit.run(&puts))?;
        Ok(Self { database, locks, retention, is_failing, queue, _writer: JoinOnDrop(Some(writer)), _lock: lock })
    }

    pub(super) fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    pub(super) async fn get(&self, Key(key): Key) -> io::Result<Option<Record>> {
        // Most keys are new, which the cached Bloom filters show without blocking.
        let mut cached = ReadOptions::default();
        cached.set_read_tier(ReadTier::BlockCache);
        let value = match self.database.try_with(|open| open.get_opt(key, &cached)) {
            Some(value) => value,
            None => {
                let database = Arc::clone(&self.database);
                tokio::task::spawn_blocking(move || database.with(|open| open.get(key))).await??
            }
        };
        let record = value.as_deref().map(Record::decode).transpose().map_err(io::Error::other)?;
        Ok(record.filter(|record| !record.is_expired(self.retention)))
    }

    /// Returns once the record is durable. After an error, it may or may not be stored.
    pub(super) async fn put(&self, key: Key, record: &Record) -> io::Result<()> {
        let (synced, result) = oneshot::channel();
        let _stopped = self.queue.send(Put {
            key,
            value: codec::encode_sized(record, USUAL_RECORD_BYTES),
            synced: Some(synced),
            _lock: None,
        });
        result.await.map_err(io::Error::other)?.map_err(io::Error::other)
    }

    /// Queues a record that may be lost. `lock` is held until the write, so that its next holder reads the record.
    pub(super) fn put_later(&self, key: Key, record: &Record, lock: Lock) {
        let _stopped = self.queue.send(Put {
            key,
            value: codec::encode_sized(record, USUAL_RECORD_BYTES),
            synced: None,
            _lock: Some(lock),
        });
    }
}

fn options(retention: Duration) -> Options {
    // Indexes and filters are cached in small partitions, so memory does not grow with the number of keys.
    let mut tables = BlockBasedOptions::default();
    tables.set_block_cache(&Cache::new_lru_cache(CACHE_BYTES));
    tables.set_bloom_filter(10.0, false);
    tables.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    tables.set_partition_filters(true);
    tables.set_cache_index_and_filter_blocks(true);

    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&tables);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_write_buffer_size(WRITE_BUFFER_BYTES);
    options.set_memtable_whole_key_filtering(true);
    options.set_memtable_prefix_bloom_ratio(0.02);
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(2);
    // The default would silently forget every key after a damaged record.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_periodic_compaction_seconds(retention.as_secs().clamp(60, 24 * 3600));
    options.set_compaction_filter("retention", move |_, key: &[u8], value: &[u8]| {
        if key != IDENTITY_KEY && Record::decode(value).is_ok_and(|record| record.is_expired(retention)) {
            CompactionDecision::Remove
        } else {
            CompactionDecision::Keep
        }
    });
    options
}
