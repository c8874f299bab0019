//! Keeps what a block's hash commits to: its place in the chain, its body, and what was executed below it.

use std::ops::RangeInclusive;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Height, NetworkId, Slot, Term, TimeMs};
use quipu_crypto::lthash::LatticeHash;
use serde::{Deserialize, Serialize};

use crate::state::Digesting;
use crate::{codec, result};

/// The format of a network that is founded now. Its genesis and all of its headers have this version.
pub const HEADER_VERSION: u8 = 2;
/// The formats that are known here. They differ in [`Header::digesting`] alone.
pub const HEADER_VERSIONS: RangeInclusive<u8> = 1..=HEADER_VERSION;

/// What a block is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// Begins a term; its items are the votes that elected the proposer.
    Opening,
    /// Its items are transactions; may be empty.
    Transactions,
    /// Its one item is a membership record.
    Membership,
}

/// The result of executing the chain up to a height: the *quadruple*.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Executed {
    /// Executed up to this block.
    pub height: Height,
    /// Digest of the world state.
    pub state_digest: Hash,
    /// Link of the results chain at `height`.
    pub results_chain: Hash,
    /// What stands for the [`crate::journal`]; zero after block 0, and in a network without one.
    pub state_root: Hash,
}

impl Executed {
    /// What block 0 says, and block 1 repeats: no state yet, and no results.
    #[must_use]
    pub fn genesis() -> Self {
        Self {
            height: Height::ZERO,
            state_digest: LatticeHash::new().digest(),
            results_chain: result::results_chain(&Hash::ZERO, &[]),
            state_root: Hash::ZERO,
        }
    }

    /// As acknowledgements carry it.
    #[must_use]
    pub fn hash(&self) -> Hash {
        Hash::of(Context::Executed, &[&codec::encode(self)])
    }
}

/// Everything that a block's hash commits to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// One of [`HEADER_VERSIONS`], the same along the chain.
    pub version: u8,
    /// The network.
    pub network: NetworkId,
    /// Number of the block, from 0.
    pub height: Height,
    /// Term in which it was proposed. Never falls along the chain.
    pub term: Term,
    /// Hash of the block before it; zero at height 0.
    pub previous: Hash,
    /// What it is for.
    pub kind: Kind,
    /// Merkle root of the items, bound to their count.
    pub body_root: Hash,
    /// How many items.
    pub item_count: u32,
    /// Height of the membership block in force; its own for a membership block.
    pub membership: Height,
    /// The leader's clock. Never falls along the chain.
    pub time: TimeMs,
    /// The leader's slot.
    pub proposer: Slot,
    /// What a majority has executed. Its height never falls along the chain.
    pub executed: Executed,
    /// Digest of the certificate in the body, or zero.
    pub certificate: Hash,
    /// Merkle root over the hashes of blocks 0 to `height - 1`, bound to their count.
    pub chain_root: Hash,
}

impl Header {
    /// The block's hash.
    #[must_use]
    pub fn hash(&self) -> Hash {
        Hash::of(Context::Header, &[&codec::encode(self)])
    }

    /// What stands in for a value under the state digest of this chain.
    #[must_use]
    pub const fn digesting(&self) -> Digesting {
        match self.version {
            1 => Digesting::Values,
            _ => Digesting::Hashes,
        }
    }

    /// Whether its block has transactions: no other one can change the state.
    #[must_use]
    pub const fn has_transactions(&self) -> bool {
        matches!(self.kind, Kind::Transactions) && self.item_count > 0
    }

    /// The last block after which the state is the one that `executed` names, as far as this header shows: its own one
    /// where it follows directly on that and has no transactions.
    #[must_use]
    pub fn same_state_to(&self) -> Height {
        if self.height == self.executed.height.next() && !self.has_transactions() {
            self.height
        } else {
            self.executed.height
        }
    }
}
