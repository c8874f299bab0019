//! The messages between engines. The block type `B` is a decoded block in the engine and bytes on the wire (see
//! `map_blocks`).
//!
//! Add enum variants only at the end, because postcard's discriminants are part of the wire format. A rejection is a
//! separate type from an acknowledgement, so that it can never advance the leader's match index. The host is
//! responsible for framing, length limits and signatures.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Incarnation, Slot, Term};
use serde::{Deserialize, Serialize};

use crate::block::Configuration;
#[doc(hidden)]
pub use crate::compat::in_message::*;
/// A message from one engine to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message<B> {
    /// Leader to follower: blocks to append, or a heartbeat if there are none.
    Append(Append<B>),
    /// Follower to leader: acknowledges an `Append` whose blocks are now durable.
    Accepted(AppendAck),
    /// Follower to leader: rejects an `Append`, with a hint of where to retry.
    Rejected(AppendRejection),
    /// Asks whether the receiver would grant a vote. Does not change the receiver's term or vote.
    PreVote(VoteRequest),
    /// The response to [`Message::PreVote`]. It is never signed.
    PreVoteAnswer(VoteResponse),
    /// A candidate's request for a vote.
    RequestVote(VoteRequest),
    /// The response to [`Message::RequestVote`]. The host signs a granted vote before sending it.
    VoteAnswer(VoteResponse),
    /// The startup handshake: asks which watermarks the receiver has recorded for the sender.
    Hello(Hello),
    /// The response to [`Message::Hello`].
    Welcome(Welcome),
    /// Leader to follower: campaign immediately, to complete a leadership transfer.
    TimeoutNow(TimeoutNow),
    /// Requests a block by hash, to repair a corrupt copy.
    Want(RepairRequest),
    /// The response to [`Message::Want`].
    Found(RepairResponse<B>),
}

impl<B> Message<B> {
    /// Converts each block in the message with `map`, for example to decode or encode it.
    ///
    /// # Errors
    /// Returns the first error from `map`.
    pub fn map_blocks<C, E>(self, mut map: impl FnMut(B) -> Result<C, E>) -> Result<Message<C>, E> {
        Ok(match self {
            Self::Append(append) => Message::Append(Append {
                term: append.term,
                previous: append.previous,
                blocks: append.blocks.into_iter().map(map).collect::<Result<_, E>>()?,
                commit: append.commit,
                read_token: append.read_token,
                sign_at: append.sign_at,
            }),
            Self::Accepted(ack) => Message::Accepted(ack),
            Self::Rejected(rejection) => Message::Rejected(rejection),
            Self::PreVote(request) => Message::PreVote(request),
            Self::PreVoteAnswer(response) => Message::PreVoteAnswer(response),
            Self::RequestVote(request) => Message::RequestVote(request),
            Self::VoteAnswer(response) => Message::VoteAnswer(response),
            Self::Hello(hello) => Message::Hello(hello),
            Self::Welcome(welcome) => Message::Welcome(welcome),
            Self::TimeoutNow(timeout_now) => Message::TimeoutNow(timeout_now),
            Self::Want(repair_request) => Message::Want(repair_request),
            Self::Found(repair_response) => Message::Found(RepairResponse {
                height: repair_response.height,
                hash: repair_response.hash,
                block: repair_response.block.map(&mut map).transpose()?,
            }),
        })
    }
}

/// Raft's `AppendEntries` request. Without blocks it is a heartbeat. Every field except `blocks` is small and bounded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append<B> {
    /// The leader's term.
    pub term: Term,
    /// The parent of the first of `blocks`, for the consistency check.
    pub previous: BlockId,
    /// Consecutive blocks in height order.
    pub blocks: Vec<B>,
    /// The last block that the leader knows to be committed.
    pub commit: BlockId,
    /// The number of the leader's latest heartbeat round in this term. The follower echoes it, which confirms
    /// linearizable reads.
    pub read_token: u64,
    /// The height of the block of the leader's term that voters should sign, or zero for none.
    pub sign_at: Height,
}

/// A node's latest execution result, sent in every [`AppendAck`]. The engine does not interpret it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecutionReport {
    /// The last executed height.
    pub height: Height,
    /// The hash of the execution commitment at that height.
    pub digest: Hash,
}

/// A successful response to an [`Append`]: the follower's log is durable and matches the leader's up to `upto`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendAck {
    /// The follower's term.
    pub term: Term,
    /// The last block of the acknowledged *message*, even if the follower's log is longer (CCF#6001).
    pub upto: BlockId,
    /// The follower's latest execution result.
    pub executed: ExecutionReport,
    /// The echo of [`Append::read_token`].
    pub read_token: u64,
}

/// A negative response to an [`Append`]. The consistency check failed, the leader's term is stale, the follower's disk
/// is full, or the follower is recovering and may not acknowledge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendRejection {
    /// The follower's term.
    pub term: Term,
    /// The height of `previous` in the rejected message.
    pub previous: Height,
    /// The term of the follower's block at that height, or of its last block if its log is shorter.
    pub conflict_term: Term,
    /// The first height of `conflict_term` in the follower's log.
    pub conflict_first: Height,
    /// The follower's last block. If the consistency check passed, the last block that the leader is known to have too.
    pub tip: BlockId,
    /// The echo of [`Append::read_token`], or zero if this response must not confirm reads.
    pub read_token: u64,
}

/// A request for a vote or a pre-vote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRequest {
    /// The term that the candidate wants to lead.
    pub term: Term,
    /// The number of this campaign since the candidate started. Voters echo it, so that stale responses can be ignored.
    pub round: u64,
    /// The candidate's last block.
    pub last: BlockId,
    /// The height of the membership block in effect at the candidate.
    pub membership: Height,
    /// Whether the leader requested this election ([`TimeoutNow`]). If so, leader stickiness does not apply.
    pub transfer: bool,
}

/// The response to a [`VoteRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteResponse {
    /// The voter's term or, for a granted pre-vote, the requested term.
    pub term: Term,
    /// The echo of [`VoteRequest::round`].
    pub round: u64,
    /// Whether the voter grants the vote.
    pub granted: bool,
    /// The candidate's last block, copied from the request.
    pub last: BlockId,
    /// The voter's signature, opaque to the engine. The engine leaves it empty, the sending host fills it in, and the
    /// receiving host verifies it.
    pub signature: VoteSignature,
}

/// The signatures on a vote, in the host's encoding. At most [`VoteSignature::MAX_BYTES`] long.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteSignature(pub Vec<u8>);

impl VoteSignature {
    /// The maximum encoded size. It fits two entries, each with a slot, an outgoing flag and an Ed25519 signature.
    pub const MAX_BYTES: usize = 256;
}

/// The startup handshake request. With `claimed` set, it announces the sender's start number instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The identifier of the sender's data directory.
    pub incarnation: Incarnation,
    /// A random number chosen at startup, which distinguishes this process from others of the same node.
    pub nonce: u64,
    /// The start number, which is higher than any that earlier starts recorded in the data directory.
    pub start: u64,
    /// Whether the start number is durable and the sender is active. If so, the receiver records it and does not reply.
    pub claimed: bool,
    /// The sender's term.
    pub term: Term,
    /// The sender's last block.
    pub tip: BlockId,
}

/// The response to a [`Hello`]: the responder's own state, and the watermark that it has recorded for the starting
/// node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The echo of [`Hello::nonce`], so that a response to an earlier process can be ignored.
    pub nonce: u64,
    /// The responder's term.
    pub term: Term,
    /// The responder's last block.
    pub tip: BlockId,
    /// Whether the responder is active. If it is still starting or recovering, its own log may be incomplete.
    pub takes_part: bool,
    /// The watermark that the responder has recorded for the starting node.
    pub remembered: Watermark,
    /// The height and configuration of the responder's current membership. The voters that the starting node knows may
    /// have been removed since.
    pub membership: (Height, Configuration),
}

/// The highest start number, vote and acknowledgement that a node is known to have sent. A node whose disk does not
/// cover its watermark has lost writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watermark {
    /// The last start number that the node recorded.
    pub start: u64,
    /// The highest term in which the node voted, campaigned or acknowledged a block.
    pub vote: Term,
    /// The last block that the node acknowledged as durable.
    pub accepted: BlockId,
    /// The latest term in which the node acknowledged that block or a descendant. A log with a block of a later term
    /// may have truncated it legitimately.
    pub accepted_in: Term,
}

/// The leader's request that a follower campaign immediately, to complete a leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeoutNow {
    /// The leader's term. A receiver in any other term ignores the message.
    pub term: Term,
    /// The follower that should campaign.
    pub target: Slot,
}

/// A request for a block whose local copy is corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairRequest {
    /// The height of the block.
    pub height: Height,
    /// The hash of the block, which lets the requester verify a copy from any peer.
    pub hash: Hash,
}

/// The response to a [`RepairRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairResponse<B> {
    /// The requested height.
    pub height: Height,
    /// The requested hash.
    pub hash: Hash,
    /// The block, or `None` if the responder does not have it.
    pub block: Option<B>,
}
