//! The history of one key, in pages and in either direction.

use std::ops::RangeInclusive;

use quipu_crypto::id::Height;

use super::{HistoryItem, OldValueReader, Page, ReadView};
use crate::chain::block::Block;
use crate::chain::operation::{Namespace, Version};
use crate::chain::state::StateKey;
use crate::storage::store::StoreError;
use crate::storage::store::db::bulk_read;
use crate::storage::store::schema::{self, Family};

/// The writes that a page draws from.
pub(super) struct HistoryRange {
    pub(super) heights: RangeInclusive<Height>,
    /// Only the writes that follow this version in the page's direction.
    pub(super) after: Option<Version>,
    /// Newest first.
    pub(super) reverse: bool,
}

impl HistoryRange {
    /// The lowest and the highest version, which may be `after` itself.
    fn bounds(&self) -> [Version; 2] {
        let version = |height, position| Version { height, position };
        let low = version(*self.heights.start(), 0);
        let high = version(*self.heights.end(), u32::MAX);
        match self.after {
            Some(after) if self.reverse => [low, high.min(after)],
            Some(after) if after.position == u32::MAX => [low.max(version(after.height.next(), 0)), high],
            Some(after) => [low.max(after), high],
            None => [low, high],
        }
    }
}

impl ReadView<'_> {
    /// Lists the writes to a key after version `after`, oldest first. A page has at most `limit` items, and ends once
    /// their values hold `max_bytes`.
    ///
    /// # Errors
    /// [`StoreError::NotHere`] if the answer depends on blocks that were pruned or not fetched yet. Other errors if a
    /// record or block is corrupt.
    pub fn history(
        &self,
        namespace: &Namespace,
        key: &[u8],
        after: Option<Version>,
        limit: usize,
        max_bytes: usize,
    ) -> Result<Page<HistoryItem, Version>, StoreError> {
        self.history_page(&StateKey::new(namespace, key), after, false, limit, max_bytes)
    }

    /// Like [`Self::history`], but lists the writes before version `before`, newest first.
    ///
    /// # Errors
    /// Like [`Self::history`], but a page ends early at blocks that this store lacks, and only the next one fails.
    pub fn reverse_history(
        &self,
        namespace: &Namespace,
        key: &[u8],
        before: Option<Version>,
        limit: usize,
        max_bytes: usize,
    ) -> Result<Page<HistoryItem, Version>, StoreError> {
        self.history_page(&StateKey::new(namespace, key), before, true, limit, max_bytes)
    }

    fn history_page(
        &self,
        key: &StateKey,
        after: Option<Version>,
        reverse: bool,
        limit: usize,
        max_bytes: usize,
    ) -> Result<Page<HistoryItem, Version>, StoreError> {
        let mut items = Vec::new();
        let mut bytes = 0_usize;
        let heights = Height::ZERO..=self.height();
        if limit == 0 || max_bytes == 0 {
            return Ok(Page { items, next: None });
        }
        let next = self.visit_history(key, &HistoryRange { heights, after, reverse }, |item, _| {
            bytes = bytes.saturating_add(item.value.as_ref().map_or(0, Vec::len));
            items.push(item);
            Ok(items.len() >= limit || bytes >= max_bytes)
        })?;
        Ok(Page { items, next })
    }

    /// Passes each write and its block to `add`, which returns whether its page is full. Returns the page's `next`.
    pub(super) fn visit_history(
        &self,
        key: &StateKey,
        range: &HistoryRange,
        mut add: impl FnMut(HistoryItem, &Block) -> Result<bool, StoreError>,
    ) -> Result<Option<Version>, StoreError> {
        let [low, high] = range.bounds();
        let unknown = self.unknown_writes(key)?;
        if low > high {
            return Ok(None);
        }
        let check_known =
            |from| self.store.check_known(from, high.height).and_then(|()| unknown.check(from, high.height));
        let [first, end] = [low, high].map(|version| schema::history_key(key, version));
        let skipped = range.after.map(|after| schema::history_key(key, after));
        let mut records = self.iterate(Family::History, bulk_read())?;
        if range.reverse {
            records.seek_for_prev(&end);
        } else {
            check_known(low.height)?;
            records.seek(&first);
        }
        let mut old_values = OldValueReader::new(self.store);
        let deadline = self.store.page_deadline();
        let mut last = None;
        let mut is_full = false;
        let mut fill = || {
            while let Some((key, value)) = records.item().filter(|(key, _)| (first.as_slice()..=&end).contains(key)) {
                if skipped.as_deref() != Some(key) {
                    if is_full || last.is_some() && deadline.has_passed() {
                        return Ok(last);
                    }
                    let (version, write) = self.decode_write(key, value)?;
                    check_known(version.height)?;
                    is_full = add(old_values.item(key, version, write)?, &old_values.block(version.height)?)?;
                    last = Some(version);
                }
                if range.reverse { records.prev() } else { records.next() }
            }
            records.status()?;
            check_known(low.height).map(|()| None)
        };
        match fill() {
            Err(StoreError::NotHere { .. }) if range.reverse && last.is_some() => Ok(last),
            next => next,
        }
    }
}
