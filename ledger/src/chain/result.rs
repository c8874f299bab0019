//! Transaction results, and the hash chain that commits to them.
//!
//! A transaction in a block is either applied or fails with a reason, and stays in the chain in both cases. Its result
//! depends only on the chain up to its block, so every node computes the same one.

use std::fmt;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::TransactionId;
use quipu_crypto::merkle;
use serde::{Deserialize, Serialize};

use crate::encoding::codec;

/// The outcome of executing a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// Every operation took effect.
    Applied,
    /// No operation took effect.
    Failed(Reason),
}

/// Why a transaction in a block had no effect. The order of the variants is the order of the checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// The block's time had reached `expires_at`.
    Expired,
    /// A transaction with the same id appears earlier in the chain.
    Duplicate,
    /// `expires_at` is more than the network's `max_lifetime` after the block's time.
    ExpiryTooFar,
    /// The sender is not a member.
    UnknownMember,
    /// The sender may not write to the namespace, or the namespace does not exist.
    NotPermitted {
        /// The zero-based index of the operation that failed.
        operation: u32,
    },
    /// The condition of a `require` operation did not hold.
    RequirementFailed {
        /// The zero-based index of the operation that failed.
        operation: u32,
    },
}

impl Reason {
    /// Stable code of the reason, as the command line prints it.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::Duplicate => "duplicate",
            Self::ExpiryTooFar => "expiry_too_far",
            Self::UnknownMember => "unknown_member",
            Self::NotPermitted { .. } => "not_permitted",
            Self::RequirementFailed { .. } => "requirement_failed",
        }
    }

    /// Whether this failure is the transaction's definitive outcome. A leader may include a transaction again after it
    /// was applied. That occurrence fails as expired or duplicate, which says nothing about the first one.
    #[must_use]
    pub const fn is_definitive(self) -> bool {
        !matches!(self, Self::Expired | Self::Duplicate)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired => f.write_str("it had expired when its block was built"),
            Self::Duplicate => f.write_str("the same transaction appears earlier in the chain"),
            Self::ExpiryTooFar => f.write_str("its expiry was further ahead than the network allows"),
            Self::UnknownMember => f.write_str("its sender is not a member of the network"),
            Self::NotPermitted { operation } => {
                write!(f, "operation {operation}: the sender may not write in this namespace, or it does not exist")
            }
            Self::RequirementFailed { operation } => {
                write!(f, "operation {operation}: the required condition did not hold")
            }
        }
    }
}

/// A transaction's id and outcome, as committed to by the results chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionResult {
    /// The transaction's id.
    pub id: TransactionId,
    /// Whether the transaction was applied, or why it failed.
    pub outcome: Outcome,
}

impl TransactionResult {
    /// The result's leaf in the Merkle tree of its block's results.
    #[must_use]
    pub fn leaf(&self) -> Hash {
        Hash::of(Context::ResultLeaf, &[&self.encode()])
    }

    /// The [`Self::leaf`] of each of `results`.
    pub(crate) fn leaves(results: &[Self]) -> Vec<Hash> {
        let encoded: Vec<Vec<u8>> = results.iter().map(Self::encode).collect();
        Hash::of_each(Context::ResultLeaf, &encoded)
    }

    fn encode(&self) -> Vec<u8> {
        codec::encode_sized(self, 40)
    }
}

/// The summary of one block's results that enters the results chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockResults {
    /// The number of results, which is 0 for a block without transactions.
    pub count: u64,
    /// The Merkle root of the results.
    pub root: Hash,
}

impl BlockResults {
    /// Summarises a block's results from their Merkle leaves.
    #[must_use]
    pub fn of(leaves: &[Hash]) -> Self {
        Self { count: u64::try_from(leaves.len()).unwrap_or(u64::MAX), root: merkle::root(leaves) }
    }

    /// Extends the results chain by hashing `previous`, the count (8 bytes, little-endian) and the root.
    #[must_use]
    pub fn link(&self, previous: &Hash) -> Hash {
        let count = self.count.to_le_bytes();
        Hash::of(Context::ResultsChain, &[previous.as_bytes(), &count, self.root.as_bytes()])
    }
}

/// Extends the results chain with one block's results. For the genesis block, `previous` is [`Hash::ZERO`].
#[must_use]
pub fn results_chain(previous: &Hash, results: &[TransactionResult]) -> Hash {
    BlockResults::of(&TransactionResult::leaves(results)).link(previous)
}
