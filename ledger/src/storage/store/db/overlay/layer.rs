//! One layer of the overlay: the records and range deletions of consecutive blocks.

use std::ops::Range;
use std::sync::Arc;

use rocksdb::{DB, WriteBatch};

use super::column::{Column, ColumnReader};
use super::{BlockRecords, ByFamily, DeletedRanges, Lookup};
use crate::storage::store::db::handle;
use crate::storage::store::error::StoreError;
use crate::storage::store::schema::Family;

/// A clone shares the records, and does not see those that are appended later.
#[derive(Clone, Debug, Default)]
pub(super) struct Layer {
    columns: Arc<ByFamily<Column>>,
    /// How many records of each column belong to this clone.
    lengths: ByFamily<usize>,
    deleted: Arc<DeletedRanges>,
    bytes: usize,
}

impl Layer {
    /// The memory that the records take.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0 && self.deleted.is_empty()
    }

    pub(super) fn append(&mut self, block: &BlockRecords) {
        for family in Family::ALL {
            let records = block.records.of(family);
            if records.len() > 0 {
                *self.lengths.of_mut(family) = self.columns.of(family).append(records);
                self.bytes = self.bytes.saturating_add(records.bytes());
            }
        }
        for (family, range) in &block.deleted {
            // Eviction deletes adjacent ranges, block after block.
            let deleted = Arc::make_mut(&mut self.deleted);
            match deleted.last_mut() {
                Some((last_family, last)) if last_family == family && last.end == range.start => {
                    last.end.clone_from(&range.end);
                }
                _ => deleted.push((*family, range.clone())),
            }
        }
    }

    /// An empty layer. It reuses the memory, which saves page faults, unless a reader still has that.
    pub(super) fn emptied(mut self) -> Self {
        let mut empty = Self::default();
        if let Some(columns) = Arc::get_mut(&mut self.columns) {
            columns.0.iter_mut().for_each(Column::clear);
            empty.columns = self.columns;
        }
        empty
    }

    pub(super) fn read(&self, family: Family) -> ColumnReader<'_> {
        self.columns.of(family).read(*self.lengths.of(family))
    }

    pub(super) fn try_read(&self, family: Family) -> Option<ColumnReader<'_>> {
        self.columns.of(family).try_read(*self.lengths.of(family))
    }

    pub(super) fn look_up(&self, family: Family, column: &ColumnReader<'_>, key: &[u8]) -> Lookup {
        match self.deleted_range(family, key) {
            Some(_) => Some(None),
            None => column.get(key).map(|value| value.map(<[u8]>::to_vec)),
        }
    }

    /// The deleted range that contains `key`.
    pub(super) fn deleted_range(&self, family: Family, key: &[u8]) -> Option<&Range<Vec<u8>>> {
        let mut ranges = self.deleted.iter().filter(|(deleted, _)| *deleted == family);
        let found = ranges.find(|(_, range)| range.start.as_slice() <= key && key < range.end.as_slice());
        found.map(|(_, range)| range)
    }

    /// Writes the newest record of each key, in key order, and then the range deletions, in one batch.
    pub(super) fn write(&self, db: &DB) -> Result<(), StoreError> {
        let mut batch = WriteBatch::with_capacity_bytes(self.bytes);
        for family in Family::ALL {
            let handle = handle(db, family)?;
            self.columns.of(family).for_each_newest(|key, value| match value {
                _ if self.deleted_range(family, key).is_some() => {}
                Some(value) => batch.put_cf(handle, key, value),
                None => batch.delete_cf(handle, key),
            });
        }
        for (family, range) in self.deleted.iter() {
            batch.delete_range_cf(handle(db, *family)?, &range.start, &range.end);
        }
        Ok(db.write_without_wal(batch)?)
    }
}
