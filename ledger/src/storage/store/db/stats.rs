//! RocksDB statistics for monitoring: sizes, compaction backlog and write stalls.
//!
//! They come from RocksDB's properties, without reading any data. A property that it does not report counts as 0.

use crate::storage::store::Store;
use crate::storage::store::error::StoreError;
use crate::storage::store::schema::Family;

/// Size and write-stall statistics of a store, over all column families.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// The size of the live SST files, in bytes.
    pub tables: u64,
    /// The size of the live blob files, which hold large values, in bytes.
    pub blobs: u64,
    /// The size of the memtables and of the overlay in front of them, in bytes.
    pub buffers: u64,
    /// The memory used by the block cache, in bytes.
    pub cache: u64,
    /// The estimated compaction backlog, in bytes.
    pub unmerged: u64,
    /// Whether RocksDB has stopped accepting writes (a write stall).
    pub stopped: bool,
    /// The rate to which writes are throttled, in bytes per second, or 0 if they are not.
    pub slowed_to: u64,
    /// The number of background errors since the store was opened.
    pub errors: u64,
}

impl Store {
    /// Returns the current statistics.
    ///
    /// # Errors
    /// If a RocksDB property cannot be read.
    pub fn stats(&self) -> Result<StoreStats, StoreError> {
        let database = &self.0.database;
        let sum = |property: &str| {
            let mut families = Family::ALL.into_iter();
            families.try_fold(0_u64, |sum, family| {
                Ok::<_, StoreError>(sum.saturating_add(database.int_property(family, property)?))
            })
        };
        // These describe the whole database or the shared cache, so any column family gives the same value.
        let any = |property: &str| database.int_property(Family::Meta, property);
        let (stopped, errors) = self.stopped_and_failed()?;
        Ok(StoreStats {
            tables: sum("rocksdb.live-sst-files-size")?,
            blobs: sum("rocksdb.live-blob-file-size")?,
            buffers: sum("rocksdb.cur-size-all-mem-tables")?
                .saturating_add(u64::try_from(database.overlay.bytes()).unwrap_or(0)),
            cache: any("rocksdb.block-cache-usage")?,
            unmerged: sum("rocksdb.estimate-pending-compaction-bytes")?,
            stopped,
            slowed_to: any("rocksdb.actual-delayed-write-rate")?,
            errors,
        })
    }

    /// Returns whether writes are stalled, and the number of background errors since the store was opened.
    ///
    /// A stall after a background error may never end: on a full disk, RocksDB blocks writers without an error until
    /// space is freed.
    ///
    /// # Errors
    /// If a RocksDB property cannot be read.
    pub fn stopped_and_failed(&self) -> Result<(bool, u64), StoreError> {
        let database = &self.0.database;
        let stopped = database.db_int_property("rocksdb.is-write-stopped")? > 0;
        // RocksDB counts background errors only on the default column family.
        Ok((stopped, database.db_int_property("rocksdb.background-errors")?))
    }
}
