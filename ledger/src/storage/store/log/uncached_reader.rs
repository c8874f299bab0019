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
    /// Opens a reader of the SST files that exist now; it does not see unflushed writes. RocksDB's info log goes to
    /// `scratch`, which must exist.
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
            *expires = expiry();
            // If this fails, the tables that are open can still be checked.
            if let Ok(reopened) = open(database.dir(), &self.scratch) {
                *database = reopened;
            }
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
        if opened.as_ref().is_err_and(|error| is_missing_file(&error.to_string())) {
            opened = attempt();
        }
    }
    opened
}

#[cfg(test)]
mod tests {
    use rocksdb::WriteBatch;

    use super::*;

    #[test]
    fn the_reader_lets_go_of_the_files_of_pruned_bodies() {
        let dir = tempfile::tempdir().unwrap();
        let scratch = tempfile::tempdir().unwrap();
        let database = Database::open(dir.path(), &StoreOptions::default(), &OpenMode::Create).unwrap();
        let bodies = database.family(Family::Bodies).unwrap();
        let key = height_key(Height(1));
        let mut put = WriteBatch::default();
        let mut delete = WriteBatch::default();
        put.put_cf(bodies, key, [7; 5000]);
        delete.delete_cf(bodies, key);
        database.write_apart(put).unwrap();
        let reader = UncachedReader {
            database: Mutex::new((open(dir.path(), scratch.path()).unwrap(), expiry())),
            scratch: scratch.path().to_owned(),
        };
        let has_body = || reader.get(Family::Bodies, Height(1)).unwrap().is_some();
        assert!(has_body());

        database.write_apart(delete).unwrap();
        database.compact(Family::Bodies, &key, &key).unwrap();
        reader.database.lock().1 = Instant::now();
        assert!(!has_body());
    }
}
