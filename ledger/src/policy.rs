//! Namespace policies, which constrain what a put or a delete may do, and the owners that they refer to.
//!
//! Policies need [`Level::POLICIES`](crate::governance::Level::POLICIES). They add no operation and no outcome: a put
//! still stores its value under its key, and a policy may refuse it or update further keys because of it.

mod detail;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::detail::Detail;
pub(crate) use self::detail::ensure;
use crate::codec::{self, DecodeError};
use crate::display::escape_inline;
use crate::limits::{MAX_NAME_BYTES, MAX_POLICY_NAMESPACE_BYTES};
use crate::membership::{Member, Membership};
use crate::operation::Namespace;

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

/// The owner of a key or an account. It is a name and not a public key, so rotating a key keeps what one owns. A member
/// whose name is longer than 64 bytes, which the tools do not create, cannot be an owner.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Owner {
    /// The member of this name.
    Member(Name),
    /// This organisation. Each of its members that may write in the namespace acts for it.
    Organisation(Name),
}

impl Owner {
    /// The value that records this owner in a `NAME.owner` namespace.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// The inverse of [`Self::encode`].
    ///
    /// # Errors
    /// If the bytes are not the canonical encoding of an owner.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, MAX_NAME_BYTES + 2)
    }

    /// Whether `member` is this owner, or belongs to it.
    #[must_use]
    pub fn is_represented_by(&self, member: &Member) -> bool {
        match self {
            Self::Member(name) => member.name == name.0,
            Self::Organisation(name) => member.organisation == name.0,
        }
    }

    /// Whether `membership` lists this member or organisation.
    #[must_use]
    pub fn is_listed_in(&self, membership: &Membership) -> bool {
        match self {
            Self::Member(name) => membership.members.iter().any(|member| member.name == name.0),
            Self::Organisation(name) => membership.organisations.iter().any(|listed| listed.name == name.0),
        }
    }
}
