//! The in-memory overlay that holds the derived records of recent blocks, in front of RocksDB.
//!
//! Inserting a random key into a memtable misses the processor's cache some twenty times, and a put has five such keys.
//! The overlay only appends records, and indexes a column family when it is read. Once it is full, it is *drained*: the
//! newest record of each key goes to the memtables in key order, which is cheap, and in one batch.
//!
//! Invariants:
//!
//! - The overlay holds whole blocks and is drained atomically, so RocksDB is always at the end of a block. A crash
//!   loses the overlay, as it loses the memtables, and those blocks are executed again from the log.
//! - A record in the overlay is newer than RocksDB's record with the same key. So the overlay must be drained before
//!   any other write to a key that execution writes.

mod column;
mod index;
mod records;

use std::ops::Range;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use rocksdb::WriteBatch;

use self::column::{Column, ColumnReader};
pub(crate) use self::column::{Direction, OverlayRecord};
use self::records::Records;
use super::Database;
use crate::storage::store::error::StoreError;
use crate::storage::store::schema::Family;

/// A value for each column family.
#[derive(Clone, Debug, Default)]
struct ByFamily<T>([T; Family::ALL.len()]);

impl<T> ByFamily<T> {
    #[expect(
        clippy::indexing_slicing,
        clippy::as_conversions,
        reason = "there is an element for each variant"
    )]
    const fn of(&self, family: Family) -> &T {
        &self.0[family as usize]
    }

    #[expect(
        clippy::indexing_slicing,
        clippy::as_conversions,
        reason = "there is an element for each variant"
    )]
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
    current: RwLock<OverlayView>,
    /// Held while appending or draining.
    writer: Mutex<()>,
}

/// The overlay as it was after some block. Later blocks, and a drain, do not change it.
#[derive(Clone, Debug, Default)]
pub(crate) struct OverlayView {
    columns: Arc<ByFamily<Column>>,
    /// How many records of each column belong to this view.
    lengths: ByFamily<usize>,
    deleted: Arc<DeletedRanges>,
    /// The memory that those records take.
    bytes: usize,
}

impl SharedOverlay {
    /// Returns the current view, and the result of `read_database`, which runs before the view is replaced. So a
    /// snapshot or an iterator that it creates has either none of the view's records or all of them, and no later ones.
    pub(super) fn view_with<T>(&self, read_database: impl FnOnce() -> T) -> (OverlayView, T) {
        let current = self.current.read();
        (current.clone(), read_database())
    }

    pub(super) fn view(&self) -> OverlayView {
        self.current.read().clone()
    }

    /// The memory that the records take, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.current.read().bytes
    }

    /// Makes the records of a block visible, all at once.
    pub(super) fn append(&self, block: &BlockRecords) {
        let _writer = self.writer.lock();
        let mut next = self.view();
        for family in Family::ALL {
            let records = block.records.of(family);
            if records.len() > 0 {
                *next.lengths.of_mut(family) = next.columns.of(family).append(records);
                next.bytes = next.bytes.saturating_add(records.bytes());
            }
        }
        for (family, range) in &block.deleted {
            // Eviction deletes adjacent ranges, block after block.
            let deleted = Arc::make_mut(&mut next.deleted);
            match deleted.last_mut() {
                Some((last_family, last)) if last_family == family && last.end == range.start => {
                    last.end.clone_from(&range.end);
                }
                _ => deleted.push((*family, range.clone())),
            }
        }
        *self.current.write() = next;
    }

    /// Passes all records to `write` as one batch, and empties the overlay if that succeeds.
    pub(super) fn drain(
        &self,
        database: &Database,
        write: impl FnOnce(WriteBatch) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let _writer = self.writer.lock();
        let view = self.view();
        if view.bytes == 0 && view.deleted.is_empty() {
            return Ok(());
        }
        write(view.into_batch(database)?)?;
        let mut drained = std::mem::take(&mut *self.current.write());
        // Reusing the memory saves page faults, but a reader may still have it.
        if let Some(columns) = Arc::get_mut(&mut drained.columns) {
            columns.0.iter_mut().for_each(Column::clear);
            self.current.write().columns = drained.columns;
        }
        Ok(())
    }
}

impl OverlayView {
    /// Whether the view changes anything in the column family.
    pub(super) fn affects(&self, family: Family) -> bool {
        *self.lengths.of(family) > 0 || self.deleted.iter().any(|(deleted, _)| *deleted == family)
    }

    /// Looks up keys.
    pub(super) fn get_many<K: AsRef<[u8]>>(&self, family: Family, keys: &[K]) -> Vec<Lookup> {
        let column = self.columns.of(family).read(*self.lengths.of(family));
        keys.iter()
            .map(|key| self.look_up(family, &column, key.as_ref()))
            .collect()
    }

    /// Like [`Self::get_many`], for one key.
    pub(super) fn get(&self, family: Family, key: &[u8]) -> Lookup {
        let column = self.affects(family).then(|| self.columns.of(family))?;
        self.look_up(family, &column.read(*self.lengths.of(family)), key)
    }

    /// Like [`Self::get`], but fails with [`StoreError::NotAtHand`] rather than index many records, or wait for another
    /// thread.
    pub(super) fn try_get(&self, family: Family, key: &[u8]) -> Result<Lookup, StoreError> {
        let column = self.columns.of(family).try_read(*self.lengths.of(family));
        Ok(self.look_up(family, &column.ok_or(StoreError::NotAtHand)?, key))
    }

    fn look_up(&self, family: Family, column: &ColumnReader<'_>, key: &[u8]) -> Lookup {
        match self.deleted_range(family, key) {
            Some(_) => Some(None),
            None => column.get(key).map(|value| value.map(<[u8]>::to_vec)),
        }
    }

    /// The first record or tombstone at or above `bound` or, backwards, the last one below it. A bound of `None` is
    /// above all keys. This ignores the deleted ranges.
    pub(super) fn neighbour(
        &self,
        family: Family,
        bound: Option<&[u8]>,
        direction: Direction,
    ) -> Option<OverlayRecord> {
        let column = self.columns.of(family).read(*self.lengths.of(family));
        column.neighbour(bound, direction)
    }

    /// The deleted range that contains `key`.
    pub(super) fn deleted_range(&self, family: Family, key: &[u8]) -> Option<&Range<Vec<u8>>> {
        let mut ranges = self.deleted.iter().filter(|(deleted, _)| *deleted == family);
        let found = ranges.find(|(_, range)| range.start.as_slice() <= key && key < range.end.as_slice());
        found.map(|(_, range)| range)
    }

    /// The newest record of each key, in key order, and then the range deletions.
    fn into_batch(self, database: &Database) -> Result<WriteBatch, StoreError> {
        let mut batch = WriteBatch::with_capacity_bytes(self.bytes);
        for family in Family::ALL {
            let handle = database.family(family)?;
            self.columns.of(family).for_each_newest(|key, value| match value {
                _ if self.deleted_range(family, key).is_some() => {}
                Some(value) => batch.put_cf(handle, key, value),
                None => batch.delete_cf(handle, key),
            });
        }
        for (family, range) in self.deleted.iter() {
            batch.delete_range_cf(database.family(*family)?, &range.start, &range.end);
        }
        Ok(batch)
    }
}

#[cfg(test)]
mod tests;
