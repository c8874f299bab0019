//! Computation of the journal entries that a block appends, which maintain the sorted list of next keys.
//!
//! The entries depend only on the prior state and each key's final value, not on the order of writes within the block.
//! Keys are processed in ascending order, so an insertion or deletion can only modify the last active entry produced so
//! far. The output is therefore sorted, and a run of adjacent keys needs only one predecessor lookup.

use std::collections::BTreeMap;
use std::convert::Infallible;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;

use super::{ActiveEntry, JournalEntry, KeyLink};
use crate::chain::change::KeyChange;
use crate::chain::operation::Version;
use crate::chain::state::{StateKey, value_hashes};

/// Lookup of the journal's active entries as they are before a block.
pub trait ActiveEntries {
    /// The error returned if a read fails.
    type Error;

    /// Returns the active entry of each key, in order. Called only with keys that exist.
    ///
    /// # Errors
    /// If an entry cannot be read.
    fn places(&mut self, keys: &[&StateKey]) -> Result<Vec<Option<ActiveEntry>>, Self::Error>;

    /// Returns the greatest key less than `key`, and its active entry. If there is no such key, returns `None` and the
    /// entry that sorts before all keys.
    ///
    /// # Errors
    /// If an entry cannot be read.
    fn below(&mut self, key: &StateKey) -> Result<(Option<StateKey>, ActiveEntry), Self::Error>;
}

/// An in-memory [`ActiveEntries`] for simulations.
#[derive(Clone, Debug)]
pub struct InMemoryEntries(BTreeMap<Option<StateKey>, ActiveEntry>);

impl Default for InMemoryEntries {
    fn default() -> Self {
        let JournalEntry { key, link, .. } = JournalEntry::first();
        Self(BTreeMap::from([(key, ActiveEntry { index: 0, link })]))
    }
}

impl InMemoryEntries {
    /// Applies newly appended entries. `from` is the journal index of the first one.
    pub(super) fn apply_appended(&mut self, from: u64, entries: &[JournalEntry]) {
        for (entry, index) in entries.iter().zip(from..) {
            if entry.starts_active() {
                let link = entry.link.clone();
                self.0.insert(entry.key.clone(), ActiveEntry { index, link });
            } else {
                self.0.remove(&entry.key);
            }
        }
    }
}

impl ActiveEntries for InMemoryEntries {
    type Error = Infallible;

    fn places(&mut self, keys: &[&StateKey]) -> Result<Vec<Option<ActiveEntry>>, Infallible> {
        Ok(keys.iter().map(|key| self.0.get(&Some((*key).clone())).cloned()).collect())
    }

    fn below(&mut self, key: &StateKey) -> Result<(Option<StateKey>, ActiveEntry), Infallible> {
        let below = self.0.range(..Some(key.clone())).next_back();
        let (key, active) = below.unwrap_or_else(|| unreachable!("the sentinel entry always exists"));
        Ok((key.clone(), active.clone()))
    }
}

/// Computes the entries that the block at `height` appends, in key order. `changes` must be sorted by key.
///
/// # Errors
/// Only if `active_entries` fails.
pub fn entries_for_block<P: ActiveEntries>(
    active_entries: &mut P,
    height: Height,
    changes: &[KeyChange<'_>],
) -> Result<Vec<JournalEntry>, P::Error> {
    let existing = changes.iter().filter(|change| change.before.is_some());
    let existing: Vec<&StateKey> = existing.map(|change| &change.key).collect();
    let mut before = active_entries.places(&existing)?.into_iter();
    let values: Vec<&[u8]> = changes.iter().filter_map(|change| Some(change.after?.value)).collect();
    let mut hashes = value_hashes(&values).into_iter();
    let mut builder = EntryBuilder {
        active_entries,
        height,
        // A change has at most two entries: its key's and its predecessor's.
        entries: Vec::with_capacity(changes.len().saturating_mul(2)),
        last: None,
    };
    for change in changes {
        let active = change.before.as_ref().and_then(|_| before.next()).flatten();
        builder.apply(change, active, change.after.and_then(|_| hashes.next()))?;
    }
    Ok(builder.entries)
}

/// Accumulates the entries of one block.
struct EntryBuilder<'p, P> {
    active_entries: &'p mut P,
    height: Height,
    entries: Vec<JournalEntry>,
    /// The index of the last active entry in `entries`.
    last: Option<usize>,
}

impl<P: ActiveEntries> EntryBuilder<'_, P> {
    /// Adds the entries for one change. `value` is the hash of its new value.
    fn apply(
        &mut self,
        change: &KeyChange<'_>,
        before: Option<ActiveEntry>,
        value: Option<Hash>,
    ) -> Result<(), P::Error> {
        let key = &change.key;
        let supersedes = before.as_ref().map(|active| active.index);
        let (next, since) = match (before, value.is_some()) {
            (Some(ActiveEntry { link, .. }), true) => (link.next, link.since),
            (Some(ActiveEntry { link, .. }), false) => {
                self.relink_predecessor(key, link.next)?;
                (None, self.height)
            }
            (None, true) => (self.relink_predecessor(key, Some(key.clone()))?, self.height),
            // The key exists neither before nor after the block.
            (None, false) => return Ok(()),
        };
        let position = change.written.last().map_or(0, |written| written.position);
        let height = self.height;
        let key = Some(key.clone());
        let link = KeyLink { version: Version { height, position }, value, next, since };
        self.push(JournalEntry { key, link, height, supersedes });
        Ok(())
    }

    /// Sets the successor of `key`'s predecessor to `next`, and returns its previous successor.
    fn relink_predecessor(&mut self, key: &StateKey, next: Option<StateKey>) -> Result<Option<StateKey>, P::Error> {
        let reaches = |entry: &JournalEntry| entry.link.next.as_ref().is_none_or(|next| next >= key);
        let last = self.last.and_then(|last| self.entries.get(last));
        if !last.is_some_and(reaches) {
            let (predecessor, ActiveEntry { index, link }) = self.active_entries.below(key)?;
            self.push(JournalEntry { key: predecessor, link, height: self.height, supersedes: Some(index) });
        }
        let last = self.last.and_then(|last| self.entries.get_mut(last));
        Ok(last.and_then(|entry| {
            entry.link.since = self.height;
            std::mem::replace(&mut entry.link.next, next)
        }))
    }

    fn push(&mut self, entry: JournalEntry) {
        if entry.starts_active() {
            self.last = Some(self.entries.len());
        }
        self.entries.push(entry);
    }
}
