//! Buckets, the units in which keys are placed and moved.

use std::fmt;

use quipu_crypto::hash::{Context, Hash};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;

use crate::encoding::codec::DecodeError;

/// The number of buckets of a sharded namespace.
pub const BUCKETS: u16 = 4096;
/// The size of a [`BucketSet`]: one bit for each bucket.
const SET_BYTES: usize = 512;

/// One of the [`BUCKETS`] parts of a sharded namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u16")]
pub struct Bucket(u16);

/// A set of buckets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketSet(Box<ByteArray<SET_BYTES>>);

/// The key under which a sharded namespace stores `key`.
#[must_use]
pub fn stored_key(key: &[u8]) -> Vec<u8> {
    [&Bucket::of(key).prefix(), key].concat()
}

/// The inverse of [`stored_key`], without a check of the prefix.
#[must_use]
pub fn plain_key(stored: &[u8]) -> &[u8] {
    stored.get(2..).unwrap_or_default()
}

/// What is between the first `{` and the next `}`, unless that is nothing.
fn tag(key: &[u8]) -> Option<&[u8]> {
    let mut parts = key.splitn(2, |byte| *byte == b'{');
    let rest = parts.nth(1)?;
    let end = rest.iter().position(|byte| *byte == b'}')?;
    rest.get(..end).filter(|tag| !tag.is_empty())
}

impl Bucket {
    /// The bucket of a key. If the key has a `{tag}`, only the tag counts, so that related keys stay together.
    #[must_use]
    pub fn of(key: &[u8]) -> Self {
        let hash = Hash::of(Context::Bucket, &[tag(key).unwrap_or(key)]);
        let [high, low, ..] = *hash.as_bytes();
        Self(u16::from_be_bytes([high, low]) >> 4)
    }

    /// The bucket of all keys that start with `prefix`, if the prefix has a tag.
    #[must_use]
    pub fn of_prefix(prefix: &[u8]) -> Option<Self> {
        tag(prefix).map(|_| Self::of(prefix))
    }

    /// The bucket of a stored key. `None` unless it is a key that is preceded by its own bucket.
    #[must_use]
    pub fn of_stored(stored: &[u8]) -> Option<Self> {
        let (prefix, key) = stored.split_first_chunk().filter(|(_, key)| !key.is_empty())?;
        Some(Self::of(key)).filter(|bucket| bucket.prefix() == *prefix)
    }

    /// Every bucket, in order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..BUCKETS).map(Self)
    }

    /// The bucket's number.
    #[must_use]
    pub const fn number(self) -> u16 {
        self.0
    }

    /// The first two bytes of the bucket's stored keys.
    #[must_use]
    pub const fn prefix(self) -> [u8; 2] {
        self.0.to_be_bytes()
    }

    /// The index of the bucket's byte in a set, and its bit there.
    fn bit(self) -> (usize, u8) {
        (usize::from(self.0 >> 3), 1 << (self.0 & 7))
    }

    /// Whether the bucket is in the set with which `encoded` begins. This spares decoding for every operation.
    pub(crate) fn is_in_encoded(self, encoded: &[u8]) -> bool {
        let (index, bit) = self.bit();
        let length_bytes = 2;
        encoded.get(index.saturating_add(length_bytes)).is_some_and(|byte| byte & bit != 0)
    }
}

impl TryFrom<u16> for Bucket {
    type Error = DecodeError;

    fn try_from(number: u16) -> Result<Self, DecodeError> {
        let bucket = (number < BUCKETS).then_some(Self(number));
        bucket.ok_or(DecodeError::OutOfBounds("a bucket is a number below 4096"))
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl BucketSet {
    /// Whether `bucket` is in the set.
    #[must_use]
    pub fn contains(&self, bucket: Bucket) -> bool {
        let (index, bit) = bucket.bit();
        self.0.get(index).is_some_and(|byte| byte & bit != 0)
    }

    /// Adds or removes `bucket`.
    pub fn set(&mut self, bucket: Bucket, is_member: bool) {
        let (index, bit) = bucket.bit();
        if let Some(byte) = self.0.get_mut(index) {
            *byte = if is_member { *byte | bit } else { *byte & !bit };
        }
    }

    pub(super) fn without(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        rest.0.iter_mut().zip(other.0.iter()).for_each(|(own, other)| *own &= !other);
        rest
    }

    /// The buckets of the set, in order.
    pub fn iter(&self) -> impl Iterator<Item = Bucket> {
        Bucket::all().filter(|bucket| self.contains(*bucket))
    }

    /// The number of buckets in the set.
    #[must_use]
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Whether the set has no bucket.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|byte| *byte == 0)
    }
}

impl Default for BucketSet {
    fn default() -> Self {
        Self(Box::new(ByteArray::new([0; SET_BYTES])))
    }
}

impl FromIterator<Bucket> for BucketSet {
    fn from_iter<I: IntoIterator<Item = Bucket>>(buckets: I) -> Self {
        let mut set = Self::default();
        buckets.into_iter().for_each(|bucket| set.set(bucket, true));
        set
    }
}

impl fmt::Debug for BucketSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} buckets", self.len())
    }
}
