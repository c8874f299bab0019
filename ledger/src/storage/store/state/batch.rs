//! The writer and reader through which execution accesses derived records.
//!
//! On a node, all records of a block are written at once with the executed height. A verifier buffers them in an
//! [`Overlay`] of its own instead. Records that execution reads back are always kept; [`WriteOnlyPolicy`] decides what
//! happens to the others.

use quipu_crypto::id::Height;

use super::read_pool::ReadPool;
use super::view::RawRecords;
use crate::storage::store::Store;
use crate::storage::store::db::overlay::BlockRecords;
use crate::storage::store::db::{Database, read_error};
use crate::storage::store::error::StoreError;
use crate::storage::store::replay::overlay::Overlay;
use crate::storage::store::replay::write_only::WriteOnlyPolicy;
use crate::storage::store::schema::Family;

/// Collects derived records and writes them to the store.
pub(crate) struct DerivedWriter {
    store: Store,
    /// The writes of the current block.
    block: BlockRecords,
    /// The verifier's overlay. A node uses that of its database, which other threads can read.
    overlay: Option<Overlay>,
    readers: ReadPool,
    pub(crate) write_only: WriteOnlyPolicy,
}

/// Reads derived records, from the overlay if there is one, and otherwise from the database.
#[derive(Clone, Copy)]
pub(crate) struct DerivedReader<'d> {
    pub(crate) database: &'d Database,
    pub(crate) overlay: Option<&'d Overlay>,
    pub(crate) readers: &'d ReadPool,
}

impl DerivedWriter {
    /// `database_has_records` says whether the database already holds derived records.
    pub(crate) fn new(store: &Store, policy: WriteOnlyPolicy, database_has_records: bool) -> Self {
        let is_verifier = !matches!(policy, WriteOnlyPolicy::Stored);
        Self {
            store: store.clone(),
            block: BlockRecords::default(),
            overlay: is_verifier.then(|| Overlay::new(database_has_records)),
            readers: ReadPool::default(),
            write_only: policy,
        }
    }

    pub(crate) fn reader(&self) -> DerivedReader<'_> {
        DerivedReader {
            database: &self.store.0.database,
            overlay: self.overlay.as_ref(),
            readers: &self.readers,
        }
    }

    /// Writes records that execution reads back. A value of `None` deletes the key.
    pub(crate) fn put<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &mut self,
        family: Family,
        records: impl IntoIterator<Item = (K, Option<V>)>,
    ) -> Result<(), StoreError> {
        if let Some(overlay) = &mut self.overlay {
            overlay.put(family, records);
            return Ok(());
        }
        for (key, value) in records {
            self.block.put(family, key.as_ref(), value.as_ref().map(AsRef::as_ref));
        }
        Ok(())
    }

    /// Stores, checksums or drops records that execution never reads back, according to the policy.
    pub(crate) fn put_write_only<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &mut self,
        family: Family,
        records: impl IntoIterator<Item = (K, V)>,
    ) -> Result<(), StoreError> {
        match &mut self.write_only {
            WriteOnlyPolicy::Stored => self.put(family, records.into_iter().map(|(key, value)| (key, Some(value)))),
            WriteOnlyPolicy::Checksummed(checksums) => {
                let records = records.into_iter();
                records.for_each(|(key, value)| checksums.add(family, key.as_ref(), value.as_ref()));
                Ok(())
            }
            WriteOnlyPolicy::Dropped => Ok(()),
        }
    }

    /// Deletes the keys in `from..to`, which must not be written again.
    pub(crate) fn delete_range(&mut self, family: Family, from: &[u8], to: &[u8]) {
        match &mut self.overlay {
            Some(overlay) => overlay.delete_range(family, from, to),
            None => self.block.delete_range(family, from, to),
        }
    }

    /// Writes the records collected since the last call, atomically.
    pub(crate) fn write(&mut self) -> Result<(), StoreError> {
        self.store.check_writable()?;
        let written = self.store.0.database.write_block(&self.block);
        self.block.clear();
        written.map_err(|error| self.store.poison(error))
    }

    /// Finishes a block: writes its records atomically or, with an overlay, flushes the overlay if it is full.
    pub(crate) fn finish_block(&mut self, executed: Height) -> Result<(), StoreError> {
        match &self.overlay {
            None => self.write()?,
            Some(overlay) if overlay.is_full() => self.flush_overlay()?,
            Some(_) => {}
        }
        self.store.0.position.lock().executed = executed;
        Ok(())
    }

    /// Flushes the overlay if records are split between it and the database, so that [`DerivedReader::records`] sees
    /// all.
    pub(crate) fn prepare_scan(&mut self) -> Result<(), StoreError> {
        match &self.overlay {
            Some(overlay) if !overlay.is_complete() => self.flush_overlay(),
            _ => Ok(()),
        }
    }

    /// Writes the overlay, if there is one, to the database.
    pub(crate) fn flush_overlay(&mut self) -> Result<(), StoreError> {
        let Some(overlay) = &mut self.overlay else {
            return Ok(());
        };
        self.store.check_writable()?;
        let flushed = overlay.flush(&self.store.0.database);
        flushed.map_err(|error| self.store.poison(error))
    }
}

/// A key and its value.
pub(crate) type RawRecord = (Box<[u8]>, Box<[u8]>);
/// An iterator over records in key order.
pub(crate) type RecordIter<'d> = Box<dyn Iterator<Item = Result<RawRecord, StoreError>> + 'd>;

impl<'d> DerivedReader<'d> {
    /// All records of a column family. If they are split between overlay and database, only the database's are
    /// returned.
    pub(crate) fn records(self, family: Family) -> Result<RecordIter<'d>, StoreError> {
        if let Some(records) = self.overlay.and_then(|overlay| overlay.records(family)) {
            return Ok(Box::new(records.map(|(key, value)| Ok((key.into(), value.into())))));
        }
        Ok(Box::new(RawRecords::new(self.database.iterate(family)?, &[])))
    }

    /// Looks up `keys` and maps each result with `read`, in the order of `keys`.
    pub(crate) fn get_many<K: AsRef<[u8]> + Sync, T: Send>(
        &self,
        family: Family,
        keys: &[K],
        read: impl Fn(&K, Option<&[u8]>) -> Result<T, StoreError> + Sync,
    ) -> Result<Vec<T>, StoreError> {
        let Some(overlay) = self.overlay else {
            // Index first, or the pool mistakes indexing for a slow disk.
            self.database.index_overlay(family);
            return self
                .readers
                .read(keys, |chunk| self.database.get_many(family, chunk, &read));
        };
        let results = keys.iter().map(|key| match overlay.get(family, key.as_ref()) {
            Some(value) => read(key, value),
            None => read(key, self.database.get(family, key.as_ref())?.as_deref()),
        });
        results.collect()
    }

    /// Whether any key starts with `prefix`.
    pub(crate) fn has_prefix(&self, family: Family, prefix: &[u8]) -> Result<bool, StoreError> {
        if self.overlay.is_some_and(|overlay| overlay.has_prefix(family, prefix)) {
            return Ok(true);
        }
        let mut records = self.database.iterate(family)?;
        records.seek(prefix);
        while let Some(key) = records.key().filter(|key| key.starts_with(prefix)) {
            if !self.overlay.is_some_and(|overlay| overlay.shadows(family, key)) {
                return Ok(true);
            }
            records.next();
        }
        records.status().map_err(|error| read_error(family, error))?;
        Ok(false)
    }

    pub(crate) fn contains(&self, family: Family, key: &[u8]) -> Result<bool, StoreError> {
        match self.overlay.and_then(|overlay| overlay.get(family, key)) {
            Some(value) => Ok(value.is_some()),
            None => self.database.contains(family, key),
        }
    }
}
