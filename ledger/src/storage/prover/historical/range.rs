//! Scans of a key range at an earlier height, answered from the state journal. A node uses them if it lacks a part of
//! the key history.

use quipu_crypto::id::Height;
use serde_bytes::ByteBuf;

use super::{HistoricalPage, HistoricalReader};
use crate::chain::range::KeyRange;
use crate::chain::state::StateEntry;
use crate::encoding::limits::MAX_KEY_BYTES;
use crate::proofs::proof::StateQuery;
use crate::storage::store::{Page, Store, StoreError};

impl Store {
    /// Like [`Self::scan_at`], for the keys of `range` that follow `after` in its direction.
    ///
    /// # Errors
    /// Like [`Self::scan_at`].
    pub fn scan_range_at(
        &self,
        range: &KeyRange,
        after: Option<&[u8]>,
        height: Height,
        limit: usize,
        max_bytes: usize,
    ) -> Result<HistoricalPage, StoreError> {
        if !range.reverse {
            let query = StateQuery::Prefix {
                namespace: range.namespace.clone(),
                prefix: range.prefix.clone(),
                after: after.map(ByteBuf::from),
            };
            return self.scan_before(&query, range.end.as_deref(), height, limit, max_bytes);
        }
        let view = self.view()?;
        let size = view.journal_size()?;
        if size == 0 {
            return Ok(HistoricalPage::NoJournal);
        }
        HistoricalReader::new(view, size, size, height).scan_down(range, after, limit, max_bytes)
    }
}

impl HistoricalReader<'_> {
    /// Lists keys in descending order. The journal links each key only to the next one, so each step searches for the
    /// entry that covers the position just below the previous key.
    fn scan_down(
        &self,
        range: &KeyRange,
        after: Option<&[u8]>,
        limit: usize,
        max_bytes: usize,
    ) -> Result<HistoricalPage, StoreError> {
        let (start, mut end) = range.remaining(after).in_namespace(&range.namespace);
        let mut items = Vec::<StateEntry>::new();
        let mut bytes = 0_usize;
        while let Some(below) = self.find(&just_below(&end), false)? {
            let Some(key) = below.entry.key.filter(|key| key.as_bytes() >= start.as_slice()) else {
                return Ok(HistoricalPage::Page(Page { items, next: None }));
            };
            if !items.is_empty() && (items.len() >= limit || bytes >= max_bytes) {
                break;
            }
            // The entry shows that the key existed at the height, but it may describe a later value.
            let Some(exact) = self.find(key.as_bytes(), false)? else {
                break;
            };
            let version = exact.entry.link.version;
            let value = self.value(&key, version)?;
            let value = value.ok_or_else(|| self.view.missing_entry_error(self.height))?.into_vec();
            bytes = bytes.saturating_add(key.as_bytes().len()).saturating_add(value.len());
            end = key.as_bytes().to_vec();
            let key = key.key().to_vec();
            items.push(StateEntry { key, value, version });
        }
        // The page is full, or its budget of steps is spent. The next page has a new budget.
        Ok(match items.last().map(|last| last.key.clone()) {
            None => HistoricalPage::TooLongAgo,
            next => HistoricalPage::Page(Page { items, next }),
        })
    }
}

/// A byte string that is less than `bound`, and not less than any possible key that is less than `bound`.
fn just_below(bound: &[u8]) -> Vec<u8> {
    let mut below = bound.to_vec();
    if let Some(lower) = below.pop().and_then(|last| last.checked_sub(1)) {
        below.push(lower);
        below.extend([0xff; MAX_KEY_BYTES]);
    }
    below
}
