//! Keeps the state journal: a list that only grows, from which a value of the state, or its absence, can be proven.
//!
//! Each change of the state appends an [`Entry`]: what a key holds, and the *next key in order*, so that none is
//! between the two. A bit says whether it still holds. [`Journal::root`] of both Merkle trees, over the entries and
//! over the bits, stands in the executed quadruple (the idea is that of QMDB, <https://arxiv.org/abs/2501.05262>).
//!
//! Invariants: the current entries are a closed chain from before all keys to the end; a block appends one entry for a
//! key at most, in order of keys, so the journal follows from the chain. `links` finds the entries, `pieces` has the
//! trees. Leaves storage to `store`, and what is proven with it to [`crate::proof`].

mod next_key;
mod subtrees;

pub use next_key::{Current, Places, entries};
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::Height;
use quipu_crypto::merkle;
use serde::{Deserialize, Serialize};
#[cfg(feature = "store")]
pub(crate) use subtrees::piece_of;
pub use subtrees::{Journal, PIECE, Piece, state_root};

use crate::codec::{self, DecodeError};
use crate::limits::MAX_ENTRY_BYTES;
use crate::operation::Version;
use crate::state::StateKey;

/// What a key held, and which key was the next one, from some block on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Whose entry it is; `None` for what is before all keys.
    pub key: Option<StateKey>,
    /// What is said of it.
    pub link: Link,
    /// The block that appended it.
    pub height: Height,
    /// The entry of the same key that it takes the place of.
    pub supersedes: Option<u64>,
}

/// What an entry says of its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The transaction that wrote the value, or deleted it.
    pub version: Version,
    /// Hash of the value; `None` where the key was deleted, and before all keys.
    pub value: Option<Hash>,
    /// The next key that has a value; `None` where there is none, and for a deleted key.
    pub next: Option<StateKey>,
    /// Since which block it is the next one.
    pub since: Height,
}

/// The current entry of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// Its index in the journal.
    pub index: u64,
    /// What it says.
    pub link: Link,
}

impl Entry {
    /// The first entry of every journal: there is nothing from before all keys to the end.
    #[must_use]
    pub fn first() -> Self {
        Self {
            key: None,
            link: Link {
                version: Version::default(),
                value: None,
                next: None,
                since: Height::ZERO,
            },
            height: Height::ZERO,
            supersedes: None,
        }
    }

    /// Whether it holds when it is appended: one that tells of a deletion never does.
    #[must_use]
    pub const fn holds(&self) -> bool {
        self.key.is_none() || self.link.value.is_some()
    }

    /// The canonical bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode_sized(self, 160)
    }

    /// Reads an entry from its canonical bytes.
    ///
    /// # Errors
    /// Where they are none.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, MAX_ENTRY_BYTES)
    }

    /// Its leaf in the journal's tree.
    #[must_use]
    pub fn leaf(bytes: &[u8]) -> Hash {
        merkle::leaf(Context::JournalLeaf, bytes)
    }
}
