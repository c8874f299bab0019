//! Uncached reads of the log's SST files, for the scrubber. Reading through the store's caches would hide disk
//! corruption until the next restart.
//!
//! The reader never writes to the store. It sees the tables that existed when it was opened, and reopens if a
//! compaction has removed one of them, and after [`MAX_AGE`]. Blocks that were not flushed by then are reported as
//! [`OnDisk::NotYet`].

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;

use super::check_header;
use super::repair::block_read_error;
use crate::chain::block::Block;
use crate::storage::store::Store;
use crate::storage::store::db::options::StoreOptions;
use crate::storage::store::db::{Database, OpenMode};
use crate::storage::store::error::{OpenError, StoreError, is_missing_file};
use crate::storage::store::schema::{Family, height_key};

/// The size of the block cache, in bytes. It is small because each block is read once.
const CACHE_BYTES: usize = 1024 * 1024;
/// Blocks are read in order, so few tables need to be open.
const OPEN_FILES: i32 = 32;
/// The maximum number of times that one read reopens the database because a compaction removed a table.
const MAX_REOPENS: usize = 4;
/// How long the reader keeps its files open. A deleted file keeps its disk space until then.
const MAX_AGE: Duration = Duration::from_secs(30);

/// A reader of the flushed headers and bodies that bypasses the store's caches.
pub struct UncachedReader {
    /// The database, and when to open it again.
    database: Mutex<(Database, Instant)>,
    scratch: PathBuf,
}

/// The result of checking a block on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnDisk {
    /// The block is intact, and has this many bytes.
    Sound(u64),
    /// The block is only in the memtable and the WAL so far. The tables have nothing at its height, or a replaced
    /// block.
    NotYet,
}

impl Store {
    /// Opens a reader of the SST files that exist now; it does not see unflushed writes. It keeps temporary files in
    /// `scratch`, which must exist and must not hold a database.
    ///
    /// # Errors
    /// If the tables cannot be opened.
    pub fn tables(&self, scratch: &Path) -> Result<UncachedReader, OpenError> {
        Ok(UncachedReader { database: Mutex::new((open(self.dir(), scratch)?, expiry())), scratch: scratch.to_owned() })
    }
}

impl UncachedReader {
    /// Reads the block at `height` from disk and checks its integrity. `hash` identifies the expected block.
    ///
    /// # Errors
    /// [`StoreError::DamagedBlock`] if the stored block is corrupt or unreadable.
    pub fn check_block(&self, height: Height, hash: Hash) -> Result<OnDisk, StoreError> {
        let read = |family| self.get(family, height).map_err(|error| block_read_error(height, error));
        let Some(header) = read(Family::Headers)? else {
            return Ok(OnDisk::NotYet);
        };
        let (record, _) = check_header(height, &header)?;
        let Some(body) = read(Family::Bodies)?.filter(|_| record.hash == hash) else {
            return Ok(OnDisk::NotYet);
        };
        let block = Block::from_parts(record.header, record.signature, body);
        let block = block.map_err(|error| StoreError::DamagedBlock { height, damage: error.into() })?;
        Ok(OnDisk::Sound(u64::try_from(block.size()).unwrap_or(u64::MAX)))
    }

    fn get(&self, family: Family, height: Height) -> Result<Option<Vec<u8>>, StoreError> {
        let (database, expires) = &mut *self.database.lock();
        if *expires <= Instant::now() {
            match open(database.dir(), &self.scratch) {
                Ok(reopened) => *database = reopened,
                // The tables that are open can still be checked.
                Err(error) => tracing::warn!(%error, "cannot open the newest tables for uncached reads"),
            }
            // Opening a large store takes long. That must not count, or every read would open it again.
            *expires = expiry();
        }
        for _ in 0..MAX_REOPENS {
            match database.get(family, &height_key(height)) {
                Err(error) if error.message().is_some_and(is_missing_file) => {}
                read => return read,
            }
            *database = open(database.dir(), &self.scratch).map_err(|error| StoreError::System {
                what: "opening the tables again after a compaction",
                error: error.to_string(),
            })?;
        }
        database.get(family, &height_key(height))
    }
}

fn expiry() -> Instant {
    let now = Instant::now();
    now.checked_add(MAX_AGE).unwrap_or(now)
}

fn open(dir: &Path, scratch: &Path) -> Result<Database, OpenError> {
    let options = StoreOptions { block_cache: CACHE_BYTES, max_open_files: OPEN_FILES, ..StoreOptions::default() };
    let open = |direct| Database::open(dir, &options, &OpenMode::Tables { scratch, direct });
    // Bypass the page cache too, if the file system supports direct I/O.
    let attempt = || open(true).or_else(|_| open(false));
    let mut opened = attempt();
    for _ in 0..MAX_REOPENS {
        // A flush or a compaction can delete a file, or close a WAL file, in the middle of an attempt.
        if opened.is_err() {
            opened = attempt();
        }
    }
    opened
}

#[cfg(test)]
mod tests {
    use quipu_testkit::files::{edit, with_extension};
    use rocksdb::WriteBatch;

    use super::*;
    use crate::storage::store::db::Durability;

    struct Bodies {
        database: Database,
        scratch: tempfile::TempDir,
        dir: tempfile::TempDir,
    }

    impl Bodies {
        /// Each body is in a blob file of its own. The WAL files are closed, and stay because another family needs them.
        fn new(count: u64) -> Self {
            let dir = tempfile::tempdir().unwrap();
            let database = Database::open(dir.path(), &StoreOptions::default(), &OpenMode::Create).unwrap();
            let mut batch = WriteBatch::default();
            batch.put_cf(database.family(Family::Meta).unwrap(), b"unflushed", b"");
            database.write(batch, Durability::Synced).unwrap();
            let bodies = Self { database, scratch: tempfile::tempdir().unwrap(), dir };
            (1..=count).for_each(|height| bodies.put(height));
            bodies
        }

        fn put(&self, height: u64) {
            let mut batch = WriteBatch::default();
            batch.put_cf(self.database.family(Family::Bodies).unwrap(), height_key(Height(height)), [7; 5000]);
            self.database.write_apart(batch).unwrap();
        }

        fn prune(&self, height: u64) {
            let key = height_key(Height(height));
            let mut batch = WriteBatch::default();
            batch.delete_cf(self.database.family(Family::Bodies).unwrap(), key);
            self.database.write_apart(batch).unwrap();
            self.database.rewrite(Family::Bodies, &key, &key).unwrap();
        }

        fn reader(&self) -> UncachedReader {
            let database = Mutex::new((open(self.dir.path(), self.scratch.path()).unwrap(), expiry()));
            UncachedReader { database, scratch: self.scratch.path().to_owned() }
        }
    }

    fn has_body(reader: &UncachedReader, height: u64) -> bool {
        reader.get(Family::Bodies, Height(height)).unwrap().is_some()
    }

    #[test]
    fn the_reader_lets_go_of_the_files_of_pruned_bodies() {
        let bodies = Bodies::new(1);
        let reader = bodies.reader();
        assert!(has_body(&reader, 1));
        bodies.prune(1);
        reader.database.lock().1 = Instant::now();
        assert!(!has_body(&reader, 1));
    }

    /// Regression: the reader stayed at the version before the pruned file, so the scrubber read through the caches.
    #[test]
    fn the_reader_sees_new_bodies_after_pruning_has_passed_a_large_membership_block() {
        let bodies = Bodies::new(3);
        bodies.prune(2);
        bodies.put(4);
        assert_eq!(with_extension(bodies.dir.path(), "blob").len(), 3);
        let reader = bodies.reader();
        assert_eq!([1, 2, 3, 4].map(|height| has_body(&reader, height)), [true, false, true, true]);
    }

    #[test]
    fn a_file_that_cannot_be_opened_is_an_error_and_hides_no_later_body() {
        for extension in ["blob", "sst"] {
            let bodies = Bodies::new(3);
            edit(&with_extension(bodies.dir.path(), extension)[1], |bytes| bytes.fill(0));
            let reader = bodies.reader();
            assert!(reader.get(Family::Bodies, Height(2)).is_err(), "{extension}");
            assert!(has_body(&reader, 3), "{extension}");
        }
    }

    #[test]
    fn the_callers_files_in_the_scratch_directory_stay() {
        let bodies = Bodies::new(1);
        let own = bodies.scratch.path().join("20300101.log");
        std::fs::write(&own, "kept").unwrap();
        assert!(has_body(&bodies.reader(), 1));
        assert_eq!(std::fs::read(own).unwrap(), b"kept");
    }
}
