//! Assets: double-entry accounts that only their owners can debit, and those to whom they grant an allowance. The
//! administrators can also allow *controls* in a namespace: freezes, and transfers that the issuer orders.
//!
//! In a namespace with [`Policy::Assets`](crate::policy::Policy::Assets), the key of each put is an [`InstructionId`]
//! and its value an [`Instruction`]. Both stay for ever, so an id pays at most once, even if a client signs the payment
//! again. Execution keeps a record for each asset, account and open hold in the companion namespace, under a
//! [`RecordKey`].
//!
//! Invariants: the available and held amounts of an asset's accounts sum to zero. Only the issuer's account can be
//! negative, and not by more than the cap.

mod amount;
mod apply;
mod change;
mod guarded;
mod inputs;
mod posting;
mod status;

use std::fmt;

use quipu_crypto::id::TimeMs;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use self::amount::{Amount, AmountError, Decimals};
pub(crate) use self::apply::is_frozen;
pub(crate) use self::change::RecordChange;
pub use self::change::{BalanceChange, RunningBalance};
pub use self::guarded::{FoundInstruction, guards, instructions_in, issuer_guard};
pub use self::posting::{Posting, PostingKind, StatementFilter, StatementLine};
pub use self::status::{AccountStatus, FreezeScope};
use crate::applications::policy::{Name, ORGANISATION_PREFIX, Owner, OwnerError};
use crate::chain::level::Level;
use crate::chain::membership::Membership;
use crate::chain::operation::{Namespace, Operation};
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::display::quote_word;
use crate::encoding::limits::MAX_ASSET_RECORD_BYTES;

/// The name of an account. Each owner has its own labels, so a stranger cannot open someone's account first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Account {
    /// The party that can debit the account.
    pub owner: Owner,
    /// Tells an owner's accounts apart, such as those that a bank keeps for its customers.
    pub label: Option<Name>,
}

impl Account {
    /// Reads `OWNER` or `OWNER/LABEL`, with the owner as in [`Owner::parse`]. The label may contain further slashes.
    ///
    /// # Errors
    /// If the owner or the label is invalid.
    pub fn parse(text: &str, membership: &Membership) -> Result<Self, OwnerError> {
        let (owner, label) = text.split_once('/').map_or((text, None), |(owner, label)| (owner, Some(label)));
        Ok(Self {
            owner: Owner::parse(owner, membership)?,
            label: label.map(Name::new).transpose().map_err(|_| OwnerError::Length)?,
        })
    }

    /// The shortest text that [`Self::parse`] reads as this account. Control characters are not escaped.
    #[must_use]
    pub fn to_text(&self, membership: &Membership) -> String {
        let owner = self.owner.to_text(membership);
        match &self.label {
            Some(label) => format!("{owner}/{}", label.as_str()),
            None => owner,
        }
    }

    /// Like `Display`, for use within a sentence; see [`quote_word`].
    #[must_use]
    pub fn quoted(&self) -> String {
        let prefix = match self.owner {
            Owner::Member(_) => "",
            Owner::Organisation(_) => ORGANISATION_PREFIX,
        };
        let label = self.label.iter().map(|label| format!("/{}", label.as_str()));
        quote_word(&format!("{prefix}{}{}", self.owner.name().as_str(), label.collect::<String>()))
    }
}

impl fmt::Display for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.owner.fmt(f)?;
        self.label.iter().try_for_each(|label| write!(f, "/{label}"))
    }
}

/// The key of an instruction. Each owner has its own ids, so a stranger cannot use up a payer's next one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InstructionId {
    /// The owner for whom the sender acts.
    pub owner: Owner,
    /// Chosen by the client, such as the number of an invoice. A refused instruction does not use it up.
    pub id: Name,
}

/// A step on one asset. It names every record that it touches, so that its locks are known before it runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instruction {
    /// The asset's name, which is unique in the namespace.
    pub asset: Name,
    /// What to do.
    pub action: AssetAction,
}

/// What an [`Instruction`] does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AssetAction {
    /// Creates the asset and its issuer's account. Issuing is a transfer from that account. Any writer of the namespace
    /// can take a free name, so users must check an asset's issuer before they trust it.
    Define(AssetDefinition),
    /// Opens an account with a balance of zero.
    Open(Account),
    /// Pays at once. The payer's owner sends it.
    Transfer(Payment),
    /// Reserves an amount for a payee. The payer's owner sends it, and the instruction's id names the hold.
    Hold {
        /// The accounts, and the amount to reserve.
        payment: Payment,
        /// From this block time on, the hold cannot be posted, and any writer may void it.
        deadline: TimeMs,
    },
    /// Pays out a hold, or a part of it, and releases the rest. The payee's owner sends it.
    Post {
        /// The hold's id, among the ids of the payer's owner.
        hold: Name,
        /// The hold's accounts, and the amount to pay.
        payment: Payment,
    },
    /// Releases a hold. Before the deadline, only the payee's owner may send it, or the issuer if the payer is frozen.
    Void {
        /// The hold's id, among the ids of the payer's owner.
        hold: Name,
        /// The hold's payer.
        from: Account,
        /// The hold's payee.
        to: Account,
    },
    /// Freezes an account, or with `None` unfreezes it. The issuer sends it, and it needs controls.
    Freeze(Account, Option<FreezeScope>),
    /// Pays from a frozen account without its owner's consent. The issuer sends it, and it needs controls.
    Order(Payment),
    /// Closes an empty account for ever. Its owner sends it.
    Close(Account),
    /// Pays back a transfer or a post, or a part of it. The owner of the account that received it sends this.
    Refund {
        /// The id of the transfer or the post.
        original: InstructionId,
        /// Its accounts in reverse, and the amount to pay back.
        payment: Payment,
    },
    /// Names the account that may take over as the issuer, or with `None` withdraws the offer. The issuer sends it.
    Nominate(Option<Account>),
    /// Makes the nominee the issuer, who takes on the negative balance. The nominee's owner sends it. It states the
    /// amounts so that an audit can follow each account on its own.
    TakeOver {
        /// The current issuer, who must have no open hold.
        from: Account,
        /// The nominee.
        to: Account,
        /// The amount in circulation, unless that is zero.
        issued: Option<Amount>,
        /// The [`Balance::credit_limit`] of `from`.
        limit: Amount,
    },
    /// Grants, replaces or revokes an allowance. The account's owner sends it.
    Allow {
        /// The account that the spender may pay from.
        account: Account,
        /// Who may draw.
        spender: Owner,
        /// `None` revokes the allowance.
        grant: Option<Grant>,
    },
    /// A transfer that uses up a part of an allowance. The spender sends it, and owns its id.
    Draw(Payment),
}

/// The terms of a new allowance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The most that all draws together may pay.
    pub limit: Amount,
    /// From this block time on, no draw is possible.
    pub deadline: TimeMs,
}

/// The record of an allowance. It stays when it is used up or has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allowance {
    /// What may still be drawn, in the asset's smallest unit.
    pub left: u128,
    /// From this block time on, no draw is possible.
    pub deadline: TimeMs,
}

impl From<Grant> for Allowance {
    fn from(Grant { limit, deadline }: Grant) -> Self {
        let left = limit.units().unsigned_abs();
        Self { left, deadline }
    }
}

impl AssetAction {
    /// The payment, if a refund can pay it back.
    #[must_use]
    pub const fn refundable_payment(&self) -> Option<&Payment> {
        match self {
            Self::Transfer(payment) | Self::Draw(payment) | Self::Post { payment, .. } => Some(payment),
            _ => None,
        }
    }

    /// The lowest protocol level that has the action.
    #[must_use]
    pub const fn level(&self) -> Level {
        match self {
            Self::Allow { .. } | Self::Draw(_) => Level::APPLICATIONS,
            _ if self.needs_level_4() => Level::PAYMENTS,
            _ => Level::POLICIES,
        }
    }

    /// Whether the action needs protocol level 4 or a higher one. An intent cannot have such an action at any level.
    #[must_use]
    pub const fn needs_level_4(&self) -> bool {
        !matches!(
            self,
            Self::Define(_)
                | Self::Open(_)
                | Self::Transfer(_)
                | Self::Hold { .. }
                | Self::Post { .. }
                | Self::Void { .. }
        )
    }

    /// The amount that the action moves between two accounts, if any, and the kind of its two postings.
    #[must_use]
    pub fn paid(&self) -> Option<(PostingKind, Payment)> {
        match self {
            Self::Transfer(payment) | Self::Draw(payment) => Some((PostingKind::Transfer, payment.clone())),
            Self::Post { payment, .. } => Some((PostingKind::Post, payment.clone())),
            Self::Order(payment) => Some((PostingKind::Order, payment.clone())),
            Self::Refund { payment, .. } => Some((PostingKind::Refund, payment.clone())),
            Self::TakeOver { from, to, issued, .. } => {
                let (from, to) = (to.clone(), from.clone());
                let amount = (*issued)?;
                Some((PostingKind::TakeOver, Payment { from, to, amount }))
            }
            _ => None,
        }
    }
}

/// An amount that moves between two different accounts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payment {
    /// The payer's account.
    pub from: Account,
    /// The payee's account.
    pub to: Account,
    /// How much moves.
    pub amount: Amount,
}

/// An asset's fixed properties, and its record under [`RecordKey::Asset`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssetDefinition {
    /// The first issuer. After a take-over, the current one is under [`RecordKey::Issuer`].
    pub issuer: Account,
    /// How amounts are written.
    pub decimals: Decimals,
    /// The most that may be issued, including what the issuer has on hold.
    pub cap: Option<Amount>,
}

/// The record of an account, in the asset's smallest unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balance {
    /// What the owner can spend.
    pub available: i128,
    /// The sum of the account's open holds.
    pub held: i128,
    /// How far `available` may fall below zero. Only the issuer has a limit here. It repeats the asset's cap, so that a
    /// payment need not read the definition.
    pub credit_limit: Option<Amount>,
}

/// The record of a hold that has been neither posted nor voided.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenHold {
    /// The asset that is held.
    pub asset: Name,
    /// The accounts, and the amount that is reserved.
    pub payment: Payment,
    /// From this block time on, the hold cannot be posted.
    pub deadline: TimeMs,
}

/// A key in the companion namespace. Its encoding is a tag byte followed by length-prefixed parts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RecordKey {
    /// Holds an [`AssetDefinition`].
    Asset(Name),
    /// Holds the [`Balance`] of this account in this asset.
    Account(Account, Name),
    /// Holds an [`OpenHold`].
    Hold(InstructionId),
    /// Holds the [`AccountStatus`] of this account in this asset, unless it is active.
    Status(Account, Name),
    /// Holds the issuer's [`Account`], once the asset has been taken over.
    Issuer(Name),
    /// Holds the [`Account`] that may take the asset over, if there is one.
    Nominee(Name),
    /// Holds the [`Amount`] of this payment that has been refunded, if any.
    Refunded(InstructionId),
    /// Holds the [`Allowance`] on this account in this asset for this spender, if there is one.
    Allowance(Account, Name, Owner),
}

impl RecordKey {
    /// The prefix of the keys of all assets.
    pub const ASSETS: &[u8] = &[0];
    /// The prefix of the keys of all accounts. The encoding of the [`Owner`] follows it.
    pub const ACCOUNTS: &[u8] = &[1];
    /// The prefix of the keys of all open holds. The encoding of the payer's [`Owner`] follows it.
    pub const HOLDS: &[u8] = &[2];
    /// The prefix of the keys of all statuses. The encoding of the [`Owner`] follows it.
    pub const STATUSES: &[u8] = &[3];
    /// The prefix of the keys of all allowances. The encodings of the [`Account`] and the asset's name follow it.
    pub const ALLOWANCES: &[u8] = &[7];
}

/// Decodes a key or a value of an assets namespace or its companion. [`codec::encode`] is the inverse.
///
/// # Errors
/// If the bytes are not the canonical encoding of a `T`, or a name or an amount is out of bounds.
pub fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    codec::decode(bytes, MAX_ASSET_RECORD_BYTES)
}

impl Instruction {
    /// The operation that gives this instruction in `namespace`.
    #[must_use]
    pub fn to_put(&self, namespace: &Namespace, id: &InstructionId) -> Operation {
        Operation::Put { namespace: namespace.clone(), key: codec::encode(id), value: codec::encode(self) }
    }
}
