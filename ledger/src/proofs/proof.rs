//! State proofs: proof of a key's value or absence after some block. They can be verified offline, with only the
//! genesis.
//!
//! An entry of the state [journal](crate::journal) records its key's value and the next key, so it also proves that no
//! key lies between the two. A prefix is proven by the entries of all its keys, each linking to the next. An entry is
//! valid for a height if both of these hold:
//!
//! - Its value or link dates from that height or earlier.
//! - It was active at that height or later: either its bit is set under the certified root, or it was superseded only
//!   after that height.
//!
//! Every byte of a proof is covered by the state root of a certified header, or compared with data that is. A
//! [`Certification`] proves that header.

mod error;

use std::fmt;

pub use error::StateProofError;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_crypto::merkle::{InclusionProof, MAX_PATH};
use serde::{Deserialize, Serialize};

use crate::chain::block::Block;
use crate::chain::operation::{Namespace, Version};
use crate::chain::state::{self, StateKey, namespace_prefix, value_hash};
#[doc(hidden)]
pub use crate::compat::in_proof::*;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::display::escape_inline;
use crate::encoding::limits::{MAX_PROOF_BYTES, MAX_PROOF_ENTRIES};
use crate::proofs::journal::{JournalEntry, SUBTREE_ENTRIES, Subtree, state_root};
use crate::proofs::receipt::{Certification, ReceiptError, VerifiedCertification, VerifyPolicy};

/// The format version of state proofs. It differs from that of receipts, so neither can be mistaken for the other.
/// Version 128 contained every membership block and is no longer supported.
pub const PROOF_VERSION: u8 = 129;

/// The key or keys that a state proof covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateQuery {
    /// A single key.
    Key(StateKey),
    /// All keys with a prefix.
    Prefix {
        /// The namespace of the keys.
        namespace: Namespace,
        /// The prefix. An empty one matches every key.
        #[serde(with = "serde_bytes")]
        prefix: Vec<u8>,
        /// A cursor for paging: only keys that sort after this one are included.
        after: Option<serde_bytes::ByteBuf>,
    },
}

/// The result of a [`StateQuery`], with a proof that a majority of the voters certified it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateProof {
    /// The format version, [`PROOF_VERSION`].
    pub version: u8,
    /// The query that this proof answers.
    pub question: StateQuery,
    /// The proof describes the state after the block at this height.
    pub height: Height,
    /// The number of entries in the journal under the certified state root.
    pub size: u64,
    /// The root of the journal's tree of active bits.
    pub bits: Hash,
    /// The journal entries that cover the query, in key order.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_PROOF_ENTRIES>")]
    pub shown: Vec<ProofEntry>,
    /// The certified header that contains the state root.
    pub certification: Certification,
}

/// A journal entry in a state proof, with evidence that it was active at the proof's height or later.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProofEntry {
    /// The entry and its Merkle path.
    pub entry: EntryInclusion,
    /// Evidence that the entry had not been superseded at the proof's height.
    pub held: EntryValidity,
    /// The value whose hash is in the entry. Present only if the key matches the query.
    pub value: Option<serde_bytes::ByteBuf>,
}

/// A journal entry with its Merkle inclusion proof.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryInclusion {
    /// The encoded entry.
    #[serde(with = "serde_bytes")]
    pub entry: Vec<u8>,
    /// The entry's index in the journal.
    pub index: u64,
    /// The Merkle path from the entry to the root of the entry tree.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_PATH>")]
    pub path: Vec<Hash>,
}

/// Shows up to which height a journal entry was its key's current one, that is, not yet replaced by a later entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryValidity {
    /// The entry is still active under the certified state root.
    Still {
        /// The active bits of the entry's subtree ([`Subtree::bits`]).
        bits: [u8; 32],
        /// The Merkle path from `bits` to the root of the tree of active bits.
        #[serde(deserialize_with = "codec::at_most::<_, _, MAX_PATH>")]
        path: Vec<Hash>,
    },
    /// The entry was active until this later entry superseded it.
    Until(EntryInclusion),
}

/// The result of verifying a state proof.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifiedState {
    /// The query that the proof answers.
    pub question: StateQuery,
    /// The result describes the state after the block at this height.
    pub height: Height,
    /// The existing keys that match the query, with their values, in key order.
    pub entries: Vec<state::StateEntry>,
    /// If more keys match, the last key in `entries`, to be used as the cursor for the next page.
    pub next: Option<Vec<u8>>,
    /// The certified block and its signers.
    pub certified: VerifiedCertification,
}

/// A page of matching entries, and the cursor if more follow.
type QueryResult = (Vec<state::StateEntry>, Option<Vec<u8>>);

impl StateQuery {
    /// The inclusive lower bound of the query, encoded like a [`StateKey`].
    pub(crate) fn start_key(&self) -> Vec<u8> {
        match self {
            Self::Key(key) => key.as_bytes().to_vec(),
            Self::Prefix { namespace, prefix, after } => {
                let namespace_bytes = namespace_prefix(namespace);
                let first = [namespace_bytes.as_slice(), prefix].concat();
                let after = after.as_ref().map(|after| [namespace_bytes.as_slice(), after, &[0]].concat());
                after.map_or(first.clone(), |after| after.max(first))
            }
        }
    }

    /// Whether `key` matches the query. Ignores the `after` cursor.
    pub(crate) fn matches_key(&self, key: &StateKey) -> bool {
        match self {
            Self::Key(queried) => queried == key,
            Self::Prefix { namespace, prefix, .. } => {
                key.namespace() == namespace.as_str() && key.key().starts_with(prefix)
            }
        }
    }
}

impl StateProof {
    /// Returns the canonical encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a proof from its canonical encoding.
    ///
    /// # Errors
    /// If the encoding is invalid or its version is unsupported.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let message = "unsupported state proof version";
        codec::decode_version(bytes, MAX_PROOF_BYTES, PROOF_VERSION, message)
    }

    /// Verifies the proof against a trusted genesis block.
    ///
    /// # Errors
    /// The first check that fails, or the first requirement of `policy` that is not met.
    pub fn verify(&self, genesis: &Block, policy: &VerifyPolicy) -> Result<VerifiedState, StateProofError> {
        self.verify_state(self.certification.verify(genesis, policy.trust)?, policy)
    }

    /// Verifies the entries against `certified`, which is the result of verifying the proof's certification.
    pub(crate) fn verify_state(
        &self,
        certified: VerifiedCertification,
        policy: &VerifyPolicy,
    ) -> Result<VerifiedState, StateProofError> {
        if certified.same_state_to < self.height {
            return Err(StateProofError::Later(self.height));
        }
        let (matches, next) = self.verify_entries(&certified.executed.state_root)?;
        certified.check_policy(policy)?;
        if let Some(not_before) = policy.not_before {
            // A recent certificate can cover an old state, so check the state's age too.
            if certified.executed_by < not_before {
                let time = certified.executed_by;
                return Err(ReceiptError::TooOld { time, not_before }.into());
            }
            if self.height < certified.same_state_to {
                return Err(StateProofError::Past(self.height));
            }
        }
        Ok(VerifiedState { question: self.question.clone(), height: self.height, entries: matches, next, certified })
    }

    /// Checks that the entries answer the query in the state with this root.
    pub(crate) fn verify_entries(&self, root: &Hash) -> Result<QueryResult, StateProofError> {
        let first = self.shown.first().ok_or(StateProofError::Incomplete)?;
        let entries_root = self.path_root(&first.entry)?;
        if state_root(self.size, &entries_root, &self.bits) != *root {
            return Err(StateProofError::StateRoot);
        }
        let decoded = self.shown.iter().map(|entry| self.verify_entry(entry, &entries_root));
        self.verify_coverage(&decoded.collect::<Result<Vec<_>, _>>()?)
    }

    fn path_root(&self, inclusion: &EntryInclusion) -> Result<Hash, StateProofError> {
        let proof = InclusionProof { index: inclusion.index, count: self.size, path: inclusion.path.clone() };
        proof.root(JournalEntry::leaf(&inclusion.entry)).ok_or(StateProofError::StateRoot)
    }

    /// Checks that the entry is in the tree with root `entries_root` and was active at the proof's height or later, and
    /// decodes it.
    fn verify_entry(&self, proof_entry: &ProofEntry, entries_root: &Hash) -> Result<JournalEntry, StateProofError> {
        let read = |inclusion: &EntryInclusion| {
            if self.path_root(inclusion)? != *entries_root {
                return Err(StateProofError::StateRoot);
            }
            JournalEntry::decode(&inclusion.entry).map_err(StateProofError::Entry)
        };
        let entry = read(&proof_entry.entry)?;
        let index = proof_entry.entry.index;
        let was_active = match &proof_entry.held {
            EntryValidity::Still { bits, path } => {
                let proof = InclusionProof {
                    index: index.div_euclid(SUBTREE_ENTRIES),
                    count: self.size.div_ceil(SUBTREE_ENTRIES),
                    path: path.clone(),
                };
                proof.root(Subtree::leaf(bits)) == Some(self.bits) && Subtree::is_active(bits, index)
            }
            EntryValidity::Until(inclusion) => {
                let later = read(inclusion)?;
                later.supersedes == Some(index) && later.height > self.height
            }
        };
        if was_active && entry.starts_active() { Ok(entry) } else { Err(StateProofError::Superseded) }
    }

    /// Checks that the entries cover the query without gaps or extras, and returns the result.
    fn verify_coverage(&self, entries: &[JournalEntry]) -> Result<QueryResult, StateProofError> {
        let mut entries = entries.iter().zip(self.shown.iter().map(|entry| &entry.value));
        let (first, value) = entries.next().ok_or(StateProofError::Incomplete)?;
        let start_key = self.question.start_key();
        let mut matches = Vec::new();
        match (first.key.as_ref().filter(|key| key.as_bytes() == start_key), value) {
            (Some(key), Some(value)) => matches.push(self.verify_value(key, first, value)?),
            (None, None) if first.key.as_ref().is_none_or(|key| key.as_bytes() < start_key.as_slice()) => {}
            _ => return Err(StateProofError::Value),
        }
        if let (StateQuery::Key(_), [_]) = (&self.question, matches.as_slice()) {
            return entries.next().map_or(Ok((matches, None)), |_| Err(StateProofError::Superfluous));
        }
        let mut next = self.successor(first)?;
        if next.is_some_and(|next| next.as_bytes() < start_key.as_slice()) {
            return Err(StateProofError::Incomplete);
        }
        // Each key must be the successor of the previous one, so none can be omitted.
        for (entry, value) in entries {
            let queried = next.filter(|next| self.question.matches_key(next)).ok_or(StateProofError::Superfluous)?;
            let value = value.as_ref().ok_or(StateProofError::Value)?;
            if entry.key.as_ref() != Some(queried) {
                return Err(StateProofError::Incomplete);
            }
            matches.push(self.verify_value(queried, entry, value)?);
            next = self.successor(entry)?;
        }
        if !next.is_some_and(|next| self.question.matches_key(next)) {
            return Ok((matches, None));
        }
        let last = matches.last().map(|entry| entry.key.clone());
        last.map_or(Err(StateProofError::Incomplete), |last| Ok((matches, Some(last))))
    }

    /// The successor of `entry`'s key. Fails if that link is newer than the proof's height.
    fn successor<'e>(&self, entry: &'e JournalEntry) -> Result<Option<&'e StateKey>, StateProofError> {
        if entry.link.since > self.height {
            return Err(StateProofError::Later(entry.link.since));
        }
        Ok(entry.link.next.as_ref())
    }

    fn verify_value(
        &self,
        key: &StateKey,
        entry: &JournalEntry,
        value: &[u8],
    ) -> Result<state::StateEntry, StateProofError> {
        let version: Version = entry.link.version;
        if entry.link.value != Some(value_hash(value)) {
            return Err(StateProofError::Value);
        }
        if version.height > self.height {
            return Err(StateProofError::Later(version.height));
        }
        Ok(state::StateEntry { key: key.key().to_vec(), value: value.to_vec(), version })
    }
}

impl fmt::Display for StateQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(key) => write!(f, "{key}"),
            Self::Prefix { namespace, prefix, after } => {
                write!(f, "keys {namespace}/{}*", escape_inline(prefix))?;
                match after {
                    Some(after) => write!(f, " after {}", escape_inline(after)),
                    None => Ok(()),
                }
            }
        }
    }
}

impl fmt::Display for VerifiedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let height = self.height;
        match (&self.question, self.entries.as_slice()) {
            (StateQuery::Key(key), [entry]) => {
                let value = escape_inline(&entry.value);
                write!(f, "after block {height}, {key} held {value}, written in {}", entry.version)?;
            }
            (StateQuery::Key(key), _) => write!(f, "after block {height}, {key} held nothing")?,
            (query, entries) => {
                write!(f, "after block {height}, there were {} {query}", entries.len())?;
                if self.next.is_some() {
                    f.write_str(" in this page, and more follow")?;
                }
            }
        }
        write!(f, ". {}", self.certified)
    }
}
