//! The in-memory overlay that holds the derived records of recent blocks, in front of RocksDB.
//!
//! The executor only appends records to the *active* layer, which indexes a column family when it is read. A full layer
//! is *frozen*, and another thread *drains* it: the newest record of each key goes to the memtables in key order, which
//! misses the processor's cache less often, and in one batch. The executor waits only if the next layer fills meanwhile.
//!
//! Invariants:
//!
//! - A layer holds whole blocks and is drained atomically, so RocksDB is always at the end of a block. A crash loses
//!   the overlay, as it loses the memtables, and those blocks are executed again from the log.
//! - A record in the overlay is newer than RocksDB's record with the same key. So the overlay must be drained before
//!   any other write to a key that execution writes.
//! - A frozen layer stays visible until it is written. If that fails, no later layer is written.

mod column;
mod index;
mod layer;
mod records;

use std::ops::Range;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use parking_lot::{Mutex, RwLock};
use rocksdb::DB;

pub(crate) use self::column::{Direction, OverlayRecord};
use self::layer::Layer;
use self::records::Records;
use crate::storage::store::error::StoreError;
use crate::storage::store::schema::Family;
use crate::storage::store::tasks::Tasks;

/// A value for each column family.
#[derive(Clone, Debug, Default)]
struct ByFamily<T>([T; Family::ALL.len()]);

impl<T> ByFamily<T> {
    #[expect(clippy::indexing_slicing, clippy::as_conversions, reason = "there is an element for each variant")]
    const fn of(&self, family: Family) -> &T {
        &self.0[family as usize]
    }

    #[expect(clippy::indexing_slicing, clippy::as_conversions, reason = "there is an element for each variant")]
    const fn of_mut(&mut self, family: Family) -> &mut T {
        &mut self.0[family as usize]
    }
}

/// The value of a key, `Some(None)` if it is deleted, or `None` if RocksDB has the answer.
type Lookup = Option<Option<Vec<u8>>>;

/// Key ranges that are deleted from a column family. Nothing is written to them again.
type DeletedRanges = Vec<(Family, Range<Vec<u8>>)>;

/// The derived records of one block, before they are visible to any reader.
#[derive(Debug, Default)]
pub(crate) struct BlockRecords {
    records: ByFamily<Records>,
    deleted: DeletedRanges,
}

impl BlockRecords {
    /// Writes a record. A value of `None` deletes the key.
    pub(crate) fn put(&mut self, family: Family, key: &[u8], value: Option<&[u8]>) {
        self.records.of_mut(family).push(key, value);
    }

    /// Deletes the keys in `from..to`. No key in that range may be written in this block, or later.
    pub(crate) fn delete_range(&mut self, family: Family, from: &[u8], to: &[u8]) {
        self.deleted.push((family, from.to_vec()..to.to_vec()));
    }

    pub(crate) fn clear(&mut self) {
        self.records.0.iter_mut().for_each(Records::clear);
        self.deleted.clear();
    }
}

/// The overlay of a database.
#[derive(Debug, Default)]
pub(super) struct SharedOverlay {
    /// What readers see now.
    current: Arc<RwLock<OverlayView>>,
    /// Held while appending or freezing, and while waiting for a drain.
    writer: Mutex<Drain>,
    /// Shows a failed drain at once. The store's writers learn of it only at the next drain.
    tasks: Tasks,
}

/// The drain of the frozen layer.
#[derive(Debug, Default)]
struct Drain {
    /// Returns the layer, so that its memory can be used again.
    thread: Option<JoinHandle<Result<Layer, StoreError>>>,
    failure: Option<StoreError>,
}

/// The overlay as it was after some block. Later blocks, and a drain, do not change it.
#[derive(Clone, Debug, Default)]
pub(crate) struct OverlayView {
    active: Layer,
    frozen: Option<Layer>,
}

impl SharedOverlay {
    pub(super) fn new(tasks: Tasks) -> Self {
        Self { tasks, ..Self::default() }
    }

    /// Returns the current view, and the result of `read_database`, which runs before the view is replaced. So a
    /// snapshot or an iterator that it creates has all records before the view's, and none after them.
    pub(super) fn view_with<T>(&self, read_database: impl FnOnce() -> T) -> (OverlayView, T) {
        let current = self.current.read();
        (current.clone(), read_database())
    }

    pub(super) fn view(&self) -> OverlayView {
        self.current.read().clone()
    }

    /// The memory that the records take, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.current.read().layers().map(Layer::bytes).sum()
    }

    /// Makes the records of a block visible, all at once. Returns the size of the active layer, in bytes.
    pub(super) fn append(&self, block: &BlockRecords) -> usize {
        let _writer = self.writer.lock();
        let mut active = self.current.read().active.clone();
        active.append(block);
        let bytes = active.bytes();
        self.current.write().active = active;
        bytes
    }

    /// Waits for the previous drain, freezes the active layer, and starts to drain it.
    pub(super) fn start_drain(&self, db: &Arc<DB>) -> Result<(), StoreError> {
        self.freeze(&mut self.writer.lock(), db)
    }

    /// Moves all records to the memtables.
    pub(super) fn drain(&self, db: &Arc<DB>) -> Result<(), StoreError> {
        let mut drain = self.writer.lock();
        self.freeze(&mut drain, db)?;
        drain.wait().map(drop)
    }

    /// Waits for the drain in progress, if there is one.
    pub(super) fn wait(&self) -> Result<(), StoreError> {
        self.writer.lock().wait().map(drop)
    }

    fn freeze(&self, drain: &mut Drain, db: &Arc<DB>) -> Result<(), StoreError> {
        let drained = drain.wait()?;
        let full = self.current.read().active.clone();
        if full.is_empty() {
            return Ok(());
        }
        *self.current.write() =
            OverlayView { active: drained.map(Layer::emptied).unwrap_or_default(), frozen: Some(full.clone()) };
        let db = Arc::clone(db);
        let current = Arc::clone(&self.current);
        let tasks = self.tasks.clone();
        let spawned = thread::Builder::new().name("drain".to_owned()).spawn(move || {
            full.write(&db).inspect_err(|error| _ = tasks.failed("drain", error))?;
            current.write().frozen = None;
            Ok(full)
        });
        drain.thread = Some(spawned.map_err(|error| drain.fail(thread_error(error.to_string())))?);
        Ok(())
    }
}

impl Drain {
    /// Returns the drained layer, if a drain was started since the last call.
    fn wait(&mut self) -> Result<Option<Layer>, StoreError> {
        let Some(thread) = self.thread.take() else {
            return self.failure.clone().map_or(Ok(None), Err);
        };
        let drained = thread.join().unwrap_or_else(|_| Err(thread_error("it panicked".to_owned())));
        drained.map(Some).map_err(|error| self.fail(error))
    }

    fn fail(&mut self, error: StoreError) -> StoreError {
        self.failure.insert(error).clone()
    }
}

const fn thread_error(error: String) -> StoreError {
    let what = "running the thread that writes executed blocks";
    StoreError::System { what, error }
}

impl OverlayView {
    /// The layers, newest first.
    fn layers(&self) -> impl Iterator<Item = &Layer> {
        [&self.active].into_iter().chain(&self.frozen)
    }

    /// Looks up keys.
    pub(super) fn get_many<K: AsRef<[u8]>>(&self, family: Family, keys: &[K]) -> Vec<Lookup> {
        let mut found = vec![None; keys.len()];
        for layer in self.layers() {
            let column = layer.read(family);
            for (key, found) in keys.iter().zip(&mut found).filter(|(_, found)| found.is_none()) {
                *found = layer.look_up(family, &column, key.as_ref());
            }
        }
        found
    }

    /// Like [`Self::get_many`], for one key.
    pub(super) fn get(&self, family: Family, key: &[u8]) -> Lookup {
        self.layers().find_map(|layer| layer.look_up(family, &layer.read(family), key))
    }

    /// Like [`Self::get`], but fails with [`StoreError::NotAtHand`] rather than index many records, or wait for another
    /// thread.
    pub(super) fn try_get(&self, family: Family, key: &[u8]) -> Result<Lookup, StoreError> {
        for layer in self.layers() {
            let column = layer.try_read(family).ok_or(StoreError::NotAtHand)?;
            if let Some(found) = layer.look_up(family, &column, key) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// The first record or tombstone at or above `bound` or, backwards, the last one below it. A bound of `None` is
    /// above all keys. This ignores the deleted ranges.
    pub(super) fn neighbour(
        &self,
        family: Family,
        bound: Option<&[u8]>,
        direction: Direction,
    ) -> Option<OverlayRecord> {
        let found = self.layers().filter_map(|layer| layer.read(family).neighbour(bound, direction));
        // Of equal keys, `min_by` takes the first, which is the newer.
        found.min_by(|(left, _), (right, _)| match direction {
            Direction::Forward => left.cmp(right),
            Direction::Backward => right.cmp(left),
        })
    }

    /// The deleted range that contains `key`.
    pub(super) fn deleted_range(&self, family: Family, key: &[u8]) -> Option<&Range<Vec<u8>>> {
        self.layers().find_map(|layer| layer.deleted_range(family, key))
    }
}

#[cfg(test)]
mod tests;
