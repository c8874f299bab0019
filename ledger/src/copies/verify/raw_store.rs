//! Read-only access to the copy under audit, which tolerates corruption so that a finding can say where it is.
//!
//! Nothing is written into the copy (RocksDB's info log goes to the scratch directory), and corruption never causes a
//! panic. If an iterator fails, point lookups find the first unreadable key. A read that fails because of the
//! environment is remembered, and invalidates the report ([`RawStore::check_environment`]).

use std::cmp::Ordering;
use std::fmt;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use rocksdb::{ColumnFamily, DB, DBRecoveryMode, Options, ReadOptions};

use super::report::{AuditFinding, FindingKind, FindingLocation, VerifyError};
use crate::storage::store::db::{INCOMING_DIR, open_files};
use crate::storage::store::journal::runs;
use crate::storage::store::schema::{Family, RUNS_FORMAT_VERSION, has_runs, is_known_format, meta};
use crate::storage::store::{FamilyScan, RawRecord, ScanSource, StoreError, is_environmental};

/// The size limit of `CURRENT`, which holds one file name and which RocksDB reads into memory in full.
const MAX_CURRENT_BYTES: u64 = 256;

/// A copy's database, opened read-only.
pub(super) struct RawStore {
    db: DB,
    /// The version of the store's format.
    pub(super) format: u32,
    /// The directory for temporary files.
    pub(super) scratch: PathBuf,
    /// RocksDB's error, if the copy could only be opened by ignoring corruption.
    pub(super) open_error: Option<String>,
    /// The first error that was caused by the environment.
    environment_error: OnceLock<String>,
}

/// Why a copy could not be opened.
pub(crate) enum RawOpenError {
    /// Verification cannot run. This says nothing about the copy's validity.
    Error(VerifyError),
    /// The copy is too corrupt to read.
    Corrupt(AuditFinding),
}

fn unreadable_format(reason: &str) -> RawOpenError {
    RawOpenError::Corrupt(FindingKind::DamagedDatabase.at_key("meta/format", format!("the record {reason}")))
}

fn unreadable(reason: &str) -> RawOpenError {
    RawOpenError::Corrupt(
        FindingKind::DamagedDatabase.at(FindingLocation::Copy, format!("the database cannot be opened: {reason}")),
    )
}

/// Classifies an error of opening the database in `dir`.
fn classify_open_failure(dir: &Path, message: &str) -> RawOpenError {
    if is_environmental(message) {
        return environment_error(dir.to_owned(), message);
    }
    unreadable(message)
}

/// Why a record could not be read.
#[derive(Clone, Debug)]
pub(super) enum RecordReadError {
    /// RocksDB returned this error.
    Database(String),
    /// There is an unexpected record with this key.
    UnexpectedKey(Vec<u8>),
}

impl fmt::Display for RecordReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Database(text) => f.write_str(text),
            Self::UnexpectedKey(key) => write!(f, "there is an unexpected key {}", key.escape_ascii()),
        }
    }
}

impl From<RecordReadError> for StoreError {
    fn from(error: RecordReadError) -> Self {
        Self::Database(error.to_string())
    }
}

impl From<VerifyError> for RawOpenError {
    fn from(error: VerifyError) -> Self {
        Self::Error(error)
    }
}

impl RawStore {
    /// Opens the copy in `dir`, which is a node's directory or its data directory.
    pub(super) fn open(dir: &Path, scratch: &Path) -> Result<Self, RawOpenError> {
        let dir = find_database(dir)?;
        let copy = Self::open_data(&dir, scratch)?;
        let format = copy.get(Family::Meta, meta::FORMAT);
        copy.check_environment()?;
        let format = format.map_err(|error| unreadable_format(&format!("cannot be read: {error}")))?;
        let found = format.as_deref().and_then(|bytes| bytes.try_into().ok()).map(u32::from_be_bytes);
        match found {
            Some(found) if is_known_format(found) => Ok(Self { format: found, ..copy }),
            Some(found) => Err(RawOpenError::Error(VerifyError::Format { dir, found, known: RUNS_FORMAT_VERSION })),
            None => Err(unreadable_format("is missing or damaged")),
        }
    }

    fn open_data(dir: &Path, scratch: &Path) -> Result<Self, RawOpenError> {
        let mut strict = options(scratch);
        // Detect missing or truncated WAL files.
        strict.set_track_and_verify_wals_in_manifest(true);
        let families = DB::list_cf(&strict, dir).map_err(|error| classify_open_failure(dir, error.as_ref()))?;
        for family in Family::ALL {
            if !families.iter().any(|name| name == family.name()) {
                return Err(unreadable(&format!("the column family {} is missing", family.name())));
            }
        }
        if let Some(stray) = families.iter().find(|name| !is_known_family(name)) {
            return Err(unreadable(&format!("there is an unexpected column family {stray}")));
        }
        let error = match DB::open_cf_for_read_only(&strict, dir, &families, false) {
            Ok(db) => return Ok(Self::new(db, scratch, None)),
            Err(error) => error.into_string(),
        };
        // Only corruption inside tables and WAL files may be ignored. If the files that list them are corrupt, RocksDB
        // would open some other state of the database, or nothing.
        if is_environmental(&error) || !is_about_contents(&error) {
            return Err(classify_open_failure(dir, &error));
        }
        // Corrupt tables then fail only when they are read, and a corrupt WAL ends at its last readable record.
        let mut tolerant = options(scratch);
        // Must stay on: RocksDB dereferences a null pointer if a read-only open has to drop the WALs tracked in the
        // MANIFEST.
        tolerant.set_track_and_verify_wals_in_manifest(true);
        tolerant.set_paranoid_checks(false);
        tolerant.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        match DB::open_cf_for_read_only(&tolerant, dir, &families, false) {
            Ok(db) => Ok(Self::new(db, scratch, Some(error))),
            Err(_) => Err(unreadable(&error)),
        }
    }

    fn new(db: DB, scratch: &Path, open_error: Option<String>) -> Self {
        Self { db, format: 0, scratch: scratch.to_owned(), open_error, environment_error: OnceLock::new() }
    }

    /// Fails if a read has failed for a reason outside the copy. Findings about the copy are then meaningless.
    pub(super) fn check_environment(&self) -> Result<(), VerifyError> {
        self.environment_error.get().map_or(Ok(()), |reason| {
            Err(VerifyError::Forbidden { path: self.db.path().to_owned(), reason: reason.clone() })
        })
    }

    /// Every read error must pass through here.
    fn on_read_error(&self, error: rocksdb::Error) -> RecordReadError {
        let message = error.into_string();
        if is_environmental(&message) {
            self.environment_error.get_or_init(|| message.clone());
        }
        RecordReadError::Database(message)
    }

    /// A note for the report on what stays unchecked, if any column family has to be read by point lookups.
    pub(super) fn unchecked(&self) -> Option<String> {
        let needs_lookups =
            |family| self.source(family).is_ok_and(|source| source.needs_lookups(max_iterated_tables()));
        Family::ALL.into_iter().any(needs_lookups).then(|| {
            "stray keys between the records of blocks and of the state journal: listing them needs more open files \
             than `ulimit -n` allows, until a node has compacted this store. Every record of the chain was read"
                .to_owned()
        })
    }

    fn source(&self, family: Family) -> Result<ScanSource<'_>, RecordReadError> {
        Ok(ScanSource { db: &self.db, family, handle: self.family(family)?, snapshot: None })
    }

    /// The error from opening, if it may hide the end of the chain. Table corruption is excluded: it shows when the
    /// table is read.
    pub(super) fn wal_corruption(&self) -> Option<&str> {
        let is_about_table = |text: &&str| [".sst", ".blob"].iter().any(|suffix| text.contains(suffix));
        self.open_error.as_deref().filter(|text| !is_about_table(text))
    }

    fn family(&self, family: Family) -> Result<&ColumnFamily, RecordReadError> {
        let missing = || RecordReadError::Database(format!("the column family {} is missing", family.name()));
        self.db.cf_handle(family.name()).ok_or_else(missing)
    }

    pub(super) fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, RecordReadError> {
        let found = self.db.get_cf_opt(self.family(family)?, key, &checksummed_read());
        found.map_err(|error| self.on_read_error(error))
    }

    /// A cursor over all records of a column family, in key order.
    pub(super) fn cursor(&self, family: Family) -> Result<RawCursor<'_>, RecordReadError> {
        let mut iterator = self.source(family)?.scan(max_iterated_tables(), checksummed_read());
        iterator.seek([]);
        Ok(RawCursor { copy: self, family, iterator })
    }

    /// Whether a record of `family` can hold several journal entries.
    pub(super) fn has_runs(&self, family: Family) -> bool {
        family == Family::Journal && has_runs(self.format)
    }

    /// All records of a column family in key order, with one for each journal entry. An error may repeat forever.
    pub(super) fn records(&self, family: Family) -> Box<dyn Iterator<Item = Result<RawRecord, RecordReadError>> + '_> {
        match self.cursor(family) {
            Ok(cursor) if self.has_runs(family) => Box::new(runs::split(cursor.records())),
            Ok(cursor) => Box::new(cursor.records()),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    /// The last key of a column family, if it can be read.
    pub(super) fn last_key(&self, family: Family) -> Option<Vec<u8>> {
        let mut iterator = self.source(family).ok()?.scan(max_iterated_tables(), checksummed_read());
        iterator.seek_to_last();
        iterator.status().map_err(|error| self.on_read_error(error)).ok()?;
        iterator.key().map(<[u8]>::to_vec)
    }
}

/// A key and its value.
type Item<'i> = (&'i [u8], &'i [u8]);

/// Reads a family from its first key to its last.
pub(super) struct RawCursor<'c> {
    copy: &'c RawStore,
    family: Family,
    iterator: FamilyScan<'c>,
}

impl RawCursor<'_> {
    /// Returns the value of `key` and advances past it. Keys must be requested in ascending order. A record that would
    /// be skipped is reported as [`RecordReadError::UnexpectedKey`].
    pub(super) fn take(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, RecordReadError> {
        if let Some((found, value)) = self.iterator.item() {
            return match found.cmp(key) {
                Ordering::Less => Err(RecordReadError::UnexpectedKey(found.to_vec())),
                Ordering::Greater => self.get_skipped(key),
                Ordering::Equal => {
                    let value = value.to_vec();
                    self.iterator.next();
                    Ok(Some(value))
                }
            };
        }
        if self.item().is_ok() {
            return self.get_skipped(key);
        }
        let value = self.copy.get(self.family, key)?;
        self.iterator.seek([key, &[0]].concat());
        Ok(value)
    }

    /// Returns the value of a key that sorts before the cursor. An iterator skips nothing, so the key is absent, but a
    /// scan by point lookups can miss a record whose two neighbours are missing.
    fn get_skipped(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RecordReadError> {
        if self.iterator.uses_lookups() {
            return self.copy.get(self.family, key);
        }
        Ok(None)
    }

    /// The current record, or `None` at the end.
    pub(super) fn item(&self) -> Result<Option<Item<'_>>, RecordReadError> {
        match (self.iterator.item(), self.iterator.status()) {
            (Some(item), _) => Ok(Some(item)),
            (None, Ok(())) => Ok(None),
            (None, Err(error)) => Err(self.copy.on_read_error(error)),
        }
    }

    /// Iterates over the remaining records. After an error, the iterator repeats that error forever.
    fn records(mut self) -> impl Iterator<Item = Result<RawRecord, RecordReadError>> {
        std::iter::from_fn(move || {
            let record = self.item().transpose()?.map(|(key, value)| (key.into(), value.into()));
            self.advance();
            Some(record)
        })
    }

    pub(super) fn advance(&mut self) {
        self.iterator.next();
    }
}

/// Whether an error from opening concerns the contents of a table or WAL file, and not the metadata that lists them.
fn is_about_contents(error: &str) -> bool {
    let metadata_markers = ["MANIFEST", "CURRENT", "VersionEdit", "Missing WAL", "Size mismatch: WAL", "WAL number"];
    !metadata_markers.iter().any(|word| error.contains(word))
}

fn is_known_family(name: &str) -> bool {
    name == "default" || Family::ALL.iter().any(|family| family.name() == name)
}

/// Up to three log families are iterated at once, while the replay's databases are open too.
fn max_iterated_tables() -> usize {
    open_files::budget() / 2
}

fn checksummed_read() -> ReadOptions {
    let mut read_options = ReadOptions::default();
    read_options.set_verify_checksums(true);
    read_options.fill_cache(false);
    read_options
}

fn options(scratch: &Path) -> Options {
    let mut options = Options::default();
    options.set_db_log_dir(scratch);
    // Open tables lazily, so that a corrupt one does not hide the valid ones.
    open_files::limit(&mut options, 512);
    // A torn write at the end of the WAL is not corruption, because it was never acknowledged.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options
}

/// Finds a copy's database directory, and checks that no node is using it.
pub(crate) fn find_database(dir: &Path) -> Result<PathBuf, RawOpenError> {
    let dir = locate(dir)?;
    check_not_in_use(&dir)?;
    Ok(dir)
}

/// Whether `dir` holds a store where verification looks for one, even if that store is damaged.
#[must_use]
pub fn has_store(dir: &Path) -> bool {
    matches!(locate(dir), Ok(_) | Err(RawOpenError::Corrupt(_)))
}

/// Finds the database in `dir` itself or in its `data`, `store` or `data/store` subdirectory, or where an
/// interrupted installation of a snapshot has left it. A file that cannot be opened is an error,
/// not a finding, because it says nothing about the copy.
fn locate(dir: &Path) -> Result<PathBuf, RawOpenError> {
    let candidates = [
        dir.to_owned(),
        dir.join("data"),
        dir.join("store"),
        dir.join("data").join("store"),
        dir.join(INCOMING_DIR),
        dir.join("data").join(INCOMING_DIR),
    ];
    let mut incomplete_store = None;
    for candidate in candidates {
        let names = match names(&candidate) {
            Ok(names) => names,
            Err(error) if is_absent(&error) => continue,
            Err(error) => return Err(environment_error(candidate, error)),
        };
        if names.iter().any(|name| name == "CURRENT") {
            reject_special_files(&candidate)?;
            for file in names.iter().map(|name| candidate.join(name)) {
                match File::open(&file) {
                    Err(error) if !is_absent(&error) => return Err(environment_error(file, error)),
                    _ => {}
                }
            }
            return Ok(candidate);
        }
        if incomplete_store.is_none() && names.iter().any(|name| is_store_file(name)) {
            incomplete_store = Some(candidate);
        }
    }
    Err(match incomplete_store {
        Some(candidate) => unreadable(&format!("there is no file CURRENT in {}", candidate.display())),
        None => VerifyError::NoStore { dir: dir.to_owned() }.into(),
    })
}

/// Names of the regular files in a directory.
fn names(dir: &Path) -> std::io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        match entry.path().metadata() {
            Ok(metadata) if metadata.is_file() => names.push(entry.file_name().to_string_lossy().into_owned()),
            // A dangling symlink is not part of the store. Any other error could hide a file that is.
            Err(error) if !is_absent(&error) && !entry.file_type()?.is_symlink() => return Err(error),
            _ => {}
        }
    }
    Ok(names)
}

fn is_absent(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Rejects files that would make RocksDB hang or exhaust memory: pipes, devices and an oversized `CURRENT`. The copy is
/// untrusted.
fn reject_special_files(dir: &Path) -> Result<(), RawOpenError> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    for path in entries.map(|entry| entry.path()) {
        let name = path.file_name().unwrap_or_default().display();
        match std::fs::metadata(&path) {
            Ok(metadata) if !metadata.is_file() && !metadata.is_dir() => {
                return Err(unreadable(&format!("{name} is a pipe or a device, not a regular file")));
            }
            Ok(metadata) if path.ends_with("CURRENT") && metadata.len() > MAX_CURRENT_BYTES => {
                return Err(unreadable("CURRENT is too long to be the name of a file"));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Whether this file name indicates a store or a node's data directory.
fn is_store_file(name: &str) -> bool {
    name.starts_with("MANIFEST-") || name.ends_with(".sst") || name == "incarnation.toml"
}

fn environment_error(path: PathBuf, error: impl fmt::Display) -> RawOpenError {
    RawOpenError::Error(VerifyError::Forbidden { path, reason: error.to_string() })
}

/// Fails if a running node holds the lock on `LOCK`. Trying a shared lock detects that without writing anything.
fn check_not_in_use(dir: &Path) -> Result<(), VerifyError> {
    use rustix::fs::{FlockOperation, fcntl_lock};
    let Ok(lock) = File::open(dir.join("LOCK")) else {
        return Ok(());
    };
    match fcntl_lock(&lock, FlockOperation::NonBlockingLockShared) {
        Err(error) if error == rustix::io::Errno::AGAIN || error == rustix::io::Errno::ACCESS => {
            Err(VerifyError::InUse { dir: dir.to_owned() })
        }
        _ => Ok(()),
    }
}
