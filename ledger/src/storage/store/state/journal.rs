//! Storage of the authenticated state journal: its entries (`journal`), each key's current entry (`places`), and its
//! fixed-size subtrees (`pieces`).
//!
//! Entries are immutable. A `places` record repeats the contents of the entry that it points to, so execution never
//! reads `journal`. All three column families are updated in the batch of the block that changes them.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_crypto::merkle::Frontier;
use rocksdb::ReadOptions;

use super::batch::{DerivedReader, DerivedWriter};
use super::pre_state::CachedJournalEntries;
use crate::chain::operation::Version;
use crate::chain::state::StateKey;
use crate::execution::execute::KeyChange;
use crate::proofs::journal::{self, ActiveEntries, ActiveEntry, Journal, JournalEntry, SUBTREE_ENTRIES, Subtree};
use crate::storage::store::db::cursor::Cursor;
use crate::storage::store::db::{Database, read_error};
use crate::storage::store::error::{RecordCorruption, StoreError};
use crate::storage::store::replay::overlay::Overlay;
use crate::storage::store::replay::write_only::ResumeState;
use crate::storage::store::schema::Family;
use crate::storage::store::{ReadView, corrupt_record, decoded, required, schema};

/// Loads the journal as of the last executed block. A verifier's store has no entries, and passes `resume_state`
/// instead.
pub(crate) fn open(database: &Database, resume_state: Option<&ResumeState>) -> Result<Journal, StoreError> {
    let subtrees = read_subtrees(database.iterate(Family::Pieces)?)?;
    if let Some(resume_state) = resume_state {
        return Ok(Journal::restore(subtrees, resume_state.open.clone()));
    }
    let mut open = Frontier::new();
    if subtrees.last().is_some_and(|subtree| subtree.root == Hash::ZERO) {
        let last = u64::try_from(subtrees.len()).unwrap_or(u64::MAX).saturating_sub(1);
        let mut entries = database.iterate(Family::Journal)?;
        entries.seek(schema::index_key(last.saturating_mul(SUBTREE_ENTRIES)));
        while let Some((_, entry)) = entries.item() {
            open.push(JournalEntry::leaf(entry));
            entries.next();
        }
        entries.status().map_err(|error| read_error(Family::Journal, error))?;
    }
    Ok(Journal::restore(subtrees, open))
}

fn read_subtrees(mut records: Cursor<'_>) -> Result<Vec<Subtree>, StoreError> {
    let mut subtrees: Vec<Subtree> = Vec::new();
    records.seek_to_first();
    while let Some((key, value)) = records.item() {
        let missing = || corrupt_record(Family::Pieces, key, RecordCorruption::Missing);
        let number = decoded(Family::Pieces, key, schema::decode_index(key))?;
        if usize::try_from(number) != Ok(subtrees.len()) {
            return Err(missing());
        }
        subtrees.push(Subtree::from_bytes(value).ok_or_else(missing)?);
        records.next();
    }
    records.status().map_err(|error| read_error(Family::Pieces, error))?;
    Ok(subtrees)
}

/// Creates a journal with the fixed initial entry.
pub(crate) fn create(derived: &mut DerivedWriter) -> Result<Journal, StoreError> {
    let mut journal = Journal::restore(Vec::new(), Frontier::new());
    put(derived, &mut journal, &[JournalEntry::first()])?;
    Ok(journal)
}

/// Appends the entries for a block's state changes.
pub(crate) fn advance(
    derived: &mut DerivedWriter,
    journal: &mut Journal,
    height: Height,
    changes: &[KeyChange<'_>],
    cached: CachedJournalEntries,
) -> Result<(), StoreError> {
    if changes.is_empty() {
        return Ok(());
    }
    let entries = {
        let (reader, iterator) = (derived.reader(), None);
        journal::entries_for_block(
            &mut StoredJournalIndex {
                reader,
                cached,
                iterator,
            },
            height,
            changes,
        )?
    };
    // A next-key link that does not point upwards means that this key's `places` record was lost, although its
    // predecessor still links to it. Report that now, or the journal would diverge from other nodes' with no clue why.
    let mut keys = entries
        .iter()
        .filter_map(|entry| Some((entry.key.as_ref()?, entry.link.next.as_ref()?)));
    if let Some((_, lost)) = keys.find(|(key, next)| key >= next) {
        return Err(corrupt_record(
            Family::Places,
            lost.as_bytes(),
            RecordCorruption::Missing,
        ));
    }
    put(derived, journal, &entries)
}

/// Appends entries, and updates each key's current entry and the affected subtrees.
pub(crate) fn put(
    derived: &mut DerivedWriter,
    journal: &mut Journal,
    entries: &[JournalEntry],
) -> Result<(), StoreError> {
    let encoded: Vec<Vec<u8>> = entries.iter().map(JournalEntry::encode).collect();
    let records = encoded.iter().zip(journal.size()..);
    derived.put_write_only(
        Family::Journal,
        records.map(|(bytes, index)| (schema::index_key(index), bytes)),
    )?;
    let places = entries.iter().zip(journal.size()..).map(|(entry, index)| {
        let place = entry.starts_active().then(|| schema::encode_place(index, &entry.link));
        (place_key(entry.key.as_ref()), place)
    });
    derived.put(Family::Places, places)?;
    let subtrees = journal.append(entries.iter().zip(encoded.iter().map(Vec::as_slice)));
    let subtrees = subtrees
        .into_iter()
        .map(|(number, subtree)| (schema::index_key(number), Some(subtree.to_bytes())));
    derived.put(Family::Pieces, subtrees)
}

/// The key in `places`. The sentinel that precedes all keys has the empty key.
fn place_key(key: Option<&StateKey>) -> &[u8] {
    key.map_or(&[], StateKey::as_bytes)
}

fn decode_current_entry(key: &[u8], value: &[u8]) -> Result<(Option<StateKey>, ActiveEntry), StoreError> {
    let entry = decoded(Family::Places, key, schema::decode_place(value))?;
    let key = (!key.is_empty()).then(|| decoded(Family::Places, key, StateKey::from_bytes(key)));
    Ok((key.transpose()?, entry))
}

/// Looks up the keys' current journal entries in the store.
struct StoredJournalIndex<'d> {
    reader: DerivedReader<'d>,
    /// The entries that execution has already read. Empty if it read `state` instead.
    cached: CachedJournalEntries,
    /// The iterator for this block's predecessor lookups, created on first use.
    iterator: Option<Cursor<'d>>,
}

impl ActiveEntries for StoredJournalIndex<'_> {
    type Error = StoreError;

    fn places(&mut self, keys: &[&StateKey]) -> Result<Vec<Option<ActiveEntry>>, StoreError> {
        if keys.iter().all(|key| self.cached.contains_key(key)) {
            return Ok(keys.iter().map(|key| self.cached.remove(key)).collect());
        }
        self.reader.get_many(Family::Places, keys, |key, value| {
            // Only existing keys are looked up. Treating a missing one as new would make this node's journal diverge.
            let value = required(value, Family::Places, key.as_bytes())?;
            decoded(Family::Places, key.as_bytes(), schema::decode_place(value)).map(Some)
        })
    }

    fn below(&mut self, key: &StateKey) -> Result<(Option<StateKey>, ActiveEntry), StoreError> {
        let family = Family::Places;
        let buffered = self
            .reader
            .overlay
            .and_then(|overlay| overlay.predecessor(family, key.as_bytes()));
        if let Some((key, value)) = buffered.filter(|_| self.reader.overlay.is_some_and(Overlay::is_complete)) {
            return decode_current_entry(key, value);
        }
        if self.reader.overlay.is_none()
            && let Some((found, Some(value))) = self.reader.database.recent_predecessor(family, key.as_bytes())
        {
            // If its successor is not below `key`, no stored key lies between them, and no table need be read.
            let (found, entry) = decode_current_entry(&found, &value)?;
            if entry.link.next.as_ref().is_none_or(|next| next >= key) {
                return Ok((found, entry));
            }
        }
        let iterator = match &mut self.iterator {
            Some(iterator) => iterator,
            None => self.iterator.insert(self.reader.database.neighbour_iterator(family)?),
        };
        iterator.seek_for_prev(key);
        // Skip keys that the overlay has deleted but the database still has, down to the overlay's own candidate.
        let is_above_buffered = |found: &[u8]| buffered.is_none_or(|(buffered, _)| found > buffered);
        let is_shadowed = |found: &[u8]| {
            self.reader
                .overlay
                .is_some_and(|overlay| overlay.shadows(family, found))
        };
        while iterator
            .key()
            .is_some_and(|found| found == key.as_bytes() || (is_above_buffered(found) && is_shadowed(found)))
        {
            iterator.prev();
        }
        iterator.status().map_err(|error| read_error(family, error))?;
        let stored = iterator.item().filter(|(found, _)| is_above_buffered(found));
        let (found, value) = stored
            .or(buffered)
            .ok_or_else(|| corrupt_record(family, key.as_bytes(), RecordCorruption::Missing))?;
        decode_current_entry(found, value)
    }
}

impl ReadView<'_> {
    /// The journal entry at `index`.
    pub(crate) fn entry(&self, index: u64) -> Result<JournalEntry, StoreError> {
        let key = schema::index_key(index);
        let bytes = self.get_raw(Family::Journal, &key)?;
        let bytes = bytes.ok_or_else(|| corrupt_record(Family::Journal, &key, RecordCorruption::Missing))?;
        decoded(Family::Journal, &key, JournalEntry::decode(&bytes))
    }

    /// The encoded journal entries with indexes in `from..to`.
    pub(crate) fn entries(&self, from: u64, to: u64) -> Result<Vec<Vec<u8>>, StoreError> {
        let mut records = self.iterate(Family::Journal, ReadOptions::default())?;
        records.seek(schema::index_key(from));
        let mut entries = Vec::new();
        for index in from..to {
            let key = schema::index_key(index);
            let Some((_, entry)) = records.item().filter(|(found, _)| *found == key) else {
                records.status().map_err(|error| read_error(Family::Journal, error))?;
                return Err(corrupt_record(Family::Journal, &key, RecordCorruption::Missing));
            };
            entries.push(entry.to_vec());
            records.next();
        }
        Ok(entries)
    }

    /// The number of journal entries.
    pub(crate) fn journal_size(&self) -> Result<u64, StoreError> {
        let mut records = self.iterate(Family::Journal, ReadOptions::default())?;
        records.seek_to_last();
        let Some(key) = records.key() else {
            records.status().map_err(|error| read_error(Family::Journal, error))?;
            return Ok(0);
        };
        Ok(decoded(Family::Journal, key, schema::decode_index(key))?.saturating_add(1))
    }

    /// The records of all subtrees of the journal, in order.
    pub(crate) fn journal_subtrees(&self) -> Result<Vec<Subtree>, StoreError> {
        read_subtrees(self.iterate(Family::Pieces, ReadOptions::default())?)
    }

    /// The first block after `height` that wrote a key.
    pub(crate) fn first_written(&self, key: &StateKey, height: Height) -> Result<Option<Height>, StoreError> {
        let first = Version {
            height: height.next(),
            position: 0,
        };
        let mut records = self.iterate(Family::History, ReadOptions::default())?;
        records.seek(schema::history_key(key, first));
        let prefix = schema::history_prefix(key);
        let Some(found) = records.key().filter(|found| found.starts_with(&prefix)) else {
            records.status().map_err(|error| read_error(Family::History, error))?;
            return Ok(None);
        };
        let (_, version) = decoded(Family::History, found, schema::decode_history_key(found))?;
        Ok(Some(version.height))
    }

    /// The error for a journal entry that the block at `height` should have appended, but that is missing.
    pub(crate) fn missing_entry_error(&self, height: Height) -> StoreError {
        corrupt_record(Family::Journal, &schema::height_key(height), RecordCorruption::Dangling)
    }

    /// The current journal entry of the greatest key that is at most `key`.
    pub(crate) fn current_entry(&self, key: &[u8]) -> Result<ActiveEntry, StoreError> {
        let mut records = self.iterate(Family::Places, ReadOptions::default())?;
        records.seek_for_prev(key);
        match records.item() {
            Some((key, value)) => decoded(Family::Places, key, schema::decode_place(value)),
            None => {
                records.status().map_err(|error| read_error(Family::Places, error))?;
                Err(corrupt_record(Family::Places, key, RecordCorruption::Missing))
            }
        }
    }
}
