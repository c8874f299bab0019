//! Block headers, which commit to a block's position in the chain, its body, and the result of executing earlier
//! blocks.

use std::ops::RangeInclusive;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Height, NetworkId, Slot, Term, TimeMs};
use quipu_crypto::lthash::LtHash;
use serde::{Deserialize, Serialize};

use crate::chain::result;
use crate::chain::state::DigestMode;
use crate::encoding::codec;

/// The format version of newly founded networks. A network's genesis and all its headers have the same version.
pub const HEADER_VERSION: u8 = 2;
/// The format version of networks that are founded with the BFT engine.
pub const BFT_HEADER_VERSION: u8 = 3;
/// The supported format versions. They differ only in [`Header::digesting`] and [`Header::is_bft`].
pub const HEADER_VERSIONS: RangeInclusive<u8> = 1..=BFT_HEADER_VERSION;

/// The kind of a block, which determines the items in its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlockKind {
    /// The leader's first block of a term. Its items are the votes that elected the leader.
    Opening,
    /// A block of zero or more transactions.
    Transactions,
    /// A block with a single membership record.
    Membership,
}

/// A commitment to the result of executing the chain up to a height.
///
/// Blocks are ordered before they are executed, so a header contains the commitment for an earlier height.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecutionCommitment {
    /// The height of the last executed block.
    pub height: Height,
    /// The homomorphic hash (LtHash) of all keys and values, as a 32-byte digest.
    pub state_digest: Hash,
    /// The head of the hash chain over all transaction results up to `height`.
    pub results_chain: Hash,
    /// The root of the authenticated state [journal](crate::journal). Zero at height 0, and in networks without state
    /// proofs.
    pub state_root: Hash,
}

impl ExecutionCommitment {
    /// The commitment in blocks 0 and 1: an empty state and no results.
    #[must_use]
    pub fn genesis() -> Self {
        Self {
            height: Height::ZERO,
            state_digest: LtHash::new().digest(),
            results_chain: result::results_chain(&Hash::ZERO, &[]),
            state_root: Hash::ZERO,
        }
    }

    /// The hash of the commitment, which followers report in their acknowledgements.
    #[must_use]
    pub fn hash(&self) -> Hash {
        Hash::of(Context::Executed, &[&codec::encode(self)])
    }
}

/// A block header. Its hash is the block's hash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// One of [`HEADER_VERSIONS`]. All headers of a chain have the same version.
    pub version: u8,
    /// The network that the block belongs to.
    pub network: NetworkId,
    /// The block's position in the chain. The genesis block has height 0.
    pub height: Height,
    /// The Raft term in which the block was proposed. Never decreases along the chain.
    pub term: Term,
    /// The hash of the parent block, or zero at height 0.
    pub previous: Hash,
    /// The kind of items in the body.
    pub kind: BlockKind,
    /// The Merkle root of the body's items, hashed with their count.
    pub body_root: Hash,
    /// The number of items in the body.
    pub item_count: u32,
    /// The height of the membership block in force. A membership block has its own height here.
    pub membership: Height,
    /// The leader's wall-clock time when it built the block. Never decreases along the chain.
    pub time: TimeMs,
    /// The slot of the leader that proposed the block.
    pub proposer: Slot,
    /// The execution result for an earlier height, which a majority has reported. That height never decreases along the
    /// chain.
    pub executed: ExecutionCommitment,
    /// The digest of the certificate in the body, or zero if there is none.
    pub certificate: Hash,
    /// The Merkle root of the hashes of blocks 0 to `height - 1`, hashed with their count.
    pub chain_root: Hash,
}

impl Header {
    /// Computes the block's hash.
    #[must_use]
    pub fn hash(&self) -> Hash {
        Hash::of(Context::Header, &[&codec::encode(self)])
    }

    /// Whether the BFT engine orders this chain. Its quorums then follow
    /// [`QuorumRule::Byzantine`](crate::quorum::QuorumRule::Byzantine), and its certificates cannot be turned off.
    #[must_use]
    pub const fn is_bft(&self) -> bool {
        self.version == BFT_HEADER_VERSION
    }

    /// Whether this chain's state digest covers values or their hashes.
    #[must_use]
    pub const fn digesting(&self) -> DigestMode {
        match self.version {
            1 => DigestMode::Values,
            _ => DigestMode::Hashes,
        }
    }

    /// Whether the block contains transactions. Only such blocks can change the state.
    #[must_use]
    pub const fn has_transactions(&self) -> bool {
        matches!(self.kind, BlockKind::Transactions) && self.item_count > 0
    }

    /// The greatest height at which, from this header alone, the state is known to equal that in `executed`.
    ///
    /// This is the header's own height if it directly follows `executed.height` and has no transactions, and
    /// `executed.height` otherwise.
    #[must_use]
    pub fn same_state_to(&self) -> Height {
        if self.height == self.executed.height.next() && !self.has_transactions() {
            self.height
        } else {
            self.executed.height
        }
    }
}
