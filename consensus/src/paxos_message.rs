//! The messages that only Paxos engines exchange. They also use every [`crate::message::Message`], for signed votes,
//! replication and recovery.
//!
//! Add enum variants only at the end, because postcard's discriminants are part of the wire format.

use quipu_crypto::id::{BlockId, Height, Slot, Term};
use serde::{Deserialize, Serialize};

use crate::message::{VoteRequest, Welcome};

/// A message from one Paxos engine to another. A *ballot* is a term.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PaxosMessage<B> {
    /// Ballot leader election: tests the link to the receiver, and asks for its state.
    HeartbeatRequest {
        /// The number of this round of heartbeats since the sender started.
        round: u64,
    },
    /// The response to [`PaxosMessage::HeartbeatRequest`].
    HeartbeatReply(HeartbeatReply),
    /// Asks for a promise for the ballot `term`, and for a signed vote if the candidate's log is good enough.
    /// `transfer` is set if the candidate takes over from a live leader that reaches fewer nodes.
    Prepare(VoteRequest),
    /// The positive response to [`PaxosMessage::Prepare`]. A refusal is a refused vote.
    Promise(Promise),
    /// Asks for the next piece of a chain that the receiver has reported.
    SuffixRequest(SuffixRequest),
    /// The response to [`PaxosMessage::SuffixRequest`]. It is the only message here that carries blocks.
    Suffix(Suffix<B>),
    /// The startup handshake of a node that reaches too few voters. It sends this to its peers, which pass it on.
    RelayedHello {
        /// The starting node.
        origin: Slot,
        /// The nonce in that node's `Hello`.
        nonce: u64,
    },
    /// The response to [`PaxosMessage::RelayedHello`], which returns by the same path.
    RelayedWelcome {
        /// The starting node.
        origin: Slot,
        /// The voter that responds.
        responder: Slot,
        /// What that voter would have sent directly.
        welcome: Welcome,
    },
}

impl<B> PaxosMessage<B> {
    /// Converts a [`Suffix`] with `map`, for example to validate or encode its blocks, and leaves other messages as
    /// they are.
    ///
    /// # Errors
    /// Returns the error from `map`.
    pub fn map_suffix<C, E>(self, map: impl FnOnce(Suffix<B>) -> Result<Suffix<C>, E>) -> Result<PaxosMessage<C>, E> {
        Ok(match self {
            Self::HeartbeatRequest { round } => PaxosMessage::HeartbeatRequest { round },
            Self::HeartbeatReply(reply) => PaxosMessage::HeartbeatReply(reply),
            Self::Prepare(request) => PaxosMessage::Prepare(request),
            Self::Promise(promise) => PaxosMessage::Promise(promise),
            Self::SuffixRequest(request) => PaxosMessage::SuffixRequest(request),
            Self::Suffix(suffix) => PaxosMessage::Suffix(map(suffix)?),
            Self::RelayedHello { origin, nonce } => PaxosMessage::RelayedHello { origin, nonce },
            Self::RelayedWelcome { origin, responder, welcome } => {
                PaxosMessage::RelayedWelcome { origin, responder, welcome }
            }
        })
    }
}

/// A node's state, as far as its peers need it to choose a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct HeartbeatReply {
    /// The round of the request.
    pub round: u64,
    /// The sender's term.
    pub term: Term,
    /// The last block that the sender knows to be committed.
    pub commit: BlockId,
    /// The height of the membership block in effect at the sender.
    pub membership: Height,
    /// The leader that the sender has heard recently, which may be the sender itself.
    pub leader: Option<Slot>,
    /// How many nodes that leader reaches. `None` if that is unknown, or if it serves a node that runs Raft.
    pub leader_reach: Option<u32>,
    /// How many nodes the sender reaches, including itself.
    pub reach: u32,
    /// Whether the sender is neither waiting nor recovering.
    pub is_active: bool,
    /// Whether the sender would make a promise to the requester, and has no ballot of its own that should finish first.
    pub would_promise: bool,
    /// Whether the sender is waiting to take over from the leader.
    pub plans_takeover: bool,
    /// Whether the sender's link to the requester is still transmitting a backlog.
    pub is_link_busy: bool,
}

/// A voter's durable promise to accept no blocks from a lower ballot, and to support no other candidate in this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promise {
    /// The ballot of the `Prepare`.
    pub ballot: Term,
    /// The accepted round, by which the candidate ranks the chains. It is the term of `tip`.
    pub accepted_round: Term,
    /// The voter's last block.
    pub tip: BlockId,
}

/// A request for the blocks above the height `after`, in the chain that ends with `target`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuffixRequest {
    /// The last block that the requester wants.
    pub target: BlockId,
    /// The last block of that chain that the requester has.
    pub after: BlockId,
}

/// One piece of the chain that ends with `target`.
///
/// The host may pass a piece to the engine in several parts, in order, as local execution catches up. It then changes
/// only `previous` and `blocks`. A part may have no blocks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suffix<B> {
    /// The target of the request.
    pub target: BlockId,
    /// The height of the last block of the whole piece. `None` if the sender cannot supply the blocks, for example
    /// because it has pruned them.
    pub end: Option<Height>,
    /// The parent of the first of `blocks`.
    pub previous: BlockId,
    /// Consecutive blocks in height order.
    pub blocks: Vec<B>,
    /// The last block that the sender knows to be committed.
    pub commit: BlockId,
}
