//! Signed election votes, and the signature entries that votes and certificates share.
//!
//! A list of entries is sorted by (slot, outgoing) and has no duplicates. During joint consensus, an entry counts in
//! each voter set that lists its key. Pre-votes are never signed.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{BlockId, NetworkId, Slot, Term};
use quipu_crypto::signature::Signature;
use serde::{Deserialize, Serialize};

use crate::encoding::codec;

/// The consensus engine that a signed statement belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EngineId {
    /// Raft. The `view` of a statement is its term.
    Raft,
}

/// A vote: the voter accepts the candidate as leader of the term, starting from exactly the block `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteStatement {
    /// The network that the vote is for.
    pub network: NetworkId,
    /// The consensus engine that holds the election.
    pub engine: EngineId,
    /// The term of the election.
    pub term: Term,
    /// The node that requested the vote.
    pub candidate: Slot,
    /// The node that casts the vote.
    pub voter: Slot,
    /// The candidate's last block, which must be the parent of its opening block.
    pub last: BlockId,
}

impl VoteStatement {
    /// The hash that the voter signs.
    #[must_use]
    pub fn hash(&self) -> Hash {
        Hash::of(Context::Vote, &[&codec::encode(self)])
    }
}

/// One node's signature in an opening block or a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignatureEntry {
    /// The signer's slot.
    pub slot: Slot,
    /// Whether the signer used its key from the outgoing voter set. Set only during joint consensus, and only if the
    /// incoming voter set does not list that key for the slot.
    pub outgoing: bool,
    /// The signature over the vote or commit statement.
    pub signature: Signature,
}
