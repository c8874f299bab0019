//! Voter sets: the slots, keys and names of a membership's voters, which suffice to verify a quorum of signatures.
//!
//! A membership block commits to its voter set in a separate Merkle leaf, so proofs can include the voters without the
//! whole membership. Members and access rights make a membership large, and change more often than voters.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::Slot;
use quipu_crypto::key::PublicKey;
use quipu_crypto::merkle;
use serde::{Deserialize, Serialize};

use crate::chain::block::Block;
use crate::chain::membership::{Membership, MembershipRecord, Node};
use crate::chain::vote::SignatureEntry;
use crate::encoding::codec;
use crate::encoding::limits::MAX_NODES;

/// The voters of a membership. Both lists are sorted by slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterSet {
    /// The current voters, or the incoming ones during joint consensus.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_NODES>")]
    pub voters: Vec<Voter>,
    /// The previous voters during joint consensus. Empty otherwise.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_NODES>")]
    pub outgoing: Vec<Voter>,
}

/// A voting node's identity and signing key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voter {
    /// The node's permanent number.
    pub slot: Slot,
    /// The node's human-readable name.
    pub name: String,
    /// The name of the organisation that runs the node.
    pub organisation: String,
    /// The public key that verifies the node's signatures.
    pub key: PublicKey,
}

impl Voter {
    pub(crate) fn from_node(node: &Node) -> Self {
        Self { slot: node.slot, name: node.name.clone(), organisation: node.organisation.clone(), key: node.key }
    }
}

impl VoterSet {
    /// Looks up the voter that `entry` claims as its signer. Does not verify the signature.
    #[must_use]
    pub fn signer(&self, entry: &SignatureEntry) -> Option<&Voter> {
        let set = if entry.outgoing { &self.outgoing } else { &self.voters };
        set.iter().find(|voter| voter.slot == entry.slot)
    }

    /// The incoming and outgoing voters with this slot. During a key rotation they have different keys.
    pub fn in_slot(&self, slot: Slot) -> impl Iterator<Item = &Voter> {
        let voters = self.voters.iter().chain(&self.outgoing);
        voters.filter(move |voter| voter.slot == slot)
    }

    /// The Merkle root of a membership record with this voter set. `record` is the leaf hash of the whole record.
    #[must_use]
    pub fn root_with(&self, record: Hash) -> Hash {
        merkle::root(&[merkle::leaf(Context::VotersLeaf, &codec::encode(self)), record])
    }
}

impl Membership {
    /// Extracts the voter set.
    #[must_use]
    pub fn electorate(&self) -> VoterSet {
        VoterSet {
            voters: self.voters().map(Voter::from_node).collect(),
            outgoing: self.outgoing.iter().map(Voter::from_node).collect(),
        }
    }
}

impl Block {
    /// The voter set of a membership block. Empty for other kinds of block.
    #[must_use]
    pub fn electorate(&self) -> VoterSet {
        self.membership().map(Membership::electorate).unwrap_or_default()
    }
}

impl MembershipRecord {
    /// The record's Merkle leaf, which is the sibling of its voter set's leaf.
    #[must_use]
    pub fn leaf(&self) -> Hash {
        merkle::leaf(Context::MembershipLeaf, &codec::encode(self))
    }
}
