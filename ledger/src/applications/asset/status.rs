//! The status of an account that is not active.

use serde::{Deserialize, Serialize};

/// What a freeze stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FreezeScope {
    /// Payments from the account.
    Debits,
    /// Payments from and to the account.
    All,
}

/// The record under [`RecordKey::Status`](super::RecordKey::Status). An active account has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AccountStatus {
    /// The account can receive, but its owner cannot pay from it.
    DebitsFrozen,
    /// The account cannot receive, and its owner cannot pay from it.
    Frozen,
    /// The account is empty, and stays so for ever.
    Closed,
}

impl AccountStatus {
    /// The stable name for programs. That of `None` is `active`.
    #[must_use]
    pub const fn name(status: Option<Self>) -> &'static str {
        match status {
            None => "active",
            Some(Self::DebitsFrozen) => "debits_frozen",
            Some(Self::Frozen) => "frozen",
            Some(Self::Closed) => "closed",
        }
    }

    /// Whether the account is frozen in either way.
    #[must_use]
    pub const fn is_frozen(self) -> bool {
        matches!(self, Self::DebitsFrozen | Self::Frozen)
    }
}

impl From<FreezeScope> for AccountStatus {
    fn from(scope: FreezeScope) -> Self {
        match scope {
            FreezeScope::Debits => Self::DebitsFrozen,
            FreezeScope::All => Self::Frozen,
        }
    }
}
