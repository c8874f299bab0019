//! Keeps proofs of the state: what a key held after some block, or that it held nothing, for whoever has the genesis.
//!
//! An entry of the [`crate::journal`] says what its key holds and which key is next, so one entry answers for its key
//! and for all that are not there before the next one; a prefix is answered for by the entries of all its keys, each
//! leading to the next. Two things make an entry count for a height: what it says began at that height or before, and
//! it held then or later, for its bit was set in a later root, or the entry that superseded it is younger.
//!
//! Invariant: every byte is under the state root that a certified header names, or is compared with one that is. Leaves
//! who signed it to [`Certification`].

mod error;

use std::fmt;

pub use error::ProofFault;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_crypto::merkle::{InclusionProof, MAX_PATH};
use serde::{Deserialize, Serialize};

use crate::block::Block;
use crate::codec::{self, DecodeError};
use crate::display::in_line;
use crate::journal::{Entry, PIECE, Piece, state_root};
use crate::limits::{MAX_PROOF_BYTES, MAX_PROOF_ENTRIES};
use crate::operation::{Namespace, Version};
use crate::receipt::{Certification, Certified, Demands, ReceiptFault};
use crate::state::{self, StateKey, namespace_prefix, value_hash};

/// The version of state proofs. Receipts have other numbers, so neither passes for the other. Those of version 128 had
/// every membership block in them, and are not read any more.
pub const PROOF_VERSION: u8 = 129;

/// What is asked of the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// What does this key hold?
    Key(StateKey),
    /// Which keys begin so, and what do they hold?
    Prefix {
        /// Where.
        namespace: Namespace,
        /// What they begin with; all where empty.
        #[serde(with = "serde_bytes")]
        prefix: Vec<u8>,
        /// Only keys after this one.
        after: Option<serde_bytes::ByteBuf>,
    },
}

/// An answer and what shows that it is true.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateProof {
    /// [`PROOF_VERSION`].
    pub version: u8,
    /// What was asked.
    pub question: Question,
    /// The answer is of the state after this block.
    pub height: Height,
    /// Number of entries of the journal.
    pub size: u64,
    /// The root over their bits.
    pub bits: Hash,
    /// The entries that answer, in order of keys, each with the value of a key that was asked for.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_PROOF_ENTRIES>")]
    pub shown: Vec<Shown>,
    /// What shows the state root.
    pub certification: Certification,
}

/// An entry of the journal that held at some height or later.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shown {
    /// The entry.
    pub entry: Place,
    /// Until when it held.
    pub held: Held,
    /// What stands behind the hash in it, where its key was asked for.
    pub value: Option<serde_bytes::ByteBuf>,
}

/// An entry and where it stands in the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// Its encoding.
    #[serde(with = "serde_bytes")]
    pub entry: Vec<u8>,
    /// Its index.
    pub index: u64,
    /// From there to the root over all entries.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_PATH>")]
    pub path: Vec<Hash>,
}

/// Until when an entry held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Held {
    /// It does still: the bits of its piece, and their path to the root over all bits.
    Still {
        /// [`Piece::bits`].
        bits: [u8; 32],
        /// The path.
        #[serde(deserialize_with = "codec::at_most::<_, _, MAX_PATH>")]
        path: Vec<Hash>,
    },
    /// Until this one superseded it.
    Until(Place),
}

/// What a majority of the voters has signed of the state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProvenState {
    /// What was asked.
    pub question: Question,
    /// The answer is of the state after this block.
    pub height: Height,
    /// Every key that was asked for and has a value.
    pub entries: Vec<state::Entry>,
    /// The last key that the answer reaches, where it does not reach to the end of what was asked.
    pub next: Option<Vec<u8>>,
    /// Who has signed that.
    pub certified: Certified,
}

/// Keys with their values, and the last of them where more follow.
type Answer = (Vec<state::Entry>, Option<Vec<u8>>);

impl Question {
    /// The first key, as the store sorts them, of which something is to be known.
    pub(crate) fn begins(&self) -> Vec<u8> {
        match self {
            Self::Key(key) => key.as_bytes().to_vec(),
            Self::Prefix {
                namespace,
                prefix,
                after,
            } => {
                let space = namespace_prefix(namespace);
                let first = [space.as_slice(), prefix].concat();
                let after = after.as_ref().map(|after| [space.as_slice(), after, &[0]].concat());
                after.map_or(first.clone(), |after| after.max(first))
            }
        }
    }

    /// Whether a key from there on was asked for.
    pub(crate) fn asks(&self, key: &StateKey) -> bool {
        match self {
            Self::Key(asked) => asked == key,
            Self::Prefix { namespace, prefix, .. } => {
                key.namespace() == namespace.as_str() && key.key().starts_with(prefix)
            }
        }
    }
}

impl StateProof {
    /// The canonical bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reads a proof from its canonical bytes.
    ///
    /// # Errors
    /// Where they are none, or of a version that this program does not know.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let other = "it is of a version of state proofs that this program does not read";
        codec::decode_version(bytes, MAX_PROOF_BYTES, PROOF_VERSION, other)
    }

    /// What it proves to someone who has block 0 from a source of trust.
    ///
    /// # Errors
    /// The first thing in it that is false, or the first demand that it does not meet.
    pub fn verify(&self, genesis: &Block, demands: &Demands) -> Result<ProvenState, ProofFault> {
        let certified = self.certification.judge(genesis, demands.trust)?;
        if certified.same_state_to < self.height {
            return Err(ProofFault::Later(self.height));
        }
        let first = self.shown.first().ok_or(ProofFault::Incomplete)?;
        let entries = self.path_root(&first.entry)?;
        if state_root(self.size, &entries, &self.bits) != certified.executed.state_root {
            return Err(ProofFault::StateRoot);
        }
        let shown = self.shown.iter().map(|shown| self.expect(shown, &entries));
        let shown = shown.collect::<Result<Vec<Entry>, ProofFault>>()?;
        let (answer, next) = self.answer(&shown)?;
        certified.meet(demands)?;
        if let Some(not_before) = demands.not_before {
            // A new certificate says nothing of how old the state is that it leads to.
            if certified.executed_by < not_before {
                let time = certified.executed_by;
                return Err(ReceiptFault::TooOld { time, not_before }.into());
            }
            if self.height < certified.same_state_to {
                return Err(ProofFault::Past(self.height));
            }
        }
        Ok(ProvenState {
            question: self.question.clone(),
            height: self.height,
            entries: answer,
            next,
            certified,
        })
    }

    fn path_root(&self, place: &Place) -> Result<Hash, ProofFault> {
        let proof = InclusionProof {
            index: place.index,
            count: self.size,
            path: place.path.clone(),
        };
        proof.root(Entry::leaf(&place.entry)).ok_or(ProofFault::StateRoot)
    }

    /// The entry, where it stands in the journal and held at the height or later.
    fn expect(&self, shown: &Shown, entries: &Hash) -> Result<Entry, ProofFault> {
        let read = |place: &Place| {
            if self.path_root(place)? != *entries {
                return Err(ProofFault::StateRoot);
            }
            Entry::decode(&place.entry).map_err(ProofFault::Entry)
        };
        let entry = read(&shown.entry)?;
        let index = shown.entry.index;
        let held = match &shown.held {
            Held::Still { bits, path } => {
                let proof = InclusionProof {
                    index: index.div_euclid(PIECE),
                    count: self.size.div_ceil(PIECE),
                    path: path.clone(),
                };
                proof.root(Piece::leaf(bits)) == Some(self.bits) && Piece::holds(bits, index)
            }
            Held::Until(place) => {
                let later = read(place)?;
                later.supersedes == Some(index) && later.height > self.height
            }
        };
        if held && entry.holds() {
            Ok(entry)
        } else {
            Err(ProofFault::Superseded)
        }
    }

    /// What the entries say of what was asked, and where to go on.
    fn answer(&self, shown: &[Entry]) -> Result<Answer, ProofFault> {
        let mut shown = shown.iter().zip(self.shown.iter().map(|shown| &shown.value));
        let (first, value) = shown.next().ok_or(ProofFault::Incomplete)?;
        let begin = self.question.begins();
        let mut answer = Vec::new();
        match (first.key.as_ref().filter(|key| key.as_bytes() == begin), value) {
            (Some(key), Some(value)) => answer.push(self.value(key, first, value)?),
            (None, None) if first.key.as_ref().is_none_or(|key| key.as_bytes() < begin.as_slice()) => {}
            _ => return Err(ProofFault::Value),
        }
        if let (Question::Key(_), [_]) = (&self.question, answer.as_slice()) {
            return shown
                .next()
                .map_or(Ok((answer, None)), |_| Err(ProofFault::Superfluous));
        }
        let mut next = self.next(first)?;
        if next.is_some_and(|next| next.as_bytes() < begin.as_slice()) {
            return Err(ProofFault::Incomplete);
        }
        // Each one is the key to which the one before has led, so none is left out.
        for (entry, value) in shown {
            let asked = next
                .filter(|next| self.question.asks(next))
                .ok_or(ProofFault::Superfluous)?;
            let value = value.as_ref().ok_or(ProofFault::Value)?;
            if entry.key.as_ref() != Some(asked) {
                return Err(ProofFault::Incomplete);
            }
            answer.push(self.value(asked, entry, value)?);
            next = self.next(entry)?;
        }
        if !next.is_some_and(|next| self.question.asks(next)) {
            return Ok((answer, None));
        }
        let last = answer.last().map(|entry| entry.key.clone());
        last.map_or(Err(ProofFault::Incomplete), |last| Ok((answer, Some(last))))
    }

    /// The key that followed on the one of `entry`.
    fn next<'e>(&self, entry: &'e Entry) -> Result<Option<&'e StateKey>, ProofFault> {
        if entry.link.since > self.height {
            return Err(ProofFault::Later(entry.link.since));
        }
        Ok(entry.link.next.as_ref())
    }

    fn value(&self, key: &StateKey, entry: &Entry, value: &[u8]) -> Result<state::Entry, ProofFault> {
        let version: Version = entry.link.version;
        if entry.link.value != Some(value_hash(value)) {
            return Err(ProofFault::Value);
        }
        if version.height > self.height {
            return Err(ProofFault::Later(version.height));
        }
        Ok(state::Entry {
            key: key.key().to_vec(),
            value: value.to_vec(),
            version,
        })
    }
}

impl fmt::Display for Question {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(key) => write!(f, "{key}"),
            Self::Prefix {
                namespace,
                prefix,
                after,
            } => {
                write!(f, "keys {namespace}/{}*", in_line(prefix))?;
                match after {
                    Some(after) => write!(f, " after {}", in_line(after)),
                    None => Ok(()),
                }
            }
        }
    }
}

impl fmt::Display for ProvenState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let height = self.height;
        match (&self.question, self.entries.as_slice()) {
            (Question::Key(key), [entry]) => {
                let value = in_line(&entry.value);
                write!(
                    f,
                    "after block {height}, {key} held {value}, written in {}",
                    entry.version
                )?;
            }
            (Question::Key(key), _) => write!(f, "after block {height}, {key} held nothing")?,
            (asked, entries) => {
                write!(f, "after block {height}, there were {} {asked}", entries.len())?;
                if self.next.is_some() {
                    f.write_str(" up to the last one shown, and more behind it")?;
                }
            }
        }
        write!(f, ". {}", self.certified)
    }
}
