//! The records of an intent in the system namespace. They are small, because other ledgers receive proofs of them.

use quipu_crypto::id::NetworkId;
use serde::{Deserialize, Serialize};

use super::{Intent, IntentId};
use crate::applications::policy::Name;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::MAX_LEGS;

/// The start of the key of every [`StatusRecord`].
pub const STATUS_PREFIX: &str = "intent/";
/// The start of the key of every [`DecisionRecord`].
pub const DECISION_PREFIX: &str = "decision/";
/// The start of the key of every prepared intent.
pub const OPEN_PREFIX: &str = "open/";
/// More than any status or decision takes.
const MAX_RECORD_BYTES: usize = 512;

/// How far one ledger has come with an intent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IntentStatus {
    /// Its keys are locked, and its operations will succeed if it is committed. The intent is *in doubt*.
    Prepared,
    /// The ledger will never prepare it. Contains the code of the [`Detail`](crate::policy::Detail) that says why.
    Refused(Name),
    /// Its operations have been applied.
    Committed,
    /// Its locks have been released, and nothing was applied.
    RolledBack,
}

/// The outcome of an intent, as its home ledger records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Decision {
    /// Every ledger applies its legs.
    Commit,
    /// No ledger does.
    Abort,
}

/// The value under `intent/ID`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusRecord {
    /// How far this ledger has come.
    pub status: IntentStatus,
    /// The ledger that decides.
    pub home: NetworkId,
}

/// The value under `decision/ID`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecisionRecord {
    /// What the home ledger has decided.
    pub decision: Decision,
    /// The ledgers that have a leg, sorted.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_LEGS>")]
    pub ledgers: Vec<NetworkId>,
}

impl StatusRecord {
    /// The key of the status of an intent.
    #[must_use]
    pub fn key(id: IntentId) -> Vec<u8> {
        format!("{STATUS_PREFIX}{id}").into_bytes()
    }

    /// Decodes the value of a status record.
    ///
    /// # Errors
    /// If the bytes are not the canonical encoding of one.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, MAX_RECORD_BYTES)
    }
}

impl DecisionRecord {
    /// The key of the decision on an intent.
    #[must_use]
    pub fn key(id: IntentId) -> Vec<u8> {
        format!("{DECISION_PREFIX}{id}").into_bytes()
    }

    /// Decodes the value of a decision record.
    ///
    /// # Errors
    /// If the bytes are not the canonical encoding of one.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, MAX_RECORD_BYTES)
    }
}

impl IntentStatus {
    /// The decision that this status implies. `None` while the intent is in doubt.
    #[must_use]
    pub const fn outcome(&self) -> Option<Decision> {
        match self {
            Self::Prepared => None,
            Self::Committed => Some(Decision::Commit),
            Self::Refused(_) | Self::RolledBack => Some(Decision::Abort),
        }
    }

    /// The status of a prepared intent once `decision` has been carried out.
    #[must_use]
    pub const fn after(decision: Decision) -> Self {
        match decision {
            Decision::Commit => Self::Committed,
            Decision::Abort => Self::RolledBack,
        }
    }

    /// The name in text and JSON.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Prepared => "prepared",
            Self::Refused(_) => "refused",
            Self::Committed => "committed",
            Self::RolledBack => "rolled_back",
        }
    }
}

impl Decision {
    /// The name in text and JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Commit => "commit",
            Self::Abort => "abort",
        }
    }
}

impl Intent {
    /// The key under which a ledger keeps the signed intent while it is prepared.
    #[must_use]
    pub fn open_key(&self) -> Vec<u8> {
        [open_prefix(self.home), self.id().to_string().into_bytes()].concat()
    }
}

/// The start of the key of every prepared intent that `home` decides.
pub(crate) fn open_prefix(home: NetworkId) -> Vec<u8> {
    format!("{OPEN_PREFIX}{home}/").into_bytes()
}
