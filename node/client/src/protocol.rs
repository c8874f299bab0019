//! The wire protocol between clients and nodes, over QUIC with ALPN `quipu-client/1`. Version 2 adds
//! [`ExtendedRequestBody`].
//!
//! Each connection has one bidirectional stream of frames. A frame is a 4-byte big-endian length followed by a
//! [`Request`] or a [`Response`] in postcard encoding, which is decoded strictly. Responses arrive in any order and
//! carry the number of their request.
//!
//! Invariants:
//! - Enum variants are only appended, because their index is their encoding.
//! - No frame exceeds [`MAX_REQUEST_BYTES`] or [`MAX_RESPONSE_BYTES`].
//! - Every request is safe to send twice.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, NetworkId, Slot, Term, TimeMs, TransactionId};
use quipu_ledger::block::ExecutionCommitment;
use quipu_ledger::operation::{Namespace, Version};
use quipu_ledger::proof::StateQuery;
use quipu_ledger::result::Outcome;
use quipu_ledger::state;
use serde::{Deserialize, Serialize};

mod error;
mod extended_response;
mod extension;
mod links;
pub mod metrics;
mod sync;

pub use self::error::{ChangeRejection, Rejection, Unavailable};
pub use self::extended_response::{
    ChainGovernance, ExtendedResponseBody, MembershipSummary, NodeLevels, ShardPage, StatementLinesPage, StatementPage,
};
#[doc(hidden)]
pub use self::extension::{AnyRequestBody, CLIENT_ALPNS};
pub use self::extension::{
    CLIENT_ALPN_2, CLIENT_ALPN_3, CLIENT_ALPN_4, CLIENT_ALPN_5, ExtendedRequestBody, Listed, MAX_RANGE_BLOCKS,
    MAX_VALUE_KEYS,
};
pub use self::links::{LinkTable, MAX_LINKED_NODES, NodeLinks, OrderingEngine};
use self::metrics::{BoundedVec, MAX_STAGES, ProcessUsage, StageLatencySample};
pub use self::sync::{SyncRequest, SyncResponse};

/// ALPN of client connections; its number is the version of this protocol.
pub const CLIENT_ALPN: &[u8] = b"quipu-client/1";
/// Maximum length of a request frame, in bytes.
pub const MAX_REQUEST_BYTES: usize = 512 * 1024;
/// Maximum length of a response frame, in bytes.
pub const MAX_RESPONSE_BYTES: usize = 4 * 1024 * 1024;
/// Maximum number of pending requests on one connection. A node responds to further ones with *busy*.
pub const MAX_PENDING_REQUESTS: usize = 4096;
/// Version of [`NodeMetrics`]. It is incremented when a field or a stage changes its meaning.
pub const NODE_METRICS_VERSION: u16 = 2;
/// Maximum number of entries in one page of a scan or a history.
pub const MAX_PAGE_ENTRIES: u32 = 1000;
/// A reserved id for [`RequestBody::Prove`]. It requests an encoded proof of the newest certified block and its
/// membership, instead of a receipt.
pub const MEMBERSHIP_PROOF: TransactionId = TransactionId(Hash::from_bytes(*b"quipu membership proof, format 1"));

/// A request frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// Chosen by the client. It must be unique among the pending requests of the connection.
    pub number: u64,
    /// The operation to perform.
    pub call: RequestBody,
}

/// A response frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// The number of the request that this responds to.
    pub number: u64,
    /// The result of the request.
    pub answer: ResponseBody,
}

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// The read sees every write that was acknowledged before it began. This needs a leader.
    #[default]
    Linearizable,
    /// The read sees what the responding node has executed, which may be stale.
    Local,
}

/// The operations that a client can request. Any of them can get [`ResponseBody::Unavailable`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestBody {
    /// Submits a signed transaction. The response is [`ResponseBody::Executed`] once this node has executed it, or
    /// [`ResponseBody::Rejected`] or [`ResponseBody::Pending`].
    Submit {
        /// The encoded transaction: its body and its signature.
        #[serde(with = "serde_bytes")]
        transaction: Vec<u8>,
    },
    /// Looks up the outcome of a transaction. A negative response is linearizable.
    Lookup {
        /// The id of the transaction.
        id: TransactionId,
        /// The transaction's expiry, if the client knows it. The node needs it to respond with [`ResponseBody::Never`].
        expires_at: Option<TimeMs>,
    },
    /// Reads the value of a key.
    Get {
        /// The namespace of the key.
        namespace: Namespace,
        /// The key to read.
        #[serde(with = "serde_bytes")]
        key: Vec<u8>,
        /// Reads the state as it was after this block, instead of the latest state.
        at: Option<Height>,
        /// The consistency level.
        consistency: Consistency,
    },
    /// Reads one page of the keys with a prefix and their values, in key order.
    Scan {
        /// The namespace to scan.
        namespace: Namespace,
        /// The key prefix. An empty prefix matches every key.
        #[serde(with = "serde_bytes")]
        prefix: Vec<u8>,
        /// Returns only keys after this one. Pass the `next` of the previous page.
        after: Option<serde_bytes::ByteBuf>,
        /// Reads the state as it was after this block, instead of the latest state.
        at: Option<Height>,
        /// The maximum number of entries. The node clamps it to between 1 and [`MAX_PAGE_ENTRIES`].
        limit: u32,
        /// The consistency level.
        consistency: Consistency,
    },
    /// Reads one page of the versions of a key, oldest first.
    History {
        /// The namespace of the key.
        namespace: Namespace,
        /// The key whose versions to list.
        #[serde(with = "serde_bytes")]
        key: Vec<u8>,
        /// Returns only versions after this one. Pass the `next` of the previous page.
        after: Option<Version>,
        /// The maximum number of versions. The node clamps it to between 1 and [`MAX_PAGE_ENTRIES`].
        limit: u32,
        /// The consistency level.
        consistency: Consistency,
    },
    /// Reads an executed block and the outcomes of its transactions.
    Block {
        /// The height of the block, or `None` for the last one that the node has executed.
        height: Option<Height>,
    },
    /// Long poll for a new block. The node responds with its last executed block once that is above `after`, or after 5
    /// seconds regardless.
    Await {
        /// The last height that the client has seen.
        after: Height,
    },
    /// Reads the node's [`NodeStatus`].
    Status,
    /// Reads the node's resource usage and the latency of each pipeline stage.
    Measures,
    /// Long poll for a certificate. The node responds with [`ResponseBody::Certified`] once it has a certificate for
    /// `height` or a later block, or after 5 seconds regardless.
    AwaitCertified {
        /// The height to wait for.
        height: Height,
    },
    /// Starts a membership change. The leader responds once the change has begun. Other nodes respond with
    /// [`Unavailable::NotLeader`]. On a BFT chain, send it to every voter until it has taken effect: the voters replace
    /// a leader that ignores it.
    Change {
        /// An encoded `quipu_ledger::membership::SignedRequest`: the change and the administrators' signatures.
        #[serde(with = "serde_bytes")]
        request: Vec<u8>,
    },
    /// Reads the block that holds the current membership. The read is linearizable.
    Membership,
    /// Asks the leader to transfer leadership. Only an organisation's administrator may send this.
    Transfer {
        /// The voter that should become leader, or `None` for any. The BFT engine always passes to the next voter.
        to: Option<Slot>,
    },
    /// Creates a backup in the directory that the node's configuration names. The node responds with
    /// [`ResponseBody::Backup`] when the backup has finished or failed, or after a few seconds with its current state.
    /// Only the administrator of the organisation that runs the node may send this.
    Backup {
        /// A random idempotency key, chosen by the client. Requests with the same id refer to the same backup.
        id: [u8; 16],
    },
    /// Requests data for state sync or backfill. Only nodes of the network may send this, except for headers.
    /// After an upgrade of the chain, anything but headers needs [`ExtendedRequestBody::Supply`].
    Supply(SyncRequest),
    /// Requests a receipt, which proves offline that a transaction is in the chain and what its outcome was. The
    /// response is [`ResponseBody::Proof`], [`ResponseBody::NotCertified`] or [`ResponseBody::NotFound`].
    Prove {
        /// The id of the transaction, or [`MEMBERSHIP_PROOF`].
        id: TransactionId,
        /// Uses the newest certificate instead of the first one that covers the transaction.
        newest: bool,
        /// Starts the proof from the block at this height, which the verifier already trusts, instead of the genesis.
        since: Option<Height>,
    },
    /// Requests an offline proof for a key or a key range. The response is [`ResponseBody::StateProof`],
    /// [`ResponseBody::NotCertified`], or [`ResponseBody::NotFound`] if the node has not executed the height yet.
    ProveState {
        /// The key or range to prove.
        question: StateQuery,
        /// Proves the state as it was after this block. Without it, the node waits briefly for the first certified state
        /// that includes all blocks executed when the request arrived. A node of release 0.5 or earlier does not wait,
        /// so while writes continue it needs a height.
        at: Option<Height>,
        /// Starts the proof from the block at this height, which the verifier already trusts, instead of the genesis.
        since: Option<Height>,
        /// The maximum number of keys. The node clamps it to between 1 and [`MAX_PAGE_ENTRIES`].
        limit: u32,
        /// The consistency level.
        consistency: Consistency,
    },
}

impl RequestBody {
    /// Whether this is a long poll, to which the node may respond only after several seconds.
    #[must_use]
    pub const fn waits(&self) -> bool {
        matches!(self, Self::Await { .. } | Self::AwaitCertified { .. } | Self::Backup { .. })
    }
}

/// The result of a request. Each variant names the requests that it responds to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResponseBody {
    /// Response to `Submit` and `Lookup`: the transaction is committed and executed. Its outcome may be a failure.
    Executed(TransactionStatus),
    /// Response to `Submit`: the node rejected the transaction. This request has not put it into any block.
    Rejected(Rejection),
    /// Response to `Submit`: the node accepted the transaction, but does not know its outcome yet. Look it up, or
    /// submit it again.
    Pending,
    /// Response to `Lookup`: the transaction is in no executed block, but has not expired and may still be executed.
    Possible {
        /// The time of the last executed block.
        time: TimeMs,
        /// The height of the last executed block.
        height: Height,
    },
    /// Response to `Lookup`: the transaction is in no block and the chain's time has reached its expiry, so it will
    /// never be executed.
    Never {
        /// The height of the last executed block.
        height: Height,
    },
    /// Response to `Prove`, and to `Lookup` without an expiry: the transaction is in no executed block. Response to
    /// `ProveState` and `Scan`: the node has not executed the requested height.
    NotFound {
        /// The height of the last executed block.
        height: Height,
    },
    /// Response to `Get`.
    Value {
        /// The entry, or `None` if the key has no value.
        entry: Option<Entry>,
        /// The state was read as it was after this block.
        height: Height,
    },
    /// Response to `Scan`.
    Entries {
        /// The entries, in the order of the scan.
        entries: Vec<Entry>,
        /// The `after` for the next page, or `None` on the last page.
        next: Option<serde_bytes::ByteBuf>,
        /// The state was read as it was after this block.
        height: Height,
    },
    /// Response to `History`.
    Versions {
        /// The versions, oldest first.
        versions: Vec<VersionEntry>,
        /// The `after` for the next page, or `None` on the last page.
        next: Option<Version>,
        /// The height of the last executed block.
        height: Height,
    },
    /// Response to `Block`, `Membership` and `Await`.
    Block {
        /// The encoded `quipu_ledger::block::Block`, or `None` if the node has not executed it.
        block: Option<serde_bytes::ByteBuf>,
        /// The outcomes of the block's transactions, in order.
        outcomes: Vec<Outcome>,
        /// The height of the last executed block.
        height: Height,
    },
    /// Response to `Status`.
    Status(Box<NodeStatus>),
    /// Response to any request: this node cannot serve it.
    Unavailable(Unavailable),
    /// Response to `Measures`.
    Measures(Box<NodeMetrics>),
    /// Response to `AwaitCertified`.
    Certified {
        /// Every block up to this height is certified. It is below the requested height if the wait timed out.
        height: Height,
    },
    /// Response to `Change`: the change has begun. It takes effect once a later membership block is in the chain.
    Changing {
        /// The height of the block in which the change began.
        begun: Height,
    },
    /// Response to `Change`: the leader rejected the change, and nothing was changed. Response to `Submit` of an
    /// upgrade: the leader has not put it into a block, because of the nodes that [`ChangeRejection::Invalid`] names.
    Refused(ChangeRejection),
    /// Response to `Transfer`: the leader is attempting the transfer, which can still fail.
    Transferring,
    /// Response to `Backup`.
    Backup(BackupState),
    /// Response to `Supply`.
    Supply(SyncResponse),
    /// Response to `Prove`.
    Proof {
        /// The encoded `quipu_ledger::receipt::Receipt`, or the proof for [`MEMBERSHIP_PROOF`]. The client must verify
        /// it.
        receipt: serde_bytes::ByteBuf,
    },
    /// Response to `Prove` and `ProveState`: the certificate that the proof needs does not exist yet. Retry shortly.
    NotCertified,
    /// Response to `ProveState`.
    StateProof {
        /// The encoded `quipu_ledger::proof::StateProof`. The client must verify it.
        proof: serde_bytes::ByteBuf,
    },
}

/// The position and outcome of an executed transaction, as a node reports them. Unlike a receipt, this proves nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionStatus {
    /// The id of the transaction.
    pub id: TransactionId,
    /// The height and position at which the transaction first appears in the chain.
    pub version: Version,
    /// Whether the transaction was applied, or why it failed.
    pub outcome: Outcome,
    /// The hash of the block that contains the transaction.
    pub block: Hash,
}

/// A key of the world state with its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The key, without its namespace.
    #[serde(with = "serde_bytes")]
    pub key: Vec<u8>,
    /// The value of the key.
    #[serde(with = "serde_bytes")]
    pub value: Vec<u8>,
    /// The height and position of the transaction that wrote the value.
    pub version: Version,
}

impl From<state::StateEntry> for Entry {
    fn from(entry: state::StateEntry) -> Self {
        let state::StateEntry { key, value, version } = entry;
        Self { key, value, version }
    }
}

/// One version in the history of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionEntry {
    /// The height and position of the transaction that wrote this version.
    pub version: Version,
    /// The id of that transaction.
    pub id: TransactionId,
    /// The value, or `None` if the transaction deleted the key.
    pub value: Option<serde_bytes::ByteBuf>,
}

/// The status of a node, as the node itself reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The id of the node's network.
    pub network: NetworkId,
    /// The node's slot.
    pub slot: Slot,
    /// The node's name.
    pub name: String,
    /// The node's role: `leader`, `follower`, `candidate`, `learner`, `waiting`, `recovering`, or `joining` during
    /// state sync.
    pub role: String,
    /// The node's current Raft term.
    pub term: Term,
    /// The current leader, if the node knows one.
    pub leader: Option<Slot>,
    /// The last block in the node's log, which may be uncommitted.
    pub tip: BlockId,
    /// The height of the last block that the node knows to be committed.
    pub commit: Height,
    /// The height of the last executed block, and the execution commitment at that height.
    pub executed: ExecutionCommitment,
    /// The number of transactions that are waiting for a block.
    pub waiting: u64,
    /// The version of the node's software.
    pub version: String,
    /// Free space and corruption counters.
    pub disk: DiskStatus,
    /// The node's clock skew.
    pub clock: ClockStatus,
    /// The height of the last block for which the node has a certificate, or 0 if it has none. Block 0 needs none.
    pub certified: Height,
    /// The progress of state sync or backfill, or `None` if neither is running or pending.
    pub arriving: Option<SyncProgress>,
    /// The nodes against which this node holds evidence of misbehaviour.
    pub accused: Vec<MisbehavingNode>,
}

/// A node that has provably misbehaved, and the location of the evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MisbehavingNode {
    /// The slot of the misbehaving node.
    pub slot: Slot,
    /// The name of that node and a description of what it did.
    pub lie: String,
    /// The path of the evidence file on the reporting node's machine.
    pub file: String,
}

/// The progress of a node's state sync or backfill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncProgress {
    /// The current phase.
    pub step: SyncPhase,
    /// The amount of work done in this phase.
    pub done: u64,
    /// The total amount of work in this phase, in the same unit as `done`.
    pub total: u64,
}

/// The phases of state sync, in the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncPhase {
    /// Downloading the chunks of a state snapshot.
    State,
    /// Downloading the headers of the whole chain.
    Headers,
    /// Downloading the blocks that the node needs before it can start.
    Blocks,
    /// Executing the blocks after the snapshot and comparing the results.
    Execution,
    /// Backfilling older blocks. The node is already active.
    History,
}

impl SyncPhase {
    /// The name of the phase, as shown to operators.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::State => "state",
            Self::Headers => "headers",
            Self::Blocks => "blocks",
            Self::Execution => "execution",
            Self::History => "history",
        }
    }
}

/// The skew of a node's clock against the voters that it can reach.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockStatus {
    /// Milliseconds by which the clock is ahead of the median of those clocks and its own; negative if it is behind.
    pub ahead_ms: i64,
    /// Whether the skew is too large. If so, the node does not campaign.
    pub wrong: bool,
}

/// A node's free disk space, and the corruption that it has found since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskStatus {
    /// Free bytes on the store's file system.
    pub free: u64,
    /// The node stops accepting blocks when it has fewer free bytes than this.
    pub floor: u64,
    /// Whether the node has stopped accepting blocks for lack of space.
    pub full: bool,
    /// If the store has lost its newest blocks: the last block that was durable according to the watermark file. `None`
    /// if nothing was lost, or once the blocks have been recovered.
    pub lost: Option<BlockId>,
    /// The number of corrupt blocks found.
    pub damaged: u64,
    /// The number of corrupt blocks repaired.
    pub repaired: u64,
    /// The number of blocks that the scrubber has read.
    pub scrubbed: u64,
    /// When the scrubber last completed a pass over the whole chain.
    pub passed: Option<TimeMs>,
}

/// A node's resource usage and latencies since its process started. All values are cumulative, except memory in use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeMetrics {
    /// The version of these fields and of the stages' meaning: [`NODE_METRICS_VERSION`].
    pub version: u16,
    /// The node's slot.
    pub slot: Slot,
    /// The node's wall-clock time when it took the sample.
    pub now: TimeMs,
    /// The CPU, memory and I/O usage of the node's process.
    pub usage: ProcessUsage,
    /// The latencies of each pipeline stage, in the order in which a transaction passes through them.
    pub stages: BoundedVec<StageLatencySample, MAX_STAGES>,
}

/// The QUIC application error codes with which a node closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum CloseCode {
    /// The node is shutting down.
    Stopping = 1,
    /// The peer's key is not in any membership that the node knows.
    Stranger = 2,
    /// The peer violated the protocol.
    Protocol = 3,
    /// A newer connection from the same peer has replaced this one.
    Replaced = 4,
    /// The node has too many connections.
    Full = 5,
}

/// The progress or outcome of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupState {
    /// The backup is in progress.
    Running {
        /// Bytes read back and hashed for the manifest so far.
        done: u64,
        /// Total size of the backup in bytes; 0 until it is known.
        total: u64,
    },
    /// The backup is complete.
    Made {
        /// The backup's directory, on the node's machine.
        dir: String,
        /// The last block in the backup.
        tip: BlockId,
        /// The height of the state in the backup.
        executed: Height,
        /// The height of the newest certificate in the backup; 0 if it has none.
        certified: Height,
        /// The number of files.
        files: u64,
        /// The total size of the files, in bytes.
        bytes: u64,
    },
    /// The backup was not created, for the given reason.
    Failed(String),
}

/// The shortest retry delay that a busy node suggests, in milliseconds.
pub const RETRY_AFTER_MS: u64 = 50;
