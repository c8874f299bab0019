//! What a saved proof shows besides its answer.
//!
//! Each entry of the state journal names the next key. A proof of absence, or of the start of a range, has the entry of
//! the previous key, with the hash of its value. A proof of the past has the entries that have replaced its own.
//! Besides, a Merkle path has the unsalted hashes of entries that were written at about the same time, often a
//! neighbour's.

use std::collections::BTreeSet;

use quipu_ledger::asset::{self, RecordKey};
use quipu_ledger::display::escape_inline;
use quipu_ledger::journal::JournalEntry;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Policy;
use quipu_ledger::proof::{EntryValidity, StateProof};
use quipu_ledger::shard::{Bucket, plain_key};
use quipu_ledger::state::StateKey;

/// A warning names at most this many keys of each kind.
const MAX_LISTED: usize = 10;

/// The keys and hashes that proofs have, but were not asked for.
#[derive(Default)]
pub(in crate::commands::audit) struct Disclosure {
    /// Neighbours whose names are shown.
    names: BTreeSet<StateKey>,
    /// Neighbours whose values' hashes are shown too.
    hashes: BTreeSet<StateKey>,
    /// Keys of the answer for which a later delete, or the hash of a later value, is shown.
    later_changes: BTreeSet<StateKey>,
}

impl Disclosure {
    /// `proofs` are the parts of one file, and have been verified.
    pub(in crate::commands::audit) fn of(proofs: &[&StateProof]) -> Self {
        let mut found = Self::default();
        let mut answered = BTreeSet::new();
        for shown in proofs.iter().flat_map(|proof| &proof.shown) {
            let Ok(entry) = JournalEntry::decode(&shown.entry.entry) else { continue };
            if let EntryValidity::Until(later) = &shown.held
                && let Ok(later) = JournalEntry::decode(&later.entry)
            {
                found.names.extend(later.link.next);
                if shown.value.is_some() && later.link.version != entry.link.version {
                    found.later_changes.extend(later.key);
                }
            }
            found.names.extend(entry.link.next);
            if shown.value.is_some() {
                answered.extend(entry.key);
            } else {
                found.hashes.extend(entry.key);
            }
        }
        found.hashes.retain(|key| !answered.contains(key));
        found.names.retain(|key| !answered.contains(key) && !found.hashes.contains(key));
        found
    }

    /// The warning for the file `name`.
    pub(in crate::commands::audit) fn warning(&self, name: &str) -> String {
        let kinds = [
            (&self.names, "neighbouring keys"),
            (&self.hashes, "neighbouring keys with the hashes of their values"),
            (&self.later_changes, "later changes with the hashes of new values"),
        ];
        let parts = kinds.iter().filter(|(keys, _)| !keys.is_empty());
        let parts = String::from_iter(parts.map(|(keys, words)| format!("{words} ({}), and ", list(keys))));
        format!("{name} also shows {parts}unsalted hashes of other records, from which a short value can be guessed")
    }
}

fn list(keys: &BTreeSet<StateKey>) -> String {
    let names = Vec::from_iter(keys.iter().take(MAX_LISTED).map(describe)).join(", ");
    match keys.len().saturating_sub(MAX_LISTED) {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}

/// A key as its user knows it. The ledger encodes the key of an account, and puts a bucket before a sharded key.
fn describe(key: &StateKey) -> String {
    let is_companion = Namespace::new(key.namespace()).is_ok_and(|name| Policy::base_of(&name).is_some());
    if is_companion && let Ok(RecordKey::Account(account, asset)) = asset::decode(key.key()) {
        return format!("the {} account {}", asset.quoted(), account.quoted());
    }
    let plain = if Bucket::of_stored(key.key()).is_some() { plain_key(key.key()) } else { key.key() };
    format!("{}/{}", key.namespace(), escape_inline(plain))
}
