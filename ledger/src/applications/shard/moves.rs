//! The steps of a move, and the operations of their transactions.
//!
//! A batch is not part of its step but of the step's operations, so that a value is in a transaction only once. The
//! source keeps the batch in its state until the target has confirmed it, so that no key ever exists only in a block.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::NetworkId;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::{Bucket, ShardRecord};
use crate::chain::operation::{Namespace, Operation};
use crate::chain::system::{delete, put};
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::{MAX_BATCH_BYTES, MAX_OPERATIONS, MAX_TRANSACTION_BYTES};

/// Stored keys with their values, sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch(#[serde(deserialize_with = "codec::at_most::<_, _, MAX_OPERATIONS>")] pub Vec<(ByteBuf, ByteBuf)>);

/// One turn of the source or the target of a move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveStep {
    /// The sharded namespace.
    pub namespace: Namespace,
    /// What the ledger does.
    pub kind: MoveKind,
    /// The other ledger of the move.
    pub peer: NetworkId,
    /// An encoded state proof of the peer's ring for [`MoveKind::Freeze`], and otherwise of its [`ShardRecord`].
    pub proof: ByteBuf,
    /// This ledger's record after the step.
    pub record: ShardRecord,
}

/// The kinds of [`MoveStep`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveKind {
    /// The source stops serving buckets that both ledgers' rings give to the target.
    Freeze,
    /// The source removes a batch from the frozen buckets, or records that they are empty.
    Ship,
    /// The target takes the source's last message.
    Receive,
    /// The source ends the move.
    Close,
}

impl Batch {
    /// The key in the system namespace of the batch that is in transit.
    #[must_use]
    pub fn key(namespace: &Namespace) -> Vec<u8> {
        format!("transit/{namespace}").into_bytes()
    }

    /// Decodes the value of that record.
    ///
    /// # Errors
    /// If the bytes are not the canonical encoding of a batch.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, MAX_TRANSACTION_BYTES)
    }

    pub(super) fn hash(&self) -> Hash {
        Hash::of(Context::ShardBatch, &[&codec::encode(self)])
    }

    /// Whether the keys are sorted, and each is a stored key of one of `buckets`.
    pub(super) fn is_within(&self, buckets: &[Bucket]) -> bool {
        let is_inside = |key: &[u8]| Bucket::of_stored(key).is_some_and(|bucket| buckets.contains(&bucket));
        self.0.is_sorted_by(|(left, _), (right, _)| left < right) && self.0.iter().all(|(key, _)| is_inside(key))
    }
}

impl MoveKind {
    /// The name in text and JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Freeze => "freeze",
            Self::Ship => "ship",
            Self::Receive => "receive",
            Self::Close => "close",
        }
    }
}

impl MoveStep {
    /// The operations that carry `batch`. They follow those of [`Step::operations`](crate::step::Step::operations).
    #[must_use]
    pub fn batch_operations(&self, batch: &Batch) -> Vec<Operation> {
        let entries = batch.0.iter().map(|(key, value)| (self.namespace.clone(), key.to_vec(), value));
        match self.kind {
            MoveKind::Freeze | MoveKind::Close => Vec::new(),
            MoveKind::Ship if batch.0.is_empty() => vec![delete(Batch::key(&self.namespace))],
            MoveKind::Ship => {
                let deletes = entries.map(|(namespace, key, _)| Operation::Delete { namespace, key });
                let kept = put(Batch::key(&self.namespace), codec::encode(batch));
                [kept].into_iter().chain(deletes).collect()
            }
            MoveKind::Receive => {
                let put = |(namespace, key, value): (_, _, &ByteBuf)| Operation::Put {
                    namespace,
                    key,
                    value: value.to_vec(),
                };
                entries.map(put).collect()
            }
        }
    }

    /// The inverse of [`Self::batch_operations`]. `None` also if the operations exceed [`MAX_BATCH_BYTES`].
    pub(crate) fn batch_in(&self, operations: &[Operation]) -> Option<Batch> {
        let entry = |operation: &Operation| match operation {
            Operation::Put { key, value, .. } => Some((key.clone().into(), value.clone().into())),
            _ => None,
        };
        let batch = match (self.kind, operations) {
            (MoveKind::Ship, [Operation::Put { value, .. }, ..]) => Batch::decode(value).ok()?,
            (MoveKind::Receive, _) => Batch(operations.iter().map(entry).collect::<Option<_>>()?),
            _ => Batch::default(),
        };
        let fits = codec::encode(operations).len() <= MAX_BATCH_BYTES;
        (fits && self.batch_operations(&batch) == operations).then_some(batch)
    }
}
