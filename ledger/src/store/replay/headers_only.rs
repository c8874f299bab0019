//! Keeps how a log grows in a store that only executes: an auditor has the bodies elsewhere.
//!
//! Invariants: headers and memberships are there, which is all that executing goes back to; they are written without
//! the WAL, as what follows from them is, so after a crash everything ends at one height. No node has such a store.

use rocksdb::WriteBatch;

use crate::block::Block;
use crate::store::db::Durability;
use crate::store::log::{check_next, put_block, put_header};
use crate::store::{Store, StoreError};

impl Store {
    /// Appends blocks, and keeps the bodies only of those with a membership.
    ///
    /// # Errors
    /// Any error poisons the store.
    pub(crate) fn append_bare(&self, blocks: &[Block]) -> Result<(), StoreError> {
        self.check_writable()?;
        self.write_bare(blocks).map_err(|error| self.poison(error))
    }

    fn write_bare(&self, blocks: &[Block]) -> Result<(), StoreError> {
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
        database.write(batch, Durability::Derived)?;
        self.position().tip = tip;
        Ok(())
    }
}
