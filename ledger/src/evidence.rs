//! Keeps evidence: what shows offline, to whoever has the genesis, that a node has signed what no honest node signs.
//!
//! Invariants: a [`Lie`] is what the node itself has signed, held against another word of its own or a majority's, so
//! nobody can accuse another alone; no order of events, crash or lying peer brings an honest node to sign it. Whose key
//! it was, the membership blocks say, judged as those of a receipt. Leaves finding lies to the nodes and to audits.

mod halt_proof;
mod misbehaviour;
mod wrong_result;

use std::fmt;

pub use halt_proof::{Held, OVERRULED_VERSION, Overruled, Ruling, Side};
pub use misbehaviour::{Lie, Proof, Said, SignedHeader, votes_in};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Slot;
use quipu_crypto::key::PublicKey;
use quipu_crypto::signature::{self, Signature};
use serde::{Deserialize, Serialize};
pub use wrong_result::FalseResult;

use crate::block::Block;
use crate::codec::{self, DecodeError};
use crate::limits::{MAX_EVIDENCE_BYTES, MAX_RECEIPT_STEPS};
use crate::receipt::{ReceiptFault, Signer, Step, Voters};

/// The version of evidence. That of version 1 had every membership block in it, and is not read any more.
pub const EVIDENCE_VERSION: u8 = 2;

/// A lie, and what tells whose it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// [`EVIDENCE_VERSION`].
    pub version: u8,
    /// What was signed.
    pub lie: Lie,
    /// From the voters of block 0 to those among whom the node had the keys that it signed with.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_RECEIPT_STEPS>")]
    pub steps: Vec<Step>,
}

/// Why evidence proves nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EvidenceFault {
    /// A statement in it is of another network than the genesis.
    #[error("it is of another network than this genesis")]
    WrongNetwork,
    /// An honest node may have signed that.
    #[error("an honest node may have signed that: {0}")]
    NoLie(&'static str),
    /// No key that the node had has made a signature in it.
    #[error("the node in slot {0} did not sign it, with any key that the membership blocks in it show")]
    NotSigned(Slot),
    /// A membership block in it is not what it should be, or what a majority has signed is not.
    #[error(transparent)]
    Chain(#[from] ReceiptFault),
}

/// What is certain if nobody else had the node's key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Guilty {
    /// The node's number.
    pub slot: Slot,
    /// What it is called, and who answers for it.
    pub node: Signer,
    /// The key that made the first of the signatures.
    pub key: PublicKey,
    /// What it signed.
    pub said: Said,
}

impl fmt::Display for Guilty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.node, self.said)
    }
}

impl Evidence {
    /// A lie of a node that still has a key of the genesis.
    #[must_use]
    pub const fn of_founder(lie: Lie) -> Self {
        Self {
            version: EVIDENCE_VERSION,
            lie,
            steps: Vec::new(),
        }
    }

    /// The canonical bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reads evidence from its canonical bytes.
    ///
    /// # Errors
    /// Where they are none, or of a version that this program does not know.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let other = "it is of a version of evidence that this program does not read";
        codec::decode_version(bytes, MAX_EVIDENCE_BYTES, EVIDENCE_VERSION, other)
    }

    /// Who has lied, and how, for someone who has block 0 from a source of trust.
    ///
    /// # Errors
    /// The first thing for which it proves nothing.
    pub fn verify(&self, genesis: &Block) -> Result<Guilty, EvidenceFault> {
        let said = self.lie.judge(genesis.header().network)?;
        let slot = self.lie.by;
        let mut voters = Voters::of(genesis.clone());
        let mut keys = voters.keys(slot);
        for step in &self.steps {
            voters = voters.follow(step)?;
            keys.extend(voters.keys(slot));
        }
        let signer = |(hash, signature): (Hash, Signature)| {
            let mut signers = keys.iter().filter(|(key, _)| signature::verify(key, &hash, &signature));
            signers.next().cloned().ok_or(EvidenceFault::NotSigned(slot))
        };
        let (first, second) = self.lie.signed();
        let (key, node) = signer(first)?;
        if let Some(second) = second {
            signer(second)?;
        }
        self.lie.check_certified(voters)?;
        Ok(Guilty { slot, node, key, said })
    }
}
