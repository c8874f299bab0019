//! The repair of a shard that was restored from an old backup, and so claims buckets that it has handed over since.
//!
//! A request ends the claim. Steps then delete the stale keys, which would come back to life if their buckets returned.
//! Until they have, the ledger takes part in no move.

use quipu_crypto::id::NetworkId;
use serde::{Deserialize, Serialize};

use super::{Batch, Bucket, BucketSet, ShardRecord};
use crate::chain::operation::{Namespace, Operation};
use crate::chain::system::{delete, put};
use crate::encoding::codec;
use crate::encoding::limits::{MAX_DISCARD_BUCKETS, MAX_SHARD_SOURCES};

/// The request with which a ledger stops claiming buckets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GiveUp {
    /// The sharded namespace.
    pub namespace: Namespace,
    /// The record that the ledger must have.
    pub before: ShardRecord,
    /// All buckets of an outgoing move, and otherwise only served ones.
    pub buckets: BucketSet,
    /// The new [`ShardRecord::sent`].
    pub sent: u64,
    /// The new [`ShardRecord::received`].
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_SHARD_SOURCES>")]
    pub received: Vec<(NetworkId, u64)>,
}

impl GiveUp {
    fn after(&self) -> ShardRecord {
        ShardRecord {
            serving: self.before.serving.without(&self.buckets),
            sent: self.sent,
            outgoing: None,
            received: self.received.clone(),
        }
    }

    /// Whether the buckets are the ledger's, and no counter falls.
    pub(crate) fn is_valid(&self) -> bool {
        let before = &self.before;
        let after = self.after();
        let frozen = before.outgoing.iter().flat_map(|outgoing| &outgoing.buckets);
        !self.buckets.is_empty()
            && self.buckets.without(&before.serving) == frozen.copied().collect()
            && self.sent >= before.sent
            && self.received.is_sorted_by(|(left, _), (right, _)| left < right)
            && before.received.iter().all(|(source, number)| after.received_from(*source) >= *number)
    }

    pub(crate) fn effects(&self) -> Vec<Operation> {
        vec![
            put(ShardRecord::key(&self.namespace), codec::encode(&self.after())),
            delete(Batch::key(&self.namespace)),
            put(DiscardStep::key(&self.namespace), codec::encode(&self.buckets)),
        ]
    }
}

/// A step in deleting the keys of given-up buckets. Any deletes of stored keys of `rest` may follow its operations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscardStep {
    /// The sharded namespace.
    pub namespace: Namespace,
    /// Buckets that had neither keys nor locks before the step's block, sorted.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_DISCARD_BUCKETS>")]
    pub done: Vec<Bucket>,
    /// The other buckets under [`Self::key`].
    pub rest: BucketSet,
}

impl DiscardStep {
    /// The key in the system namespace of the [`BucketSet`] that is left to discard. It ends with a slash, so that it is
    /// the prefix of no other key.
    #[must_use]
    pub fn key(namespace: &Namespace) -> Vec<u8> {
        format!("discard/{namespace}/").into_bytes()
    }

    pub(crate) fn effect(&self) -> Operation {
        let key = Self::key(&self.namespace);
        if self.rest.is_empty() { delete(key) } else { put(key, codec::encode(&self.rest)) }
    }

    /// Whether `done` is sorted, and `deletes` may follow the step's operations.
    pub(crate) fn is_valid_with(&self, deletes: &[Operation]) -> bool {
        let is_stale = |operation: &Operation| {
            matches!(operation, Operation::Delete { namespace, .. } if *namespace == self.namespace)
                && Bucket::of_stored(operation.key()).is_some_and(|bucket| self.rest.contains(bucket))
        };
        self.done.is_sorted_by(|left, right| left < right) && deletes.iter().all(is_stale)
    }

    /// The record that the step replaces. `None` if `done` and `rest` overlap.
    pub(crate) fn before(&self) -> Option<Vec<u8>> {
        let mut buckets = self.rest.clone();
        self.done.iter().for_each(|bucket| buckets.set(*bucket, true));
        self.done.iter().all(|bucket| !self.rest.contains(*bucket)).then(|| codec::encode(&buckets))
    }
}
