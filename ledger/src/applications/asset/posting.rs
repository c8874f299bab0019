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

/// A posting with its references.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StatementLine {
    /// What happened to the account.
    pub posting: Posting,
    /// The memo of the transaction. It is empty for a payment in an intent, whose transaction the relayer signs.
    #[serde(with = "serde_bytes")]
    pub memo: Vec<u8>,
    /// The id of the payment that a refund pays back.
    pub original: Option<InstructionId>,
}

impl Posting {
    /// The sum of the account's available and held amounts before this posting.
    #[must_use]
    pub const fn total_before(&self) -> i128 {
        self.available.saturating_add(self.held).saturating_sub(self.amount)
    }
}

impl From<Posting> for StatementLine {
    fn from(posting: Posting) -> Self {
        let memo = Vec::new();
        let original = None;
        Self { posting, memo, original }
    }
}

/// Which lines a statement lists, and in which order. The default is all of them, oldest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatementFilter {
    /// Only blocks of this time or later.
    pub since: Option<TimeMs>,
    /// Only blocks before this time.
    pub until: Option<TimeMs>,
    /// Newest first.
    pub reverse: bool,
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
    Order,
    Refund,
    TakeOver,
}

impl PostingKind {
    /// The stable name for programs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Transfer => "transfer",
            Self::Hold => "hold",
            Self::Post => "post",
            Self::Void => "void",
            Self::Order => "order",
            Self::Refund => "refund",
            Self::TakeOver => "takeover",
        }
    }
}
