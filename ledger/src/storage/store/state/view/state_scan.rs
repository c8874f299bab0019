//! Scans of the current state, in either direction. RocksDB gets both bounds, so it reads nothing outside the range.

use super::{Page, ReadView};
use crate::chain::operation::Namespace;
use crate::chain::range::KeyRange;
use crate::chain::state::{StateEntry, namespace_prefix};
use crate::storage::store::db::cursor::Cursor;
use crate::storage::store::db::read_error;
use crate::storage::store::schema::Family;
use crate::storage::store::{StoreError, decoded, schema};

impl ReadView<'_> {
    /// Like [`Self::scan_range`], for all keys with `prefix` in ascending order.
    ///
    /// # Errors
    /// If a record is corrupt.
    pub fn scan(
        &self,
        namespace: &Namespace,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        max_bytes: usize,
    ) -> Result<Page<StateEntry, Vec<u8>>, StoreError> {
        self.scan_range(&KeyRange::new(namespace.clone(), prefix), after, limit, max_bytes)
    }

    /// Lists the keys of `range` that follow `after` in its direction. A page has at most `limit` entries, and ends
    /// once they hold `max_bytes`.
    ///
    /// # Errors
    /// If a record is corrupt.
    pub fn scan_range(
        &self,
        range: &KeyRange,
        after: Option<&[u8]>,
        limit: usize,
        max_bytes: usize,
    ) -> Result<Page<StateEntry, Vec<u8>>, StoreError> {
        let mut keys = StateKeys::new(self, range, after)?;
        let mut items = Vec::new();
        let mut bytes = 0_usize;
        while keys.peek()?.is_some() {
            if items.len() >= limit || bytes >= max_bytes {
                let next = items.last().map(|entry: &StateEntry| entry.key.clone());
                return Ok(Page { items, next });
            }
            bytes = bytes.saturating_add(keys.record_size());
            items.extend(keys.take()?);
        }
        Ok(Page { items, next: None })
    }
}

/// The keys of the current state that are in the scanned range, in the order of the scan.
pub(super) struct StateKeys<'v> {
    records: Cursor<'v>,
    /// The length of the encoded namespace, which precedes each key.
    namespace_length: usize,
    reverse: bool,
}

impl<'v> StateKeys<'v> {
    pub(super) fn new(view: &'v ReadView<'_>, range: &KeyRange, after: Option<&[u8]>) -> Result<Self, StoreError> {
        let (start, end) = range.remaining(after).in_namespace(&range.namespace);
        let mut records = view.iterate_range(Family::State, start..end)?;
        if range.reverse {
            records.seek_to_last();
        } else {
            records.seek_to_first();
        }
        Ok(Self { records, namespace_length: namespace_prefix(&range.namespace).len(), reverse: range.reverse })
    }

    /// The next key.
    pub(super) fn peek(&self) -> Result<Option<&[u8]>, StoreError> {
        self.records.status().map_err(|error| read_error(Family::State, error))?;
        Ok(self.records.key().and_then(|key| key.get(self.namespace_length..)))
    }

    /// Returns the next entry and advances.
    pub(super) fn take(&mut self) -> Result<Option<StateEntry>, StoreError> {
        let Some((stored_key, value)) = self.records.item() else {
            return Ok(None);
        };
        let stored = decoded(Family::State, stored_key, schema::decode_state_value(value))?;
        let entry = StateEntry {
            key: stored_key.get(self.namespace_length..).unwrap_or_default().to_vec(),
            value: stored.value,
            version: stored.version,
        };
        self.advance();
        Ok(Some(entry))
    }

    /// Skips the next key, which must exist.
    pub(super) fn advance(&mut self) {
        if self.reverse {
            self.records.prev();
        } else {
            self.records.next();
        }
    }

    /// The stored size of the next entry, in bytes.
    fn record_size(&self) -> usize {
        let record = self.records.item();
        record.map_or(0, |(key, value)| key.len().saturating_add(value.len()))
    }
}
