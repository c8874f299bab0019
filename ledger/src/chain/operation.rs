//! The operations of a transaction: put, delete, and `require`, which checks a condition.
//!
//! Each operation states its key up front, so that a block's locks can be queued before its transactions run.

use std::fmt;

use quipu_crypto::id::Height;
use serde::{Deserialize, Serialize};

use crate::encoding::codec::DecodeError;
use crate::encoding::limits::{MAX_KEY_BYTES, MAX_NAMESPACE_BYTES};

/// A named part of the state with its own write permissions. A name has 1 to 64 characters from `a-z`, `0-9`, `-`, `_`
/// and `.`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Namespace(String);

impl Namespace {
    /// Validates a namespace name.
    ///
    /// # Errors
    /// If the name is empty, too long, or has characters other than `a-z`, `0-9`, `-`, `_` and `.`.
    pub fn new(name: impl Into<String>) -> Result<Self, DecodeError> {
        let name = name.into();
        let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.".contains(&byte);
        if name.is_empty() || name.len() > MAX_NAMESPACE_BYTES || !name.bytes().all(allowed) {
            return Err(DecodeError::OutOfBounds("a namespace has 1 to 64 characters from a-z, 0-9, '-', '_', '.'"));
        }
        Ok(Self(name))
    }

    /// The namespace's name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Namespace {
    type Error = DecodeError;

    fn try_from(name: String) -> Result<Self, DecodeError> {
        Self::new(name)
    }
}

impl From<Namespace> for String {
    fn from(namespace: Namespace) -> Self {
        namespace.0
    }
}

impl fmt::Display for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The position of a transaction in the chain, which is also the version of the values that it wrote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version {
    /// The height of the transaction's block.
    pub height: Height,
    /// The transaction's zero-based index in the block.
    pub position: u32,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.height, self.position)
    }
}

/// One step of a transaction. All of them succeed, or none takes effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Sets a key to a value.
    Put {
        /// The namespace of the key.
        namespace: Namespace,
        /// The key to set, 1 to 1024 bytes long.
        #[serde(with = "serde_bytes")]
        key: Vec<u8>,
        /// The new value, which may be empty.
        #[serde(with = "serde_bytes")]
        value: Vec<u8>,
    },
    /// Deletes a key. Deleting an absent key succeeds.
    Delete {
        /// The namespace of the key.
        namespace: Namespace,
        /// The key to delete, 1 to 1024 bytes long.
        #[serde(with = "serde_bytes")]
        key: Vec<u8>,
    },
    /// Fails the transaction unless the condition holds. It sees the writes of earlier operations in the transaction.
    Require {
        /// The namespace of the key.
        namespace: Namespace,
        /// The key to check, 1 to 1024 bytes long.
        #[serde(with = "serde_bytes")]
        key: Vec<u8>,
        /// The condition that the key must satisfy.
        condition: Condition,
    },
}

/// The condition that a `require` operation checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// The key does not exist.
    Absent,
    /// The key exists, with any value.
    Present,
    /// The key exists and has exactly this version.
    Version(Version),
    /// The key exists and has exactly this value.
    Value(#[serde(with = "serde_bytes")] Vec<u8>),
}

impl Operation {
    /// The namespace that the operation reads or writes.
    #[must_use]
    pub const fn namespace(&self) -> &Namespace {
        match self {
            Self::Put { namespace, .. } | Self::Delete { namespace, .. } | Self::Require { namespace, .. } => namespace,
        }
    }

    /// The key that the operation reads or writes.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        match self {
            Self::Put { key, .. } | Self::Delete { key, .. } | Self::Require { key, .. } => key,
        }
    }

    /// Whether this is a put or a delete, which needs write permission.
    #[must_use]
    pub const fn writes(&self) -> bool {
        matches!(self, Self::Put { .. } | Self::Delete { .. })
    }

    /// Checks the length of the key.
    ///
    /// # Errors
    /// If the key is empty or too long.
    pub fn check_bounds(&self) -> Result<(), DecodeError> {
        if self.key().is_empty() || self.key().len() > MAX_KEY_BYTES {
            return Err(DecodeError::OutOfBounds("a key has 1 to 1024 bytes"));
        }
        Ok(())
    }
}
