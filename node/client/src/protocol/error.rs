//! Keeps why a client does not get what it asked for: each reason with its sentence, and a stable code where programs
//! act on it. Invariant: enums grow only at the end.

use quipu_crypto::id::{Height, NetworkId, TimeMs};
use quipu_ledger::operation::Namespace;
use serde::{Deserialize, Serialize};

/// Why a transaction was refused at the door. Each has a stable code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    /// Longer than `ledger::limits::MAX_TRANSACTION_BYTES`.
    #[error("the transaction has {length} bytes, at most {cap} are allowed")]
    TooLarge {
        /// Length given.
        length: u64,
        /// Longest allowed.
        cap: u64,
    },
    /// Not a transaction.
    #[error("not a transaction: {0}")]
    Malformed(String),
    /// For another network.
    #[error("the transaction is for network {given}, this is {here}")]
    WrongNetwork {
        /// In the transaction.
        given: NetworkId,
        /// This one.
        here: NetworkId,
    },
    /// The last block's time, or the node's clock, has reached its expiry.
    #[error("the transaction expired at {expires_at} ms, it is {now} ms")]
    Expired {
        /// In the transaction.
        expires_at: TimeMs,
        /// Now.
        now: TimeMs,
    },
    /// Expires later than the network allows.
    #[error("the transaction expires at {expires_at} ms, at most {latest} ms is allowed now")]
    ExpiryTooFar {
        /// In the transaction.
        expires_at: TimeMs,
        /// Latest allowed.
        latest: TimeMs,
    },
    /// The sender is not in the membership.
    #[error("the sender is not a member of this network")]
    UnknownMember,
    /// The sender may not write there.
    #[error("operation {operation}: the sender may not write in namespace '{namespace}', or there is none")]
    NotPermitted {
        /// Index of the operation.
        operation: u32,
        /// Where.
        namespace: Namespace,
    },
    /// The signature is not the sender's.
    #[error("the signature is not the sender's")]
    BadSignature,
    /// Too much is waiting; nothing was done.
    #[error("the node is busy, try again in {retry_after_ms} ms")]
    Busy {
        /// When to try again, ms.
        retry_after_ms: u64,
    },
}

impl Rejection {
    /// Stable code, as the command line prints it.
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

/// Why a change of membership did not begin. Each has a stable code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ChangeRefusal {
    /// Only the leader begins one.
    #[error("this node does not lead")]
    NotLeader,
    /// The leader has just begun to lead, or waits for the last change to be committed.
    #[error("the leader is not ready for a change of membership; try again in a moment")]
    NotYet,
    /// One change at a time.
    #[error("the change that began in block {begun} has not ended; wait for it")]
    UnderWay {
        /// Where it began.
        begun: Height,
    },
    /// The request breaks a rule of the ledger.
    #[error("{0}")]
    Invalid(String),
    /// Who is to vote must have kept up with the chain for a while.
    #[error("node '{node}' has not kept up with the chain: add it as a learner, let it catch up, then promote it")]
    Behind {
        /// Its name.
        node: String,
    },
    /// Those who answer now could not decide any more.
    #[error("of {voters} voters {need} must answer, and {answering} do; silent: {}", silent.join(", "))]
    NoQuorum {
        /// Of the membership now, or of the one asked for.
        voters: u32,
        /// A majority of them.
        need: u32,
        /// How many the leader hears.
        answering: u32,
        /// The names of the others.
        silent: Vec<String>,
    },
}

impl ChangeRefusal {
    /// Stable code, as the command line prints it.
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

/// Why a call could not be answered now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Unavailable {
    /// No leader could confirm the read in time, or this node did not catch up with what the leader confirmed.
    #[error("the read was not confirmed in time: there is no leader, or this node is behind")]
    NoLeader,
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopping,
    /// Too many calls wait.
    #[error("too many calls wait at this node")]
    Busy,
    /// The node's store could not be read.
    #[error("the node could not read its store: {0}")]
    Store(String),
    /// The call is out of bounds.
    #[error("the call is not valid: {0}")]
    Invalid(String),
    /// The node takes no blocks until its disk has room; nothing was done.
    #[error("disk full on {node}: it takes no transactions until there is room")]
    DiskFull {
        /// Its name.
        node: String,
    },
    /// Only the leader can do this; ask another node.
    #[error("this node does not lead")]
    NotLeader,
    /// The node was removed from the network, or has yet to learn that it was added: what it has is old.
    #[error("this node is no member of the network, as far as its copy of the chain reaches")]
    NotAMember,
    /// Only one key may ask this of the node, and the caller has shown another.
    #[error("only the administrator of organisation '{organisation}', which runs {node}, may ask this of it")]
    NotAdministrator {
        /// The node's name.
        node: String,
        /// Who runs it.
        organisation: String,
    },
    /// The caller may not ask for this.
    #[error("only the administrator of an organisation may ask for this")]
    NotAllowed,
    /// The node did not see that part of the chain, or has pruned it: others may know more.
    #[error("this node does not know what happened before block {from}")]
    NotKnownHere {
        /// From here on it knows everything.
        from: Height,
    },
    /// Only nodes of the network may ask for this.
    #[error("only nodes of the network may ask for this")]
    NotANode,
}
