//! The RocksDB wrapper: opening, column family lookup, reads, atomic batch writes and error conversion.

mod blob_gc;
pub(crate) mod compactor;
pub(crate) mod cursor;
pub(crate) mod install;
mod merge_guard;
pub(crate) mod open_files;
pub(crate) mod options;
pub(crate) mod overlay;
pub(crate) mod scan;
pub(crate) mod snapshot;
mod space;
pub(crate) mod stats;
mod wal_stand_ins;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};

use parking_lot::RwLock;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BottommostLevelCompaction, ColumnFamily, CompactOptions, DB, ErrorKind, FlushOptions, LiveFile, ReadOptions,
    WriteBatch, WriteOptions,
};

use self::cursor::Cursor;
use self::options::StoreOptions;
use self::overlay::{BlockRecords, SharedOverlay};
use self::scan::{FamilyScan, ScanSource};
use super::error::{OpenError, StoreError, is_environmental};
use super::tasks::Tasks;
use crate::storage::store::schema::{Family, RUNS_FORMAT_VERSION, is_known_format, meta};

/// The subdirectory that holds the whole store while a snapshot is installed and the directory itself has none.
pub(crate) const INCOMING_DIR: &str = "arrival.complete";
/// With more level-0 tables than this, a log family (`headers`, `bodies` or `journal`) is scanned by point lookups
/// instead of an iterator.
pub(super) const MAX_ITERATED_TABLES: usize = 64;
/// The share of execution's reads that fill the block cache. See [`Database::scattered_read`].
const CACHE_ONE_READ_IN: u32 = 16;
/// 2^32 divided by the golden ratio. Unlike a plain counter, its multiples do not correlate with a periodic read
/// pattern.
const GOLDEN_STEP: u32 = 0x9e37_79b9;

/// How durable a write is when it returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Durability {
    /// Written to the WAL and fsynced: survives a power failure.
    Synced,
    /// Written to the WAL without fsync: survives a crash of the process.
    Logged,
    /// In memtables only, until the next atomic flush. The overlay is drained first.
    Derived,
}

/// An open database.
pub(crate) struct Database {
    db: Arc<DB>,
    dir: PathBuf,
    /// The directory for temporary files.
    work_dir: PathBuf,
    writable: bool,
    /// False if merges were off at first, for lack of disk space.
    opened_with_merges: bool,
    /// The free space, in bytes, that background work leaves alone until the store's owner sets another minimum.
    first_floor: u64,
    is_scratch: AtomicBool,
    /// The sequence that samples which of execution's reads fill the block cache.
    cache_sampler: AtomicU32,
    overlay: SharedOverlay,
    /// The size at which the overlay is drained, in bytes.
    overlay_capacity: usize,
    /// The bytes written to the WAL since the overlay was drained.
    logged_bytes: AtomicUsize,
    /// Writers share it, except in [`Self::write_apart`].
    write_gate: RwLock<()>,
    pub(super) tasks: Tasks,
}

/// How to open a database.
pub(super) enum OpenMode<'p> {
    /// Read-write, creating the database if it is missing.
    Create,
    /// Read-write.
    Write,
    /// Read-only. RocksDB's info log goes to the given directory.
    Read(&'p Path),
    /// Read-only, with only the flushed headers and bodies, while the store is in use.
    Tables {
        /// The directory for RocksDB's info log, and for stand-ins of the WAL files.
        scratch: &'p Path,
        /// Whether to bypass the page cache with direct I/O.
        direct: bool,
    },
}

impl OpenMode<'_> {
    const fn scratch(&self) -> Option<&Path> {
        match self {
            Self::Read(scratch) | Self::Tables { scratch, .. } => Some(scratch),
            Self::Create | Self::Write => None,
        }
    }
}

impl Database {
    /// Opens the database in `dir`.
    pub(super) fn open(dir: &Path, settings: &StoreOptions, mode: &OpenMode<'_>) -> Result<Self, OpenError> {
        Self::open_with_floor(dir, settings, mode, settings.default_floor())
    }

    /// Like [`Self::open`], but starts no merge that would leave less than `floor` bytes free.
    pub(super) fn open_with_floor(
        dir: &Path,
        settings: &StoreOptions,
        mode: &OpenMode<'_>,
        floor: u64,
    ) -> Result<Self, OpenError> {
        let create = matches!(mode, OpenMode::Create);
        let incoming = dir.join(INCOMING_DIR);
        let is_installing = !has_store(dir)? && has_store(&incoming)?;
        let dir = match mode {
            OpenMode::Read(_) if is_installing => &incoming,
            OpenMode::Create | OpenMode::Write if is_installing => {
                install::finish(dir).map_err(|error| StoreError::System {
                    what: "completing the installation of a snapshot",
                    error: format!("{}: {error}", dir.display()),
                })?;
                dir
            }
            _ => dir,
        };
        if !create && !has_store(dir)? {
            return Err(OpenError::NoStore { dir: dir.to_owned() });
        }
        let writable = matches!(mode, OpenMode::Create | OpenMode::Write);
        // RocksDB starts merges while it opens, before the guard can stop it.
        let opened_with_merges = !writable || merge_guard::all_tables_fit(dir, floor);
        let families = options::families(settings, opened_with_merges);
        let opened = match mode {
            OpenMode::Create | OpenMode::Write => {
                let mut database = options::database(settings, None);
                database.create_if_missing(create);
                database.create_missing_column_families(create);
                DB::open_cf_descriptors(&database, dir, families)
            }
            OpenMode::Read(scratch) => {
                let database = options::database(settings, Some(scratch));
                DB::open_cf_descriptors_read_only(&database, dir, families, false)
            }
            OpenMode::Tables { scratch, direct } => {
                let mut database = options::database(settings, Some(scratch));
                // A secondary instance would need no stand-ins. But it opens every blob file, and silently stays at an
                // old version once one is gone that is newer than the oldest live one.
                database.set_wal_dir(wal_stand_ins::create(dir, scratch)?);
                // A damaged table must show when a block is read from it, and not keep the others from being read.
                database.set_paranoid_checks(false);
                database.set_use_direct_reads(*direct);
                let names = [Family::Headers.name(), Family::Bodies.name()];
                let log_families = families.into_iter().filter(|family| names.contains(&family.name()));
                DB::open_cf_descriptors_read_only(&database, dir, log_families, false)
            }
        };
        let db = opened.map_err(|error| classify_open_error(dir, mode, &error))?;
        let tasks = Tasks::default();
        Ok(Self {
            db: Arc::new(db),
            dir: dir.to_owned(),
            work_dir: mode.scratch().unwrap_or(dir).to_owned(),
            is_scratch: AtomicBool::new(false),
            writable,
            opened_with_merges,
            first_floor: floor,
            cache_sampler: AtomicU32::new(0),
            overlay: SharedOverlay::new(tasks.clone()),
            overlay_capacity: options::overlay_capacity(settings),
            logged_bytes: AtomicUsize::new(0),
            write_gate: RwLock::default(),
            tasks,
        })
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) fn work_dir(&self) -> &Path {
        &self.work_dir
    }

    /// Marks the database as a verifier's. Its overlay is large, and is not written when the database is closed.
    pub(super) fn use_as_scratch(&self) {
        self.is_scratch.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_scratch(&self) -> bool {
        self.is_scratch.load(Ordering::Relaxed)
    }

    pub(super) fn is_writable(&self) -> bool {
        self.writable
    }

    /// The stored format version, if there is one.
    pub(super) fn format(&self) -> Result<Option<u32>, StoreError> {
        let bytes = self.get(Family::Meta, meta::FORMAT)?;
        Ok(bytes.map(|bytes| read_format(&bytes)))
    }

    /// The handle of a column family.
    pub(super) fn family(&self, family: Family) -> Result<&ColumnFamily, StoreError> {
        handle(&self.db, family)
    }

    /// An integer property of a column family, or 0 if RocksDB does not report it.
    pub(super) fn int_property(&self, family: Family, property: &str) -> Result<u64, StoreError> {
        let number = self.db.property_int_value_cf(self.family(family)?, property);
        Ok(number?.unwrap_or(0))
    }

    /// An integer property of the whole database, or 0 if RocksDB does not report it.
    pub(super) fn db_int_property(&self, property: &str) -> Result<u64, StoreError> {
        Ok(self.db.property_int_value(property)?.unwrap_or(0))
    }

    pub(super) fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        if let Some(value) = self.overlay.view().get(family, key) {
            return Ok(value);
        }
        self.db.get_cf(self.family(family)?, key).map_err(|error| read_error(family, error))
    }

    pub(super) fn contains(&self, family: Family, key: &[u8]) -> Result<bool, StoreError> {
        if let Some(value) = self.overlay.view().get(family, key) {
            return Ok(value.is_some());
        }
        let value = self.db.get_pinned_cf(self.family(family)?, key);
        Ok(value.map_err(|error| read_error(family, error))?.is_some())
    }

    /// Looks up `keys` in one multi-get, and maps each result with `decode`, in the order of `keys`.
    pub(super) fn get_many<K: AsRef<[u8]>, T>(
        &self,
        family: Family,
        keys: &[K],
        mut decode: impl FnMut(&K, Option<&[u8]>) -> Result<T, StoreError>,
    ) -> Result<Vec<T>, StoreError> {
        let in_overlay = self.overlay.view().get_many(family, keys);
        let others = keys.iter().zip(&in_overlay).filter(|(_, value)| value.is_none());
        let others = others.map(|(key, _)| key);
        let options = self.scattered_read(family);
        let stored = (self.db).batched_multi_get_cf_opt(self.family(family)?, others, false, &options);
        let mut stored = stored.into_iter();
        let results = keys.iter().zip(in_overlay).map(|(key, value)| match value {
            Some(value) => decode(key, value.as_deref()),
            None => {
                let value = stored.next().expect("there is a result for each key");
                let value = match value {
                    // That read ignored evictions.
                    Ok(Some(_)) if family == Family::Recent => self.db.get_pinned_cf(self.family(family)?, key),
                    value => value,
                };
                decode(key, value.map_err(|error| read_error(family, error))?.as_deref())
            }
        });
        results.collect()
    }

    /// Brings the overlay's index of a family up to date, which the next read would do otherwise.
    pub(super) fn index_overlay(&self, family: Family) {
        self.overlay.view().get_many::<&[u8]>(family, &[]);
    }

    /// A source for scanning what RocksDB has of a column family, without the overlay.
    pub(super) fn scan_source(&self, family: Family) -> Result<ScanSource<'_>, StoreError> {
        Ok(ScanSource { db: &self.db, family, handle: self.family(family)?, snapshot: None })
    }

    /// A cursor over any family as it is now. It needs only a bounded number of open files.
    pub(super) fn scan(&self, family: Family, options: ReadOptions) -> Result<Cursor<'_>, StoreError> {
        let source = self.scan_source(family)?;
        let (overlay, stored) = self.overlay.view_with(|| source.scan(MAX_ITERATED_TABLES, options));
        Ok(Cursor::new(stored, overlay, family))
    }

    /// [`Self::scan`] with [`bulk_read`].
    pub(super) fn iterate(&self, family: Family) -> Result<Cursor<'_>, StoreError> {
        self.scan(family, bulk_read())
    }

    /// Read options for execution's random reads.
    ///
    /// Most state that execution reads is overwritten at once, and caching it costs more than reading it. So only one
    /// read in [`CACHE_ONE_READ_IN`] fills the block cache. Index blocks and hot keys still get there soon (bimodal
    /// insertion: Qureshi et al., ISCA 2007).
    fn scattered_read(&self, family: Family) -> ReadOptions {
        let mut options = ReadOptions::default();
        #[expect(
            deprecated,
            reason = "otherwise a multi-get skips the Bloom filter of a memtable with a range deletion"
        )]
        options.set_ignore_range_deletions(family == Family::Recent);
        if family == Family::State {
            options.fill_cache(
                self.cache_sampler.fetch_add(GOLDEN_STEP, Ordering::Relaxed) < u32::MAX / CACHE_ONE_READ_IN,
            );
        }
        options
    }

    /// The live SST files of a column family.
    pub(super) fn tables(&self, family: Family) -> Result<Vec<LiveFile>, StoreError> {
        let mut tables = self.db.live_files()?;
        tables.retain(|table| table.column_family_name == family.name());
        Ok(tables)
    }

    /// Reads what a compaction of an inclusive key range would read, including overwritten and deleted records, to
    /// detect corruption. Stops early if `should_continue` returns false. Fails if the scan would open too many files.
    pub(super) fn check_tables(
        &self,
        family: Family,
        range: (&[u8], &[u8]),
        should_continue: impl Fn() -> bool,
    ) -> Result<(), StoreError> {
        let records = self.scan_with_deleted(family, [range.1, &[0]].concat())?;
        read_range(records, range, should_continue).map_err(|error| read_error(family, error))
    }

    /// A scan of the keys below `end` that ignores range deletions. Fails if it would open too many files.
    fn scan_with_deleted(&self, family: Family, end: Vec<u8>) -> Result<FamilyScan<'_>, StoreError> {
        let mut options = bulk_read();
        options.set_iterate_upper_bound(end);
        #[expect(deprecated, reason = "the only way to read the records that a range deletion covers")]
        options.set_ignore_range_deletions(true);
        let records = self.scan_source(family)?.scan(open_files::budget(), options);
        if records.uses_lookups() {
            return Err(StoreError::System {
                what: "checking tables before a compaction",
                error: format!("{} has too many tables for the limit on open files", family.name()),
            });
        }
        Ok(records)
    }

    /// [`Self::check_tables`] for the range of one table that overlaps no other. Point lookups are enough for it, and
    /// they take over if an iterator would open too many tables, or fails, possibly on a different table.
    pub(super) fn check_table(
        &self,
        family: Family,
        range: (&[u8], &[u8]),
        should_continue: impl Fn() -> bool,
    ) -> Result<(), StoreError> {
        let source = self.scan_source(family)?;
        if !source.needs_lookups(MAX_ITERATED_TABLES) && self.check_tables(family, range, &should_continue).is_ok() {
            return Ok(());
        }
        if !options::is_log(family) {
            return self.check_tables(family, range, should_continue);
        }
        read_range(FamilyScan::Lookups(source, Ok(None)), range, should_continue)
            .map_err(|error| read_error(family, error))
    }

    /// Compacts the key range from `first` to `end`, which frees the space of deleted records.
    pub(super) fn compact(&self, family: Family, first: &[u8], end: &[u8]) -> Result<(), StoreError> {
        self.db.compact_range_cf(self.family(family)?, Some(first), Some(end));
        Ok(())
    }

    /// Like [`Self::compact`], but also merges the tables that are in the last level already.
    pub(super) fn rewrite(&self, family: Family, first: &[u8], last: &[u8]) -> Result<(), StoreError> {
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
        self.db.compact_range_cf_opt(self.family(family)?, Some(first), Some(last), &options);
        Ok(())
    }

    /// Cancels running compactions and prevents new ones. RocksDB flushes the memtables first.
    pub(super) fn cancel_compactions(&self) {
        self.drain_before_closing();
        self.db.cancel_all_background_work(true);
    }

    /// Writes the derived records of a block atomically, to the overlay.
    pub(super) fn write_block(&self, records: &BlockRecords) -> Result<(), StoreError> {
        if !self.writable {
            return Err(StoreError::ReadOnly);
        }
        let bytes = self.overlay.append(records);
        let capacity = if self.is_scratch() { options::SCRATCH_OVERLAY } else { self.overlay_capacity };
        // Large blocks can have few records. Counting the log too bounds what a crash makes the node execute again.
        if bytes.max(self.logged_bytes.load(Ordering::Relaxed)) < capacity {
            return Ok(());
        }
        self.logged_bytes.store(0, Ordering::Relaxed);
        self.overlay.start_drain(&self.db)
    }

    /// Moves the records of the overlay to the memtables.
    pub(super) fn drain(&self) -> Result<(), StoreError> {
        self.logged_bytes.store(0, Ordering::Relaxed);
        self.overlay.drain(&self.db)
    }

    /// RocksDB flushes its memtables when it stops, so this saves the next start a replay.
    fn drain_before_closing(&self) {
        // On a full disk, a write would block until space is freed.
        if !self.is_scratch() && self.db_int_property("rocksdb.is-write-stopped") == Ok(0) {
            let _replayed_from_the_log = self.drain();
        }
    }

    /// Writes a batch atomically.
    pub(super) fn write(&self, batch: WriteBatch, durability: Durability) -> Result<(), StoreError> {
        if durability == Durability::Derived {
            self.drain()?;
        } else {
            self.logged_bytes.fetch_add(batch.size_in_bytes(), Ordering::Relaxed);
        }
        self.write_batch(batch, durability)
    }

    /// Like [`Self::write`], without a drain. The batch must have no key that execution writes.
    pub(super) fn write_batch(&self, batch: WriteBatch, durability: Durability) -> Result<(), StoreError> {
        if !self.writable {
            return Err(StoreError::ReadOnly);
        }
        let mut options = WriteOptions::default();
        options.set_sync(durability == Durability::Synced);
        options.disable_wal(durability == Durability::Derived);
        let _shared = self.write_gate.read();
        Ok(self.db.write_opt(batch, &options)?)
    }

    /// Flushes the overlay and the memtables of all column families.
    pub(super) fn flush(&self) -> Result<(), StoreError> {
        self.drain()?;
        let families: Result<Vec<&ColumnFamily>, StoreError> =
            Family::ALL.into_iter().map(|family| self.family(family)).collect();
        Ok(self.db.flush_cfs_opt(&families?, &FlushOptions::default())?)
    }

    /// Creates a checkpoint in `dir`, which must not exist. Tables are hard-linked if it is on the same file system.
    ///
    /// All memtables are flushed first, which brings in the derived records that bypass the WAL. With `atomic_flush`
    /// they are all at one height. The checkpoint's log may extend beyond that height.
    pub(super) fn checkpoint(&self, dir: &Path) -> Result<(), StoreError> {
        self.drain()?;
        Ok(Checkpoint::new(&self.db)?.create_checkpoint(dir)?)
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.drain_before_closing();
        // A drain in progress holds the database open. Cancelling ends a write stall in which it may be waiting.
        self.db.cancel_all_background_work(false);
        let _replayed_from_the_log = self.overlay.wait();
    }
}

fn handle(db: &DB, family: Family) -> Result<&ColumnFamily, StoreError> {
    db.cf_handle(family.name())
        .ok_or_else(|| StoreError::Database(format!("the column family {} is missing", family.name())))
}

/// Converts a read error. The message names the column family, because the remedy depends on it.
pub(super) fn read_error(family: Family, error: rocksdb::Error) -> StoreError {
    let is_io = error.kind() == ErrorKind::IOError || is_environmental(error.as_ref());
    let text = format!("reading {}: {}", family.name(), error.into_string());
    if is_io { StoreError::Disk(text) } else { StoreError::Database(text) }
}

/// Whether `dir` holds a database. Fails if that cannot be determined, for example for lack of permission.
fn has_store(dir: &Path) -> Result<bool, StoreError> {
    let current = dir.join("CURRENT");
    match current.metadata() {
        Ok(metadata) => Ok(metadata.is_file()),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(false),
        Err(error) => {
            Err(StoreError::System { what: "looking for the store", error: format!("{}: {error}", current.display()) })
        }
    }
}

fn read_range(
    mut records: FamilyScan<'_>,
    (first, last): (&[u8], &[u8]),
    should_continue: impl Fn() -> bool,
) -> Result<(), rocksdb::Error> {
    records.seek(first);
    while records.key().is_some_and(|key| key < last) && should_continue() {
        records.next();
    }
    records.status()
}

/// Read options for long scans: verify checksums and do not fill the block cache.
pub(super) fn bulk_read() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_verify_checksums(true);
    options
}

fn read_format(bytes: &[u8]) -> u32 {
    bytes.try_into().map_or(u32::MAX, u32::from_be_bytes)
}

/// Classifies a failure to open: locked, another format version (which may have other column families), corruption, or
/// any other RocksDB error.
fn classify_open_error(dir: &Path, mode: &OpenMode<'_>, error: &rocksdb::Error) -> OpenError {
    let text = error.as_ref();
    let is_locked = text.contains("While lock file") && !text.contains("No locks available");
    if is_locked || text.contains("lock hold by current process") {
        return OpenError::InUse { dir: dir.to_owned() };
    }
    // The search for another format would read the whole WAL.
    if is_environmental(text) || matches!(mode, OpenMode::Tables { .. }) {
        return OpenError::Store(StoreError::Database(text.to_owned()));
    }
    let names = [Family::Meta.name()];
    let db_options = options::database(&StoreOptions::default(), mode.scratch());
    let found = DB::open_cf_for_read_only(&db_options, dir, names, false)
        .ok()
        .and_then(|db| {
            let handle = db.cf_handle(Family::Meta.name())?;
            db.get_cf(handle, meta::FORMAT).ok().flatten()
        })
        .map(|bytes| read_format(&bytes));
    match found {
        Some(found) if !is_known_format(found) => {
            OpenError::Format { dir: dir.to_owned(), found, known: RUNS_FORMAT_VERSION }
        }
        _ if error.kind() == ErrorKind::Corruption => OpenError::Damaged { dir: dir.to_owned(), text: text.to_owned() },
        _ => OpenError::Store(StoreError::Database(text.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compacts three tables of one family, and returns the number of tables left.
    fn tables_after_a_merge(before: impl FnOnce(&Database)) -> u64 {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(dir.path(), &StoreOptions::default(), &OpenMode::Create).unwrap();
        for value in [b"1", b"2", b"3"] {
            let mut batch = WriteBatch::default();
            batch.put_cf(database.family(Family::State).unwrap(), b"key", value);
            database.write(batch, Durability::Derived).unwrap();
            database.flush().unwrap();
        }
        before(&database);
        database.compact(Family::State, b"a", b"z").unwrap();
        let level = |level| database.int_property(Family::State, &format!("rocksdb.num-files-at-level{level}"));
        (0..7).map(|number| level(number).unwrap()).sum()
    }

    #[test]
    fn a_look_into_a_table_whose_filter_and_index_outgrow_the_cache_reads_little() {
        for family in [Family::State, Family::Transactions] {
            let dir = tempfile::tempdir().unwrap();
            let settings = StoreOptions { block_cache: 16 * 1024, ..StoreOptions::default() };
            let database = Database::open(dir.path(), &settings, &OpenMode::Create).unwrap();
            let mut batch = WriteBatch::default();
            for key in (0..400_000_u64).step_by(2) {
                batch.put_cf(database.family(family).unwrap(), key.to_be_bytes(), [7; 100]);
            }
            database.write(batch, Durability::Derived).unwrap();
            database.compact(family, &[0], &[1]).unwrap();

            rocksdb::perf::set_perf_stats(rocksdb::PerfStatsLevel::EnableCount);
            let mut counters = rocksdb::PerfContext::default();
            for key in (0..400_000_u64).step_by(40_001) {
                counters.reset();
                assert_eq!(database.contains(family, &key.to_be_bytes()).unwrap(), key % 2 == 0);
                let read = counters.metric(rocksdb::PerfMetric::BlockReadByte);
                // A filter that is in memory answers for a missing key.
                let least = u64::from(key % 2 == 0 || family != Family::State);
                assert!((least..20_000).contains(&read), "{read} bytes for key {key}");
            }
        }
    }

    #[test]
    fn the_cache_keeps_frequently_read_data_and_seldom_data_read_once() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(dir.path(), &StoreOptions::default(), &OpenMode::Create).unwrap();
        let mut batch = WriteBatch::default();
        for key in 0..10_000_u32 {
            batch.put_cf(database.family(Family::State).unwrap(), key.to_be_bytes(), [7; 100]);
        }
        database.write(batch, Durability::Derived).unwrap();
        database.flush().unwrap();

        rocksdb::perf::set_perf_stats(rocksdb::PerfStatsLevel::EnableCount);
        let mut counters = rocksdb::PerfContext::default();
        let mut misses_of_a_hundred = || {
            counters.reset();
            for key in (0..10_000_u32).step_by(100) {
                database.get_many(Family::State, &[key.to_be_bytes()], |_, _| Ok(())).unwrap();
            }
            counters.metric(rocksdb::PerfMetric::BlockReadCount)
        };
        let misses: [u64; 100] = std::array::from_fn(|_| misses_of_a_hundred());
        assert!(matches!(misses, [(100..), (90..), .., 0]), "{misses:?}");
    }

    #[test]
    fn after_their_end_no_merge_begins() {
        assert_eq!(tables_after_a_merge(|_| ()), 1);
        assert_eq!(tables_after_a_merge(Database::cancel_compactions), 3);
    }
}
