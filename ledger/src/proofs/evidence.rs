//! Evidence of misbehaviour: proof that a node signed something that an honest node never signs. It can be verified
//! offline, with only the genesis.
//!
//! A [`Misbehaviour`] is a node's own signed statement that conflicts with another of its statements or with a
//! certified one, so a single accuser cannot fabricate it. No reordering, crash or Byzantine peer can make an honest
//! node sign such a statement. Voter set transitions, verified as in a receipt, show which node the key belonged to.

mod halt_proof;
mod misbehaviour;
mod wrong_result;

use std::fmt;

pub use halt_proof::{HALT_PROOF_VERSION, HaltProof, LocalClaim, VerifiedHaltProof, VerifiedLocalClaim};
pub use misbehaviour::{Misbehaviour, MisbehaviourProof, Offence, SignedHeader, votes_in};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Slot;
use quipu_crypto::key::PublicKey;
use quipu_crypto::signature::{self, Signature};
use serde::{Deserialize, Serialize};
pub use wrong_result::WrongResultProof;

use crate::chain::block::Block;
#[doc(hidden)]
pub use crate::compat::in_evidence::*;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::{MAX_EVIDENCE_BYTES, MAX_RECEIPT_STEPS};
use crate::proofs::receipt::{ReceiptError, Signer, TrustedVoters, VoterSetTransition};

/// The format version of evidence. Version 1 contained every membership block and is no longer supported.
pub const EVIDENCE_VERSION: u8 = 2;

/// A node's misbehaviour, with proof that the signing keys were that node's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// The format version, [`EVIDENCE_VERSION`].
    pub version: u8,
    /// The conflicting signed statements.
    pub lie: Misbehaviour,
    /// The transitions from the genesis voters to a voter set in which the node had the signing keys.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_RECEIPT_STEPS>")]
    pub steps: Vec<VoterSetTransition>,
}

/// The reason why evidence is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EvidenceError {
    /// A statement belongs to a different network than the genesis.
    #[error("it belongs to another network than this genesis")]
    WrongNetwork,
    /// The statements do not prove misbehaviour, for the given reason.
    #[error("an honest node may have signed that: {0}")]
    NoLie(&'static str),
    /// A signature does not verify under any of the node's keys.
    #[error("it is not signed by any key that its membership blocks list for the node in slot {0}")]
    NotSigned(Slot),
    /// A voter set transition or a certified header in the evidence is invalid.
    #[error(transparent)]
    Chain(#[from] ReceiptError),
}

/// The result of verifying evidence. It shows that the node misbehaved, or that its key was compromised.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifiedEvidence {
    /// The slot of the offending node.
    pub slot: Slot,
    /// The names of the node and its organisation.
    pub node: Signer,
    /// The key that made the first signature.
    pub key: PublicKey,
    /// A summary of the misbehaviour.
    pub said: Offence,
}

impl fmt::Display for VerifiedEvidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.node, self.said)
    }
}

impl Evidence {
    /// Creates evidence without voter set transitions, which suffices if the node signed with its genesis key.
    #[must_use]
    pub const fn of_founder(misbehaviour: Misbehaviour) -> Self {
        Self { version: EVIDENCE_VERSION, lie: misbehaviour, steps: Vec::new() }
    }

    /// Returns the canonical encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes evidence from its canonical encoding.
    ///
    /// # Errors
    /// If the encoding is invalid or its version is unsupported.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let message = "unsupported evidence version";
        codec::decode_version(bytes, MAX_EVIDENCE_BYTES, EVIDENCE_VERSION, message)
    }

    /// Verifies the evidence against a trusted genesis block, and returns which node misbehaved and how.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn verify(&self, genesis: &Block) -> Result<VerifiedEvidence, EvidenceError> {
        let offence = self.lie.check_conflict(genesis.header().network)?;
        let slot = self.lie.by;
        let mut voters = TrustedVoters::from_genesis(genesis.clone());
        let mut keys = voters.keys(slot);
        for step in &self.steps {
            voters = voters.apply_transition(step)?;
            keys.extend(voters.keys(slot));
        }
        let signer = |(hash, signature): (Hash, Signature)| {
            keys.iter().find(|(key, _)| signature::verify(key, &hash, &signature))
        };
        let mut possible = self.lie.possible_signatures(genesis.header()).into_iter();
        let signed = possible
            .find_map(|(first, second)| signer(first).filter(|_| second.is_none_or(|second| signer(second).is_some())));
        let (key, node) = signed.cloned().ok_or(EvidenceError::NotSigned(slot))?;
        self.lie.check_certified(voters)?;
        Ok(VerifiedEvidence { slot, node, key, said: offence })
    }
}
