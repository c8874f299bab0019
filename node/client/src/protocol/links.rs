//! Which engine each node runs, and which peers it reaches.
//!
//! A node *reaches* a peer if their link has carried packets in both directions within the last few seconds. The
//! definition is the same for every engine. These reports are for operators: they are not signed, and no decision of a
//! node depends on them.

use std::fmt;

use quipu_crypto::id::Slot;
use quipu_ledger::codec;
use quipu_ledger::limits::MAX_NODES;
use serde::{Deserialize, Serialize};

/// The maximum number of nodes in a [`LinkTable`], and of peers in each entry. It allows for the outgoing nodes of a
/// membership change.
pub const MAX_LINKED_NODES: usize = 2 * MAX_NODES;

/// The engine with which a node elects leaders: the `engine` setting of its `node.toml`, or of the genesis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum OrderingEngine {
    /// Raft, the only engine of releases without the setting.
    Raft,
    /// Sequence Paxos with ballot leader election.
    Paxos,
    /// Byzantine fault-tolerant ordering. The genesis selects it for all nodes.
    Bft,
}

impl OrderingEngine {
    /// The name in `node.toml` or in the genesis.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Raft => "raft",
            Self::Paxos => "paxos",
            Self::Bft => "bft",
        }
    }
}

impl fmt::Display for OrderingEngine {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.name())
    }
}

/// The engine and the working links of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLinks {
    /// The node's slot.
    pub slot: Slot,
    /// The engine that the node runs.
    pub engine: OrderingEngine,
    reaches: Option<SlotList>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SlotList(#[serde(deserialize_with = "codec::at_most::<_, _, MAX_LINKED_NODES>")] Vec<Slot>);

impl NodeLinks {
    /// Describes a node that reaches `peers`. Only the first [`MAX_LINKED_NODES`] are kept.
    #[must_use]
    pub fn new(slot: Slot, engine: OrderingEngine, peers: impl IntoIterator<Item = Slot>) -> Self {
        let reaches = Some(SlotList(peers.into_iter().take(MAX_LINKED_NODES).collect()));
        Self { slot, engine, reaches }
    }

    /// Describes a node that does not report its links.
    #[must_use]
    pub const fn unreported(slot: Slot, engine: OrderingEngine) -> Self {
        let reaches = None;
        Self { slot, engine, reaches }
    }

    /// The peers that the node reaches, or `None` if they are unknown.
    #[must_use]
    pub fn peers(&self) -> Option<&[Slot]> {
        self.reaches.as_ref().map(|peers| peers.0.as_slice())
    }

    /// Whether the node reaches `peer`, or `None` if that is unknown.
    #[must_use]
    pub fn reaches(&self, peer: Slot) -> Option<bool> {
        self.peers().map(|peers| peers.contains(&peer))
    }
}

/// What a node knows about itself, the peers that it reaches, and the nodes that those reach. Nothing is known about a
/// node without an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkTable {
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_LINKED_NODES>")]
    nodes: Vec<NodeLinks>,
}

impl LinkTable {
    /// The entry of the node in `slot`.
    #[must_use]
    pub fn get(&self, slot: Slot) -> Option<&NodeLinks> {
        self.nodes.iter().find(|node| node.slot == slot)
    }

    /// All entries.
    #[must_use]
    pub fn nodes(&self) -> &[NodeLinks] {
        &self.nodes
    }

    /// Whether any node in the table reaches the node in `slot`.
    #[must_use]
    pub fn is_reached(&self, slot: Slot) -> bool {
        self.nodes.iter().any(|node| node.reaches(slot) == Some(true))
    }
}

/// Keeps the first entry of each slot, and at most [`MAX_LINKED_NODES`], so the most direct sources must come first.
impl<'a> FromIterator<&'a NodeLinks> for LinkTable {
    fn from_iter<I: IntoIterator<Item = &'a NodeLinks>>(entries: I) -> Self {
        let mut table = Self::default();
        for entry in entries {
            if table.nodes.len() < MAX_LINKED_NODES && table.get(entry.slot).is_none() {
                table.nodes.push(entry.clone());
            }
        }
        table
    }
}
