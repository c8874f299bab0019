//! The verifier's in-memory write-back overlay for records that execution reads back. Most of them are soon overwritten
//! or deleted, so they are written to the database only when the overlay is full or progress is saved.
//!
//! A record in the overlay shadows the database's record with the same key. The overlay is flushed as a whole, in key
//! order, progress marker last. An interrupted flush leaves no [`meta::LATTICE`], so that store is never resumed.

mod column;
mod key;

use std::borrow::Borrow;
use std::collections::BTreeMap;

use column::OverlayColumn;
use rocksdb::WriteBatch;

use crate::storage::store::db::{Database, Durability};
use crate::storage::store::error::StoreError;
use crate::storage::store::schema::{Family, meta};

/// The size at which the overlay is flushed, in bytes, including per-record overhead.
const CAPACITY_BYTES: usize = 512 * 1024 * 1024;
/// The estimated memory overhead of a record, in bytes.
const RECORD_OVERHEAD_BYTES: usize = 80;
/// The size of a write batch during a flush, in bytes.
const FLUSH_BATCH_BYTES: usize = 4 * 1024 * 1024;

/// A record's value, or `None` for a tombstone.
type OverlayValue = Option<Box<[u8]>>;

/// Derived records that have not been written to the database yet.
#[derive(Debug, Default)]
pub(crate) struct Overlay {
    families: BTreeMap<Family, OverlayColumn>,
    bytes: usize,
    /// Half-open key ranges to delete from the database at the next flush. Nothing is written to them again.
    deleted_ranges: Vec<(Family, [Box<[u8]>; 2])>,
    /// Whether the database holds any derived records.
    database_has_records: bool,
}

impl Overlay {
    /// Creates an empty overlay. `database_has_records` says whether the database already holds derived records.
    pub(crate) fn new(database_has_records: bool) -> Self {
        Self {
            database_has_records,
            ..Self::default()
        }
    }

    /// Whether the overlay holds all derived records, because the database has none.
    pub(crate) fn is_complete(&self) -> bool {
        !self.database_has_records
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= CAPACITY_BYTES
    }

    /// Writes records. A value of `None` deletes the key.
    pub(crate) fn put<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &mut self,
        family: Family,
        records: impl IntoIterator<Item = (K, Option<V>)>,
    ) {
        let column = self
            .families
            .entry(family)
            .or_insert_with(|| OverlayColumn::for_family(family));
        for (key, value) in records {
            let (key, value) = (key.as_ref(), value.as_ref().map(|value| Box::from(value.as_ref())));
            let previous = if value.is_some() || self.database_has_records {
                self.bytes = self.bytes.saturating_add(size(key, &value));
                column.insert(key, value)
            } else {
                column.remove(key)
            };
            let previous = previous.map_or(0, |previous| size(key, &previous));
            self.bytes = self.bytes.saturating_sub(previous);
        }
    }

    /// Deletes the keys in `from..to`. The caller must not read or write that range again.
    pub(crate) fn delete_range(&mut self, family: Family, from: &[u8], to: &[u8]) {
        if self.database_has_records {
            self.deleted_ranges.push((family, [from.into(), to.into()]));
        }
        if let Some(column) = self.families.get_mut(&family) {
            let removed = column.take_range(from, to);
            let removed = removed.iter().map(|(key, value)| size(key.borrow(), value));
            self.bytes = self.bytes.saturating_sub(removed.sum());
        }
    }

    /// Looks up a key. Returns `Some(None)` if it is known to be absent, and `None` if the database must be consulted.
    pub(crate) fn get(&self, family: Family, key: &[u8]) -> Option<Option<&[u8]>> {
        match self.families.get(&family).and_then(|column| column.get(key)) {
            Some(value) => Some(value.as_deref()),
            None => (!self.database_has_records).then_some(None),
        }
    }

    /// The overlay's last live record below `key`. Always `None` for a column family that is kept in a hash map.
    pub(crate) fn predecessor(&self, family: Family, key: &[u8]) -> Option<(&[u8], &[u8])> {
        self.families.get(&family)?.predecessor(key)
    }

    /// Whether the overlay has a live record whose key starts with `prefix`.
    pub(crate) fn has_prefix(&self, family: Family, prefix: &[u8]) -> bool {
        let column = self.families.get(&family);
        column.is_some_and(|column| column.has_prefix(prefix))
    }

    /// Whether the overlay has a value or tombstone for `key`, which makes the database's record stale.
    pub(crate) fn shadows(&self, family: Family, key: &[u8]) -> bool {
        let column = self.families.get(&family);
        column.is_some_and(|column| column.get(key).is_some())
    }

    /// All records of a column family in key order, or `None` if the database may hold some too.
    pub(crate) fn records(&self, family: Family) -> Option<impl Iterator<Item = (&[u8], &[u8])>> {
        let column = self.families.get(&family).into_iter().flat_map(OverlayColumn::sorted);
        let records = column.filter_map(|(key, value)| Some((key, value.as_deref()?)));
        (!self.database_has_records).then_some(records)
    }

    /// Writes all records to the database and empties the overlay.
    pub(crate) fn flush(&mut self, database: &Database) -> Result<(), StoreError> {
        // Every block writes to `meta`, so without such records the overlay is empty.
        let Some(progress) = self.families.remove(&Family::Meta) else {
            return Ok(());
        };
        let mut batch = WriteBatch::default();
        batch.delete_cf(database.family(Family::Meta)?, meta::LATTICE);
        for (family, [from, to]) in std::mem::take(&mut self.deleted_ranges) {
            batch.delete_range_cf(database.family(family)?, from, to);
        }
        let families = std::mem::take(&mut self.families);
        for (family, column) in families.into_iter().chain([(Family::Meta, progress)]) {
            let handle = database.family(family)?;
            for (key, value) in column.sorted() {
                match value {
                    Some(value) => batch.put_cf(handle, key, value),
                    None => batch.delete_cf(handle, key),
                }
                if family != Family::Meta && batch.size_in_bytes() >= FLUSH_BATCH_BYTES {
                    database.write(std::mem::take(&mut batch), Durability::Derived)?;
                }
            }
        }
        (self.bytes, self.database_has_records) = (0, true);
        database.write(batch, Durability::Derived)
    }
}

/// The approximate memory used by a record, in bytes.
fn size(key: &[u8], value: &OverlayValue) -> usize {
    let value = value.as_ref().map_or(0, |value| value.len());
    key.len().saturating_add(value).saturating_add(RECORD_OVERHEAD_BYTES)
}

#[cfg(test)]
mod tests;
