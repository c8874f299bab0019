//! The keys and values of the state, and their encoding in the state digest.
//!
//! The state digest is derived from the homomorphic sum (LtHash) of [`DigestMode::element`] over exactly the keys that
//! exist.

use std::borrow::Cow;
use std::fmt;

use quipu_crypto::hash::{Context, Hash};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::Bytes;

use crate::chain::operation::{Namespace, Version};
#[doc(hidden)]
pub use crate::compat::in_state::*;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::display;
use crate::encoding::limits::{MAX_KEY_BYTES, MAX_NAMESPACE_BYTES};

/// A namespace and a key, encoded in the store's sort order: the namespace's length (1 byte), the namespace, the key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StateKey(Vec<u8>);

impl StateKey {
    /// Combines a namespace and a key. Does not check that the key is 1 to 1024 bytes long.
    #[must_use]
    pub fn new(namespace: &Namespace, key: &[u8]) -> Self {
        Self::from_parts(namespace.as_str(), key)
    }

    /// Like [`Self::new`]. `namespace` must be the name of a [`Namespace`].
    pub(crate) fn from_parts(namespace: impl AsRef<[u8]>, key: &[u8]) -> Self {
        let namespace = namespace.as_ref();
        let length = [u8::try_from(namespace.len()).unwrap_or(u8::MAX)];
        Self([&length, namespace, key].concat())
    }

    /// Parses the output of [`Self::as_bytes`].
    ///
    /// # Errors
    /// If the namespace or the key is invalid.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (namespace, key) = split_namespace(bytes)?;
        Namespace::new(namespace)?;
        if key.is_empty() || key.len() > MAX_KEY_BYTES {
            return Err(DecodeError::OutOfBounds("a key has 1 to 1024 bytes"));
        }
        Ok(Self(bytes.to_vec()))
    }

    /// Like [`Self::from_bytes`], for bytes that are known to be valid.
    #[cfg(feature = "store")]
    pub(crate) fn from_valid_bytes(bytes: &[u8]) -> Self {
        Self(bytes.to_vec())
    }

    /// The name of the namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        split_namespace(&self.0).map_or("", |(namespace, _)| namespace)
    }

    /// The key without its namespace.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        self.parts().1
    }

    /// The namespace and the key, without the UTF-8 check that [`Self::namespace`] needs.
    pub(crate) fn parts(&self) -> (&[u8], &[u8]) {
        let parts = self.0.split_first().and_then(|(length, rest)| rest.split_at_checked(usize::from(*length)));
        parts.unwrap_or_default()
    }

    /// The encoded namespace and key.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl AsRef<[u8]> for StateKey {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Serialize for StateKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for StateKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = serde_bytes::ByteBuf::deserialize(deserializer)?;
        Self::from_bytes(&bytes).map_err(D::Error::custom)
    }
}

/// Formats as `namespace/key`, escaping the key if it is not printable.
impl fmt::Display for StateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace(), display::escape_inline(self.key()))
    }
}

impl fmt::Debug for StateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The prefix shared by all [`StateKey`]s of a namespace: its length (1 byte), then its name.
#[must_use]
pub fn namespace_prefix(namespace: &Namespace) -> Vec<u8> {
    let name = namespace.as_str().as_bytes();
    let mut bytes = Vec::with_capacity(name.len().saturating_add(33));
    bytes.push(u8::try_from(name.len()).unwrap_or(u8::MAX));
    bytes.extend_from_slice(name);
    bytes
}

/// Splits a length-prefixed namespace off the front of `bytes`.
pub(crate) fn split_namespace(bytes: &[u8]) -> Result<(&str, &[u8]), DecodeError> {
    let (length, rest) = bytes.split_first().ok_or(DecodeError::Malformed)?;
    let length = usize::from(*length);
    if length > MAX_NAMESPACE_BYTES {
        return Err(DecodeError::OutOfBounds("a namespace has at most 64 bytes"));
    }
    let (namespace, rest) = rest.split_at_checked(length).ok_or(DecodeError::Malformed)?;
    let namespace = std::str::from_utf8(namespace).map_err(|_| DecodeError::Malformed)?;
    Ok((namespace, rest))
}

/// A value and its version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredValue {
    /// The position of the transaction that wrote the value.
    pub version: Version,
    /// The value, which may be empty.
    #[serde(with = "serde_bytes")]
    pub value: Vec<u8>,
}

/// A borrowed [`StoredValue`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct StoredRef<'v> {
    /// The position of the transaction that wrote the value.
    pub version: Version,
    /// The value, which may be empty.
    #[serde(with = "serde_bytes")]
    pub value: &'v [u8],
}

impl StoredValue {
    /// Borrows the value as a [`StoredRef`].
    #[must_use]
    pub fn as_ref(&self) -> StoredRef<'_> {
        StoredRef { version: self.version, value: &self.value }
    }
}

/// A key with its value and version, as returned by reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateEntry {
    /// The key, without its namespace.
    pub key: Vec<u8>,
    /// The key's value.
    pub value: Vec<u8>,
    /// The position of the transaction that wrote the value.
    pub version: Version,
}

/// The hash of a value, as recorded in the state journal.
#[must_use]
pub fn value_hash(value: &[u8]) -> Hash {
    Hash::of(Context::StateValue, &[value])
}

/// The [`value_hash`] of each of `values`.
pub(crate) fn value_hashes(values: &[&[u8]]) -> Vec<Hash> {
    Hash::of_each(Context::StateValue, values)
}

/// Whether values or their hashes enter the state digest. This is fixed by the network's format version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DigestMode {
    /// Format 1: the digest covers the value itself, so a node must read the old value to overwrite it.
    Values,
    /// Format 2 and later: the digest covers the [`value_hash`]. With a state journal, execution reads the old hash
    /// from there and never loads the old value.
    Hashes,
}

/// A key's value before a block, reduced to what execution needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PriorValue {
    /// The position of the transaction that wrote the value.
    pub version: Version,
    /// The value or its hash, as returned by [`DigestMode::stand_in`].
    pub stand_in: Vec<u8>,
}

impl DigestMode {
    /// The bytes that represent a value in the digest: the value itself or its hash. Values are equal if these bytes
    /// are.
    #[must_use]
    pub fn stand_in<'v>(self, value: impl Into<Cow<'v, [u8]>>) -> Cow<'v, [u8]> {
        match self {
            Self::Values => value.into(),
            Self::Hashes => Cow::Owned(value_hash(&value.into()).as_bytes().to_vec()),
        }
    }

    /// Converts a stored value into the form that execution reads.
    #[must_use]
    pub fn prior_value(self, stored: StoredValue) -> PriorValue {
        PriorValue { version: stored.version, stand_in: self.stand_in(stored.value).into_owned() }
    }

    /// The element that a key contributes to the state digest: the encoding of (namespace, key, value or hash,
    /// version).
    #[must_use]
    pub fn element(self, key: &StateKey, stored: StoredRef<'_>) -> Vec<u8> {
        element(key, &self.stand_in(stored.value), stored.version)
    }

    /// The [`Self::element`] of each of `entries`.
    pub(crate) fn elements(self, entries: &[(&StateKey, StoredRef<'_>)]) -> Vec<Vec<u8>> {
        if self == Self::Values {
            return entries.iter().map(|(key, stored)| self.element(key, *stored)).collect();
        }
        let values: Vec<&[u8]> = entries.iter().map(|(_, stored)| stored.value).collect();
        let hashed = entries.iter().zip(value_hashes(&values));
        hashed.map(|((key, stored), hash)| element(key, hash.as_bytes(), stored.version)).collect()
    }
}

impl PriorValue {
    /// The same bytes that [`DigestMode::element`] returns for the original value.
    #[must_use]
    pub fn element(&self, key: &StateKey) -> Vec<u8> {
        element(key, &self.stand_in, self.version)
    }
}

fn element(key: &StateKey, stand_in: &[u8], version: Version) -> Vec<u8> {
    let (namespace, name) = key.parts();
    let element = (Bytes::new(namespace), Bytes::new(name), Bytes::new(stand_in), version);
    // Three lengths and a version take at most 24 bytes.
    codec::encode_sized(&element, key.0.len().saturating_add(stand_in.len()).saturating_add(24))
}
