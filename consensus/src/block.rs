//! The engine's view of blocks and of the membership.
//!
//! The engine never builds or signs a block and never looks at its contents. It only orders blocks that the host built
//! on the tip. In a real node, the ledger crate defines the contents.

use std::collections::BTreeSet;
use std::fmt;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Slot};
use serde::{Deserialize, Serialize};

/// A block as the engine sees it. Cloning must be cheap (share the bytes).
pub trait Block: Clone + fmt::Debug {
    /// The block's height, term and hash.
    fn id(&self) -> BlockId;
    /// The hash of the parent block.
    fn previous(&self) -> Hash;
    /// Whether this is an opening block: the first block of a term, which carries the votes that elected the leader.
    fn is_opening(&self) -> bool;
    /// The encoded size in bytes, which counts against the send window and the batch limit.
    fn size(&self) -> u64;
    /// The configuration that takes effect at this block, or `None` if it is not a membership block.
    fn configuration(&self) -> Option<Configuration>;
}

/// The voters and learners of a cluster. A configuration takes effect as soon as its membership block is appended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// The voters. In a joint configuration, the incoming voters.
    pub voters: BTreeSet<Slot>,
    /// The outgoing voters of a joint configuration. Empty otherwise.
    pub outgoing: BTreeSet<Slot>,
    /// Nodes that receive blocks but never count towards a quorum.
    pub learners: BTreeSet<Slot>,
}

impl Configuration {
    /// Whether this is a joint configuration, which needs a majority of both the incoming and the outgoing voters.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether `slot` is an incoming or outgoing voter.
    #[must_use]
    pub fn is_voter(&self, slot: Slot) -> bool {
        self.voters.contains(&slot) || self.outgoing.contains(&slot)
    }

    /// Whether `slot` is a voter or a learner.
    #[must_use]
    pub fn contains(&self, slot: Slot) -> bool {
        self.is_voter(slot) || self.learners.contains(&slot)
    }
}
