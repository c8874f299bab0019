//! Consistent hashing: which ledger should have which buckets. Adding a ledger moves buckets only to that ledger.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::NetworkId;
use serde::{Deserialize, Serialize};

use super::{Bucket, BucketSet};
use crate::chain::operation::Namespace;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::{MAX_LINK_PROOF_BYTES, MAX_SHARDS};

/// The start of the key of every [`Ring`] in the system namespace.
pub const RING_PREFIX: &str = "ring/";
/// The buckets are evenly spaced on a circle of 2^64 positions.
const BUCKET_SHIFT: u32 = 52;

/// The plan for a sharded namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ring {
    /// Rises with every change, so that a client can tell which of two rings is newer.
    pub epoch: u64,
    /// The ledgers that should have buckets, sorted.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_SHARDS>")]
    pub ledgers: Vec<NetworkId>,
    /// Ledgers that were removed from the ring. They may still have buckets, and they keep the history of their keys.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_SHARDS>")]
    pub former: Vec<NetworkId>,
}

impl Ring {
    /// The first ring of a namespace.
    #[must_use]
    pub fn new(mut ledgers: Vec<NetworkId>) -> Self {
        ledgers.sort_unstable();
        ledgers.dedup();
        let former = Vec::new();
        Self { epoch: 1, ledgers, former }
    }

    /// The key of the ring of `namespace`.
    #[must_use]
    pub fn key(namespace: &Namespace) -> Vec<u8> {
        format!("{RING_PREFIX}{namespace}").into_bytes()
    }

    /// The inverse of [`Self::key`]. Returns `None` if `key` is not the key of a ring.
    #[must_use]
    pub fn namespace_of(key: &[u8]) -> Option<Namespace> {
        Namespace::new(str::from_utf8(key).ok()?.strip_prefix(RING_PREFIX)?).ok()
    }

    /// Decodes the value of a ring's record.
    ///
    /// # Errors
    /// If the bytes are not the canonical encoding of a ring.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, MAX_LINK_PROOF_BYTES)
    }

    /// The next ring, which has `ledger`.
    #[must_use]
    pub fn with(&self, ledger: NetworkId) -> Self {
        Self {
            epoch: self.epoch.saturating_add(1),
            former: self.former.iter().copied().filter(|other| *other != ledger).collect(),
            ..Self::new([&self.ledgers[..], &[ledger]].concat())
        }
    }

    /// The next ring, which lacks `ledger`. If there are too many former ledgers, it forgets the oldest.
    #[must_use]
    pub fn without(&self, ledger: NetworkId) -> Self {
        let forgotten = self.former.len().saturating_add(1).saturating_sub(MAX_SHARDS);
        Self {
            epoch: self.epoch.saturating_add(1),
            ledgers: self.ledgers.iter().copied().filter(|other| *other != ledger).collect(),
            former: self.former.iter().copied().skip(forgotten).chain([ledger]).collect(),
        }
    }

    /// The current ledgers, and then the former ones.
    pub fn all_ledgers(&self) -> impl Iterator<Item = NetworkId> {
        self.ledgers.iter().chain(&self.former).copied()
    }

    /// Whether the ring has a ledger, lists its ledgers in order, and includes `network` at least as a former one.
    pub(crate) fn is_valid_on(&self, network: NetworkId) -> bool {
        let is_sorted = self.ledgers.is_sorted_by(|left, right| left < right);
        !self.ledgers.is_empty() && is_sorted && self.all_ledgers().any(|ledger| ledger == network)
    }

    /// The ledger of each bucket, in order: that of the first point at or after the bucket's position. Each ledger has
    /// 256 points. Empty if the ring has no ledger.
    #[must_use]
    pub fn owners(&self) -> Vec<NetworkId> {
        let point = |ledger: NetworkId, index: u8| {
            let hash = Hash::of(Context::ShardPoint, &[ledger.0.as_bytes(), &[index]]);
            let start = hash.as_bytes().first_chunk().copied().unwrap_or_default();
            (u64::from_be_bytes(start), ledger)
        };
        let points = self.ledgers.iter().flat_map(|ledger| (0..=u8::MAX).map(|index| point(*ledger, index)));
        let mut points: Vec<(u64, NetworkId)> = points.collect();
        points.sort_unstable();
        let owner = |bucket: Bucket| {
            let next = points.partition_point(|(position, _)| *position < u64::from(bucket.number()) << BUCKET_SHIFT);
            points.get(next).or(points.first()).map(|(_, ledger)| *ledger)
        };
        Bucket::all().filter_map(owner).collect()
    }

    /// The buckets that `ledger` should have.
    #[must_use]
    pub fn buckets_of(&self, ledger: NetworkId) -> BucketSet {
        let owned = Bucket::all().zip(self.owners()).filter(|(_, owner)| *owner == ledger);
        owned.map(|(bucket, _)| bucket).collect()
    }
}
