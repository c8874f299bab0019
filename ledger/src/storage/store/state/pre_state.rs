//! Execution's view of the store before a block: prior values and the replay-protection set.
//!
//! With a large state, every read waits for the disk. If the digest covers value hashes and the state journal is
//! enabled, a key's current journal entry (in `places`) has all that execution needs, and a write needs that entry
//! anyway. This takes one read instead of three, and relies on `state` and `places` agreeing on every key.

use std::collections::HashMap;

use parking_lot::Mutex;

use super::batch::DerivedReader;
use crate::chain::state::{DigestMode, PriorValue, StateKey};
use crate::execution::execute::{GovernedView, ReplayKey, StateView};
use crate::proofs::journal::ActiveEntry;
use crate::storage::store::error::StoreError;
use crate::storage::store::schema::Family;
use crate::storage::store::{decoded, required, schema};

/// The current journal entries that were read while executing a block.
pub(crate) type CachedJournalEntries = HashMap<StateKey, ActiveEntry>;

/// The state before the block being executed.
pub(crate) struct PreState<'d> {
    reader: DerivedReader<'d>,
    has_journal: bool,
    cached_entries: Mutex<CachedJournalEntries>,
}

impl<'d> PreState<'d> {
    pub(crate) fn new(reader: DerivedReader<'d>, has_journal: bool) -> Self {
        Self {
            reader,
            has_journal,
            cached_entries: Mutex::default(),
        }
    }

    /// Returns the entries read so far, so that the journal update need not read them again.
    pub(crate) fn into_journal_entries(self) -> CachedJournalEntries {
        self.cached_entries.into_inner()
    }

    fn read_from_journal(&self, keys: &[StateKey]) -> Result<Vec<Option<PriorValue>>, StoreError> {
        self.reader.get_many(Family::Places, keys, |key, bytes| {
            let Some(bytes) = bytes else { return Ok(None) };
            let entry = decoded(Family::Places, key.as_bytes(), schema::decode_place(bytes))?;
            let hash = required(entry.link.value, Family::Places, key.as_bytes())?;
            let (key, version, stand_in) = (key.clone(), entry.link.version, hash.as_bytes().to_vec());
            self.cached_entries.lock().insert(key, entry);
            Ok(Some(PriorValue { version, stand_in }))
        })
    }

    fn read_from_state(
        &self,
        keys: &[StateKey],
        digest_mode: DigestMode,
    ) -> Result<Vec<Option<PriorValue>>, StoreError> {
        self.reader.get_many(Family::State, keys, |key, bytes| {
            let Some(bytes) = bytes else { return Ok(None) };
            let stored = decoded(Family::State, key.as_bytes(), schema::decode_state_value(bytes))?;
            Ok(Some(digest_mode.prior_value(stored)))
        })
    }
}

impl GovernedView for PreState<'_> {
    fn whole_values(&self, keys: &[StateKey]) -> Result<Vec<Option<Vec<u8>>>, StoreError> {
        self.reader.get_many(Family::State, keys, |key, bytes| {
            let Some(bytes) = bytes else { return Ok(None) };
            let stored = decoded(Family::State, key.as_bytes(), schema::decode_state_value(bytes))?;
            Ok(Some(stored.value))
        })
    }

    fn has_prefix(&self, prefix: &StateKey) -> Result<bool, StoreError> {
        self.reader.has_prefix(Family::State, prefix.as_bytes())
    }
}

impl StateView for PreState<'_> {
    type Error = StoreError;

    fn values(&self, keys: &[StateKey], digest_mode: DigestMode) -> Result<Vec<Option<PriorValue>>, StoreError> {
        match digest_mode {
            DigestMode::Hashes if self.has_journal => self.read_from_journal(keys),
            DigestMode::Hashes | DigestMode::Values => self.read_from_state(keys, digest_mode),
        }
    }

    fn seen(&self, ids: &[ReplayKey]) -> Result<Vec<bool>, StoreError> {
        let keys: Vec<[u8; 40]> = ids.iter().map(schema::recent_key).collect();
        self.reader
            .get_many(Family::Recent, &keys, |_, value| Ok(value.is_some()))
    }
}
