//! The [`Engine`] trait, with the engine's initial state, settings and status.
//!
//! Invariant: `step` is deterministic. Its result depends only on the engine's state, the time, the random source and
//! the input.
//!
//! Rule numbers such as M-1 refer to `docs/consensus.md`.

use std::collections::BTreeMap;
use std::fmt;

use quipu_crypto::id::{BlockId, Height, Incarnation, Slot, Term};
use serde::{Deserialize, Serialize};

use crate::bft_message::Complaint;
use crate::block::{Block, Configuration};
#[doc(hidden)]
pub use crate::compat::in_engine::*;
use crate::input::{BftInput, Entropy, Input, PaxosInput, Tick};
use crate::message::{ExecutionReport, Watermark};
use crate::output::{BftOutput, Output, PaxosOutput, VoteRecord};
use crate::step_down::StepDown;

/// A consensus engine that orders blocks without performing any I/O.
pub trait Engine {
    /// The type of block that the engine orders.
    type Block: Block;

    /// Processes one input and appends the resulting outputs to `out`, in the order in which the host must start them.
    fn step(
        &mut self,
        now: Tick,
        entropy: &mut dyn Entropy,
        input: Input<Self::Block>,
        out: &mut Vec<Output<Self::Block>>,
    );

    /// The current role, term and log positions. Cheap enough for metrics and for the invariant checkers.
    fn status(&self) -> EngineStatus;

    /// What this node knows of its peers' progress. A BFT node knows it in every role, and the others only as the leader.
    fn peers(&self) -> BTreeMap<Slot, PeerStatus> {
        self.status().peers
    }

    /// The position of the next block, or `None` if this node cannot propose now: for example, it is not the leader, is
    /// transferring leadership or has reached the limit of uncommitted bytes.
    fn proposal(&self) -> Option<Proposal>;

    /// The block at `height`, if it is still in memory.
    fn block(&self, height: Height) -> Option<&Self::Block>;

    /// A hint that the link to `peer` is still transmitting earlier messages, so their responses are late and not lost.
    /// It only postpones timeouts, and may be ignored.
    fn link_is_busy(&mut self, _now: Tick, _peer: Slot) {}

    /// How this node's most recent leadership ended.
    fn last_step_down(&self) -> Option<&StepDown> {
        None
    }

    /// The protocol by which this engine elects a leader.
    fn kind(&self) -> EngineKind {
        EngineKind::Raft
    }

    /// Whether [`Self::status`] goes on naming a leader while this node reaches no quorum.
    fn keeps_leader_without_quorum(&self) -> bool {
        false
    }

    /// Like [`Self::step`], for a Paxos message from a peer. An engine of another kind ignores it.
    fn receive_paxos(
        &mut self,
        _now: Tick,
        _entropy: &mut dyn Entropy,
        _input: PaxosInput<Self::Block>,
        _out: &mut Vec<Output<Self::Block>>,
    ) {
    }

    /// Removes and returns the Paxos messages to send. The host must call this after every step, once it has started
    /// the step's other outputs.
    fn take_paxos_outputs(&mut self) -> Vec<PaxosOutput<Self::Block>> {
        Vec::new()
    }

    /// Like [`Self::step`], for an input of the BFT engine. An engine of another kind ignores it.
    fn receive_bft(&mut self, _now: Tick, _input: BftInput<Self::Block>, _out: &mut Vec<Output<Self::Block>>) {}

    /// Removes and returns the further outputs of the BFT engine. The host must call this after every step.
    fn take_bft_outputs(&mut self) -> Vec<BftOutput<Self::Block>> {
        Vec::new()
    }

    /// The block for which the BFT engine awaits [`BftInput::Checked`].
    fn unchecked_block(&self) -> Option<UncheckedBlock<'_, Self::Block>> {
        None
    }

    /// The counters of the BFT engine.
    fn bft_status(&self) -> Option<&BftStatus> {
        None
    }
}

/// A valid block whose results, time and protocol level the host must check before the BFT engine appends it.
#[derive(Debug)]
#[non_exhaustive]
pub struct UncheckedBlock<'a, B> {
    /// The block to check.
    pub block: &'a B,
    /// Its parent, unless that is in the log.
    pub parent: Option<&'a B>,
    /// Whether `f + 1` voters report having appended it. Then an honest one has checked its results, so the host need not
    /// wait for its own execution.
    pub is_vouched_for: bool,
}

/// What the BFT engine has counted since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BftStatus {
    /// How often the timeouts for stalls and rotation are doubled at present: `k` in `docs/bft-protocol.md`.
    pub backoff: u32,
    /// The terms that have ended, by the reason and the node that asked first.
    pub ended_terms: BTreeMap<(Complaint, Slot), u64>,
    /// For each voter, the blocks that this node has committed as leader while that voter's signatures lagged by more
    /// than eight blocks.
    pub missing_signatures: BTreeMap<Slot, u64>,
}

/// The protocol by which a node elects a leader. Raft and Paxos nodes work together in one network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum EngineKind {
    /// [`crate::raft::Raft`]
    #[default]
    Raft,
    /// [`crate::paxos::Paxos`]
    Paxos,
    /// [`crate::bft::Bft`], which a network chooses at its genesis.
    Bft,
}

impl EngineKind {
    /// The name in configuration files, on the command line and in status reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Raft => "raft",
            Self::Paxos => "paxos",
            Self::Bft => "bft",
        }
    }
}

impl fmt::Display for EngineKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.name())
    }
}

/// The position at which the leader may propose its next block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The term that the block must have.
    pub term: Term,
    /// The parent of the block, which is the leader's tip.
    pub parent: BlockId,
    /// Whether the block must be the term's opening block.
    pub opening: bool,
    /// The height of the membership block in effect at `parent`.
    pub membership: Height,
    /// The kind of membership block that is allowed at this position.
    pub change: AllowedChange,
}

/// The kind of membership block that the leader may propose now. It may always propose an ordinary block instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AllowedChange {
    /// No membership block: a change is in progress, or the leader has not yet committed a block of its own term (M-1).
    None,
    /// A joint block, which starts a change. Its `outgoing` must be the current voters, and its `voters` are the new
    /// ones.
    Joint,
    /// The final block of the change in progress. Its `outgoing` must be empty, and its voters and learners must equal
    /// those of the joint block. The host must check that the joint block is certified.
    Final,
}

/// The persistent state from which an engine starts. The host loads it from disk.
#[derive(Clone, Debug)]
pub struct RestoredState<B> {
    /// This node's slot.
    pub slot: Slot,
    /// The identifier of this node's data directory.
    pub incarnation: Incarnation,
    /// The last start number that was recorded ([`crate::output::LogOperation::Start`]).
    pub starts: u64,
    /// The stored term and vote.
    pub vote: VoteRecord,
    /// The first height of each term in the whole chain, as (term, height) in ascending order.
    pub terms: Vec<(Term, Height)>,
    /// The parent of the first of `blocks`. This is block 0 if `blocks` starts at height 1.
    pub base: BlockId,
    /// A suffix of the log that includes at least every block above `commit_hint`.
    pub blocks: Vec<B>,
    /// A lower bound on the commit height.
    pub commit_hint: Height,
    /// The height of the membership block in effect at `base`, and its configuration.
    pub configuration: (Height, Configuration),
    /// The watermarks that this node has recorded for its peers.
    pub promises: BTreeMap<Slot, Watermark>,
    /// This node's own watermark from its file, if there is one. It reveals whether the log has lost its tail
    /// (D-4).
    pub watermark: Option<Watermark>,
    /// The block that an unfinished recovery from lost writes still needs ([`crate::output::LogOperation::Recover`]).
    pub recovering: Option<BlockId>,
    /// The term and block of this node's last commit signature ([`crate::output::LogOperation::Signed`]).
    pub signed: Option<(Term, BlockId)>,
    /// The height of the block that removed this node, if it was once a member but is not in the membership at `base`.
    pub retired: Option<Height>,
}

/// The timeouts and size limits of an engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EngineSettings {
    /// The minimum election timeout, in ms.
    pub election_min_ms: u64,
    /// The maximum election timeout, in ms.
    pub election_max_ms: u64,
    /// The heartbeat interval, in ms.
    pub heartbeat_ms: u64,
    /// The stall timeout, in ms. A leader gives up leadership if blocks wait this long to commit, or if its disk lags
    /// behind the commit height for most of this period. It should be several election timeouts.
    pub stall_ms: u64,
    /// How long a starting node waits for a `Welcome` from every voter before it settles for a quorum, in ms.
    pub hello_wait_ms: u64,
    /// The maximum bytes of blocks per `Append`. A larger block is sent alone.
    pub append_bytes: u64,
    /// The maximum unacknowledged bytes of blocks per peer.
    pub window_bytes: u64,
    /// The bytes of uncommitted blocks at which the leader stops accepting proposals.
    pub uncommitted_bytes: u64,
    /// The maximum bytes of committed blocks cached in memory for followers that lag slightly.
    pub cache_bytes: u64,
    /// How many blocks a peer may lag and still count as caught up. A learner must stay caught up to be promoted
    /// (M-11).
    pub near_blocks: u64,
}

/// The state of an engine at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EngineStatus {
    /// This node's slot.
    pub slot: Slot,
    /// The current role.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The leader of the current term, if known.
    pub leader: Option<Slot>,
    /// The last block in the log, durable or not.
    pub tip: BlockId,
    /// The last block that is durable on this node.
    pub durable: BlockId,
    /// The last block known to be committed.
    pub commit: BlockId,
    /// The height of the membership block in effect.
    pub membership: Height,
    /// The height of the committed membership block that removed this node, unless it has been added again since.
    pub retired: Option<Height>,
    /// The replication progress of each peer. Empty unless this node is the leader.
    pub peers: BTreeMap<Slot, PeerStatus>,
}

/// A node's role, as shown to operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Has not finished the startup handshake, and so does not vote or acknowledge blocks yet.
    Waiting,
    /// Has detected lost writes. Receives blocks, but does not vote, acknowledge or sign.
    Recovering,
    /// Accepts blocks from the leader, or waits for one to be elected.
    Follower,
    /// Runs a pre-vote to find out whether it could win an election.
    PreCandidate,
    /// Requests votes for a new term.
    Candidate,
    /// Proposes and replicates blocks.
    Leader,
    /// Knows that it has been removed from the membership. Still responds, but does not campaign unless it is added
    /// again.
    Retired,
}

/// The leader's replication progress for one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The match index: the peer's log is durable and equal to the leader's up to this height. Invariant: never above
    /// the peer's durable height (I10).
    pub matched: Height,
    /// The next height to send. Invariant: above `matched`.
    pub next: Height,
    /// Bytes of blocks sent but not yet acknowledged. Invariant: within the send window, unless it is a single block
    /// (L4).
    pub in_flight: u64,
    /// Whether the peer responded within the maximum election timeout.
    pub active: bool,
    /// Since when the peer has continuously responded and lagged by at most [`EngineSettings::near_blocks`].
    pub near_since: Option<Tick>,
    /// The peer's latest execution report.
    pub executed: ExecutionReport,
}
