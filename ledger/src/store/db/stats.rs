//! Keeps what the database says of itself to whoever watches the node: what it holds, and whether it keeps up.
//!
//! Invariant: asking reads counters that RocksDB keeps anyway, and no data. What it does not tell is 0.

use crate::store::Store;
use crate::store::error::StoreError;
use crate::store::schema::Family;

/// What a store holds and how it gets on with its work, over all families.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Bytes of the tables in use.
    pub tables: u64,
    /// Bytes of the files with large values.
    pub blobs: u64,
    /// Bytes of what is not yet in a table.
    pub buffers: u64,
    /// Bytes of blocks of tables that are kept in memory.
    pub cache: u64,
    /// Bytes that are yet to be merged until every level has its size.
    pub unmerged: u64,
    /// Whether writes are stopped until that is less.
    pub stopped: bool,
    /// Bytes a second to which writes are slowed down; 0 where they are not.
    pub slowed_to: u64,
    /// Errors in the background since the store was opened.
    pub errors: u64,
}

impl Store {
    /// What the database holds now, and how it gets on.
    ///
    /// # Errors
    /// Where it does not answer.
    pub fn load_now(&self) -> Result<Load, StoreError> {
        let database = &self.0.database;
        let sum = |property: &str| {
            let mut families = Family::ALL.into_iter();
            families.try_fold(0_u64, |sum, family| {
                Ok::<_, StoreError>(sum.saturating_add(database.number(family, property)?))
            })
        };
        // Of the whole database, or of the cache that all families share: the same whichever is asked.
        let any = |property: &str| database.number(Family::Meta, property);
        let (stopped, errors) = self.stopped_and_failed()?;
        Ok(Load {
            tables: sum("rocksdb.live-sst-files-size")?,
            blobs: sum("rocksdb.live-blob-file-size")?,
            buffers: sum("rocksdb.cur-size-all-mem-tables")?,
            cache: any("rocksdb.block-cache-usage")?,
            unmerged: sum("rocksdb.estimate-pending-compaction-bytes")?,
            stopped,
            slowed_to: any("rocksdb.actual-delayed-write-rate")?,
            errors,
        })
    }

    /// Whether the database takes no writes now, and how many writes of its own have failed since it was opened.
    ///
    /// Where one of them stops the others it may be for ever: on a full disk RocksDB holds whoever writes until there
    /// is room again, and says nothing.
    ///
    /// # Errors
    /// Where it does not answer.
    pub fn stopped_and_failed(&self) -> Result<(bool, u64), StoreError> {
        let database = &self.0.database;
        let stopped = database.number_of_all("rocksdb.is-write-stopped")? > 0;
        // RocksDB counts them nowhere but with its default family.
        Ok((stopped, database.number_of_all("rocksdb.background-errors")?))
    }
}
