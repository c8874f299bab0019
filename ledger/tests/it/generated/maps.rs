//! In-memory state for execution without a store. It changes only through effects, each of which must match the current
//! state.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use quipu_crypto::hash::Hash;
use quipu_ledger::block::Block;
use quipu_ledger::execute::{Effects, GovernedView, ReplayKey, StateView, replay_boundary};
use quipu_ledger::journal::{self, InMemoryEntries, Journal};
use quipu_ledger::state::{DigestMode, PriorValue, StateKey, StoredValue};

/// A state in maps, changed by effects alone.
#[derive(Default)]
pub struct Maps {
    pub state: BTreeMap<StateKey, StoredValue>,
    pub recent: BTreeSet<ReplayKey>,
    places: InMemoryEntries,
    journal: Journal,
}

impl StateView for Maps {
    type Error = Infallible;

    fn values(&self, keys: &[StateKey], digesting: DigestMode) -> Result<Vec<Option<PriorValue>>, Infallible> {
        let held = |key| self.state.get(key).map(|stored| digesting.prior_value(stored.clone()));
        Ok(keys.iter().map(held).collect())
    }

    fn seen(&self, ids: &[ReplayKey]) -> Result<Vec<bool>, Infallible> {
        Ok(ids.iter().map(|entry| self.recent.contains(entry)).collect())
    }
}

impl Maps {
    /// The state root after the blocks that were taken.
    pub fn root(&self) -> Hash {
        self.journal.root()
    }

    pub fn take(&mut self, block: &Block, effects: &Effects<'_>) {
        for change in &effects.changes {
            let before = self.state.get(&change.key);
            let before = before.map(|stored| block.header().digesting().prior_value(stored.clone()));
            assert_eq!(before, change.before, "{}", change.key);
            match change.after {
                Some(stored) => self.state.insert(
                    change.key.clone(),
                    StoredValue {
                        version: stored.version,
                        value: stored.value.to_vec(),
                    },
                ),
                None => self.state.remove(&change.key),
            };
        }
        let height = block.header().height;
        let Ok(entries) = journal::entries_for_block(&mut self.places, height, &effects.changes);
        self.journal.append_in_memory(&mut self.places, &entries);
        let boundary = replay_boundary(block.header().time);
        self.recent.retain(|entry| entry.expires_at > boundary);
        let first = effects.first.iter().map(|position| usize::try_from(*position).unwrap());
        self.recent
            .extend(first.map(|position| ReplayKey::of(&block.transactions()[position])));
    }
}

impl GovernedView for Maps {
    fn whole_values(&self, keys: &[StateKey]) -> Result<Vec<Option<Vec<u8>>>, Infallible> {
        Ok(Vec::from_iter(
            keys.iter().map(|key| Some(self.state.get(key)?.value.clone())),
        ))
    }

    fn has_prefix(&self, prefix: &StateKey) -> Result<bool, Infallible> {
        Ok(self
            .state
            .keys()
            .any(|key| key.as_bytes().starts_with(prefix.as_bytes())))
    }
}
