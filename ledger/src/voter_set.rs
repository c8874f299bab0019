//! Keeps who votes by a membership: slots, keys and names, which is all that it takes to count signatures.
//!
//! Invariant: a membership block commits to its voters apart from its record, so they can be shown without it: members
//! and rights make that long, and change more often. Leaves the counting to `rules::quorum`.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::Slot;
use quipu_crypto::key::PublicKey;
use quipu_crypto::merkle;
use serde::{Deserialize, Serialize};

use crate::block::Block;
use crate::codec;
use crate::limits::MAX_NODES;
use crate::membership::{Membership, MembershipRecord, Node};
use crate::vote::SignatureEntry;

/// The voters of a membership, each set in order of slots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Electorate {
    /// The voters among its nodes.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_NODES>")]
    pub voters: Vec<Voter>,
    /// While joint: the former ones. Empty otherwise.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_NODES>")]
    pub outgoing: Vec<Voter>,
}

/// A node that votes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voter {
    /// Its number.
    pub slot: Slot,
    /// What it is called in texts.
    pub name: String,
    /// The organisation that runs it.
    pub organisation: String,
    /// What it signs with.
    pub key: PublicKey,
}

impl Voter {
    pub(crate) fn of(node: &Node) -> Self {
        Self {
            slot: node.slot,
            name: node.name.clone(),
            organisation: node.organisation.clone(),
            key: node.key,
        }
    }
}

impl Electorate {
    /// Whose signature an entry says that it is.
    #[must_use]
    pub fn signer(&self, entry: &SignatureEntry) -> Option<&Voter> {
        let set = if entry.outgoing { &self.outgoing } else { &self.voters };
        set.iter().find(|voter| voter.slot == entry.slot)
    }

    /// What the node in this slot signs with: two keys while one takes the place of the other.
    pub fn in_slot(&self, slot: Slot) -> impl Iterator<Item = &Voter> {
        let voters = self.voters.iter().chain(&self.outgoing);
        voters.filter(move |voter| voter.slot == slot)
    }

    /// The root of a membership record with these voters, of which `record` is the leaf.
    #[must_use]
    pub fn root_with(&self, record: Hash) -> Hash {
        merkle::root(&[merkle::leaf(Context::VotersLeaf, &codec::encode(self)), record])
    }
}

impl Membership {
    /// Who votes by it.
    #[must_use]
    pub fn electorate(&self) -> Electorate {
        Electorate {
            voters: self.voters().map(Voter::of).collect(),
            outgoing: self.outgoing.iter().map(Voter::of).collect(),
        }
    }
}

impl Block {
    /// Who votes by it; nobody where it is no membership block.
    #[must_use]
    pub fn electorate(&self) -> Electorate {
        self.membership().map(Membership::electorate).unwrap_or_default()
    }
}

impl MembershipRecord {
    /// Its leaf, beside that of its voters.
    #[must_use]
    pub fn leaf(&self) -> Hash {
        merkle::leaf(Context::MembershipLeaf, &codec::encode(self))
    }
}
