//! Keeps how the state journal is followed into the past: which entry answered for a key after some block, and what the
//! keys with a prefix held then. Proofs and plain reads of the past find it here.
//!
//! Invariant: all of it is of one view of the store, whatever is executed meanwhile.

mod range;

use std::cell::Cell;

use quipu_crypto::id::Height;
use serde_bytes::ByteBuf;

use crate::journal::Entry;
use crate::operation::{Namespace, Version};
use crate::proof::Question;
use crate::state::{self, StateKey};
use crate::store::{Page, ReadView, Store, StoreError};

/// Changes beside keys that are followed into the past for one question, at most: beyond that it is asked for too late.
const MAX_STEPS: usize = 10_000;

/// What came of reading keys as they were.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PastPage {
    /// Keys with their values, in order.
    Page(Page<state::Entry, Vec<u8>>),
    /// This network keeps no state journal.
    NoJournal,
    /// Too much has changed beside the first key since that height.
    TooLongAgo,
}

/// An entry that held at some height or later.
pub(crate) struct Found {
    pub(crate) index: u64,
    pub(crate) entry: Entry,
    /// The one that superseded it, where that is known.
    pub(crate) later: Option<u64>,
}

/// The state as it was after some block.
pub(crate) struct Past<'s> {
    pub(crate) view: ReadView<'s>,
    /// Number of entries in the view.
    total: u64,
    /// Found are those among the first so many.
    size: u64,
    height: Height,
    /// How many changes may still be followed.
    steps: Cell<usize>,
}

impl Store {
    /// The keys that are asked for, and what they held after the block at `height`, which this node has executed: at
    /// most `limit`, and no more once they hold `max_bytes`.
    ///
    /// # Errors
    /// [`StoreError::NotHere`] where this node does not know so far back; else where a record is damaged.
    pub fn scan_at(
        &self,
        question: &Question,
        height: Height,
        limit: usize,
        max_bytes: usize,
    ) -> Result<PastPage, StoreError> {
        self.scan_before(question, None, height, limit, max_bytes)
    }

    /// Like [`Self::scan_at`], but only for the keys that sort before `end`.
    fn scan_before(
        &self,
        question: &Question,
        end: Option<&[u8]>,
        height: Height,
        limit: usize,
        max_bytes: usize,
    ) -> Result<PastPage, StoreError> {
        let is_wanted = |key: &StateKey| question.asks(key) && end.is_none_or(|end| key.key() < end);
        let view = self.view()?;
        let size = view.journal_size()?;
        if size == 0 {
            return Ok(PastPage::NoJournal);
        }
        let past = Past::new(view, size, size, height);
        let begin = question.begins();
        let Some(mut found) = past.find(&begin, true)? else {
            return Ok(PastPage::TooLongAgo);
        };
        let mut page = Page {
            items: Vec::new(),
            next: None,
        };
        let mut bytes = 0_usize;
        let mut key = found.entry.key.clone().filter(|key| key.as_bytes() == begin);
        loop {
            if let Some(key) = key.filter(is_wanted) {
                let version = found.entry.link.version;
                let value = past.value(&key, version)?.ok_or_else(|| past.view.no_entry(height))?;
                bytes = bytes.saturating_add(key.as_bytes().len()).saturating_add(value.len());
                page.items.push(state::Entry {
                    key: key.key().to_vec(),
                    value: value.into_vec(),
                    version,
                });
            }
            let Some(next) = found.entry.link.next.filter(is_wanted) else {
                return Ok(PastPage::Page(page));
            };
            let is_full = !page.items.is_empty() && (page.items.len() >= limit || bytes >= max_bytes);
            let following = if is_full {
                None
            } else {
                past.find(next.as_bytes(), true)?
            };
            let Some(following) = following else {
                // Where the steps have run out, the next page has new ones.
                page.next = page.items.last().map(|last| last.key.clone());
                return Ok(match page.next {
                    Some(_) => PastPage::Page(page),
                    None => PastPage::TooLongAgo,
                });
            };
            found = following;
            key = Some(next);
        }
    }
}

/// The first entry from `from` to before `to` that a block above `height` appended; `to` where there is none.
pub(crate) fn first_above(view: &ReadView<'_>, from: u64, to: u64, height: Height) -> Result<u64, StoreError> {
    let (mut from, mut to) = (from, to);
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

impl<'s> Past<'s> {
    /// Entries are looked for among the first `size` of the `total` in the view.
    pub(crate) fn new(view: ReadView<'s>, total: u64, size: u64, height: Height) -> Self {
        Self {
            view,
            total,
            size,
            height,
            steps: Cell::new(MAX_STEPS),
        }
    }

    /// What a transaction wrote: as the state has it, or, where that is another value by now, as its block has it.
    pub(crate) fn value(&self, key: &StateKey, version: Version) -> Result<Option<ByteBuf>, StoreError> {
        let Ok(namespace) = Namespace::new(key.namespace()) else {
            return Ok(None);
        };
        let now = self.view.get(&namespace, key.key())?;
        let written = match now.filter(|now| now.version == version) {
            Some(now) => Some(now),
            None => self.view.get_at(&namespace, key.key(), version.height)?,
        };
        Ok(written.map(|entry| entry.value.into()))
    }

    /// The entry that answers for `key` at the height: its own one, or that of the last key below it. With `next`, it
    /// must answer for what follows on its key, too. `None` where that lies too far back.
    pub(crate) fn find(&self, key: &[u8], next: bool) -> Result<Option<Found>, StoreError> {
        let place = self.view.place(key)?;
        let mut found = Found {
            entry: self.view.entry(place.index)?,
            index: place.index,
            later: None,
        };
        let mut after = self.height;
        while let Some(left) = self.steps.get().checked_sub(1) {
            self.steps.set(left);
            let Some(height) = self.changed(&found.entry, key, next, after)? else {
                return self.reach_down(found).map(Some);
            };
            match self.before(height, key)? {
                Some(earlier) => (found, after) = (earlier, self.height),
                // Written there without a trace: it had no value, and got none.
                None if height > after => after = height,
                None => return Err(self.view.no_entry(height)),
            }
        }
        Ok(None)
    }

    /// The first block after the height that may have changed what the entry says of `key`. None up to `after` has.
    fn changed(&self, entry: &Entry, key: &[u8], next: bool, after: Height) -> Result<Option<Height>, StoreError> {
        let own = entry.key.as_ref().filter(|own| own.as_bytes() == key);
        match own {
            // A key may have been written very often since: its history knows the first time.
            Some(own) if entry.link.version.height > self.height => {
                let first = self.view.first_written(own, after)?;
                let first = first.unwrap_or(entry.link.version.height);
                // Whoever did not see all blocks up to there would find the same one again and again.
                self.view.check_known(self.height.next(), first)?;
                Ok(Some(first))
            }
            Some(_) if !next => Ok(None),
            _ => Ok(Some(entry.link.since).filter(|since| *since > self.height)),
        }
    }

    /// What answered for `key` before the block at `height`, which changed that: the entry that was superseded there of
    /// the last key that is not above it. Keys that the block brought have superseded nothing. `None` where the block
    /// has only deleted what was not there.
    fn before(&self, height: Height, key: &[u8]) -> Result<Option<Found>, StoreError> {
        let below = height.previous().unwrap_or_default();
        let from = first_above(&self.view, 0, self.total, below)?;
        let (mut low, mut high) = (from, first_above(&self.view, from, self.total, height)?);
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
                // Where another key stands between the two, that one answered, and goes on.
                let answered = entry.link.next.as_ref().is_none_or(|next| next.as_bytes() > key);
                return Ok(answered.then_some(Found {
                    entry,
                    index,
                    later: Some(later),
                }));
            }
        }
        Ok(None)
    }

    /// The entry as the first `size` have it: what was appended after them, and says the same, superseded one of them.
    fn reach_down(&self, mut found: Found) -> Result<Found, StoreError> {
        while found.index >= self.size {
            let index = found.entry.supersedes.ok_or_else(|| self.view.no_entry(self.height))?;
            found = Found {
                entry: self.view.entry(index)?,
                later: Some(found.index),
                index,
            };
        }
        Ok(found)
    }
}
