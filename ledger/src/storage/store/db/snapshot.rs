//! A consistent view of all column families: a RocksDB snapshot, and the overlay as it was at that moment.

use std::ops::Range;

use rocksdb::{ErrorKind, ReadOptions, ReadTier};

use super::cursor::Cursor;
use super::overlay::OverlayView;
use super::scan::{FamilyScan, ScanSource};
use super::{Database, MAX_ITERATED_TABLES, read_error};
use crate::storage::store::error::StoreError;
use crate::storage::store::schema::Family;

/// The contents of a database at one moment.
pub(crate) struct Snapshot<'d> {
    database: &'d Database,
    stored: rocksdb::Snapshot<'d>,
    overlay: OverlayView,
}

impl Database {
    pub(crate) fn snapshot(&self) -> Snapshot<'_> {
        let (overlay, stored) = self.overlay.view_with(|| self.db.snapshot());
        Snapshot { database: self, stored, overlay }
    }
}

impl Snapshot<'_> {
    /// Reads a record. With `cache_only`, a read that would have to wait fails with [`StoreError::NotAtHand`].
    pub(crate) fn get(&self, family: Family, key: &[u8], cache_only: bool) -> Result<Option<Vec<u8>>, StoreError> {
        let mut options = ReadOptions::default();
        let in_overlay = if cache_only {
            options.set_read_tier(ReadTier::BlockCache);
            self.overlay.try_get(family, key)?
        } else {
            self.overlay.get(family, key)
        };
        if let Some(value) = in_overlay {
            return Ok(value);
        }
        let value = self.stored.get_cf_opt(self.database.family(family)?, key, options);
        value.map_err(|error| match error.kind() {
            ErrorKind::Incomplete if cache_only => StoreError::NotAtHand,
            _ => read_error(family, error),
        })
    }

    /// Like [`Database::scan`].
    pub(crate) fn scan(&self, family: Family, options: ReadOptions) -> Result<Cursor<'_>, StoreError> {
        let source = ScanSource { snapshot: Some(&self.stored), ..self.database.scan_source(family)? };
        let stored = source.scan(MAX_ITERATED_TABLES, options);
        Ok(Cursor::new(stored, self.overlay.clone(), family))
    }

    /// A cursor over the keys in `bounds`, in a family that is no log.
    pub(crate) fn scan_range(&self, family: Family, bounds: Range<Vec<u8>>) -> Result<Cursor<'_>, StoreError> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(bounds.start.clone());
        options.set_iterate_upper_bound(bounds.end.clone());
        let stored = self.stored.raw_iterator_cf_opt(self.database.family(family)?, options);
        Ok(Cursor::new(FamilyScan::Iterator(stored), self.overlay.clone(), family).within(bounds))
    }
}
