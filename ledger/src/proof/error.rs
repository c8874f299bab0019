//! Keeps what can be wrong with a state proof, each with the sentence that names it.

use quipu_crypto::id::Height;

use crate::codec::DecodeError;
use crate::receipt::ReceiptFault;

/// The first thing for which a proof does not show what it says, or not what was demanded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProofFault {
    /// Nobody has signed the header that it rests on, or not as the reader demands.
    #[error(transparent)]
    Certification(#[from] ReceiptFault),
    /// The paths do not lead to the certified state root.
    #[error("its entries are not in the certified state")]
    StateRoot,
    /// What should be an entry of the journal is none.
    #[error("an entry in it: {0}")]
    Entry(DecodeError),
    /// An entry no longer held at the height, or never did.
    #[error("an entry in it did not hold after the block that it is to be of")]
    Superseded,
    /// What it shows began only later, or is not certified for the height.
    #[error("it does not reach to block {0}, which it needs")]
    Later(Height),
    /// A value is not the one that was written, or stands where none was asked for, or is left out.
    #[error("a value in it is not the one that the certified state has")]
    Value,
    /// Keys are left out.
    #[error("it leaves out keys that it should answer for")]
    Incomplete,
    /// More than what was asked for.
    #[error("it has entries that answer for nothing")]
    Superfluous,
    /// What was demanded is the state of now, or of not long ago.
    #[error("it is of the state after block {0}, and does not say what came after that")]
    Past(Height),
}

impl ProofFault {
    /// Whether somebody has changed or forged the proof, as opposed to a true one that does not meet a demand.
    #[must_use]
    pub const fn is_lie(&self) -> bool {
        match self {
            Self::Certification(fault) => fault.is_lie(),
            Self::Past(_) => false,
            _ => true,
        }
    }
}
