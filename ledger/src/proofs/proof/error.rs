//! Errors of state proof verification.

use quipu_crypto::id::Height;

use crate::encoding::codec::DecodeError;
use crate::proofs::receipt::ReceiptError;

/// The reason why a state proof is invalid, or does not meet the verifier's policy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StateProofError {
    /// The proof's header is not validly certified, or its certification does not meet the policy.
    #[error(transparent)]
    Certification(#[from] ReceiptError),
    /// The Merkle paths do not lead to the certified state root.
    #[error("its entries are not in the certified state")]
    StateRoot,
    /// A journal entry cannot be decoded.
    #[error("it contains an invalid journal entry: {0}")]
    Entry(DecodeError),
    /// An entry had been superseded by the proof's height, or was never active.
    #[error("one of its entries was not current at the height of the proof")]
    Superseded,
    /// The proof depends on this height, which is after the proof's own height or beyond what is certified.
    #[error("it depends on block {0}, which it does not cover")]
    Later(Height),
    /// A value does not match its hash, is missing, or is included for a key outside the query.
    #[error("one of its values does not match the certified state")]
    Value,
    /// The proof omits keys that match the query.
    #[error("it omits keys that match the query")]
    Incomplete,
    /// The proof has entries beyond those that the query needs.
    #[error("it has entries outside the query")]
    Superfluous,
    /// The policy requires a recent state, but the proof is for this earlier height.
    #[error("it proves the state after block {0}, which may have changed since")]
    Past(Height),
}

impl StateProofError {
    /// Whether the proof is forged or corrupt, as opposed to valid but not meeting the verifier's policy.
    #[must_use]
    pub const fn is_invalid(&self) -> bool {
        match self {
            Self::Certification(error) => error.is_invalid(),
            Self::Past(_) => false,
            _ => true,
        }
    }
}
