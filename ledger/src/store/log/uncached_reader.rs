//! Keeps a look at the log as it lies on the disk, past the caches of whoever has the store open: a scrubber that read
//! through those would find what rots only after the next start.
//!
//! Invariants: it writes nothing into the store; it shows the tables of one moment, or of a later one if compaction has
//! removed some of those, and says so if a block is in none of them yet.
//! Leaves what is to be done about damage to `repair`.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;

use super::check_header;
use super::repair::unreadable;
use crate::block::Block;
use crate::store::Store;
use crate::store::db::options::StoreOptions;
use crate::store::db::{Database, Mode};
use crate::store::error::{OpenError, StoreError, is_missing_file};
use crate::store::schema::{Family, height_key};

/// Memory for blocks of tables, bytes: each is read once.
const CACHE: usize = 1024 * 1024;
/// Blocks are read in order, so few tables need to be open.
const OPEN_FILES: i32 = 32;
/// How often the tables are opened again for one read, while compaction keeps removing them.
const REOPENS: usize = 4;

/// The tables of headers and bodies.
pub struct Tables {
    database: Mutex<Database>,
    scratch: PathBuf,
}

/// What the tables have of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnDisk {
    /// All of it, and so many bytes.
    Sound(u64),
    /// Nothing yet, or another block that was replaced since: the memory and the log of writes have it.
    NotYet,
}

impl Store {
    /// The tables as they are now; RocksDB's own text log goes to `scratch`, a directory that is there.
    ///
    /// # Errors
    /// Where they cannot be opened.
    pub fn tables(&self, scratch: &Path) -> Result<Tables, OpenError> {
        Ok(Tables {
            database: Mutex::new(open(self.dir(), scratch)?),
            scratch: scratch.to_owned(),
        })
    }
}

impl Tables {
    /// Reads the block of `hash` at `height`.
    ///
    /// # Errors
    /// [`StoreError::DamagedBlock`] where what lies there cannot be read.
    pub fn look(&self, height: Height, hash: Hash) -> Result<OnDisk, StoreError> {
        let read = |family| self.get(family, height).map_err(|error| unreadable(height, error));
        let Some(header) = read(Family::Headers)? else {
            return Ok(OnDisk::NotYet);
        };
        let (record, _) = check_header(height, &header)?;
        let Some(body) = read(Family::Bodies)?.filter(|_| record.hash == hash) else {
            return Ok(OnDisk::NotYet);
        };
        let block = Block::from_parts(record.header, record.signature, body);
        let block = block.map_err(|error| StoreError::DamagedBlock {
            height,
            damage: error.into(),
        })?;
        Ok(OnDisk::Sound(u64::try_from(block.size()).unwrap_or(u64::MAX)))
    }

    fn get(&self, family: Family, height: Height) -> Result<Option<Vec<u8>>, StoreError> {
        let mut database = self.database.lock().unwrap_or_else(PoisonError::into_inner);
        for _ in 0..REOPENS {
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

fn open(dir: &Path, scratch: &Path) -> Result<Database, OpenError> {
    let settings = StoreOptions {
        block_cache: CACHE,
        max_open_files: OPEN_FILES,
        ..StoreOptions::default()
    };
    let open = |direct| Database::open(dir, &settings, &Mode::Tables { scratch, direct });
    // Past the system's cache as well, if the file system can do that.
    let attempt = || open(true).or_else(|_| open(false));
    let mut opened = attempt();
    for _ in 0..REOPENS {
        if opened.as_ref().is_err_and(|error| is_missing_file(&error.to_string())) {
            opened = attempt();
        }
    }
    opened
}
