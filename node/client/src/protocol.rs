//! Keeps what clients and nodes say to each other, over ALPN `quipu-client/1`; `/2` adds [`ExtendedCall`].
//!
//! One bidirectional stream a connection carries frames both ways: 4 bytes big-endian length, then postcard of
//! [`Request`] or [`Response`], strict. Answers come in any order and carry the request's number.
//! Invariants: enums grow only at the end; a frame is never longer than its cap; a call is safe to send twice.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, NetworkId, Slot, Term, TimeMs, TransactionId};
use quipu_ledger::block::Executed;
use quipu_ledger::operation::{Namespace, Version};
use quipu_ledger::proof::Question;
use quipu_ledger::result::Outcome;
use quipu_ledger::state;
use serde::{Deserialize, Serialize};

mod error;
mod extension;
pub mod metrics;
mod sync;

pub use self::error::{ChangeRefusal, Rejection, Unavailable};
#[doc(hidden)]
pub use self::extension::AnyCall;
pub use self::extension::{CLIENT_ALPN_2, ExtendedCall};
use self::metrics::{Capped, MAX_STAGES, StageRead, Usage};
pub use self::sync::{Supply, SupplyCall};

/// ALPN of client connections; its number is the version of this protocol.
pub const CLIENT_ALPN: &[u8] = b"quipu-client/1";
/// Longest frame from a client, bytes.
pub const MAX_REQUEST_BYTES: usize = 512 * 1024;
/// Longest frame to a client, bytes.
pub const MAX_RESPONSE_BYTES: usize = 4 * 1024 * 1024;
/// Most requests of one connection that may wait at a node; further ones are answered *busy*.
pub const MAX_WAITING_REQUESTS: usize = 4096;
/// Version of [`Measures`]; where a field or a stage changes its meaning, it grows.
pub const MEASURES_VERSION: u16 = 2;
/// Most entries in one page of a scan or a history.
pub const MAX_PAGE_ENTRIES: u32 = 1000;
/// As the id in [`Call::Prove`], asks for an encoded `Certification` of the newest certified block, not for a receipt.
pub const MEMBERSHIP_PROOF: TransactionId = TransactionId(Hash::from_bytes(*b"quipu membership proof, format 1"));

/// A call with its number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// Chosen by the client, unique among the calls that wait on this connection.
    pub number: u64,
    /// What is wanted.
    pub call: Call,
}

/// An answer with its call's number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// From the request.
    pub number: u64,
    /// What came of it.
    pub answer: Answer,
}

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// Sees every write that was acknowledged before the read began. Needs a leader.
    #[default]
    Linearizable,
    /// What this node has executed; may be old.
    Local,
}

/// What a client can ask.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Call {
    /// Order and execute a signed transaction; answered with [`Answer::Executed`] when this node has executed it.
    Submit {
        /// Body and signature.
        #[serde(with = "serde_bytes")]
        transaction: Vec<u8>,
    },
    /// What became of a transaction?
    Lookup {
        /// Which.
        id: TransactionId,
        /// Its expiry, where the asker has the signed transaction: only then *never* can be answered.
        expires_at: Option<TimeMs>,
    },
    Get {
        /// Where.
        namespace: Namespace,
        /// Which.
        #[serde(with = "serde_bytes")]
        key: Vec<u8>,
        /// As it was after this block; now where none is given.
        at: Option<Height>,
        /// How fresh.
        consistency: Consistency,
    },
    /// The keys with a prefix, in order.
    Scan {
        /// Where.
        namespace: Namespace,
        /// What they begin with; all where empty.
        #[serde(with = "serde_bytes")]
        prefix: Vec<u8>,
        /// Only keys after this one.
        after: Option<serde_bytes::ByteBuf>,
        /// As they were after this block; now where none is given.
        at: Option<Height>,
        /// At most so many.
        limit: u32,
        /// How fresh.
        consistency: Consistency,
    },
    /// The versions of a key, oldest first.
    History {
        /// Where.
        namespace: Namespace,
        /// Which.
        #[serde(with = "serde_bytes")]
        key: Vec<u8>,
        /// Only versions after this one.
        after: Option<Version>,
        /// At most so many.
        limit: u32,
        /// How fresh.
        consistency: Consistency,
    },
    /// An executed block: the one of this height, or the last.
    Block {
        /// Which.
        height: Option<Height>,
    },
    /// Answered with the last block once this node has executed something after `after`, or after a while as it is.
    Await {
        /// What the asker has seen.
        after: Height,
    },
    /// Where this node stands.
    Status,
    /// What this process has used, and how long each stage took.
    Measures,
    /// Answered with [`Answer::Certified`] once this node knows a certificate of `height` or a later block, or after a
    /// while as it is.
    AwaitCertified {
        /// The block that shall be certified.
        height: Height,
    },
    /// Change the membership as these administrators ask: `quipu_ledger::membership::SignedRequest`, encoded. Answered
    /// by the leader, once it has begun; other nodes say that they do not lead.
    Change {
        /// What they ask for, and their signatures.
        #[serde(with = "serde_bytes")]
        request: Vec<u8>,
    },
    /// The membership block in force, as it was committed when the call came in or later.
    Membership,
    /// Hand leadership over, to this node or to any. For administrators only; answered by the leader.
    Transfer {
        /// To whom.
        to: Option<Slot>,
    },
    /// Makes a backup where the node's configuration says. Answered with [`Answer::Backup`] when it is made or has
    /// failed, or after a while as it is. Only the administrator of the organisation that runs the node may ask.
    Backup {
        /// Drawn by whoever asks: the same one means the same backup, however often it comes.
        id: [u8; 16],
    },
    /// What a node wants that did not see the whole chain. Only nodes of the network may ask, but for headers.
    Supply(SupplyCall),
    /// What proves offline that a transaction stands in the chain, and what came of it. Answered with
    /// [`Answer::Proof`], [`Answer::NotCertified`] or [`Answer::NotFound`].
    Prove {
        /// Which.
        id: TransactionId,
        /// By the newest certificate, not by the first one that can.
        newest: bool,
        /// For a reader who trusts the block at this height.
        since: Option<Height>,
    },
    /// What proves offline what the state has to say to a question. Answered with [`Answer::StateProof`], or with
    /// [`Answer::NotCertified`], or with [`Answer::NotFound`] where the height is not executed here yet.
    ProveState {
        /// What is asked.
        question: Question,
        /// As it was after this block; now where none is given.
        at: Option<Height>,
        /// For a reader who trusts the block at this height.
        since: Option<Height>,
        /// At most so many keys.
        limit: u32,
        /// How fresh.
        consistency: Consistency,
    },
}

impl Call {
    /// Whether it may wait long for something to happen.
    #[must_use]
    pub const fn waits(&self) -> bool {
        matches!(
            self,
            Self::Await { .. } | Self::AwaitCertified { .. } | Self::Backup { .. }
        )
    }
}

/// What came of a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// To `Submit`, and to `Lookup` of one that was executed.
    Executed(Receipt),
    /// To `Submit`: refused here, it is in no block through this call.
    Rejected(Rejection),
    /// To `Submit`: accepted, but its fate is not known here yet. Look it up, or send it again.
    Pending,
    /// To `Lookup`: in no executed block, and may still come.
    Possible {
        /// Time of the last executed block.
        time: TimeMs,
        /// Its height.
        height: Height,
    },
    /// To `Lookup`: an executed block has reached its expiry and it is in none: it never will be.
    Never {
        /// The last executed block.
        height: Height,
    },
    /// To `Lookup` without an expiry, to `Prove`, `ProveState` and `Scan`: in no executed block.
    NotFound {
        /// The last executed block.
        height: Height,
    },
    /// To `Get`.
    Value {
        /// None where there is none.
        entry: Option<Entry>,
        /// The state that was read.
        height: Height,
    },
    /// To `Scan`.
    Entries {
        /// In order of keys.
        entries: Vec<Entry>,
        /// Where to go on, if there is more.
        next: Option<serde_bytes::ByteBuf>,
        /// The state that was read.
        height: Height,
    },
    /// To `History`.
    Versions {
        /// Oldest first.
        versions: Vec<VersionEntry>,
        /// Where to go on, if there is more.
        next: Option<Version>,
        /// The state that was read.
        height: Height,
    },
    /// To `Block`, `Membership` and `Await`: the block as it travels; none where it is not executed here.
    Block {
        /// `ledger::block::Block::encode`.
        block: Option<serde_bytes::ByteBuf>,
        /// Results of its transactions.
        outcomes: Vec<Outcome>,
        /// The last executed block.
        height: Height,
    },
    /// To `Status`.
    Status(Box<NodeStatus>),
    /// To any call: cannot be answered now.
    Unavailable(Unavailable),
    /// To `Measures`.
    Measures(Box<Measures>),
    /// To `AwaitCertified`: everything up to this block is certified.
    Certified {
        /// Its height.
        height: Height,
    },
    /// To `Change`: it has begun in this block, and holds once a later membership block stands in the chain.
    Changing {
        /// The block's height.
        begun: Height,
    },
    /// To `Change`: nothing was changed.
    Refused(ChangeRefusal),
    /// To `Transfer`: the leader tries.
    Transferring,
    /// To `Backup`.
    Backup(BackupState),
    /// To `Supply`.
    Supply(Supply),
    /// To `Prove`.
    Proof {
        /// `ledger::receipt::Receipt::encode`.
        receipt: serde_bytes::ByteBuf,
    },
    /// To `Prove` and `ProveState`: no certificate covers yet what it would have to. Ask again.
    NotCertified,
    /// To `ProveState`.
    StateProof {
        /// `ledger::proof::StateProof::encode`.
        proof: serde_bytes::ByteBuf,
    },
}

/// Where a transaction stands and what came of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// Which.
    pub id: TransactionId,
    /// First position in the chain.
    pub version: Version,
    /// What came of it.
    pub outcome: Outcome,
    /// The block that holds it.
    pub block: Hash,
}

/// A value of the world state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Which.
    #[serde(with = "serde_bytes")]
    pub key: Vec<u8>,
    /// What.
    #[serde(with = "serde_bytes")]
    pub value: Vec<u8>,
    /// Written by.
    pub version: Version,
}

impl From<state::Entry> for Entry {
    fn from(found: state::Entry) -> Self {
        let state::Entry { key, value, version } = found;
        Self { key, value, version }
    }
}

/// A version of a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionEntry {
    /// The transaction's position.
    pub version: Version,
    /// The transaction.
    pub id: TransactionId,
    /// None where it deleted the key.
    pub value: Option<serde_bytes::ByteBuf>,
}

/// Where a node stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The network.
    pub network: NetworkId,
    /// Which node.
    pub slot: Slot,
    /// Its name.
    pub name: String,
    /// Its role, as operators say it: `leader`, `follower`, `candidate`, `learner`, `waiting`, `recovering`.
    pub role: String,
    /// Its term.
    pub term: Term,
    /// Whom it believes to lead.
    pub leader: Option<Slot>,
    /// Its last block.
    pub tip: BlockId,
    /// The last block that it knows to be committed.
    pub commit: Height,
    /// The last block that it has executed, and the quadruple there.
    pub executed: Executed,
    /// Transactions that wait for a block.
    pub waiting: u64,
    /// Version of the program.
    pub version: String,
    /// How its disk is.
    pub disk: DiskStatus,
    /// How its clock is.
    pub clock: ClockStatus,
    /// The last block of which it has a certificate; 0 for none, which block 0 does not need.
    pub certified: Height,
    /// What it still fetches that happened before it came, or while it was away. None where it has everything.
    pub arriving: Option<Arriving>,
    /// Who has lied, as it can prove to others.
    pub accused: Vec<Accused>,
}

/// A node that has lied, and where the evidence is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accused {
    /// Which node.
    pub slot: Slot,
    /// Its name and what it did, in words.
    pub lie: String,
    /// The file of evidence, on the machine of the node that says so.
    pub file: String,
}

/// How far a node is with what it did not see itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arriving {
    /// What is fetched.
    pub step: ArrivalStep,
    /// How much of it is here.
    pub done: u64,
    /// How much there is.
    pub total: u64,
}

/// What a node fetches, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArrivalStep {
    /// The state of the network, in chunks.
    State,
    /// The headers of the whole chain.
    Headers,
    /// The blocks that it cannot begin without.
    Blocks,
    /// It executes what follows on the state, and compares.
    Execution,
    /// It takes part already, and fetches the blocks before.
    History,
}

impl ArrivalStep {
    /// As operators read it.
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

/// How a node's clock stands beside those of the voters that it reaches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockStatus {
    /// How far it is ahead of their median, its own among them, in ms; negative where it is behind.
    pub ahead_ms: i64,
    /// Whether that is too far: the node does not stand for election.
    pub wrong: bool,
}

/// How a node's disk is, and what was found on it since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskStatus {
    /// Bytes that are free for the store.
    pub free: u64,
    /// Below so many the node takes no blocks.
    pub floor: u64,
    /// Whether it takes none now.
    pub full: bool,
    /// What the store has lost at its end, as far as the watermark beside it says: the last block that was durable.
    /// None where nothing was lost, or it came back.
    pub lost: Option<BlockId>,
    /// Blocks that were found damaged.
    pub damaged: u64,
    /// Blocks that were written back.
    pub repaired: u64,
    /// Blocks that the scrubber has read.
    pub scrubbed: u64,
    /// When the scrubber's last whole pass over the chain ended.
    pub passed: Option<TimeMs>,
}

/// What a node has measured of itself since its process began. Everything only grows, but for the memory it holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measures {
    /// Of these fields and of the stages' meaning: [`MEASURES_VERSION`].
    pub version: u16,
    /// Which node.
    pub slot: Slot,
    /// The node's clock when it was read.
    pub now: TimeMs,
    /// What its process has used.
    pub usage: Usage,
    /// In the order in which a transaction meets them.
    pub stages: Capped<StageRead, MAX_STAGES>,
}

/// Codes with which a node closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum CloseCode {
    /// The node stops.
    Stopping = 1,
    /// The key is in no membership that this node knows.
    Stranger = 2,
    /// What came was not the protocol.
    Protocol = 3,
    /// A newer connection of the same peer took its place.
    Replaced = 4,
    /// Too many connections.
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
