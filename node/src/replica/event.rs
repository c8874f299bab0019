//! The replica's interface: the events that it consumes and the actions that it produces.

use std::sync::Arc;

use bytes::Bytes;
use quipu_client::protocol::{ChangeRejection, Rejection, TransactionStatus};
use quipu_consensus::input::{FetchId, PersistSeq, SessionId};
use quipu_consensus::message::Message;
use quipu_consensus::output::{ConflictEvidence, LogOperation, StreamClass};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot, TimeMs, TransactionId};
use quipu_crypto::key::PublicKey;
use quipu_ledger::block::{Block, ExecutionCommitment};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::evidence::SignedHeader;
use quipu_ledger::membership::{Membership, SignedRequest};
use quipu_ledger::result::TransactionResult;
use quipu_ledger::rules::ChainTip;
use quipu_ledger::transaction::VerifiedTransaction;

use crate::evidence::divergence::Divergence;
use crate::evidence::fork::CertifiedFork;
use crate::membership::MembershipAt;
use crate::protocol::block::ChainBlock;
use crate::validation::CommitSignature;

/// Identifies a client request that is waiting for a response at this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// The source of a submitted transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant's doc comment describes its fields")]
pub enum Origin {
    /// A client of this node, identified by the key of its connection. It waits for a response under `ticket`.
    Client { key: PublicKey, ticket: Ticket },
    /// A peer that forwarded the transaction for one of its own clients.
    Peer { slot: Slot, session: SessionId },
}

/// An input to the replica.
#[derive(Debug)]
#[expect(missing_docs, reason = "each variant's doc comment describes its fields")]
pub enum Event {
    /// The periodic timer fired.
    Tick,
    /// A session with a peer was established.
    PeerUp { peer: Slot, session: SessionId },
    /// A session with a peer ended.
    PeerDown { peer: Slot, session: SessionId },
    /// An engine message whose signatures and blocks have been validated.
    Engine { from: Slot, session: SessionId, message: Message<ChainBlock> },
    /// A peer sent an invalid message that no honest node sends.
    Faulty { from: Slot },
    /// A voter's verified signature for a commit certificate.
    Signed(CommitSignature),
    /// A verified certificate from a peer.
    Certified(Certificate),
    /// A valid certificate for a block that conflicts with the stored block at the same height.
    Contradicted(Box<CertifiedFork>),
    /// An admitted transaction to be ordered.
    Submit { origin: Origin, transaction: VerifiedTransaction },
    /// This node's ingress queue had no capacity for these transactions, which the peer `slot` forwarded.
    NoRoom { slot: Slot, session: SessionId, transactions: Vec<TransactionId> },
    /// The leader had no capacity for these transactions, which this node forwarded.
    Busy { from: Slot, session: SessionId, transactions: Vec<TransactionId>, retry_after_ms: u64 },
    /// Administrators request a membership change.
    Change { ticket: Ticket, request: Box<SignedRequest> },
    /// An operator requests a leadership transfer to the node `to`, or to any other voter if it is `None`.
    Transfer { to: Option<Slot> },
    /// A client requests a linearizable read.
    Read { ticket: Ticket },
    /// A follower requests the height that a linearizable read must observe.
    ReadIndex { from: Slot, session: SessionId, number: u64 },
    /// The leader's response to this node's `ReadIndex` request.
    ReadHeight { from: Slot, session: SessionId, number: u64, height: Option<Height> },
    /// A peer's clock reading.
    Clock { from: Slot, session: SessionId, time: TimeMs },
    /// A client is waiting for block time to reach `time`.
    Expire { time: TimeMs },
    /// The log write `seq` has completed, and is durable if it required an fsync.
    Persisted { seq: PersistSeq },
    /// The log write `seq` failed.
    PersistFailed { seq: PersistSeq },
    /// The blocks read from the store for an [`Action::Fetch`]. `previous` is the parent of the first.
    Loaded { fetch: FetchId, previous: BlockId, blocks: Vec<ChainBlock> },
    /// A block was executed.
    Executed(ExecutedBlock),
    /// Free disk space fell below the configured minimum, or has recovered.
    Space { enough: bool },
    /// The stored block at `height` cannot be read. `hash` is the hash that it must have.
    Damaged { height: Height, hash: Hash },
    /// The node is shutting down. A leader transfers leadership first.
    Stop,
}

/// The result of executing a block.
#[derive(Debug)]
pub struct ExecutedBlock {
    /// The id of the executed block.
    pub id: BlockId,
    /// The block's time.
    pub time: TimeMs,
    /// The execution commitment after this block.
    pub executed: ExecutionCommitment,
    /// The results of the block's transactions, in block order.
    pub results: Vec<TransactionResult>,
}

/// An output of the replica, which the event loop carries out.
#[derive(Debug)]
#[expect(missing_docs, reason = "each variant's doc comment describes its fields")]
pub enum Action {
    /// Write to the log, in order, with an fsync if `sync` is set.
    Persist { seq: PersistSeq, operations: Vec<LogOperation<ChainBlock>>, sync: bool },
    /// Send an encoded frame once the log write `after` is durable, or at once if `after` is `None`.
    Send { to: Slot, session: SessionId, class: StreamClass, frame: Bytes, after: Option<PersistSeq> },
    /// Tell the message validator that the leader's chain matches the local chain at this tip. The validator needs the
    /// tip to validate the next blocks, and may have evicted it.
    Recall(Arc<ChainTip>),
    /// Execute the block at `height`. If `block` is `None`, read it from the store.
    Execute { height: Height, block: Option<Block> },
    /// Read blocks from the store for a lagging peer.
    Fetch { fetch: FetchId, first: Height, last: Height, max_bytes: u64 },
    /// Respond with the result of an executed transaction.
    Answer { ticket: Ticket, receipt: TransactionStatus },
    /// The transaction was executed earlier. Respond with the result of its first execution, from the transaction
    /// index.
    AnswerFromIndex { ticket: Ticket, id: TransactionId },
    /// Reject the submission. The transaction will not be executed as a result of this request.
    Reject { ticket: Ticket, rejection: Rejection },
    /// Respond to a membership change request with the height of the block that starts the change, or with an error.
    Changed { ticket: Ticket, outcome: Result<Height, ChangeRejection> },
    /// Publish the committed membership, and the appended but uncommitted one (`next`) if there is one.
    Members { committed: MembershipAt, next: Option<Arc<Membership>> },
    /// Complete a linearizable read. If `confirmed`, the executed state is recent enough to serve it. Otherwise the
    /// read timed out or too many reads were pending.
    ReadNow { ticket: Ticket, confirmed: bool },
    /// Store this certificate, which is the newest. Its block was appended earlier.
    Certify(Certificate),
    /// Report that the engine saw two different blocks with the same height and term.
    Evidence(ConflictEvidence),
    /// A quorum has certified a block that conflicts with a locally committed one. Halt if [`CertifiedFork::report`]
    /// says so.
    Contradicted(Box<CertifiedFork>),
    /// Report that the header `said`, which `leader` sent or proposed, contains a different execution commitment than
    /// this node computed. The replica informs the engine itself.
    Distrusted { leader: Slot, said: Option<Box<SignedHeader>> },
    /// Save the evidence and halt: a quorum has certified a different execution result than this node computed.
    Diverged(Box<Divergence>),
    /// Halt the node because of an unrecoverable error.
    Halt(String),
}
