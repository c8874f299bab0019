//! Historical lookups in the state journal, used by state proofs and by reads at an earlier height.
//!
//! A lookup starts at the active entry for a key and follows superseded entries backwards. Execution may continue
//! meanwhile.
//!
//! That takes one step for each change of the key's neighbours, and ascending keys such as invoice numbers cause one in
//! every block. So a long search also tries to jump over many changes, each time that its steps have doubled.

mod jump;
mod range;

use std::cell::Cell;
use std::ops::Bound;

use quipu_crypto::id::Height;
use serde_bytes::ByteBuf;

use crate::chain::operation::{Namespace, Version};
use crate::chain::state::{self, StateKey};
use crate::proofs::journal::JournalEntry;
use crate::proofs::proof::StateQuery;
use crate::storage::store::journal::IndexedEntry;
use crate::storage::store::{Page, ReadView, Store, StoreError};

/// The maximum number of backward steps through the journal for one query. This bounds the work that a request can
/// cause.
const MAX_STEPS: usize = 10_000;
/// The number of steps before the first jump. It is a power of two.
const STEPS_BEFORE_JUMP: u64 = 16;

/// The outcome of a scan at an earlier height.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoricalPage {
    /// The keys and their values, in scan order.
    Page(Page<state::StateEntry, Vec<u8>>),
    /// The network was founded without state proofs, so it has no journal.
    NoJournal,
    /// The first key or its neighbours have changed too often since that height for the search to finish.
    TooLongAgo,
}

/// A journal entry that was active at the requested height or later.
pub(crate) struct HistoricalEntry {
    pub(crate) index: u64,
    pub(crate) entry: JournalEntry,
    /// The index of the entry that superseded it, if the search came across one.
    pub(crate) superseded_by: Option<u64>,
}

/// A reader for the state as it was after the block at `height`.
pub(crate) struct HistoricalReader<'s> {
    pub(crate) view: ReadView<'s>,
    /// The number of journal entries in the view.
    total: u64,
    /// Lookups return only entries with an index below this.
    size: u64,
    height: Height,
    /// The remaining budget of backward steps.
    steps_left: Cell<usize>,
}

impl Store {
    /// Lists the keys that match a query, with their values after the block at `height`, which must have been executed.
    /// The page ends after `limit` keys or once it reaches `max_bytes`.
    ///
    /// # Errors
    /// [`StoreError::NotHere`] if this node lacks the history for that height, or another error if a record is corrupt.
    pub fn scan_at(
        &self,
        query: &StateQuery,
        height: Height,
        limit: usize,
        max_bytes: usize,
    ) -> Result<HistoricalPage, StoreError> {
        self.scan_before(query, None, height, limit, max_bytes)
    }

    /// Like [`Self::scan_at`], but only for the keys that sort before `end`.
    fn scan_before(
        &self,
        query: &StateQuery,
        end: Option<&[u8]>,
        height: Height,
        limit: usize,
        max_bytes: usize,
    ) -> Result<HistoricalPage, StoreError> {
        let is_wanted = |key: &StateKey| query.matches_key(key) && end.is_none_or(|end| key.key() < end);
        let view = self.view()?;
        let size = view.journal_size()?;
        if size == 0 {
            return Ok(HistoricalPage::NoJournal);
        }
        let reader = HistoricalReader::new(view, size, size, height);
        let start_key = query.start_key();
        let Some(mut found) = reader.find(&start_key, true)? else {
            return Ok(HistoricalPage::TooLongAgo);
        };
        let mut page = Page { items: Vec::new(), next: None };
        let mut bytes = 0_usize;
        let mut key = found.entry.key.clone().filter(|key| key.as_bytes() == start_key);
        loop {
            if let Some(key) = key.filter(is_wanted) {
                let version = found.entry.link.version;
                let value = reader.value(&key, version)?.ok_or_else(|| reader.view.missing_entry_error(height))?;
                bytes = bytes.saturating_add(key.as_bytes().len()).saturating_add(value.len());
                page.items.push(state::StateEntry { key: key.key().to_vec(), value: value.into_vec(), version });
            }
            let Some(next) = found.entry.link.next.filter(is_wanted) else {
                return Ok(HistoricalPage::Page(page));
            };
            let is_full = !page.items.is_empty() && (page.items.len() >= limit || bytes >= max_bytes);
            let following = if is_full { None } else { reader.find(next.as_bytes(), true)? };
            let Some(following) = following else {
                // The page is full, or its budget of steps is spent. The next page has a new budget.
                page.next = page.items.last().map(|last| last.key.clone());
                return Ok(match page.next {
                    Some(_) => HistoricalPage::Page(page),
                    None => HistoricalPage::TooLongAgo,
                });
            };
            found = following;
            key = Some(next);
        }
    }
}

/// Binary search for the first entry in `from..to` that was appended above `height`. Returns `to` if there is none.
pub(crate) fn first_entry_above(view: &ReadView<'_>, from: u64, to: u64, height: Height) -> Result<u64, StoreError> {
    let mut from = from;
    let mut to = to;
    while from < to {
        let middle = from.saturating_add(to.saturating_sub(from).div_euclid(2));
        if view.entry(middle)?.height > height {
            to = middle;
        } else {
            from = middle.saturating_add(1);
        }
    }
    Ok(from)
}

impl<'s> HistoricalReader<'s> {
    /// Creates a reader that returns entries from the first `size` of the view's `total` entries.
    pub(crate) fn new(view: ReadView<'s>, total: u64, size: u64, height: Height) -> Self {
        Self { view, total, size, height, steps_left: Cell::new(MAX_STEPS) }
    }

    /// Reads the value with this version from the current state or, if it has been overwritten, from the key's history.
    pub(crate) fn value(&self, key: &StateKey, version: Version) -> Result<Option<ByteBuf>, StoreError> {
        let Ok(namespace) = Namespace::new(key.namespace()) else {
            return Ok(None);
        };
        let current = self.view.get(&namespace, key.key())?;
        let written = match current.filter(|current| current.version == version) {
            Some(current) => Some(current),
            None => self.view.get_at(&namespace, key.key(), version.height)?,
        };
        Ok(written.map(|entry| entry.value.into()))
    }

    /// Finds the entry that covers `key` at the reader's height: the key's own entry, or else its predecessor's. If
    /// `needs_successor` is true, the entry's successor link must also be valid at that height. Returns `None` if the
    /// budget of steps runs out.
    pub(crate) fn find(&self, key: &[u8], needs_successor: bool) -> Result<Option<HistoricalEntry>, StoreError> {
        let store = self.view.store();
        let active = store.read_index(|index| index.last_within(Bound::Included(key)))?;
        if active.index < self.total {
            return self.go_back(active, key, needs_successor);
        }
        // Execution has changed the key since the view was taken, so the way back leads through a later view.
        let view = store.view()?;
        let later = HistoricalReader {
            total: view.journal_size()?,
            view,
            size: self.size,
            height: self.height,
            steps_left: self.steps_left.clone(),
        };
        let found = later.go_back(active, key, needs_successor);
        self.steps_left.set(later.steps_left.get());
        found
    }

    /// [`Self::find`], from an entry of the view that covered `key` at the reader's height or later.
    fn go_back(
        &self,
        active: IndexedEntry,
        key: &[u8],
        needs_successor: bool,
    ) -> Result<Option<HistoricalEntry>, StoreError> {
        let mut found = HistoricalEntry { entry: active.entry, index: active.index, superseded_by: None };
        let mut after = self.height;
        for steps in 0_u64.. {
            let Some(remaining) = self.steps_left.get().checked_sub(1) else { break };
            self.steps_left.set(remaining);
            if steps >= STEPS_BEFORE_JUMP && steps.is_power_of_two() {
                let from = found.index;
                found = self.jump(found, key, needs_successor, steps)?;
                if found.index < from {
                    after = self.height;
                }
            }
            let Some(height) = self.first_change(&found.entry, key, needs_successor, after)? else {
                return self.rewind_to_size(found).map(Some);
            };
            match self.entry_before(height, key)? {
                Some(earlier) => {
                    found = earlier;
                    after = self.height;
                }
                // That block only deleted the absent key, which leaves no journal entry.
                None if height > after => after = height,
                None => return Err(self.view.missing_entry_error(height)),
            }
        }
        Ok(None)
    }

    /// The first block above the reader's height that may have changed what `entry` says about `key`. Blocks up to
    /// `after` are already known not to have changed it.
    fn first_change(
        &self,
        entry: &JournalEntry,
        key: &[u8],
        needs_successor: bool,
        after: Height,
    ) -> Result<Option<Height>, StoreError> {
        let exact_key = entry.key.as_ref().filter(|exact_key| exact_key.as_bytes() == key);
        match exact_key {
            // The key may have been written many times since, so use its history to jump to the first write.
            Some(exact_key) if entry.link.version.height > self.height => {
                let first = self.view.first_written(exact_key, after)?;
                let first = first.unwrap_or(entry.link.version.height);
                // With a gap in the history, the search would find the same block forever.
                self.view.check_known(self.height.next(), first)?;
                self.view.unknown_writes(exact_key)?.check(self.height.next(), first)?;
                Ok(Some(first))
            }
            Some(_) if !needs_successor => Ok(None),
            _ => Ok(Some(entry.link.since).filter(|since| *since > self.height)),
        }
    }

    /// Finds the entry that covered `key` just before the block at `height`. It is the one that the block superseded
    /// for the greatest key up to `key`; newly inserted keys supersede nothing. Returns `None` if the block only
    /// deleted an absent key.
    fn entry_before(&self, height: Height, key: &[u8]) -> Result<Option<HistoricalEntry>, StoreError> {
        let below = height.previous().unwrap_or_default();
        let from = first_entry_above(&self.view, 0, self.total, below)?;
        let mut low = from;
        let mut high = first_entry_above(&self.view, from, self.total, height)?;
        while low < high {
            let middle = low.saturating_add(high.saturating_sub(low).div_euclid(2));
            let entry = self.view.entry(middle)?;
            if entry.key.as_ref().is_some_and(|found| found.as_bytes() > key) {
                high = middle;
            } else {
                low = middle.saturating_add(1);
            }
        }
        for later in (from..low).rev() {
            if let Some(index) = self.view.entry(later)?.supersedes {
                let entry = self.view.entry(index)?;
                // If the entry's successor is not beyond `key`, another entry covered `key`, and still does.
                let covers_key = entry.link.next.as_ref().is_none_or(|next| next.as_bytes() > key);
                return Ok(covers_key.then_some(HistoricalEntry { entry, index, superseded_by: Some(later) }));
            }
        }
        Ok(None)
    }

    /// Follows `supersedes` back to an entry among the first `size`. The entries skipped say the same about the key.
    fn rewind_to_size(&self, mut found: HistoricalEntry) -> Result<HistoricalEntry, StoreError> {
        while found.index >= self.size {
            let index = found.entry.supersedes.ok_or_else(|| self.view.missing_entry_error(self.height))?;
            found = HistoricalEntry { entry: self.view.entry(index)?, superseded_by: Some(found.index), index };
        }
        Ok(found)
    }
}
