//! Namespace policies, which constrain what a put or a delete may do, and the owners that they refer to.
//!
//! Policies need [`Level::POLICIES`](crate::governance::Level::POLICIES). They add no operation and no outcome: a put
//! still stores its value under its key, and a policy may refuse it or update further keys because of it.

mod detail;
mod owner;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::detail::Detail;
pub(crate) use self::detail::ensure;
pub(crate) use self::owner::ORGANISATION_PREFIX;
pub use self::owner::{Owner, OwnerError};
use crate::chain::operation::Namespace;
use crate::encoding::codec::DecodeError;
use crate::encoding::display::{escape_inline, quote_word};
use crate::encoding::limits::{MAX_NAME_BYTES, MAX_POLICY_NAMESPACE_BYTES};

const OWNER_SUFFIX: &str = ".owner";
const BALANCE_SUFFIX: &str = ".balance";

/// The rules of a namespace. A policy is never changed or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Policy {
    /// A key can be put if it is absent, and is never overwritten or deleted.
    WriteOnce,
    /// Only a key's owner may put or delete it. The companion `NAME.owner` holds the [`Owner`] under the same key. A
    /// put there claims a key that has no owner, or hands the key over. A client that only means to claim must require
    /// the record to be absent, or it could take a key from its own organisation.
    Owned,
    /// Each put is an [`Instruction`](crate::asset::Instruction). Execution keeps the accounts in the companion
    /// `NAME.balance`, which no transaction can write directly.
    Assets,
}

impl Policy {
    /// Every policy.
    pub const ALL: &[Self] = &[Self::WriteOnce, Self::Owned, Self::Assets];

    /// The policy's name on the command line and in JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::WriteOnce => "write-once",
            Self::Owned => "owned",
            Self::Assets => "assets",
        }
    }

    /// If `namespace` is named like a companion, the namespace that it would belong to.
    #[must_use]
    pub fn base_of(namespace: &Namespace) -> Option<Namespace> {
        let name = namespace.as_str();
        let base = name.strip_suffix(OWNER_SUFFIX).or_else(|| name.strip_suffix(BALANCE_SUFFIX));
        Namespace::new(base?).ok()
    }

    /// Whether the name allows a policy. It must leave room for a companion's suffix, and must not look like a
    /// companion, so that no namespace can be both.
    #[must_use]
    pub fn is_allowed_for(namespace: &Namespace) -> bool {
        let name = namespace.as_str();
        name.len() <= MAX_POLICY_NAMESPACE_BYTES && !name.ends_with(OWNER_SUFFIX) && !name.ends_with(BALANCE_SUFFIX)
    }

    /// The namespace that holds the policy's records for `namespace`. `None` if the policy needs no records, or if the
    /// name would be too long.
    #[must_use]
    pub fn companion(self, namespace: &Namespace) -> Option<Namespace> {
        let suffix = match self {
            Self::WriteOnce => return None,
            Self::Owned => OWNER_SUFFIX,
            Self::Assets => BALANCE_SUFFIX,
        };
        Namespace::new(format!("{namespace}{suffix}")).ok()
    }
}

/// A text of 1 to 64 bytes: the name of an owner or an asset, an account's label, or an instruction's id.
///
/// The limit keeps every key that is derived from names far below the maximum length of a key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Name(String);

impl Name {
    /// Validates a name.
    ///
    /// # Errors
    /// If it is empty or longer than 64 bytes.
    pub fn new(name: impl Into<String>) -> Result<Self, DecodeError> {
        let name = name.into();
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            return Err(DecodeError::OutOfBounds("a name, label or id has 1 to 64 bytes"));
        }
        Ok(Self(name))
    }

    /// The name for use within a sentence; see [`quote_word`].
    #[must_use]
    pub fn quoted(&self) -> String {
        quote_word(&self.0)
    }

    /// The name as it was given. It may contain control characters, which `Display` escapes.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Name {
    type Error = DecodeError;

    fn try_from(name: String) -> Result<Self, DecodeError> {
        Self::new(name)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        escape_inline(self.0.as_bytes()).fmt(f)
    }
}
