//! The lines of an account's statement.

use quipu_crypto::id::{TimeMs, TransactionId};
use serde::{Deserialize, Serialize};

use super::{Account, InstructionId};
use crate::applications::policy::Name;
use crate::chain::operation::Version;

/// The effect of one instruction on one account. Amounts are in the asset's smallest unit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Posting {
    /// The height and position of the transaction.
    pub version: Version,
    /// The id of the transaction.
    pub transaction: TransactionId,
    /// The time of its block.
    pub time: TimeMs,
    /// The id of the instruction.
    pub id: InstructionId,
    /// The kind of the instruction.
    pub kind: PostingKind,
    /// The other account of the payment or the hold.
    pub counterparty: Account,
    /// The id of the hold that was posted or voided.
    pub hold: Option<Name>,
    /// The change of the account's total, which is its available and held amounts together. It is negative for the
    /// payer, and zero for a hold or a void.
    pub amount: i128,
    /// The change of the held amount.
    pub held_change: i128,
    /// The available amount after the instruction.
    pub available: i128,
    /// The held amount after the instruction.
    pub held: i128,
}

/// The instructions that change a balance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the variants are those of `AssetAction`")]
pub enum PostingKind {
    Transfer,
    Hold,
    Post,
    Void,
}

impl PostingKind {
    /// The stable name for programs, which is also that of the command.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Transfer => "transfer",
            Self::Hold => "hold",
            Self::Post => "post",
            Self::Void => "void",
        }
    }
}
