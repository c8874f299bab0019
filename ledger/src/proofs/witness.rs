//! Cosignatures: statements by witnesses that a block is in the one chain that they follow.
//!
//! A witness is a server outside the membership. An honest one never signs two blocks of different branches. A
//! verifier's [`WitnessPolicy`] lists `w` witnesses and requires `k` of them. Any two sets of `k` share `2k - w`
//! witnesses, so two blocks that satisfy one policy are in one chain if one of those is honest, whatever the voters do.
//!
//! Cosignatures do not show that a block's results are correct, or that it is the newest block.

mod policy;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{BlockId, Height, NetworkId, TimeMs};
use quipu_crypto::key::PublicKey;
use quipu_crypto::signature::{self, Signature};
use serde::{Deserialize, Serialize};

pub use self::policy::{Witness, WitnessPolicy, WitnessPolicyError};
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::{MAX_COSIGNATURES_BYTES, MAX_WITNESSES};

/// The format version of [`Cosignatures`].
pub const COSIGNATURES_VERSION: u8 = 1;

const WRONG_VERSION: &str = "not a file of cosignatures, or one of an unsupported version";

/// A witness's statement that a block is in the chain that it follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WitnessStatement {
    /// The network that the block belongs to.
    pub network: NetworkId,
    /// The key that signs the statement.
    pub witness: PublicKey,
    /// The block's height.
    pub height: Height,
    /// The block's hash.
    pub hash: Hash,
    /// The time of signing, by the witness's clock.
    pub time: TimeMs,
}

impl WitnessStatement {
    /// The hash that the witness signs.
    #[must_use]
    pub fn hash(&self) -> Hash {
        Hash::of(Context::WitnessCosignature, &[&codec::encode(self)])
    }

    /// Whether `signature` is the witness's signature of this statement.
    #[must_use]
    pub fn is_signed(&self, signature: &Signature) -> bool {
        signature::verify(&self.witness, &self.hash(), signature)
    }
}

/// The signatures of several witnesses on one block, not yet verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cosignatures {
    /// The format version, [`COSIGNATURES_VERSION`].
    pub version: u8,
    /// The network that the block belongs to.
    pub network: NetworkId,
    /// The block's height.
    pub height: Height,
    /// The block's hash.
    pub hash: Hash,
    /// The key, time and signature of each [`WitnessStatement`]: at most [`MAX_WITNESSES`], sorted by key and unique.
    pub entries: Vec<(PublicKey, TimeMs, Signature)>,
}

/// Why cosignatures do not satisfy a policy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CosignatureError {
    /// The version, the number of entries or their order is invalid.
    #[error("the cosignatures are malformed: {0}")]
    Malformed(#[from] DecodeError),
    /// The policy belongs to another network.
    #[error("the witness policy is for network {found}, not for {expected}; use the policy of this network")]
    PolicyNetwork {
        /// The network that the policy names.
        found: NetworkId,
        /// The verifier's network.
        expected: NetworkId,
    },
    /// The cosignatures belong to another network.
    #[error("the cosignatures are for network {found}, not for {expected}")]
    WrongNetwork {
        /// The network that the cosignatures name.
        found: NetworkId,
        /// The verifier's network.
        expected: NetworkId,
    },
    /// The cosignatures satisfy the policy, but for another block.
    #[error("the witnesses cosigned block {height}:{hash}, not block {}:{}", expected.height, expected.hash)]
    WrongBlock {
        /// The height of the cosigned block.
        height: Height,
        /// The hash of the cosigned block.
        hash: Hash,
        /// The block that the verifier asked about.
        expected: BlockId,
    },
    /// Fewer witnesses than the threshold have a valid entry.
    #[error("too few valid cosignatures: {valid}, but the policy requires {threshold}; none by {}", missing.join(", "))]
    TooFew {
        /// The number of the policy's witnesses with a valid entry.
        valid: usize,
        /// The number that the policy requires.
        threshold: usize,
        /// The names of the policy's other witnesses.
        missing: Vec<String>,
    },
}

impl Cosignatures {
    /// Combines the entries for one block, and sorts them by key.
    #[must_use]
    pub fn new(
        network: NetworkId,
        height: Height,
        hash: Hash,
        mut entries: Vec<(PublicKey, TimeMs, Signature)>,
    ) -> Self {
        entries.sort_unstable();
        Self { version: COSIGNATURES_VERSION, network, height, hash, entries }
    }

    /// Returns the canonical encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a canonical encoding of at most [`MAX_COSIGNATURES_BYTES`].
    ///
    /// # Errors
    /// If the encoding or the version is invalid, or the entries are too many, unsorted or repeated.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let decoded: Self = codec::decode_version(bytes, MAX_COSIGNATURES_BYTES, COSIGNATURES_VERSION, WRONG_VERSION)?;
        decoded.check_form()?;
        Ok(decoded)
    }

    fn check_form(&self) -> Result<(), DecodeError> {
        if self.version != COSIGNATURES_VERSION {
            return Err(DecodeError::Version(WRONG_VERSION));
        }
        if self.entries.len() > MAX_WITNESSES {
            return Err(DecodeError::OutOfBounds("too many cosignatures"));
        }
        if !self.entries.is_sorted_by(|left, right| left.0 < right.0) {
            return Err(DecodeError::OutOfBounds("a witness is repeated, or the keys are not sorted"));
        }
        Ok(())
    }

    /// Checks that the block named here satisfies `policy` in `network`, which must come from a trusted genesis.
    ///
    /// Returns the witnesses that signed and their times, in the policy's order. An entry with an unknown key or an
    /// invalid signature does not count. The caller must compare the block with its own data, or use
    /// [`Self::verify_block`].
    ///
    /// # Errors
    /// The first check that fails.
    pub fn verify<'p>(
        &self,
        policy: &'p WitnessPolicy,
        network: NetworkId,
    ) -> Result<Vec<(&'p Witness, TimeMs)>, CosignatureError> {
        self.check_form()?;
        policy.check_network(network)?;
        if self.network != network {
            return Err(CosignatureError::WrongNetwork { found: self.network, expected: network });
        }
        let mut signers = Vec::new();
        let mut missing = Vec::new();
        for witness in policy.witnesses() {
            match self.time_signed_by(witness.key) {
                Some(time) => signers.push((witness, time)),
                None => missing.push(witness.name.clone()),
            }
        }
        if signers.len() < policy.threshold() {
            return Err(CosignatureError::TooFew { valid: signers.len(), threshold: policy.threshold(), missing });
        }
        Ok(signers)
    }

    /// Like [`Self::verify`], and the cosigned block must be `block`, such as the certified block of a receipt.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn verify_block<'p>(
        &self,
        policy: &'p WitnessPolicy,
        network: NetworkId,
        block: BlockId,
    ) -> Result<Vec<(&'p Witness, TimeMs)>, CosignatureError> {
        let signers = self.verify(policy, network)?;
        if (self.height, self.hash) != (block.height, block.hash) {
            return Err(CosignatureError::WrongBlock { height: self.height, hash: self.hash, expected: block });
        }
        Ok(signers)
    }

    /// The time in the entry of `witness`, if there is such an entry and its signature is valid.
    fn time_signed_by(&self, witness: PublicKey) -> Option<TimeMs> {
        let &(_, time, signature) = self.entries.iter().find(|(key, ..)| *key == witness)?;
        let statement = WitnessStatement { network: self.network, witness, height: self.height, hash: self.hash, time };
        statement.is_signed(&signature).then_some(time)
    }
}
