//! The inputs of an engine. Time and randomness are passed separately, as arguments of `Engine::step`.
//!
//! Invariant: the host reports write completions (`Persisted`) in the order of the writes.
//!
//! Rule numbers such as D-8 refer to `docs/consensus.md`.

use std::collections::BTreeSet;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot};

use crate::bft_message::BftMessage;
use crate::message::{ExecutionReport, Message};
use crate::paxos_message::PaxosMessage;

/// A time on a monotonic clock, in milliseconds from an arbitrary origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tick(pub u64);

impl Tick {
    /// The time `ms` milliseconds later. Saturates on overflow.
    #[must_use]
    pub const fn plus(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// The milliseconds since `earlier`, or zero if `earlier` is later than `self`.
    #[must_use]
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// The number of one connection to a peer. Later connections have higher numbers, and messages from older ones are
/// dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionId(pub u64);

/// The sequence number of a log write. The engine numbers its writes consecutively.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PersistSeq(pub u64);

/// Identifies a request to the host to load blocks that are no longer in the engine's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FetchId(pub u64);

/// Identifies a linearizable read that waits for its read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadTicket(pub u64);

/// A source of randomness: a seeded generator in the simulator, and the system's in a real node.
pub trait Entropy {
    /// A uniformly random number in `0..bound`, or 0 if `bound` is 0.
    fn below(&mut self, bound: u64) -> u64;
}

/// An event that the host passes to the engine.
#[derive(Clone, Debug)]
pub enum Input<B> {
    /// Time has passed. The host must send this at least ten times per election timeout.
    Tick,
    /// A new session with a peer has been established.
    PeerUp {
        /// The connected peer.
        peer: Slot,
        /// The new session. Its number must be higher than that of every earlier session with this peer.
        session: SessionId,
    },
    /// A session with a peer has ended.
    PeerDown {
        /// The disconnected peer.
        peer: Slot,
        /// The session that ended.
        session: SessionId,
    },
    /// A message from a peer. The host must already have verified its block signatures, vote signatures and execution
    /// commitments.
    Receive {
        /// The sender, as authenticated by the connection's key.
        from: Slot,
        /// The session on which the message arrived.
        session: SessionId,
        /// The verified message.
        message: Message<B>,
    },
    /// A new block that the host built for [`crate::engine::Engine::proposal`], with no other input in between. The
    /// first block of a term must be the opening block. The engine halts if the block does not match the proposal, or
    /// is a membership block that is not allowed there.
    Propose {
        /// The block to append and replicate.
        block: B,
        /// The peers whose clients wait for this block. They are notified as soon as it commits. Other peers learn of
        /// the commit with the next blocks or on the next tick, because a separate message costs as much as a small
        /// block. For the BFT engine, an empty set stands for all peers.
        awaited_by: BTreeSet<Slot>,
    },
    /// All writes up to `seq` are complete, and durable if they asked for a sync.
    Persisted {
        /// The last completed write.
        seq: PersistSeq,
    },
    /// A write failed. The engine halts (rule P9).
    PersistFailed {
        /// The write that failed.
        seq: PersistSeq,
    },
    /// The response to `Output::Fetch`.
    Loaded {
        /// The request that this responds to.
        fetch: FetchId,
        /// The parent of the first block.
        previous: BlockId,
        /// Consecutive blocks in height order. Empty if the store does not have them.
        blocks: Vec<B>,
    },
    /// This node has executed more blocks.
    Executed {
        /// The executed height and the digest of its result, to be reported to the leader.
        report: ExecutionReport,
    },
    /// A client requests a linearizable read.
    Read {
        /// Identifies the read in the resulting `ReadReady` or `ReadLost` output.
        ticket: ReadTicket,
    },
    /// A request to transfer leadership, for example before a shutdown.
    Transfer {
        /// The target, or `None` for the most up-to-date voter that is responding.
        to: Option<Slot>,
    },
    /// The leader's host wants a commit certificate. Voters will be asked to sign ([`crate::output::Output::Sign`]) the
    /// next proposed block, or the tip if none is proposed within a heartbeat interval. A later request selects a new
    /// block.
    Certify,
    /// The host has a quorum of signatures for a block, so the leader stops requesting signatures up to its height.
    Certified {
        /// The height of the certified block.
        height: Height,
    },
    /// The host caught the current leader sending an invalid block or a wrong execution commitment. The engine treats
    /// that leader as failed for the rest of the term.
    Distrust {
        /// The leader to ignore.
        leader: Slot,
    },
    /// Whether this node may campaign. The host forbids it while the node's clock is wrong, for example. Initially
    /// true.
    MayCampaign(bool),
    /// Whether the disk has space for more blocks (D-8). Initially true. While false, a leader transfers leadership and
    /// a follower accepts no blocks. The node still votes, because a vote needs almost no space.
    MayAppend(bool),
    /// A stored block is unreadable or has the wrong hash. The engine requests it from peers by hash (R-18, D-3).
    /// Reporting the same block again is harmless.
    Damaged {
        /// The height of the corrupt block.
        height: Height,
        /// The block's correct hash, taken from its separately stored header or from its child.
        hash: Hash,
    },
}

/// A Paxos message from a peer, for [`crate::engine::Engine::receive_paxos`].
#[derive(Clone, Debug)]
pub struct PaxosInput<B> {
    /// The sender, as authenticated by the connection's key.
    pub from: Slot,
    /// The session on which the message arrived.
    pub session: SessionId,
    /// The message. The host must already have verified its blocks, as it does those of an `Append`.
    pub message: PaxosMessage<B>,
}

/// An event for [`crate::engine::Engine::receive_bft`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum BftInput<B> {
    /// A message from a peer.
    Receive {
        /// The sender, as authenticated by the connection's key.
        from: Slot,
        /// The session on which the message arrived.
        session: SessionId,
        /// The verified message.
        message: BftMessage<B>,
    },
    /// The verdict on [`crate::engine::Engine::unchecked_block`]. The host gives none while the block may still pass.
    Checked {
        /// The block that was checked.
        block: BlockId,
        /// Whether it has passed. If not, its proposer is dishonest.
        has_passed: bool,
    },
    /// The oldest work that this node expects the leader to commit has changed.
    Waiting {
        /// Since when it has waited, or `None` if there is none.
        since: Option<Tick>,
    },
}
