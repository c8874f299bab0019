//! Errors of receipt verification.
//!
//! [`ReceiptError::is_invalid`] distinguishes a forged receipt from a valid one that does not meet the verifier's
//! policy.

use quipu_crypto::id::{BlockId, Height, TimeMs};

use crate::chain::block::BlockError;
use crate::chain::certificate::CertificateError;
use crate::chain::quorum::QuorumError;
use crate::chain::rules::BlockValidationError;
use crate::encoding::codec::DecodeError;

/// The reason why a receipt is invalid, or does not meet the verifier's policy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReceiptError {
    /// The transaction cannot be decoded.
    #[error("it contains an invalid transaction: {0}")]
    Transaction(DecodeError),
    /// The transaction or a header belongs to a different network than the genesis.
    #[error("it belongs to another network than this genesis")]
    WrongNetwork,
    /// The sender did not sign the transaction.
    #[error("its transaction is not signed by its sender")]
    SenderSignature,
    /// The result does not lead to the certified results chain.
    #[error("the certified results do not include this transaction with this outcome")]
    Result,
    /// A header cannot be decoded.
    #[error("it contains an invalid header: {0}")]
    Header(DecodeError),
    /// A Merkle path does not prove that one block is an ancestor of another.
    #[error("its block {height} is not an ancestor of block {above}")]
    NotBelow {
        /// The height of the claimed ancestor.
        height: Height,
        /// The height of the header whose `chain_root` does not include it.
        above: Height,
    },
    /// A header refers to a membership block other than the one that the voter set transitions lead to.
    #[error("block {height} refers to membership block {in_force}, which the proof does not establish")]
    AnotherMembership {
        /// The height of the header.
        height: Height,
        /// The height of the membership block that the header refers to.
        in_force: Height,
    },
    /// A certificate is invalid.
    #[error("the certificate of block {height}: {fault}")]
    Certificate {
        /// The height of the block that it should certify.
        height: Height,
        /// Why the certificate is invalid.
        fault: CertificateError,
    },
    /// An included block is malformed.
    #[error("it contains an invalid membership block: {0}")]
    Block(BlockError),
    /// A membership block breaks a block validity rule.
    #[error("membership block {height}: {fault}")]
    Change {
        /// The height of the membership block.
        height: Height,
        /// The rule that it breaks.
        fault: Box<BlockValidationError>,
    },
    /// Too few of the trusted voters signed a header under a later voter set.
    #[error("too few of the previously trusted voters signed block {height}: {fault}")]
    Strangers {
        /// The height of the header.
        height: Height,
        /// How many of the trusted voters signed, out of how many.
        fault: QuorumError,
    },
    /// The membership block at this height does not commit to the claimed voter set.
    #[error("the listed voters do not match membership block {0}")]
    WrongVoters(Height),
    /// A transition skips a forced recovery, or does not lead to a later membership block.
    #[error("membership block {0} cannot be reached in one step")]
    TooFar(Height),
    /// A membership block lacks the certified header or previous membership block needed to check it, or comes with a
    /// wrong or superfluous one.
    #[error("the proof that membership block {0} was committed is missing or invalid")]
    NotDecided(Height),
    /// The proof starts at this checkpoint, which the verifier's policy does not trust.
    #[error("it can only be verified by trusting block {} with the hash {}", .0.height, .0.hash)]
    NeedsTrust(BlockId),
    /// The proof does not include the block that the verifier trusts.
    #[error("it does not include the trusted block {height}; its certified block is {certified}")]
    NotShown {
        /// The height of the trusted block.
        height: Height,
        /// The height of the proof's certified block.
        certified: Height,
    },
    /// The proof has this block at the height of the trusted block, with a different hash.
    #[error("it belongs to another chain, in which block {} has the hash {}", .0.height, .0.hash)]
    AnotherChain(BlockId),
    /// The proof is older than the verifier's policy allows.
    #[error("its certified block is too old: its time is {time} ms, which is before {not_before} ms")]
    TooOld {
        /// The time of the header.
        time: TimeMs,
        /// The earliest time that the policy accepts.
        not_before: TimeMs,
    },
    /// The header at this height has a chain format with other quorums than the genesis.
    #[error("its block {0} has another chain format than this genesis")]
    WrongFormat(Height),
}

impl ReceiptError {
    /// Whether the receipt is forged or corrupt, as opposed to valid but not meeting the verifier's policy.
    #[must_use]
    pub const fn is_invalid(&self) -> bool {
        !matches!(self, Self::NeedsTrust(_) | Self::NotShown { .. } | Self::TooOld { .. })
    }
}
