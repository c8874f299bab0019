//! Why steps cannot become a transaction.

use std::fmt::Display;

use quipu_crypto::random::RandomError;
use quipu_ledger::asset::Account;
use quipu_ledger::codec::DecodeError;
use quipu_ledger::governance::Level;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::{Detail, Name};

use crate::client::ReadError;

/// Why a step has no plan, or why the ledger could not be asked about it. The call that returns it has paid nothing,
/// but an earlier one with the same ids may have.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PlanError {
    /// The step is invalid. The texts are the message and the hint.
    #[error("{0}")]
    Invalid(String, String),
    /// The ledger would refuse the step with this detail. The texts are the message and the hint.
    #[error("{1}")]
    Refused(Detail, String, String),
    /// The listed payers each have a hold with this id, and the step does not choose one.
    #[error("several payers have a hold {0}: {1}")]
    SeveralHolds(Name, String),
    /// The listed owners each have a payment with this id, and the refund does not choose one.
    #[error("several owners have a payment {0}: {1}")]
    SeveralPayments(Name, String),
    /// The step is an instruction, but its namespace has no assets.
    #[error("namespace '{0}' does not have the policy `assets`")]
    WrongPolicy(Namespace),
    /// The chain's protocol level is too low for the instruction.
    #[error("this instruction needs protocol level 4, and the chain has level {0}")]
    LevelTooLow(Level),
    /// The ledger could not be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// No random id could be generated.
    #[error(transparent)]
    Random(#[from] RandomError),
    /// Like [`Self::LevelTooLow`], for a grant, a revocation or a draw.
    #[error("allowances need protocol level 6, and the chain has level {0}")]
    LevelLacksAllowances(Level),
    /// A freeze of only the debits would replace a full freeze of this account in this asset.
    #[error("{0} is frozen in full, and a freeze of only its debits would let it receive {1} again")]
    WeakensFreeze(Account, Name),
}

impl PlanError {
    pub(super) fn invalid(message: impl Display, hint: impl Into<String>) -> Self {
        Self::Invalid(message.to_string(), hint.into())
    }

    pub(super) fn refused(detail: Detail, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Refused(detail, message.into(), hint.into())
    }

    /// What the user can do about it, often with a `quipu` command. It may be empty. `spell` turns the name of a step's
    /// field into what the user writes, such as `from` into `--from`.
    pub fn hint(&self, spell: impl Fn(&str) -> String) -> String {
        match self {
            Self::Invalid(_, hint) | Self::Refused(_, _, hint) => hint.clone(),
            Self::SeveralHolds(..) => format!("name the payer's account with {}", spell("from")),
            Self::SeveralPayments(..) => format!(
                "choose one with {}: the id of a transfer is its payer's, that of a post its payee's, and that of a \
                 draw its spender's",
                spell("owner")
            ),
            Self::WeakensFreeze(..) => {
                format!(
                    "nothing was sent; an account has only one freeze, and {} replaces it; for a program that cannot \
                     say so, set QUIPU_ALLOW_WEAKER_FREEZE=true where `quipu` runs",
                    spell("replace")
                )
            }
            _ => String::new(),
        }
    }
}

impl From<DecodeError> for PlanError {
    fn from(error: DecodeError) -> Self {
        Self::invalid(error, "")
    }
}
