//! Storage of the state journal, and the index that finds a key's active entry in it.
//!
//! The journal is the append-only list of entries under the state root. An entry is *active* while it has the current
//! value and successor of an existing key.
//!
//! The column family `journal` is the authority, and holds the entries in [runs]. The [`JournalIndex`] is derived from
//! it. The store loads or builds the index at first use, and builds it again if a lookup finds it damaged.
//!
//! The executor publishes a block's records while it holds the index's write lock. So for a holder of either lock, the
//! index has exactly the entries that a new read view of the store has.

mod cache;
mod checkpoint;
mod index;
mod key_tree;
mod leaf;
pub(crate) mod runs;
mod space;

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{MappedRwLockWriteGuard, RwLock, RwLockWriteGuard};

use self::checkpoint::Checkpointer;
pub(crate) use self::index::{IndexedEntry, JournalIndex};
use super::schema::{Family, meta};
use super::{ReadView, RecordCorruption, Store, StoreError, corrupt_record};
use crate::encoding::limits::MAX_ENTRY_BYTES;

/// Why the index could not answer.
#[derive(Debug)]
pub(crate) enum IndexError {
    /// The index or its cache does not match the journal, or cannot be read.
    Damaged,
    /// Building the index again would not help.
    Store(StoreError),
}

impl From<StoreError> for IndexError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

/// For an index that was just built, and so is not at fault itself.
impl From<IndexError> for StoreError {
    fn from(error: IndexError) -> Self {
        match error {
            IndexError::Damaged => corrupt_record(Family::Meta, meta::EXECUTED, RecordCorruption::Dangling),
            IndexError::Store(error) => error,
        }
    }
}

fn write_error(dir: &Path, error: &io::Error) -> StoreError {
    StoreError::System { what: "writing the index of the state journal", error: format!("{}: {error}", dir.display()) }
}

/// A store's index.
pub(super) struct SharedIndex {
    open: RwLock<Option<OpenIndex>>,
    memory_limit: AtomicUsize,
}

impl Default for SharedIndex {
    fn default() -> Self {
        Self { open: RwLock::default(), memory_limit: Store::DEFAULT_INDEX_MEMORY.into() }
    }
}

pub(super) struct OpenIndex {
    pub(super) index: JournalIndex,
    /// None if the index is temporary.
    checkpointer: Option<Checkpointer>,
}

impl OpenIndex {
    /// The store must have all entries that the index has.
    pub(super) fn checkpoint_if_due(&mut self) {
        if let Some(checkpointer) = &mut self.checkpointer
            && checkpointer.is_due(&self.index)
        {
            checkpointer.start(&mut self.index);
        }
    }
}

impl Store {
    /// The default for [`Self::set_index_memory`].
    pub const DEFAULT_INDEX_MEMORY: usize = 192 * 1024 * 1024;

    /// Limits the memory of the key index, which takes about 12 bytes for each key in a network with state proofs. The
    /// rest of the index goes to a temporary file, which is slower. Call this before opening an executor.
    pub fn set_index_memory(&self, bytes: usize) {
        self.0.index.memory_limit.store(bytes, Ordering::Relaxed);
    }

    /// Whether a file of a store's directory belongs to the key index. No backup has those files.
    #[must_use]
    pub fn is_index_file(name: impl AsRef<OsStr>) -> bool {
        checkpoint::FILES.iter().any(|file| name.as_ref() == *file)
    }

    pub(crate) fn index_memory(&self) -> usize {
        self.0.index.memory_limit.load(Ordering::Relaxed)
    }

    /// Calls `read` with the index. If that finds damage, builds the index again and repeats the call.
    pub(crate) fn read_index<T>(&self, read: impl Fn(&JournalIndex) -> Result<T, IndexError>) -> Result<T, StoreError> {
        if let Some(open) = &*self.0.index.open.read()
            && let Ok(found) = read(&open.index)
        {
            return Ok(found);
        }
        let mut open = self.0.index.open.write();
        // Another thread may have mended the index meanwhile.
        match read(&self.loaded(&mut open)?.index) {
            Err(IndexError::Damaged) => tracing::warn!("the index of the state journal is damaged; building it again"),
            other => return Ok(other?),
        }
        // After a failed write, the checkpoint is what lets the next start be quick.
        self.check_writable()?;
        *open = None;
        let built = match self.build_index() {
            Err(error) if self.0.database.is_writable() => return Err(self.poison(error)),
            other => other?,
        };
        Ok(read(&open.insert(built).index)?)
    }

    pub(super) fn lock_index(&self) -> Result<MappedRwLockWriteGuard<'_, OpenIndex>, StoreError> {
        let mut open = self.0.index.open.write();
        self.loaded(&mut open)?;
        Ok(RwLockWriteGuard::map(open, |open| open.as_mut().expect("it was just loaded")))
    }

    /// Drops the index and its files, before the journal is replaced.
    pub(super) fn discard_index(&self) -> Result<(), StoreError> {
        *self.0.index.open.write() = None;
        checkpoint::remove_files(self.dir())
    }

    /// Writes a checkpoint, so that the next start need not index any entry.
    pub(crate) fn save_index(&self) {
        if let Some(OpenIndex { index, checkpointer: Some(checkpointer) }) = &mut *self.0.index.open.write() {
            checkpointer.start(index);
            checkpointer.wait();
        }
    }

    fn loaded<'o>(&self, open: &'o mut Option<OpenIndex>) -> Result<&'o mut OpenIndex, StoreError> {
        if let Some(open) = open {
            return Ok(open);
        }
        self.check_writable()?;
        let saved = self.keeps_index().then(|| checkpoint::read(self.dir(), self.index_memory()));
        let resumed = saved.flatten().ok_or(IndexError::Damaged).and_then(|index| self.catch_up(index));
        Ok(open.insert(match resumed {
            Err(IndexError::Damaged) => self.build_index()?,
            other => other?,
        }))
    }

    /// Whether the index has files in the store's directory.
    fn keeps_index(&self) -> bool {
        self.0.database.is_writable() && !self.0.database.is_scratch()
    }

    fn build_index(&self) -> Result<OpenIndex, StoreError> {
        let empty = if self.keeps_index() {
            checkpoint::create(self.dir(), self.index_memory())
        } else {
            JournalIndex::temporary(self.0.database.work_dir(), self.index_memory())
        };
        Ok(self.catch_up(empty?)?)
    }

    /// Adds the stored entries that `index` lacks, and checks that it then has the executed state root.
    fn catch_up(&self, index: JournalIndex) -> Result<OpenIndex, IndexError> {
        const REPORT_EVERY: u64 = 1 << 20;
        let view = self.view()?;
        let from = index.trees().size();
        let total = view.journal_size()?;
        let checkpointer = self.keeps_index().then(|| Checkpointer::new(&self.0.database, from));
        if checkpointer.is_some() {
            check_space(&view, from, total)?;
        }
        let mut open = OpenIndex { index, checkpointer };
        let mut entries = view.journal_entries(from)?.peekable();
        let mut reported = from;
        while open.index.append_some(&mut entries)? {
            open.checkpoint_if_due();
            let done = open.index.trees().size();
            if done.saturating_sub(reported) >= REPORT_EVERY {
                tracing::info!(done, total, "indexing the entries of the state journal");
                reported = done;
            }
        }
        let is_right = open.index.matches(view.executed()) && open.index.trees().size() == total;
        is_right.then_some(open).ok_or(IndexError::Damaged)
    }
}

/// Fails if caching the entries in `from..to` would fill the disk, or nearly so.
fn check_space(view: &ReadView<'_>, from: u64, to: u64) -> Result<(), StoreError> {
    let free = view.store().free_space()?;
    let with_margin = |length: usize| widen(cache::record_bytes(length.saturating_add(length / 8)));
    if to.saturating_sub(from).saturating_mul(with_margin(MAX_ENTRY_BYTES)) <= free {
        return Ok(());
    }
    let sizes = view.journal_entries(from)?.map(|record| Ok(with_margin(record?.1.len())));
    let needed = sizes.sum::<Result<u64, StoreError>>()?;
    if needed <= free {
        return Ok(());
    }
    let needed = needed.div_ceil(1 << 20);
    let free = free >> 20;
    let advice = format!("it needs about {needed} MiB, and {free} MiB are free. Free some space, and start again");
    Err(write_error(view.store().dir(), &io::Error::other(advice)))
}

fn widen(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
