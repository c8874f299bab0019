//! The errors that a node returns to clients. Those that programs act on have a stable code as well as a message.
//!
//! Invariant: enum variants are only appended, because their index is their encoding.

use quipu_crypto::id::{Height, NetworkId, TimeMs};
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Detail;
use serde::{Deserialize, Serialize};

/// Why a node did not admit a transaction. Each variant has a stable [code](Self::code).
///
/// Only `Busy` is worth retrying unchanged right away.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    /// The transaction is longer than `quipu_ledger::limits::MAX_TRANSACTION_BYTES`.
    #[error("the transaction has {length} bytes, at most {cap} are allowed")]
    TooLarge {
        /// The transaction's length, in bytes.
        length: u64,
        /// The maximum length, in bytes.
        cap: u64,
    },
    /// The bytes cannot be decoded as a signed transaction.
    #[error("not a transaction: {0}")]
    Malformed(String),
    /// The transaction was signed for another network.
    #[error("the transaction is for network {given}, but this is network {here}")]
    WrongNetwork {
        /// The network id in the transaction.
        given: NetworkId,
        /// The id of the node's network.
        here: NetworkId,
    },
    /// The last block's time, or the node's clock, has reached the transaction's expiry.
    #[error("the transaction expired at {expires_at} ms; the current time is {now} ms")]
    Expired {
        /// The transaction's expiry.
        expires_at: TimeMs,
        /// The time that the node compared it with.
        now: TimeMs,
    },
    /// The transaction's expiry is further in the future than the network allows.
    #[error("the transaction expires at {expires_at} ms, but the latest expiry allowed now is {latest} ms")]
    ExpiryTooFar {
        /// The transaction's expiry.
        expires_at: TimeMs,
        /// The latest expiry that is currently allowed.
        latest: TimeMs,
    },
    /// The sender is not in the membership.
    #[error("the sender is not a member of this network")]
    UnknownMember,
    /// The sender may not write to a namespace, or the namespace does not exist.
    #[error("operation {operation}: the sender may not write in namespace '{namespace}', or it does not exist")]
    NotPermitted {
        /// The index of the operation, from 0.
        operation: u32,
        /// The namespace of that operation.
        namespace: Namespace,
    },
    /// The signature does not verify with the sender's key.
    #[error("the signature does not match the sender's key")]
    BadSignature,
    /// The node is overloaded and did not accept the transaction. Retry later.
    #[error("the node is busy, try again in {retry_after_ms} ms")]
    Busy {
        /// How long to wait before retrying, in milliseconds.
        retry_after_ms: u64,
    },
}

impl Rejection {
    /// The stable code of this error, as the CLI and the HTTP API report it.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::TooLarge { .. } => "too_large",
            Self::Malformed(_) => "malformed",
            Self::WrongNetwork { .. } => "wrong_network",
            Self::Expired { .. } => "expired",
            Self::ExpiryTooFar { .. } => "expiry_too_far",
            Self::UnknownMember => "unknown_member",
            Self::NotPermitted { .. } => "not_permitted",
            Self::BadSignature => "bad_signature",
            Self::Busy { .. } => "busy",
        }
    }
}

/// Why a membership change did not begin. Each variant has a stable [code](Self::code).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ChangeRejection {
    /// Only the leader can start a change.
    #[error("this node is not the leader")]
    NotLeader,
    /// The leader was just elected, or is waiting for earlier blocks or the previous change to commit. Retry shortly.
    #[error("the leader is not ready for a change of membership; try again in a moment")]
    NotYet,
    /// Another change is in progress. Only one can run at a time.
    #[error("the membership change that began in block {begun} is still in progress; wait until it has finished")]
    UnderWay {
        /// The height of the block in which the other change began.
        begun: Height,
    },
    /// The request is malformed or violates a rule of the ledger.
    #[error("{0}")]
    Invalid(String),
    /// A node that would become a voter has not been caught up for long enough.
    #[error("node '{node}' has not kept up with the chain: add it as a learner, let it catch up, then promote it")]
    Behind {
        /// The name of the lagging node.
        node: String,
    },
    /// The voters that are reachable now would not form a quorum.
    #[error("need {need} of {voters} voters, but only {answering} responded; unreachable: {}", silent.join(", "))]
    NoQuorum {
        /// The number of voters in the current or the requested membership, whichever lacks a quorum.
        voters: u32,
        /// The quorum size: a majority of `voters`, or two thirds on a BFT chain.
        need: u32,
        /// The number of those voters that are responding to the leader.
        answering: u32,
        /// The names of the voters that are not responding.
        silent: Vec<String>,
    },
}

impl ChangeRejection {
    /// The stable code of this error, as the CLI prints it.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NotLeader => "not_leader",
            Self::NotYet => "not_yet",
            Self::UnderWay { .. } => "change_under_way",
            Self::Invalid(_) => "invalid_change",
            Self::Behind { .. } => "behind",
            Self::NoQuorum { .. } => "no_quorum",
        }
    }
}

/// Why a node could not serve a request. Another node, or a later attempt, can often serve it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Unavailable {
    /// No leader confirmed a linearizable read in time, or this node did not catch up with the confirmed height.
    #[error("the read was not confirmed in time: there is no leader, or this node is behind")]
    NoLeader,
    /// The node is shutting down.
    #[error("the node is stopping")]
    Stopping,
    /// The node has too many pending requests.
    #[error("this node has too many pending requests")]
    Busy,
    /// The node's store could not be read.
    #[error("the node could not read its store: {0}")]
    Store(String),
    /// The request is invalid or exceeds a limit.
    #[error("the request is not valid: {0}")]
    Invalid(String),
    /// The node accepts no blocks until disk space is freed. The request had no effect.
    #[error("disk full on {node}: it accepts no transactions until space is freed")]
    DiskFull {
        /// The name of the node.
        node: String,
    },
    /// Only the leader can serve this request. Try another node.
    #[error("this node is not the leader")]
    NotLeader,
    /// The node was removed from the network, or has not yet learned that it was added, so its data is stale.
    #[error("this node is not a member of the network, according to its copy of the chain")]
    NotAMember,
    /// Only the administrator of the node's organisation may send this request, and the client has another key.
    #[error("only the administrator of organisation '{organisation}', which runs {node}, may send this request")]
    NotAdministrator {
        /// The name of the node.
        node: String,
        /// The organisation that runs the node.
        organisation: String,
    },
    /// Only an organisation's administrator may send this request.
    #[error("only the administrator of an organisation may send this request")]
    NotAllowed,
    /// The node has pruned that part of the chain or has not fetched it yet. Another node may have it.
    #[error("this node does not have the chain before block {from}")]
    NotKnownHere {
        /// The node has every block from this height on.
        from: Height,
    },
    /// Only nodes of the network may send this request.
    #[error("only nodes of the network may send this request")]
    NotANode,
}

/// How the text of [`Unavailable::Invalid`] begins if a shard does not serve a key's bucket.
const WRONG_SHARD: &str = "wrong_shard: ";

impl Unavailable {
    /// The response of a shard to the read of a key whose bucket it does not serve.
    #[must_use]
    pub fn wrong_shard() -> Self {
        Self::Invalid(format!("{WRONG_SHARD}{}", Detail::WrongShard))
    }

    /// Whether this is [`Self::wrong_shard`].
    #[must_use]
    pub fn is_wrong_shard(&self) -> bool {
        matches!(self, Self::Invalid(text) if text.starts_with(WRONG_SHARD))
    }
}
