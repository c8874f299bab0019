//! A ledger's own record of its buckets, and how a move changes it.
//!
//! The record is also the only message of a move. The source and the target take turns: each changes its record
//! against a state proof of the other's. A bucket is served by at most one ledger at any time.
//!
//! | Source | Target |
//! | --- | --- |
//! | Freezes buckets | Confirms |
//! | Removes a batch of their keys, and records its hash (repeated) | Puts the keys, and confirms |
//! | Records that the buckets have neither keys nor locks | Serves the buckets, and confirms |
//! | Closes the move | |

use quipu_crypto::hash::Hash;
use quipu_crypto::id::NetworkId;
use serde::{Deserialize, Serialize};

use super::{Batch, Bucket, BucketSet};
use crate::chain::operation::Namespace;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::{MAX_LINK_PROOF_BYTES, MAX_MOVE_BUCKETS, MAX_SHARD_SOURCES};

/// The start of the key of every [`ShardRecord`] in the system namespace.
pub const SHARD_PREFIX: &str = "shard/";

/// One ledger's part of a sharded namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardRecord {
    /// The buckets that the ledger owns and has not frozen. Only these can be read and written.
    pub serving: BucketSet,
    /// The number of the last message that the ledger has sent to any target.
    pub sent: u64,
    /// The move that the ledger is the source of.
    pub outgoing: Option<Outgoing>,
    /// For each source, the number of the last message that the ledger has received. Sorted.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_SHARD_SOURCES>")]
    pub received: Vec<(NetworkId, u64)>,
}

/// A move, as its source records it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outgoing {
    /// The ledger that receives the buckets.
    pub target: NetworkId,
    /// The frozen buckets, sorted.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_MOVE_BUCKETS>")]
    pub buckets: Vec<Bucket>,
    /// The last message.
    pub stage: Stage,
}

/// What the source of a move last told its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The buckets are frozen.
    Frozen,
    /// The [`Batch`] with this hash has been removed from them.
    Shipped(Hash),
    /// They have no keys and no locks left.
    Emptied,
}

impl ShardRecord {
    /// The record of a ledger that starts with these buckets.
    #[must_use]
    pub const fn new(serving: BucketSet) -> Self {
        Self { serving, sent: 0, outgoing: None, received: Vec::new() }
    }

    /// The key of the record for `namespace`.
    #[must_use]
    pub fn key(namespace: &Namespace) -> Vec<u8> {
        format!("{SHARD_PREFIX}{namespace}").into_bytes()
    }

    /// The inverse of [`Self::key`]. Returns `None` if `key` is not the key of a record.
    #[must_use]
    pub fn namespace_of(key: &[u8]) -> Option<Namespace> {
        Namespace::new(str::from_utf8(key).ok()?.strip_prefix(SHARD_PREFIX)?).ok()
    }

    /// Decodes the value of the record.
    ///
    /// # Errors
    /// If the bytes are not the canonical encoding of one.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, MAX_LINK_PROOF_BYTES)
    }

    /// The number of the last message that the ledger has received from `source`, or 0.
    #[must_use]
    pub fn received_from(&self, source: NetworkId) -> u64 {
        let found = self.received.iter().find(|(network, _)| *network == source);
        found.map_or(0, |(_, number)| *number)
    }

    /// The source's record once it has frozen `buckets`. `None` during another move, or unless the buckets are sorted
    /// and served.
    #[must_use]
    pub fn after_freeze(&self, target: NetworkId, buckets: &[Bucket]) -> Option<Self> {
        let is_valid = (1..=MAX_MOVE_BUCKETS).contains(&buckets.len())
            && buckets.is_sorted_by(|left, right| left < right)
            && buckets.iter().all(|bucket| self.serving.contains(*bucket));
        let buckets = buckets.to_vec();
        let stage = Stage::Frozen;
        let mut next = self.sending(Outgoing { target, buckets, stage })?;
        let frozen = next.outgoing.iter().flat_map(|outgoing| &outgoing.buckets);
        frozen.for_each(|bucket| next.serving.set(*bucket, false));
        (is_valid && self.outgoing.is_none()).then_some(next)
    }

    /// The source's record once it has shipped `batch` or, if that is empty, found its frozen buckets empty. `None`
    /// unless the batch is from the buckets of a move that is under way.
    #[must_use]
    pub fn after_ship(&self, batch: &Batch) -> Option<Self> {
        let mut outgoing = self.outgoing.clone().filter(|outgoing| outgoing.stage != Stage::Emptied)?;
        outgoing.stage = if batch.0.is_empty() { Stage::Emptied } else { Stage::Shipped(batch.hash()) };
        batch.is_within(&outgoing.buckets).then(|| self.sending(outgoing))?
    }

    /// The source's record once the target has taken the buckets. `None` unless they were emptied.
    #[must_use]
    pub fn after_close(&self) -> Option<Self> {
        let mut next = self.clone();
        next.outgoing.take_if(|outgoing| outgoing.stage == Stage::Emptied).map(|_| next)
    }

    /// The record of the ledger `target` once it has received the last message of `source`, whose record is `sent`.
    /// `None` unless that message is new, is for this ledger, and describes `batch`.
    #[must_use]
    pub fn after_receive(&self, target: NetworkId, source: NetworkId, sent: &Self, batch: &Batch) -> Option<Self> {
        let outgoing = sent.outgoing.as_ref().filter(|outgoing| outgoing.target == target)?;
        let is_described = match outgoing.stage {
            Stage::Shipped(hash) => batch.hash() == hash && batch.is_within(&outgoing.buckets),
            Stage::Frozen | Stage::Emptied => batch.0.is_empty(),
        };
        let is_served = outgoing.buckets.iter().any(|bucket| self.serving.contains(*bucket));
        if !is_described || is_served || sent.sent <= self.received_from(source) {
            return None;
        }
        let mut next = self.clone();
        next.received.retain(|(network, _)| *network != source);
        next.received.push((source, sent.sent));
        next.received.sort_unstable();
        let taken = outgoing.buckets.iter().filter(|_| outgoing.stage == Stage::Emptied);
        taken.for_each(|bucket| next.serving.set(*bucket, true));
        Some(next)
    }

    fn sending(&self, outgoing: Outgoing) -> Option<Self> {
        Some(Self { sent: self.sent.checked_add(1)?, outgoing: Some(outgoing), ..self.clone() })
    }
}
