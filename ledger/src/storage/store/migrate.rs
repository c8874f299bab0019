//! The migration from store format 3 to 5, and from 4 to 6. The first writer of derived data performs it.
//!
//! An old journal is valid as it is, because each of its records is a run of one entry. So the migration only drops
//! `places` and `pieces`, in one synced batch with the new format number. A crash leaves wholly one format or the other.

use rocksdb::WriteBatch;

use super::db::Durability;
use super::schema::{self, ABOVE_ALL_KEYS, Family, meta};
use super::{Store, StoreError};

const RETIRED: [Family; 2] = [Family::Places, Family::Pieces];

impl Store {
    /// Migrates the store if it is writable and has an old format. If the caller keeps the journal, it must have loaded
    /// the index first, which shows that the journal is whole.
    pub(super) fn migrate(&self) -> Result<(), StoreError> {
        let database = &self.0.database;
        if !database.is_writable() {
            return Ok(());
        }
        // An upgrade changes the format number too.
        let upgrades = self.0.upgrades.lock();
        let from = self.format_version()?;
        if !schema::has_runs(from) {
            let to = schema::format_version(true, schema::is_upgraded(from));
            let mut batch = WriteBatch::default();
            batch.put_cf(database.family(Family::Meta)?, meta::FORMAT, to.to_be_bytes());
            for family in RETIRED {
                batch.delete_range_cf(database.family(family)?, [].as_slice(), ABOVE_ALL_KEYS);
            }
            self.write_ingested(batch, Durability::Synced)?;
            self.flush()?;
            tracing::info!(from, to, "migrated the store to a new format");
        }
        drop(upgrades);
        // Free the space, also after a crash. A compaction that met a corrupt table would stop all writes.
        for family in RETIRED {
            if !database.tables(family)?.is_empty()
                && database.check_tables(family, (&[], ABOVE_ALL_KEYS), || true).is_ok()
            {
                database.rewrite(family, &[], ABOVE_ALL_KEYS)?;
            }
        }
        Ok(())
    }
}
