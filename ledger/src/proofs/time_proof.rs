//! The period in which a proven state was the latest one (`FORMAT.md`, section 20).
//!
//! A state proof names a block, but has only the time of the block that certified it, which may be years later. A
//! [`TimeProof`] adds the headers of that block and the next. It is a file of its own, so that released verifiers still
//! read the state proof.

use std::ops::Range;

use quipu_crypto::id::{Height, TimeMs};
use serde::{Deserialize, Serialize};

use crate::encoding::codec::{self, DecodeError};
use crate::proofs::proof::VerifiedState;
use crate::proofs::receipt::{DecodedHeader, ReceiptError, ResultHeaderProof};

/// The format version of time proofs. No other kind of file begins with this byte.
const TIME_PROOF_VERSION: u8 = 161;

/// Proof of the times of a state proof's block and of the next block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeProof {
    version: u8,
    /// The encoded header of the block after which the state held.
    #[serde(with = "serde_bytes")]
    header: Vec<u8>,
    /// The next header, with its path to the state proof's certified header.
    next: ResultHeaderProof,
}

/// The reason why a time proof does not date a state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TimeProofError {
    /// A header is malformed, or is not in the chain of the state proof.
    #[error(transparent)]
    Header(#[from] ReceiptError),
    /// The headers are not those of the block at this height and of its child.
    #[error("it does not have block {0} and the next one")]
    OtherBlocks(Height),
}

impl TimeProof {
    /// The maximum size of an encoded time proof, which has two headers and a Merkle path.
    pub const MAX_BYTES: usize = 4096;

    #[cfg(feature = "store")]
    pub(crate) const fn new(header: Vec<u8>, next: ResultHeaderProof) -> Self {
        Self { version: TIME_PROOF_VERSION, header, next }
    }

    /// Returns the canonical encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a time proof from its canonical encoding.
    ///
    /// # Errors
    /// If the encoding is invalid or its version is unsupported.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode_version(bytes, Self::MAX_BYTES, TIME_PROOF_VERSION, "not a time proof of a supported version")
    }

    /// The period in which `state` was the latest state, by the chain's clock. It is empty if the next block has the
    /// same time.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn verify(&self, state: &VerifiedState) -> Result<Range<TimeMs>, TimeProofError> {
        let block = DecodedHeader::decode(&self.header)?;
        let next = DecodedHeader::decode(&self.next.header)?;
        state.certified.check_ancestor(next.id, &self.next.path)?;
        if block.id.height != state.height || next.header.previous != block.id.hash {
            return Err(TimeProofError::OtherBlocks(state.height));
        }
        Ok(block.header.time..next.header.time)
    }
}
