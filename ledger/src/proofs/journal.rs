//! The state journal: an authenticated append-only log of state changes, used to prove a key's value or absence.
//!
//! Each change appends a [`JournalEntry`] with the key's value hash and the *next key in sort order*, which shows that
//! no key lies between the two. Each entry has an *active* bit, which is cleared when a later entry supersedes it.
//! [`Journal::root`] commits to two Merkle trees, over the entries and over the bits, and is part of the execution
//! commitment. The design follows QMDB (<https://arxiv.org/abs/2501.05262>).
//!
//! The active entries form a linked list through all existing keys, starting at a *sentinel* that sorts before every
//! key. A block appends at most one entry for each key, in key order, so the chain determines the journal.

mod next_key;
mod subtrees;

pub use next_key::{ActiveEntries, InMemoryEntries, entries_for_block};
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::Height;
use quipu_crypto::merkle;
use serde::{Deserialize, Serialize};
#[cfg(feature = "store")]
pub(crate) use subtrees::{AppendedEntry, subtree_of};
pub use subtrees::{Journal, SUBTREE_ENTRIES, Subtree, state_root};

use crate::chain::operation::Version;
use crate::chain::state::StateKey;
#[doc(hidden)]
pub use crate::compat::in_journal::*;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::MAX_ENTRY_BYTES;

/// A record of a key's value and successor, valid from one block until it is superseded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalEntry {
    /// The key, or `None` for the sentinel that sorts before all keys.
    pub key: Option<StateKey>,
    /// The key's version, value hash and successor.
    pub link: KeyLink,
    /// The height of the block that appended the entry.
    pub height: Height,
    /// The index of the previous entry for the same key, if that was active.
    pub supersedes: Option<u64>,
}

/// The version, value hash and successor that a journal entry records for its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyLink {
    /// The transaction that wrote the value, or deleted it.
    pub version: Version,
    /// The hash of the value. `None` for a deleted key and for the sentinel.
    pub value: Option<Hash>,
    /// The next existing key. `None` for the last key and for a deleted key.
    pub next: Option<StateKey>,
    /// The height since which `next` has been the successor.
    pub since: Height,
}

/// The active journal entry of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveEntry {
    /// The entry's index in the journal.
    pub index: u64,
    /// The key's version, value hash and successor.
    pub link: KeyLink,
}

impl JournalEntry {
    /// The first entry of every journal: the sentinel without a successor, which represents the empty state.
    #[must_use]
    pub fn first() -> Self {
        Self {
            key: None,
            link: KeyLink { version: Version::default(), value: None, next: None, since: Height::ZERO },
            height: Height::ZERO,
            supersedes: None,
        }
    }

    /// Whether the entry is active when it is appended. An entry that records a deletion never is.
    #[must_use]
    pub const fn starts_active(&self) -> bool {
        self.key.is_none() || self.link.value.is_some()
    }

    /// Returns the canonical encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode_sized(self, 160)
    }

    /// Decodes an entry from its canonical encoding.
    ///
    /// # Errors
    /// If the encoding is invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, MAX_ENTRY_BYTES)
    }

    /// Computes the Merkle leaf of an encoded entry.
    #[must_use]
    pub fn leaf(bytes: &[u8]) -> Hash {
        merkle::leaf(Context::JournalLeaf, bytes)
    }
}
