//! What leaves the replica.

use std::sync::Arc;

use bytes::Bytes;
use quipu_client::protocol::{ChangeRejection, Rejection, TransactionStatus};
use quipu_consensus::bft_message::{Phase, QuorumCertificate};
use quipu_consensus::input::{FetchId, PersistSeq, SessionId};
use quipu_consensus::output::{ConflictEvidence, LogOperation, StreamClass};
use quipu_crypto::id::{BlockId, Height, Slot, TransactionId};
use quipu_ledger::block::Block;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::evidence::SignedHeader;
use quipu_ledger::membership::Membership;
use quipu_ledger::rules::ChainTip;

use super::Ticket;
use crate::evidence::divergence::Divergence;
use crate::evidence::fork::CertifiedFork;
use crate::membership::MembershipAt;
use crate::protocol::block::ChainBlock;

/// An output of the replica, which the event loop carries out.
#[derive(Debug)]
pub(crate) enum Output {
    /// Write to the log, in order, with an fsync if `sync` is set. A new `lock` of the BFT engine must be stored
    /// atomically with the operations.
    Persist { seq: PersistSeq, operations: Vec<LogOperation<ChainBlock>>, lock: Option<QuorumCertificate>, sync: bool },
    /// Send an encoded frame once the log write `after` is durable, or at once if `after` is `None`.
    Send { to: Slot, session: SessionId, class: StreamClass, frame: Bytes, after: Option<PersistSeq> },
    /// Tell the message validator that the leader's chain matches the local chain at this tip. The validator needs the
    /// tip to validate the next blocks, and may have evicted it.
    Recall(Arc<ChainTip>),
    /// Tell the message validator that this node, as a BFT leader, has completed a certificate.
    QuorumReached { phase: Phase, block: BlockId },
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
    /// End the sessions of the keys that the published membership has retired, before any later frame is sent.
    RetireKeys,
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
