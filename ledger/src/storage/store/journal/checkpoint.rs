//! The index's two files in a store's directory: the cache, and a checkpoint of all that the index keeps
//! in memory. Both are disposable.
//!
//! The checkpoint is a list of frames: a [`Header`], each subtree, the first key and the slots of each leaf, and the
//! cache's records that are not in its file yet. A frame is its length (2 bytes), its contents, and the CRC-32 of the
//! contents of all frames so far (4), little-endian.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use quipu_crypto::merkle::Frontier;
use serde::{Deserialize, Serialize};

use super::cache::Cache;
use super::key_tree::{KeyTree, MAX_SLOTS};
use super::{JournalIndex, widen, write_error};
use crate::encoding::codec;
use crate::proofs::journal::{Journal, SUBTREE_ENTRIES, Subtree};
use crate::storage::store::db::Database;
use crate::storage::store::{Store, StoreError};

const TASK: &str = "checkpoint";
pub(super) const CACHE_FILE: &str = "journal.cache";
const CHECKPOINT_FILE: &str = "journal.index";
const UNFINISHED_FILE: &str = "journal.index.new";
/// The index's files, in the order of their removal.
pub(super) const FILES: [&str; 3] = [CHECKPOINT_FILE, UNFINISHED_FILE, CACHE_FILE];
/// The layout of both files. With any other, the index is built again.
const VERSION: u8 = 3;
/// The fewest entries between two checkpoints. After a crash, the entries since the last one are indexed again.
const MIN_INTERVAL: usize = 500_000;
/// The fewest entries between two checkpoints, for each leaf of the key tree. Each subtree adds one entry. That bounds
/// the checkpoint bytes written for each entry.
const INTERVAL_PER_LEAF: usize = MAX_SLOTS / 8;
/// A start prefetches about two entries for each key. Most active entries are among those newest ones.
const PREFETCH_BYTES_PER_LEAF: u64 = 40 * 1024;
const MAX_PREFETCH_BYTES: u64 = 4 << 30;
const BUFFER_BYTES: usize = 256 * 1024;

#[derive(Serialize, Deserialize)]
struct Header {
    version: u8,
    /// The bytes of the cache that are in its file, and those that are in the checkpoint.
    written: u64,
    tail: usize,
    subtrees: usize,
    leaves: usize,
    open: Frontier,
}

/// Writes checkpoints. A failure only makes the next start slower, so the store stays in use and tries again.
pub(super) struct Checkpointer {
    database: Arc<Database>,
    /// The size of the journal at the last attempt.
    saved: u64,
    /// When to try again, if the last attempt has failed.
    retry_at: Option<Instant>,
    /// Returns the new value of `retry_at`.
    thread: Option<JoinHandle<Option<Instant>>>,
}

impl Checkpointer {
    pub(super) fn new(database: &Arc<Database>, saved: u64) -> Self {
        Self {
            database: Arc::clone(database),
            saved,
            // The failure may be that of an index that has been built again since.
            retry_at: last_error(database).map(|_| Instant::now()),
            thread: None,
        }
    }

    pub(super) fn is_due(&mut self, index: &JournalIndex) -> bool {
        if self.thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return false;
        }
        self.wait();
        if let Some(retry_at) = self.retry_at {
            return retry_at <= Instant::now();
        }
        let interval = index
            .keys
            .leaves()
            .len()
            .saturating_mul(INTERVAL_PER_LEAF)
            .saturating_add(index.trees.subtrees().len())
            .max(MIN_INTERVAL);
        index.trees.size().saturating_sub(self.saved) >= widen(interval)
    }

    /// Writes a checkpoint. Another thread puts it in place, once the database and the cache are durable up to it.
    pub(super) fn start(&mut self, index: &mut JournalIndex) {
        self.wait();
        if index.is_damaged || (index.trees.size() == self.saved && self.retry_at.is_none()) {
            return;
        }
        self.saved = index.trees.size();
        let database = Arc::clone(&self.database);
        let cache = Arc::clone(index.cache.file());
        let started = write(self.database.dir(), index).and_then(|file| {
            thread::Builder::new().name(TASK.to_owned()).spawn(move || {
                let installed = database.tasks.attempt(TASK, || install(&database, &cache, &file));
                installed.err().and_then(|backoff| abandon(&database, backoff))
            })
        });
        match started {
            Ok(thread) => self.thread = Some(thread),
            Err(error) => self.retry_at = abandon(&self.database, self.database.tasks.failed(TASK, &error)),
        }
    }

    pub(super) fn wait(&mut self) {
        if let Some(Ok(retry_at)) = self.thread.take().map(JoinHandle::join) {
            self.retry_at = retry_at;
        }
    }
}

impl Store {
    /// Fails if the last attempt to write a checkpoint has failed.
    pub(crate) fn check_last_checkpoint(&self) -> Result<(), StoreError> {
        let what = "writing journal.index";
        last_error(&self.0.database).map_or(Ok(()), |error| {
            let error = format!("{error}; no data is lost, but the next start will take longer");
            Err(StoreError::System { what, error })
        })
    }
}

fn last_error(database: &Database) -> Option<String> {
    database.tasks.statuses().remove(TASK)?.error
}

impl Drop for Checkpointer {
    fn drop(&mut self) {
        self.wait();
    }
}

fn write(dir: &Path, index: &mut JournalIndex) -> io::Result<File> {
    index.cache.write(&index.trees)?;
    let (written, tail) = index.cache.parts();
    let header = Header {
        version: VERSION,
        written,
        tail: tail.len(),
        subtrees: index.trees.subtrees().len(),
        leaves: index.keys.leaves().len(),
        open: index.trees.open().clone(),
    };
    let mut file = BufWriter::with_capacity(BUFFER_BYTES, File::create(dir.join(UNFINISHED_FILE))?);
    let mut checksum = crc32fast::Hasher::new();
    let mut frame = |bytes: &[u8]| {
        checksum.update(bytes);
        file.write_all(&u16::try_from(bytes.len()).map_err(io::Error::other)?.to_le_bytes())?;
        file.write_all(bytes)?;
        file.write_all(&checksum.clone().finalize().to_le_bytes())
    };
    frame(&codec::encode(&header))?;
    for subtree in index.trees.subtrees() {
        frame(&subtree.to_bytes())?;
    }
    for leaf in index.keys.leaves() {
        let (first_key, slots) = leaf.ok_or(ErrorKind::InvalidData)?;
        frame(first_key)?;
        frame(slots.as_flattened())?;
    }
    tail.chunks(u16::MAX.into()).try_for_each(frame)?;
    Ok(file.into_inner()?)
}

fn install(database: &Database, cache: &File, checkpoint: &File) -> io::Result<()> {
    database.flush().map_err(io::Error::other)?;
    cache.sync_data()?;
    checkpoint.sync_data()?;
    fs::rename(database.dir().join(UNFINISHED_FILE), database.dir().join(CHECKPOINT_FILE))
}

/// Removes the file of a failed attempt, and returns when to try again.
fn abandon(database: &Database, backoff: Duration) -> Option<Instant> {
    let _may_be_absent = fs::remove_file(database.dir().join(UNFINISHED_FILE));
    Instant::now().checked_add(backoff)
}

/// Returns the checkpoint's header, and a function that reads the next frame.
fn open(dir: &Path) -> Option<(Header, impl FnMut() -> Option<Vec<u8>>)> {
    let mut file = BufReader::with_capacity(BUFFER_BYTES, File::open(dir.join(CHECKPOINT_FILE)).ok()?);
    let mut checksum = crc32fast::Hasher::new();
    let mut frame = move || {
        let mut length = [0; 2];
        let mut stored = [0; 4];
        file.read_exact(&mut length).ok()?;
        let mut bytes = vec![0; u16::from_le_bytes(length).into()];
        file.read_exact(&mut bytes).and_then(|()| file.read_exact(&mut stored)).ok()?;
        checksum.update(&bytes);
        (checksum.clone().finalize().to_le_bytes() == stored).then_some(bytes)
    };
    let header: Header = codec::decode(&frame()?, 4096).ok().filter(|header: &Header| header.version == VERSION)?;
    Some((header, frame))
}

/// The number of entries in the checkpoint's full subtrees, and the bytes of the cache file that hold them.
pub(super) fn saved_extent(dir: &Path) -> Option<(u64, u64)> {
    let (header, _) = open(dir)?;
    let full = header.subtrees.saturating_sub((header.open.count() > 0).into());
    Some((widen(full).saturating_mul(SUBTREE_ENTRIES), header.written))
}

/// Loads the index as of its checkpoint. Returns `None` if a file is missing or too short, or the checkpoint is damaged.
pub(super) fn read(dir: &Path, memory_limit: usize) -> Option<JournalIndex> {
    let (header, mut frame) = open(dir)?;
    let subtrees = (0..header.subtrees).map(|_| Subtree::from_bytes(&frame()?));
    let trees = Journal::restore(subtrees.collect::<Option<_>>()?, header.open);
    let mut keys = KeyTree::new(dir, memory_limit);
    for _ in 0..header.leaves {
        keys.insert(frame()?.into(), frame()?.as_chunks().0).ok()?;
    }
    let mut tail = Vec::new();
    while tail.len() < header.tail {
        tail.extend(frame()?);
    }
    let cache = File::options().read(true).write(true).open(dir.join(CACHE_FILE)).ok()?;
    (cache.metadata().ok()?.len() >= header.written).then(|| cache.set_len(header.written).ok())??;
    let cache = Cache::new(cache, header.written, tail);
    cache.prefetch(widen(header.leaves).saturating_mul(PREFETCH_BYTES_PER_LEAF).min(MAX_PREFETCH_BYTES));
    Some(JournalIndex::new(trees, cache, keys))
}

/// Replaces the files with those of an empty index.
pub(super) fn create(dir: &Path, memory_limit: usize) -> Result<JournalIndex, StoreError> {
    remove_files(dir)?;
    let file = File::create_new(dir.join(CACHE_FILE)).map_err(|error| write_error(dir, &error))?;
    Ok(JournalIndex::new(Journal::empty(), Cache::empty(file), KeyTree::new(dir, memory_limit)))
}

pub(super) fn remove_files(dir: &Path) -> Result<(), StoreError> {
    let paths = FILES.map(|name| dir.join(name));
    paths.iter().try_for_each(|path| match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(write_error(path, &error)),
        _ => Ok(()),
    })
}
