//! Keeps what can be wrong with a receipt, each with the sentence that names it.
//!
//! Invariant: a demand of the reader that a true receipt does not meet is told apart from a lie
//! ([`ReceiptFault::is_lie`]).

use quipu_crypto::id::{BlockId, Height, TimeMs};

use crate::block::BlockError;
use crate::certificate::CertificateFault;
use crate::codec::DecodeError;
use crate::quorum::QuorumFault;
use crate::rules::Fault;

/// The first thing for which a receipt does not prove what it says, or not what was demanded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReceiptFault {
    /// What should be a transaction is none.
    #[error("its transaction: {0}")]
    Transaction(DecodeError),
    /// Something in it is of another network than the genesis.
    #[error("it is of another network than this genesis")]
    WrongNetwork,
    /// The sender did not sign the transaction.
    #[error("its transaction is not signed by its sender")]
    SenderSignature,
    /// The result does not lead to what the header names.
    #[error("the certified results do not have this transaction with this outcome")]
    Result,
    /// What should be a header is none.
    #[error("a header in it: {0}")]
    Header(DecodeError),
    /// A path does not lead from one block to the other.
    #[error("its block {height} is not in the chain of block {above}")]
    NotBelow {
        /// The block that should stand below.
        height: Height,
        /// The header whose `chain_root` does not have it.
        above: Height,
    },
    /// A header was certified under another membership than the one to which the receipt has led.
    #[error("block {height} stands under membership block {in_force}, to which the receipt does not lead")]
    AnotherMembership {
        /// Of the header.
        height: Height,
        /// What it names.
        in_force: Height,
    },
    /// A certificate proves nothing.
    #[error("the certificate of block {height}: {fault}")]
    Certificate {
        /// Of which block.
        height: Height,
        /// Why.
        fault: CertificateFault,
    },
    /// What should be a membership block is no block.
    #[error("a membership block in it: {0}")]
    Block(BlockError),
    /// A change of membership breaks a rule of the chain.
    #[error("membership block {height}: {fault}")]
    Change {
        /// Where.
        height: Height,
        /// Which.
        fault: Box<Fault>,
    },
    /// Too few of the voters that the reader knows have signed a header under others.
    #[error("those who vote at block {height} are strangers, for of the voters that it has led to, {fault}")]
    Strangers {
        /// The header.
        height: Height,
        /// How many.
        fault: QuorumFault,
    },
    /// Voters that stand in no membership block.
    #[error("membership block {0} does not have these voters")]
    WrongVoters(Height),
    /// A later membership is reached over a recovery without showing it, or is no later one.
    #[error("membership block {0} cannot be reached in one step")]
    TooFar(Height),
    /// A change of membership without the certificate that it needs, or with one that is not its own.
    #[error("membership block {0} is not shown to be decided by those who could")]
    NotDecided(Height),
    /// It begins with a block that the reader did not say to trust.
    #[error("it proves something only to who trusts block {}, with the hash {}", .0.height, .0.hash)]
    NeedsTrust(BlockId),
    /// The block that the reader trusts is not among those that the receipt shows.
    #[error("it does not show block {height}, which is to be trusted; it shows the certified block {certified}")]
    NotShown {
        /// Which.
        height: Height,
        /// One that it shows.
        certified: Height,
    },
    /// The chain of the receipt has another block where the reader trusts one.
    #[error("it is of another chain: there, block {} has the hash {}", .0.height, .0.hash)]
    AnotherChain(BlockId),
    /// The certified header is older than the reader takes.
    #[error("its certified block is of {time} ms, which is before {not_before} ms")]
    TooOld {
        /// Of the header.
        time: TimeMs,
        /// What was demanded.
        not_before: TimeMs,
    },
}

impl ReceiptFault {
    /// Whether somebody has changed or forged the receipt, as opposed to a true one that does not meet a demand.
    #[must_use]
    pub const fn is_lie(&self) -> bool {
        !matches!(self, Self::NeedsTrust(_) | Self::NotShown { .. } | Self::TooOld { .. })
    }
}
