//! Jumps over many changes of a key's neighbours, which a historical lookup would otherwise pass one at a time.
//!
//! Two bisections look for an early entry that covered the key. Missing the earliest one costs only time.
//!
//! - That of the *keys* finds the start of a series of ascending or descending keys, if those keys still exist.
//! - That of the *journal* finds any changes, deletions too, if its samples are longer than the pauses between them.

use std::ops::{Bound, Range};

use super::{HistoricalEntry, HistoricalReader, first_entry_above};
use crate::chain::state::StateKey;
use crate::proofs::journal::JournalEntry;
use crate::storage::store::StoreError;

/// The length of a sample, in entries for each step so far. A bisection then costs about as much as those steps.
const SAMPLED_ENTRIES_PER_STEP: u64 = 16;
/// How many entries of a sample are in memory at once.
const ENTRIES_PER_READ: u16 = 256;
/// The most keys that one bisection tries. Only keys that were chosen to form a very deep trie need more.
const MAX_PROBES: usize = 64;
/// Sorts after every state key, whose first byte is the length of its namespace.
const ABOVE_ALL_KEYS: &[u8] = &[u8::MAX];

/// The keys on one side of the key that is looked up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Below,
    Above,
}

impl HistoricalReader<'_> {
    /// Returns `found`, or an earlier entry that covered `key` at the reader's height or later. The lookup has
    /// taken `steps` steps so far.
    pub(super) fn jump(
        &self,
        found: HistoricalEntry,
        key: &[u8],
        needs_successor: bool,
        steps: u64,
    ) -> Result<HistoricalEntry, StoreError> {
        let below = self.bisect_keys(&found.entry, key, Side::Below)?;
        let above = self.bisect_keys(&found.entry, key, Side::Above)?;
        let found = below.into_iter().chain(above).fold(found, earlier);
        Ok(self.bisect_journal(key, needs_successor, found.index, steps)?.unwrap_or(found))
    }

    /// Bisects the existing keys on one side of `from`, for the farthest one that was linked into the gap around `key`
    /// above the reader's height. Returns the earliest entry that it meets and that covered `key`.
    fn bisect_keys(&self, from: &JournalEntry, key: &[u8], side: Side) -> Result<Option<HistoricalEntry>, StoreError> {
        let (mut low, mut high) = match side {
            Side::Below => (Vec::new(), key_of(from).to_vec()),
            Side::Above => (successor_of(from).to_vec(), ABOVE_ALL_KEYS.to_vec()),
        };
        let mut candidates = Vec::new();
        for _ in 0..MAX_PROBES {
            let Some(middle) = between(&low, &high) else { break };
            self.steps_left.set(self.steps_left.get().saturating_sub(1));
            let end = Bound::Excluded(middle.as_slice());
            let probe = self.view.store().read_index(|index| index.last_within(end))?.entry;
            // The probe only suggests a block, so it does no harm if it is newer than the view.
            let linked_at = probe.link.since;
            let candidate = if linked_at > self.height { self.entry_before(linked_at, key)? } else { None };
            let was_in_gap = candidate.as_ref().is_some_and(|candidate| covers(&candidate.entry, key_of(&probe)));
            // Continue away from `key` if the probe was in its gap, and towards `key` if not.
            if was_in_gap == (side == Side::Below) {
                high = key_of(&probe).to_vec();
            } else {
                low = successor_of(&probe).to_vec();
            }
            candidates.extend(candidate);
        }
        Ok(candidates.into_iter().reduce(earlier))
    }

    /// Bisects the journal below the index `end` by samples, for an early entry that a lookup of `key` would pass.
    fn bisect_journal(
        &self,
        key: &[u8],
        needs_successor: bool,
        end: u64,
        steps: u64,
    ) -> Result<Option<HistoricalEntry>, StoreError> {
        let length = steps.saturating_mul(SAMPLED_ENTRIES_PER_STEP);
        let mut low = first_entry_above(&self.view, 0, end, self.height)?;
        let mut high = end;
        let mut earliest = None;
        while high.saturating_sub(low) > length {
            let middle = low.midpoint(high);
            let sample = middle..high.min(middle.saturating_add(length));
            match self.first_on_the_way(key, needs_successor, &sample)? {
                Some(found) => {
                    high = middle;
                    earliest = Some(found);
                }
                None => low = sample.end,
            }
        }
        Ok(earliest)
    }

    /// The first entry in `indexes` that covered `key`, and from which the search must go further back. The search does
    /// not end there, so it need not know what superseded the entry.
    fn first_on_the_way(
        &self,
        key: &[u8],
        needs_successor: bool,
        indexes: &Range<u64>,
    ) -> Result<Option<HistoricalEntry>, StoreError> {
        for from in indexes.clone().step_by(ENTRIES_PER_READ.into()) {
            let to = indexes.end.min(from.saturating_add(ENTRIES_PER_READ.into()));
            for (index, bytes) in (from..).zip(self.view.entries(from, to)?) {
                let entry = JournalEntry::decode(&bytes).map_err(|_| self.view.missing_entry_error(self.height))?;
                if entry.starts_active()
                    && covers(&entry, key)
                    && self.first_change(&entry, key, needs_successor, self.height)?.is_some()
                {
                    return Ok(Some(HistoricalEntry { entry, index, superseded_by: None }));
                }
            }
        }
        Ok(None)
    }
}

fn earlier(one: HistoricalEntry, other: HistoricalEntry) -> HistoricalEntry {
    if other.index < one.index { other } else { one }
}

/// The entry's key. It is empty for the sentinel.
fn key_of(entry: &JournalEntry) -> &[u8] {
    entry.key.as_ref().map_or(&[], StateKey::as_bytes)
}

fn successor_of(entry: &JournalEntry) -> &[u8] {
    entry.link.next.as_ref().map_or(ABOVE_ALL_KEYS, StateKey::as_bytes)
}

/// Whether `key` is the entry's own, or lies before its successor.
fn covers(entry: &JournalEntry, key: &[u8]) -> bool {
    key_of(entry) <= key && key < successor_of(entry)
}

/// A byte string above `low` and not above `high`, halfway in the first byte in which they differ. Returns `None`
/// unless `low` is less than `high`.
fn between(low: &[u8], high: &[u8]) -> Option<Vec<u8>> {
    if low >= high {
        return None;
    }
    let shared = low.iter().zip(high).take_while(|(low, high)| low == high).count();
    let mut middle = high.get(..=shared)?.to_vec();
    let least = low.get(shared).map_or(0, |byte| byte.saturating_add(1));
    let last = middle.last_mut()?;
    *last = least.midpoint(*last);
    Some(middle)
}
