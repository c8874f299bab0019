//! The writer of derived records. All records of a block are written at once, with the executed height.
//!
//! Records that execution reads back are always kept; [`WriteOnlyPolicy`] decides what happens to the others.

use quipu_crypto::id::Height;

use super::write_only::WriteOnlyPolicy;
use crate::storage::store::Store;
use crate::storage::store::db::overlay::BlockRecords;
use crate::storage::store::error::StoreError;
use crate::storage::store::schema::Family;

/// Collects derived records and writes them to the store.
pub(crate) struct DerivedWriter {
    store: Store,
    /// The writes of the current block.
    pub(crate) block: BlockRecords,
    pub(crate) write_only: WriteOnlyPolicy,
}

impl DerivedWriter {
    pub(crate) fn new(store: &Store, policy: WriteOnlyPolicy) -> Self {
        if !matches!(policy, WriteOnlyPolicy::Stored) {
            store.0.database.use_as_scratch();
        }
        Self { store: store.clone(), block: BlockRecords::default(), write_only: policy }
    }

    /// Stores, checksums or drops a record that execution never reads back, according to the policy.
    pub(crate) fn put_write_only(&mut self, family: Family, key: &[u8], value: &[u8]) {
        match &mut self.write_only {
            WriteOnlyPolicy::Stored => self.block.put(family, key, Some(value)),
            WriteOnlyPolicy::Checksummed(checksums) => checksums.add(family, key, value),
            WriteOnlyPolicy::Dropped => {}
        }
    }

    /// Writes the records collected since the last call, atomically.
    pub(crate) fn write(&mut self) -> Result<(), StoreError> {
        self.store.check_writable()?;
        let written = self.store.0.database.write_block(&self.block);
        self.block.clear();
        written.map_err(|error| self.store.poison(error))
    }

    /// Like [`Self::write`], for the records of the block at `executed`.
    pub(crate) fn finish_block(&mut self, executed: Height) -> Result<(), StoreError> {
        self.write()?;
        self.store.0.position.lock().executed = executed;
        Ok(())
    }
}
