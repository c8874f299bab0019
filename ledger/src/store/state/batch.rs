//! Keeps the one way of derived records into the store, and of those that execution needs again back out of it.
//!
//! Invariants: what a block leaves is written in one batch with its height; a record that execution reads again is kept
//! whoever executes, of the others [`Unread`] says what becomes. Leaves which records there are to `executor` and
//! `journal`, and their bytes to `record`.

use quipu_crypto::id::Height;
use rocksdb::WriteBatch;

use super::read_pool::Readers;
use super::view::RawRecords;
use crate::store::Store;
use crate::store::db::{Database, bulk_read};
use crate::store::error::StoreError;
use crate::store::replay::overlay::Near;
use crate::store::replay::write_only::Unread;
use crate::store::schema::Family;

/// Records on their way.
pub(crate) struct Derived {
    store: Store,
    /// Of this block.
    batch: WriteBatch,
    /// Where they wait that a verifier reads again; a node has none, for others read its store.
    near: Option<Near>,
    readers: Readers,
    pub(crate) unread: Unread,
}

/// What execution reads.
#[derive(Clone, Copy)]
pub(crate) struct Known<'d> {
    pub(crate) database: &'d Database,
    pub(crate) near: Option<&'d Near>,
    pub(crate) readers: &'d Readers,
}

impl Derived {
    /// `beneath` tells whether the store has derived records already.
    pub(crate) fn new(store: &Store, unread: Unread, beneath: bool) -> Self {
        let verifies = !matches!(unread, Unread::Stored);
        Self {
            store: store.clone(),
            batch: WriteBatch::default(),
            near: verifies.then(|| Near::new(beneath)),
            readers: Readers::default(),
            unread,
        }
    }

    pub(crate) fn known(&self) -> Known<'_> {
        Known {
            database: &self.store.0.database,
            near: self.near.as_ref(),
            readers: &self.readers,
        }
    }

    /// Puts records that execution reads again; takes away those without a value.
    pub(crate) fn put<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &mut self,
        family: Family,
        records: impl IntoIterator<Item = (K, Option<V>)>,
    ) -> Result<(), StoreError> {
        if let Some(near) = &mut self.near {
            near.put(family, records);
            return Ok(());
        }
        let handle = self.store.0.database.family(family)?;
        for (key, value) in records {
            match value {
                Some(value) => self.batch.put_cf(handle, key, value),
                None => self.batch.delete_cf(handle, key),
            }
        }
        Ok(())
    }

    /// Puts records which execution never reads again.
    pub(crate) fn put_unread<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &mut self,
        family: Family,
        records: impl IntoIterator<Item = (K, V)>,
    ) -> Result<(), StoreError> {
        match &mut self.unread {
            Unread::Stored => self.put(family, records.into_iter().map(|(key, value)| (key, Some(value)))),
            Unread::Counted(counts) => {
                let records = records.into_iter();
                records.for_each(|(key, value)| counts.add(family, key.as_ref(), value.as_ref()));
                Ok(())
            }
            Unread::Dropped => Ok(()),
        }
    }

    /// Takes away all from one key to before another.
    pub(crate) fn remove(&mut self, family: Family, from: &[u8], to: &[u8]) -> Result<(), StoreError> {
        match &mut self.near {
            Some(near) => near.remove(family, from, to),
            None => self
                .batch
                .delete_range_cf(self.store.0.database.family(family)?, from, to),
        }
        Ok(())
    }

    /// What was put for the store since the last time.
    pub(crate) fn take_batch(&mut self) -> WriteBatch {
        std::mem::take(&mut self.batch)
    }

    /// Ends a block: all that it leaves is there, or nothing.
    pub(crate) fn write(&mut self, executed: Height) -> Result<(), StoreError> {
        if self.near.is_none() {
            let batch = self.take_batch();
            return self.store.write_derived(batch, executed);
        }
        if self.near.as_ref().is_some_and(Near::is_full) {
            self.settle()?;
        }
        self.store.position().executed = executed;
        Ok(())
    }

    /// Makes [`Known::records`] show everything.
    pub(crate) fn gather(&mut self) -> Result<(), StoreError> {
        match &self.near {
            Some(near) if !near.is_all() => self.settle(),
            _ => Ok(()),
        }
    }

    /// Brings everything into the store, for others to read.
    pub(crate) fn settle(&mut self) -> Result<(), StoreError> {
        let Some(near) = &mut self.near else { return Ok(()) };
        self.store.check_writable()?;
        let settled = near.settle(&self.store.0.database);
        settled.map_err(|error| self.store.poison(error))
    }
}

/// A key and its value.
pub(crate) type Record = (Box<[u8]>, Box<[u8]>);
/// Records in the order of their keys.
pub(crate) type Records<'d> = Box<dyn Iterator<Item = Result<Record, StoreError>> + 'd>;

impl<'d> Known<'d> {
    /// All of a family. Where some are in the store and some are yet to come there, those in the store.
    pub(crate) fn records(self, family: Family) -> Result<Records<'d>, StoreError> {
        if let Some(records) = self.near.and_then(|near| near.records(family)) {
            return Ok(Box::new(records.map(|(key, value)| Ok((key.into(), value.into())))));
        }
        Ok(Box::new(RawRecords::new(
            self.database.scan(family, None, bulk_read())?,
            &[],
        )))
    }

    /// What `read` makes of the value of each key, in the order of `keys`.
    pub(crate) fn get_many<K: AsRef<[u8]> + Sync, T: Send>(
        &self,
        family: Family,
        keys: &[K],
        read: impl Fn(&K, Option<&[u8]>) -> Result<T, StoreError> + Sync,
    ) -> Result<Vec<T>, StoreError> {
        let Some(near) = self.near else {
            return self
                .readers
                .read(keys, |run| self.database.get_many(family, run, &read));
        };
        let each = keys.iter().map(|key| match near.get(family, key.as_ref()) {
            Some(value) => read(key, value),
            None => read(key, self.database.get(family, key.as_ref())?.as_deref()),
        });
        each.collect()
    }

    /// Whether a key has a value.
    pub(crate) fn contains(&self, family: Family, key: &[u8]) -> Result<bool, StoreError> {
        match self.near.and_then(|near| near.get(family, key)) {
            Some(value) => Ok(value.is_some()),
            None => self.database.contains(family, key),
        }
    }
}
