//! Execution's view of the store before a block: prior values, active journal entries and the replay-protection set.
//!
//! If the digest covers value hashes and the state journal is enabled, one entry has all that a put needs. It is the
//! key's own, with the prior value's hash, or else that of the key's predecessor. So a put does not read `state`, and
//! relies on `state` and the journal agreeing on every key.

use std::collections::VecDeque;
use std::ops::Bound::{self, Excluded, Included};

use parking_lot::Mutex;
use quipu_crypto::id::Height;

use super::read_pool::ReadPool;
use crate::chain::state::{DigestMode, PriorValue, StateKey};
use crate::execution::execute::{GovernedView, KeyChange, ReplayKey, RuleCache, StateView};
use crate::proofs::journal::{self, ActiveEntries, ActiveEntry, JournalEntry};
use crate::storage::store::db::read_error;
use crate::storage::store::error::{RecordCorruption, StoreError};
use crate::storage::store::journal::IndexedEntry;
use crate::storage::store::schema::Family;
use crate::storage::store::{Store, corrupt_record, decoded, schema};

/// The state before the block being executed.
pub(crate) struct PreState<'d> {
    store: &'d Store,
    readers: &'d ReadPool,
    rule_cache: &'d RuleCache,
    has_journal: bool,
    /// The active entries that were read for prior values, so that the journal's update need not read them again.
    read_entries: Mutex<Vec<IndexedEntry>>,
}

impl<'d> PreState<'d> {
    pub(crate) fn new(store: &'d Store, readers: &'d ReadPool, rule_cache: &'d RuleCache, has_journal: bool) -> Self {
        Self { store, readers, rule_cache, has_journal, read_entries: Mutex::default() }
    }

    /// The entries that the block at `height` appends to the journal.
    pub(crate) fn journal_entries(
        self,
        height: Height,
        changes: &[KeyChange<'_>],
    ) -> Result<Vec<JournalEntry>, StoreError> {
        if !self.has_journal {
            return Ok(Vec::new());
        }
        let mut read = self.read_entries.into_inner();
        read.sort_by(|left, right| left.key().cmp(right.key()));
        let mut active = ReadEntries { store: self.store, unused: read.into() };
        let entries = journal::entries_for_block(&mut active, height, changes)?;
        // A link that does not point upwards means that `state` has lost a key which the journal has. Report that now,
        // or the journal would diverge from other nodes' with no clue why.
        let mut links = entries.iter().filter_map(|entry| entry.key.as_ref().zip(entry.link.next.as_ref()));
        match links.find(|(key, next)| key >= next) {
            Some((_, lost)) => Err(corrupt_record(Family::State, lost.as_bytes(), RecordCorruption::Missing)),
            None => Ok(entries),
        }
    }

    /// Looks up `keys` and maps each result with `decode`, in the order of `keys`.
    fn get_many<K: AsRef<[u8]> + Sync, T: Send>(
        &self,
        family: Family,
        keys: &[K],
        decode: impl Fn(&K, Option<&[u8]>) -> Result<T, StoreError> + Sync,
    ) -> Result<Vec<T>, StoreError> {
        let database = &self.store.0.database;
        // Index first, or the pool mistakes indexing for a slow disk.
        database.index_overlay(family);
        self.readers.read(keys, |chunk| database.get_many(family, chunk, &decode))
    }

    fn read_from_journal(&self, keys: &[StateKey]) -> Result<Vec<Option<PriorValue>>, StoreError> {
        self.store.read_index(|index| {
            let mut values = Vec::with_capacity(keys.len());
            let mut entries = Vec::<IndexedEntry>::with_capacity(keys.len());
            for key in keys.iter().map(StateKey::as_bytes) {
                if !entries.last().is_some_and(|last| last.is_last_within(Included(key))) {
                    entries.push(index.last_within(Included(key))?);
                }
                let link = entries.last().filter(|last| last.key() == key).map(|own| &own.entry.link);
                values.push(link.and_then(|link| {
                    let version = link.version;
                    let stand_in = link.value?.as_bytes().to_vec();
                    Some(PriorValue { version, stand_in })
                }));
            }
            self.read_entries.lock().append(&mut entries);
            Ok(values)
        })
    }

    fn read_from_state(
        &self,
        keys: &[StateKey],
        digest_mode: DigestMode,
    ) -> Result<Vec<Option<PriorValue>>, StoreError> {
        self.get_many(Family::State, keys, |key, bytes| {
            let Some(bytes) = bytes else { return Ok(None) };
            let stored = decoded(Family::State, key.as_bytes(), schema::decode_state_value(bytes))?;
            Ok(Some(digest_mode.prior_value(stored)))
        })
    }
}

impl GovernedView for PreState<'_> {
    fn whole_values(&self, keys: &[StateKey]) -> Result<Vec<Option<Vec<u8>>>, StoreError> {
        self.get_many(Family::State, keys, |key, bytes| {
            let Some(bytes) = bytes else { return Ok(None) };
            let stored = decoded(Family::State, key.as_bytes(), schema::decode_state_value(bytes))?;
            Ok(Some(stored.value))
        })
    }

    fn rule_cache(&self) -> Option<&RuleCache> {
        Some(self.rule_cache)
    }

    fn has_prefix(&self, prefix: &StateKey) -> Result<bool, StoreError> {
        let mut records = self.store.0.database.iterate(Family::State)?;
        records.seek(prefix);
        records.status().map_err(|error| read_error(Family::State, error))?;
        Ok(records.key().is_some_and(|key| key.starts_with(prefix.as_bytes())))
    }
}

impl StateView for PreState<'_> {
    type Error = StoreError;

    fn values(&self, keys: &[StateKey], digest_mode: DigestMode) -> Result<Vec<Option<PriorValue>>, StoreError> {
        match digest_mode {
            DigestMode::Hashes if self.has_journal => self.readers.read(keys, |keys| self.read_from_journal(keys)),
            DigestMode::Hashes | DigestMode::Values => self.read_from_state(keys, digest_mode),
        }
    }

    fn seen(&self, ids: &[ReplayKey]) -> Result<Vec<bool>, StoreError> {
        let keys: Vec<[u8; 40]> = ids.iter().map(schema::recent_key).collect();
        self.get_many(Family::Recent, &keys, |_, value| Ok(value.is_some()))
    }
}

/// Hands out the entries that were read for prior values, and reads any others. Keys are asked for in ascending order.
struct ReadEntries<'s> {
    store: &'s Store,
    /// In key order.
    unused: VecDeque<IndexedEntry>,
}

impl ReadEntries<'_> {
    /// The last key within `end`, and its active entry. `passed` gets the unused entries below it.
    fn take(
        &mut self,
        end: Bound<&[u8]>,
        mut passed: impl FnMut(IndexedEntry),
    ) -> Result<(Option<StateKey>, ActiveEntry), StoreError> {
        let IndexedEntry { index, entry } = loop {
            match self.unused.pop_front_if(|entry| entry.is_within(end)) {
                Some(entry) if entry.is_last_within(end) => break entry,
                Some(entry) => passed(entry),
                None => break self.store.read_index(|index| index.last_within(end))?,
            }
        };
        let link = entry.link;
        Ok((entry.key, ActiveEntry { index, link }))
    }
}

impl ActiveEntries for ReadEntries<'_> {
    type Error = StoreError;

    fn places(&mut self, keys: &[&StateKey]) -> Result<Vec<Option<ActiveEntry>>, StoreError> {
        let mut passed = Vec::new();
        let entries = keys.iter().map(|key| match self.take(Included(key.as_bytes()), |entry| passed.push(entry))? {
            (Some(found), entry) if found == **key => Ok(Some(entry)),
            // Treating the key as new would make this node's journal diverge.
            _ => Err(corrupt_record(Family::State, key.as_bytes(), RecordCorruption::Dangling)),
        });
        let entries = entries.collect();
        // The search for predecessors starts from the lowest key again.
        passed.into_iter().rev().for_each(|entry| self.unused.push_front(entry));
        entries
    }

    fn below(&mut self, key: &StateKey) -> Result<(Option<StateKey>, ActiveEntry), StoreError> {
        self.take(Excluded(key.as_bytes()), drop)
    }
}
