//! Appends without bodies, for the verifier's replay store. The verifier reads bodies from its source instead.
//!
//! Execution only reads back headers and membership blocks, so only those are stored. Like derived data, they bypass
//! the WAL, and they are written first, so after a crash the log is not behind the state. Nodes never use this.

use rocksdb::WriteBatch;

use crate::chain::block::Block;
use crate::storage::store::db::Durability;
use crate::storage::store::log::{check_next, put_block, put_header};
use crate::storage::store::{Store, StoreError};

impl Store {
    /// Appends the blocks' headers, and the bodies of membership blocks only.
    ///
    /// # Errors
    /// Any error poisons the store.
    pub(crate) fn append_without_bodies(&self, blocks: &[Block]) -> Result<(), StoreError> {
        self.check_writable()?;
        self.write_without_bodies(blocks).map_err(|error| self.poison(error))
    }

    fn write_without_bodies(&self, blocks: &[Block]) -> Result<(), StoreError> {
        let database = &self.0.database;
        let mut batch = WriteBatch::default();
        let mut tip = self.tip();
        for block in blocks {
            check_next(block, tip)?;
            match block.membership() {
                Some(_) => put_block(database, &mut batch, block)?,
                None => put_header(database, &mut batch, block)?,
            }
            tip = block.id();
        }
        database.write_batch(batch, Durability::Derived)?;
        self.0.position.lock().tip = tip;
        Ok(())
    }
}
