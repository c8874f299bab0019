//! The messages between BFT engines. See `docs/bft-protocol.md` for the protocol.
//!
//! Add enum variants only at the end, because postcard's discriminants are part of the wire format. Signatures are
//! opaque to the engine. The receiving host verifies them, under the membership in force at the signed block.

use quipu_crypto::id::{BlockId, Height, Incarnation, Slot, Term};
use quipu_crypto::signature::Signature;
use serde::{Deserialize, Serialize};

use crate::message::{ExecutionReport, VoteSignature};

/// The most blocks in a [`Branch`].
pub const MAX_BRANCH_BLOCKS: usize = 256;
/// The most certificates in a [`Branch`].
pub const MAX_BRANCH_CERTIFICATES: usize = 2;

/// A message from one BFT engine to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum BftMessage<B> {
    /// All to all: the heartbeat. A node ignores a session's other messages until it has one.
    Status(Status),
    /// Voter to candidate.
    Vote(Vote),
    /// Leader to all: one block. An opening block comes with the certificate of its parent.
    Propose(Branch<B>),
    /// Leader to a peer that has not reported its last block: the id of that block. It follows the proposals on their
    /// stream, so a peer that lacks the block knows that it is lost, and not merely slow.
    Proposed(BlockId),
    /// Voter to leader.
    Signed(Signed),
    /// Leader to all: a new certificate.
    Certified(QuorumCertificate),
    /// Any to any: a request for [`Self::Blocks`].
    Fetch(Fetch),
    /// The next blocks, the sender's newest commit certificate, and the certificate of its lock.
    Blocks(Branch<B>),
    /// Any to voter: asks for its lock, in the read round with this number.
    ReadRequest(u64),
    /// The number of the round, and the voter's lock.
    ReadResponse(u64, BlockId),
}

impl<B> BftMessage<B> {
    /// Converts the branch in the message with `map`, for example to validate or encode it.
    ///
    /// # Errors
    /// Returns the error from `map`.
    pub fn map_branch<C, E>(self, map: impl FnOnce(Branch<B>) -> Result<Branch<C>, E>) -> Result<BftMessage<C>, E> {
        Ok(match self {
            Self::Status(status) => BftMessage::Status(status),
            Self::Vote(vote) => BftMessage::Vote(vote),
            Self::Propose(branch) => BftMessage::Propose(map(branch)?),
            Self::Proposed(block) => BftMessage::Proposed(block),
            Self::Signed(signed) => BftMessage::Signed(signed),
            Self::Certified(certificate) => BftMessage::Certified(certificate),
            Self::Fetch(fetch) => BftMessage::Fetch(fetch),
            Self::Blocks(branch) => BftMessage::Blocks(map(branch)?),
            Self::ReadRequest(round) => BftMessage::ReadRequest(round),
            Self::ReadResponse(round, lock) => BftMessage::ReadResponse(round, lock),
        })
    }
}

/// What a node claims about itself. Nothing proves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The identifier of its data directory.
    pub incarnation: Incarnation,
    /// The term that it is in.
    pub term: Term,
    /// The term that it wants to be in, which is `term` or a later one.
    pub wanted: Term,
    /// Why it wants a later term, if it does.
    pub complaint: Option<Complaint>,
    /// Its last block.
    pub tip: BlockId,
    /// The height of its newest commit certificate.
    pub commit: Height,
    /// The block on which it is locked.
    pub lock: BlockId,
    /// Its latest execution result.
    pub executed: ExecutionReport,
}

/// Why a node wants to end a term. The numbers are those of `docs/bft-protocol.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Complaint {
    /// T1: the term has no leader, or the leader has given up, was removed or was caught lying.
    NoLeader,
    /// T2: the node itself cannot lead or sign in this term, or was asked to transfer leadership.
    StepDown,
    /// T3: the leader or candidate is silent.
    Silence,
    /// T4: blocks do not commit.
    Stall,
    /// T5: the node's work waits, or another node wants a later term.
    Rotation,
}

impl Complaint {
    /// The name in logs and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoLeader => "no_leader",
            Self::StepDown => "step_down",
            Self::Silence => "silence",
            Self::Stall => "stall",
            Self::Rotation => "rotation",
        }
    }
}

/// A signed vote for the recipient to open a term.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// The term to open.
    pub term: Term,
    /// The voter's lock, which must be the parent of the opening block.
    pub last: BlockId,
    /// The voter's signature.
    pub signature: VoteSignature,
}

/// One of the two rounds of signatures that a block needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// The voter has stored the block, and prepares no conflicting one in this term.
    Prepare,
    /// The voter has seen a prepare certificate for the block, and is locked on it.
    Commit,
}

/// A signature by one key of a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterSignature {
    /// The voter.
    pub slot: Slot,
    /// Whether the key is the one that a key rotation replaces.
    pub outgoing: bool,
    /// The signature over the block's statement for the phase.
    pub signature: Signature,
}

/// A voter's signatures of a block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signed {
    /// The phase that is signed.
    pub phase: Phase,
    /// The signed block.
    pub block: BlockId,
    /// One for each key that the membership at the block lists for the voter, the incoming key first.
    pub signatures: Vec<VoterSignature>,
    /// The voter's latest execution result.
    pub executed: ExecutionReport,
}

/// A quorum's signatures of a block, in one phase.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumCertificate {
    /// The phase that is signed.
    pub phase: Phase,
    /// The certified block.
    pub block: BlockId,
    /// In slot order. A lock on block 0 or on a recovery block has none, and is never sent.
    pub signatures: Vec<VoterSignature>,
}

/// A request for blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    /// The response continues after this block, if the responder has it.
    pub after: BlockId,
    /// Otherwise it continues after this height, which the requester has committed or knows that they share.
    pub commit: Height,
    /// Whether to send the blocks above the responder's lock too.
    pub to_tip: bool,
}

/// Consecutive blocks, with certificates for them or for their ancestors. The receiving host leaves out the blocks and
/// certificates that it cannot verify because it lacks an earlier block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Branch<B> {
    /// In height order; at most [`MAX_BRANCH_BLOCKS`].
    pub blocks: Vec<B>,
    /// At most [`MAX_BRANCH_CERTIFICATES`].
    pub certificates: Vec<QuorumCertificate>,
}
