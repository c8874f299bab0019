//! Scans at an earlier height, answered from the key history. They need no state journal, and their cost does
//! not depend on how often a key has changed since.
//!
//! The candidates are the keys of the current state and the keys in the history, which include deleted ones. The
//! history is sorted by key length first, so its keys are merged from one sorted run for each length.

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::Height;
use rocksdb::ReadOptions;

use super::computed::UnknownWrites;
use super::state_scan::StateKeys;
use super::{OldValueReader, Page, ReadView};
use crate::chain::block::Block;
use crate::chain::operation::{Namespace, Version};
use crate::chain::range::{Interval, KeyRange};
use crate::chain::state::{StateEntry, StateKey, namespace_prefix};
use crate::encoding::limits::MAX_KEY_BYTES;
use crate::storage::store::db::cursor::Cursor;
use crate::storage::store::db::read_error;
use crate::storage::store::schema::{Family, StoredWrite};
use crate::storage::store::{Gap, Store, StoreError, decoded, schema};

/// A page ends after this many candidate keys, even if none of them had a value at the height.
const MAX_CANDIDATES: usize = 10_000;
/// A page ends once it has read this many bytes of blocks to recover overwritten values.
const MAX_BYTES_READ: usize = 8 * 1024 * 1024;
/// Sorts after every version in a history key, which has 12 bytes.
const AFTER_ALL_VERSIONS: [u8; 13] = [0xff; 13];

impl Store {
    /// Like [`Self::scan_range_history`], for all keys with `prefix` in ascending order.
    ///
    /// # Errors
    /// Like [`Self::scan_range_history`].
    pub fn scan_history(
        &self,
        namespace: &Namespace,
        prefix: &[u8],
        after: Option<&[u8]>,
        height: Height,
        limit: usize,
        max_bytes: usize,
    ) -> Result<Option<Page<StateEntry, Vec<u8>>>, StoreError> {
        let range = KeyRange::new(namespace.clone(), prefix);
        self.scan_range_history(&range, after, height, limit, max_bytes)
    }

    /// Lists the keys of `range` that follow `after` in its direction, as they were after the block at `height`.
    /// Returns `None` if that block is not executed here yet.
    ///
    /// A page has at most `limit` entries, and ends once they hold `max_bytes`. The work for one page is bounded too,
    /// so a page can be short or empty and still have a `next`.
    ///
    /// # Errors
    /// [`StoreError::NotHere`] if the answer depends on blocks that were pruned or not fetched yet. Other errors if a
    /// record or a block is corrupt.
    pub fn scan_range_history(
        &self,
        range: &KeyRange,
        after: Option<&[u8]>,
        height: Height,
        limit: usize,
        max_bytes: usize,
    ) -> Result<Option<Page<StateEntry, Vec<u8>>>, StoreError> {
        // The gap only shrinks. Reading it first ensures that the view has all history outside of it.
        let gap = self.gap();
        let view = self.view()?;
        if height > view.height() {
            return Ok(None);
        }
        if height == view.height() {
            return view.scan_range(range, after, limit, max_bytes).map(Some);
        }
        // A key that was deleted inside the gap has left no trace in the state or in the history.
        check_outside_gap(gap, height.next(), view.height())?;
        let unknown = view.unknown_balances(range.namespace.as_str())?;
        unknown.check(height.next(), view.height())?;
        let scan = HistoricalScan {
            unknown,
            store: self,
            state: StateKeys::new(&view, range, after)?,
            history: HistoryKeys::new(&view, range, after)?,
            height,
            gap,
            blocks: BTreeMap::new(),
            block_bytes: 0,
        };
        scan.page(limit, max_bytes).map(Some)
    }
}

/// Fails if the gap overlaps the heights from `first` to `last`.
fn check_outside_gap(gap: Option<Gap>, first: Height, last: Height) -> Result<(), StoreError> {
    match gap {
        Some(gap) if gap.first <= last && first <= gap.last.height => {
            Err(StoreError::NotHere { height: gap.first.max(first), from: gap.last.height.next() })
        }
        _ => Ok(()),
    }
}

/// One page in progress.
struct HistoricalScan<'v> {
    store: &'v Store,
    state: StateKeys<'v>,
    history: HistoryKeys<'v>,
    height: Height,
    gap: Option<Gap>,
    unknown: UnknownWrites,
    /// The blocks read for this page, and their total size.
    blocks: BTreeMap<Height, Block>,
    block_bytes: usize,
}

/// Where to find the value that a key had at the height.
enum ValueSource {
    /// The key has not changed since.
    State(StateEntry),
    /// The key was overwritten or deleted since, so the value is in this record or the block that it refers to.
    History(Version, StoredWrite),
}

impl HistoricalScan<'_> {
    fn page(mut self, limit: usize, max_bytes: usize) -> Result<Page<StateEntry, Vec<u8>>, StoreError> {
        let mut items = Vec::new();
        let mut bytes = 0_usize;
        let mut last = None;
        let deadline = self.store.page_deadline();
        for _ in 0..MAX_CANDIDATES {
            let candidates = [self.state.peek()?, self.history.peek()].into_iter().flatten();
            let first = if self.history.reverse { candidates.max() } else { candidates.min() };
            let Some(key) = first.map(<[u8]>::to_vec) else {
                return Ok(Page { items, next: None });
            };
            if let Some(source) = self.locate(&key)? {
                let is_full = items.len() >= limit || bytes >= max_bytes || self.block_bytes >= MAX_BYTES_READ;
                if (is_full || deadline.has_passed()) && !items.is_empty() {
                    // As in a scan of the current state, a full page continues after its last entry.
                    last = items.last().map(|entry: &StateEntry| entry.key.clone());
                    break;
                }
                let entry = self.load(&key, source)?;
                bytes = bytes.saturating_add(key.len()).saturating_add(entry.value.len());
                items.push(entry);
            }
            last = Some(key);
        }
        Ok(Page { items, next: last })
    }

    /// Moves both iterators past `key`, and finds its value at the height. Returns `None` if it had none.
    fn locate(&mut self, key: &[u8]) -> Result<Option<ValueSource>, StoreError> {
        self.history.skip(key)?;
        let exists = self.state.peek()? == Some(key);
        let current = if exists { self.state.take()? } else { None };
        if let Some(entry) = current.filter(|entry| entry.version.height <= self.height) {
            return Ok(Some(ValueSource::State(entry)));
        }
        let write = self.history.last_write(key, self.height)?;
        let written = write.as_ref().map_or(Height::ZERO, |(version, _)| version.height);
        self.unknown.check(written, self.height)?;
        check_outside_gap(self.gap, written, self.height)?;
        let put = write.filter(|(_, write)| !write.record.deleted);
        Ok(put.map(|(version, write)| ValueSource::History(version, write)))
    }

    fn load(&mut self, key: &[u8], source: ValueSource) -> Result<StateEntry, StoreError> {
        let (version, write) = match source {
            ValueSource::State(entry) => return Ok(entry),
            ValueSource::History(version, write) => (version, write),
        };
        let mut old_values = OldValueReader { store: self.store, block: self.blocks.get(&version.height).cloned() };
        let history_key = schema::history_key(&StateKey::new(self.history.namespace, key), version);
        let value = old_values.value(&history_key, version, write)?;
        if let Some(block) = old_values.block {
            let size = block.size();
            if self.blocks.insert(version.height, block).is_none() {
                self.block_bytes = self.block_bytes.saturating_add(size);
            }
        }
        Ok(StateEntry { key: key.to_vec(), value: value.unwrap_or_default(), version })
    }
}

/// The keys in the scanned range that were ever written, in the order of the scan.
struct HistoryKeys<'v> {
    view: &'v ReadView<'v>,
    records: Cursor<'v>,
    namespace: &'v Namespace,
    interval: Interval,
    reverse: bool,
    /// The next key of each length.
    heads: BTreeSet<Vec<u8>>,
}

impl<'v> HistoryKeys<'v> {
    fn new(view: &'v ReadView<'_>, range: &'v KeyRange, after: Option<&[u8]>) -> Result<Self, StoreError> {
        let Interval { start, end } = range.remaining(after);
        let mut keys = Self {
            view,
            records: view.iterate(Family::History, ReadOptions::default())?,
            namespace: &range.namespace,
            interval: range.remaining(after),
            reverse: range.reverse,
            heads: BTreeSet::new(),
        };
        let lengths = range.prefix.len().max(1)..=MAX_KEY_BYTES;
        let (mut length, bound) =
            if range.reverse { (*lengths.end(), end.as_deref()) } else { (*lengths.start(), Some(start.as_slice())) };
        while lengths.contains(&length) {
            let Some(found) = keys.seek(length, bound)? else {
                break;
            };
            // Landing on a key of another length shows that the lengths in between have no keys.
            length =
                if range.reverse { found.min(length.saturating_sub(1)) } else { found.max(length.saturating_add(1)) };
        }
        Ok(keys)
    }

    fn peek(&self) -> Option<&[u8]> {
        let head = if self.reverse { self.heads.last() } else { self.heads.first() };
        head.map(Vec::as_slice)
    }

    /// Advances if `key`, the next key of the scan, is one of the heads.
    fn skip(&mut self, key: &[u8]) -> Result<(), StoreError> {
        if self.heads.remove(key) {
            let bound = if self.reverse { key.to_vec() } else { [key, &[0]].concat() };
            self.seek(key.len(), Some(&bound))?;
        }
        Ok(())
    }

    /// Finds the first key of this length that is not below `bound` or, in reverse, the last one that is below it. A
    /// bound of `None` is above all keys. The key becomes a head if it is in the range.
    ///
    /// Returns the length of the key at which the seek ended, or `None` if it left the namespace.
    fn seek(&mut self, length: usize, bound: Option<&[u8]>) -> Result<Option<usize>, StoreError> {
        // The records of the keys below `bound` sort before this position, and all others after it.
        let (seek_length, position) = match bound {
            None => (length.saturating_add(1), Vec::new()),
            Some(bound) => match bound.split_at_checked(length) {
                Some((truncated, [_, ..])) => (length, [truncated, &AFTER_ALL_VERSIONS].concat()),
                _ => (length, bound.to_vec()),
            },
        };
        // The layout of `schema::history_prefix`, with only the start of a key.
        let encoded_length = u16::try_from(seek_length).unwrap_or(u16::MAX).to_be_bytes();
        let target = [namespace_prefix(self.namespace).as_slice(), &encoded_length, &position].concat();
        if self.reverse {
            self.records.seek_for_prev(target);
        } else {
            self.records.seek(target);
        }
        let found = self.current()?;
        let Some(key) = found.filter(|key| key.namespace() == self.namespace.as_str()) else {
            return Ok(None);
        };
        let key = key.key();
        if key.len() == length && self.interval.contains(key) {
            self.heads.insert(key.to_vec());
        }
        Ok(Some(key.len()))
    }

    /// The last put or delete of `key` up to the block at `height`.
    fn last_write(&mut self, key: &[u8], height: Height) -> Result<Option<(Version, StoredWrite)>, StoreError> {
        let key = StateKey::new(self.namespace, key);
        let position = u32::MAX;
        self.records.seek_for_prev(schema::history_key(&key, Version { height, position }));
        let is_found = self.current()? == Some(key);
        let record = self.records.item().filter(|_| is_found);
        record.map(|(key, value)| self.view.decode_write(key, value)).transpose()
    }

    fn current(&self) -> Result<Option<StateKey>, StoreError> {
        let Some(bytes) = self.records.key() else {
            self.records.status().map_err(|error| read_error(Family::History, error))?;
            return Ok(None);
        };
        let (key, _) = decoded(Family::History, bytes, schema::decode_history_key(bytes))?;
        Ok(Some(key))
    }
}
