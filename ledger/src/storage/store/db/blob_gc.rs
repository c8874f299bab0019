//! Control of RocksDB's blob garbage collection, which frees the space of overwritten state values.
//!
//! To free a blob file, a compaction copies the live values out of it. RocksDB picks files by age alone, so in a state
//! that only grows it would copy much and free nothing. Collection is therefore enabled only while there is enough
//! garbage. One compaction discovers garbage and later ones free it, so the thresholds are not upper bounds.

use super::Database;
use crate::storage::store::Store;
use crate::storage::store::error::StoreError;
use crate::storage::store::schema::Family;

/// The number of blocks between checks. Garbage only shows after a compaction, which is far less frequent.
const CHECK_INTERVAL_BLOCKS: u32 = 64;
/// Collection starts when more than 1 in this many blob bytes is garbage.
const START_AT_ONE_IN: u64 = 5;
/// Collection stops at 1 in this many bytes. The hysteresis avoids rewriting RocksDB's options file often.
const STOP_AT_ONE_IN: u64 = 10;

/// Whether blob garbage collection is enabled in RocksDB.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum BlobGcState {
    #[default]
    Off,
    On,
    /// Setting the option failed, and may or may not have taken effect.
    Unknown,
}

/// Turns blob garbage collection on and off according to the share of garbage.
#[derive(Debug, Default)]
pub(crate) struct BlobGc {
    state: BlobGcState,
    blocks_until_check: u32,
}

impl Store {
    /// Must be called once for each executed block.
    pub(crate) fn tick_blob_gc(&self) {
        let mut blob_gc = self.0.blob_gc.lock();
        // An error only delays freeing space, and the next check retries. A failing disk shows in the next write.
        let _retried_later = blob_gc.tick(&self.0.database);
    }
}

impl BlobGc {
    fn tick(&mut self, database: &Database) -> Result<(), StoreError> {
        self.blocks_until_check = self.blocks_until_check.saturating_sub(1);
        if self.blocks_until_check > 0 {
            return Ok(());
        }
        self.blocks_until_check = CHECK_INTERVAL_BLOCKS;
        let total = database.int_property(Family::State, "rocksdb.live-blob-file-size")?;
        let garbage = database.int_property(Family::State, "rocksdb.live-blob-file-garbage-size")?;
        let one_in = match self.state {
            BlobGcState::On => STOP_AT_ONE_IN,
            BlobGcState::Off | BlobGcState::Unknown => START_AT_ONE_IN,
        };
        let enable = garbage.saturating_mul(one_in) > total;
        let new_state = if enable { BlobGcState::On } else { BlobGcState::Off };
        if new_state != self.state {
            self.state = BlobGcState::Unknown;
            database.set_bool_option(Family::State, "enable_blob_garbage_collection", enable)?;
            self.state = new_state;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use rocksdb::WriteBatch;

    use super::*;
    use crate::storage::store::StoreOptions;
    use crate::storage::store::db::{Durability, OpenMode};

    /// Writes values into a new blob file, compacts all tables, and runs a garbage check.
    fn write(database: &Database, reclaimer: &mut BlobGc, keys: Range<u32>) {
        let mut batch = WriteBatch::default();
        for key in keys {
            // Little end first, so that the tables overlap.
            batch.put_cf(database.family(Family::State).unwrap(), key.to_le_bytes(), [7; 1_000]);
        }
        database.write(batch, Durability::Derived).unwrap();
        database.compact(Family::State, &[], &[u8::MAX; 5]).unwrap();
        (0..CHECK_INTERVAL_BLOCKS).for_each(|_| reclaimer.tick(database).unwrap());
    }

    fn files_of_values(database: &Database) -> Vec<std::path::PathBuf> {
        let files = std::fs::read_dir(database.dir())
            .unwrap()
            .map(|file| file.unwrap().path());
        files
            .filter(|file| file.extension().is_some_and(|kind| kind == "blob"))
            .collect()
    }

    #[test]
    fn values_are_copied_only_while_that_frees_room() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(dir.path(), &StoreOptions::default(), &OpenMode::Create).unwrap();
        let mut reclaimer = BlobGc::default();
        let mut write = |keys| write(&database, &mut reclaimer, keys);
        write(0..1_000);
        let first = files_of_values(&database).remove(0);
        (10..18).for_each(|hundred| write(hundred * 100..hundred * 100 + 100));
        assert!(first.exists(), "nothing was overwritten");

        write(1..1_000);
        assert!(first.exists(), "one of its values is still in use");
        write(2_000..2_001);
        assert!(!first.exists(), "that one was moved");
        assert_eq!(database.get(Family::State, &[0; 4]).unwrap(), Some(vec![7; 1_000]));

        let rest = files_of_values(&database);
        write(2_001..2_002);
        assert!(rest.iter().all(|file| file.exists()), "no garbage is left");
    }
}
