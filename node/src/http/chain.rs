//! Keeps executed blocks as the API shows them: each is read and decoded once for all who ask, and what is said of its
//! transactions is written once.
//!
//! Invariant: only executed blocks are here, and those never change; there are few, so memory is bounded. A name is
//! that of the last committed membership: whoever has left has none.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use quipu_crypto::id::{Height, Slot};
use quipu_crypto::merkle;
use quipu_ledger::block::{Block, Kind};
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::result::Outcome;
use quipu_ledger::transaction::SignedTransaction;
use serde::Serialize;
use utoipa::ToSchema;

use super::forms::{Digest, Number, Place, Text};
use super::problem::Problem;
use crate::client_protocol::Unavailable;
use crate::client_service::ClientService;

/// Blocks that are remembered: those that everybody asks for now.
const REMEMBERED: usize = 16;

/// See the module.
pub(super) struct Chain {
    service: Arc<ClientService>,
    /// The one that was asked for last comes first.
    recent: Mutex<VecDeque<Arc<Seen>>>,
    /// The newest certified block that was looked up, and the height up to which its header commits to results.
    certified: Mutex<(Height, Height)>,
}

/// An executed block.
pub(super) struct Seen {
    pub(super) block: Block,
    pub(super) outcomes: Vec<Outcome>,
    /// Over its transactions.
    tree: OnceLock<merkle::Tree>,
    /// What subscribers are told of each transaction, as far as somebody wants to know.
    told: Vec<EventJson>,
}

/// The JSON of a transaction event, for each value of its `certified` field.
#[derive(Default)]
struct EventJson {
    uncertified: OnceLock<Box<[u8]>>,
    certified: OnceLock<Box<[u8]>>,
}

/// What a block is, without its transactions.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct BlockSummary {
    height: Number,
    hash: Digest,
    /// Hash of the block below; zeros for block 0.
    previous: Digest,
    term: Number,
    /// When the leader made it, ms since 1970.
    time: Number,
    kind: BlockKind,
    /// Slot of the node that made it.
    proposer: Number,
    /// Name of that node; null where it has left.
    leader: Option<String>,
    /// Its transactions.
    count: Number,
    /// Those that failed.
    failed: Number,
    /// The block that the certificate in this one is for; null where it carries none.
    certificate: Option<Number>,
}

/// What a block holds.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum BlockKind {
    /// The votes that made a leader.
    Opening,
    /// Transactions, or none.
    Transactions,
    /// Who takes part from now on.
    Membership,
}

/// Whether a transaction did what it says.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Status {
    /// It did.
    Applied,
    /// It did nothing; `reason` says why.
    Failed,
}

/// A transaction, in the list of its block.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct Item {
    id: Digest,
    sender: Digest,
    /// Name of the sender; null where it has left.
    member: Option<String>,
    status: Status,
    /// Why it failed.
    reason: Option<&'static str>,
    /// How many it has.
    operations: Number,
}

/// What became of a transaction.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct TransactionResult {
    pub(super) id: Digest,
    pub(super) status: Status,
    /// Why it failed.
    pub(super) reason: Option<&'static str>,
    pub(super) height: Number,
    /// Its index in the block.
    pub(super) position: Number,
    /// Hash of the block.
    pub(super) block: Digest,
    /// Whether a majority of the voters has signed what came of it: then there is a receipt.
    pub(super) certified: bool,
}

/// A transaction and what became of it.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct Transaction {
    #[serde(flatten)]
    result: TransactionResult,
    sender: Digest,
    /// Name of the sender; null where it has left.
    member: Option<String>,
    /// Sixteen bytes, as hex.
    nonce: String,
    /// ms since 1970.
    expires_at: Number,
    memo: Text,
    operations: Vec<OperationView>,
    /// The sender's, over the id; 128 hex digits.
    signature: String,
    /// Shows that it stands in its block. Left away in events: ask for the transaction to get it.
    #[serde(skip_serializing_if = "Option::is_none")]
    merkle: Option<MerklePath>,
}

/// The way from a transaction to the `body_root` of its block.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct MerklePath {
    /// Position of the leaf.
    index: Number,
    /// Leaves in the tree.
    size: Number,
    /// Roots of the sibling subtrees, the lowest first.
    path: Vec<Digest>,
}

/// What a transaction does.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub(super) enum OperationView {
    /// Sets a key.
    Put {
        /// Where.
        namespace: String,
        /// Which.
        key: Text,
        /// To what.
        value: Text,
    },
    /// Removes a key.
    Delete {
        /// Where.
        namespace: String,
        /// Which.
        key: Text,
    },
    /// Does nothing, but lets all of it fail where the condition does not hold.
    Require {
        /// Where.
        namespace: String,
        /// Which.
        key: Text,
        /// What must hold.
        condition: ConditionView,
    },
}

/// What must hold of a key.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum ConditionView {
    /// There is no value.
    Absent,
    /// There is one.
    Present,
    /// It was written there.
    Version(Place),
    /// It is this one.
    Value(Text),
}

impl Chain {
    pub(super) fn new(service: Arc<ClientService>) -> Self {
        Self {
            service,
            recent: Mutex::default(),
            certified: Mutex::default(),
        }
    }

    /// An executed block; none where it is not executed here.
    pub(super) fn block(&self, height: Height) -> Result<Option<Arc<Seen>>, Problem> {
        if let Some(seen) = self.remembered(height) {
            return Ok(Some(seen));
        }
        let Some((block, outcomes)) = self.service.executed_block(height)? else {
            return Ok(None);
        };
        let seen = Arc::new(Seen::new(block, outcomes));
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        recent.truncate(REMEMBERED.saturating_sub(1));
        recent.push_front(Arc::clone(&seen));
        Ok(Some(seen))
    }

    /// Whether a majority has signed a header that commits to the results of the block at `height`.
    pub(super) fn is_certified(&self, height: Height) -> Result<bool, Unavailable> {
        let newest = *self.service.status.watch_certified().borrow();
        let cache = || self.certified.lock().unwrap_or_else(PoisonError::into_inner);
        let (cached, mut covered) = *cache();
        // Every subscriber asks this for every block, so the header is read only if it can change the answer.
        if covered < height && height < newest && cached != newest {
            let Some(header) = self.service.look(|| self.service.store.header(newest))? else {
                return Ok(false);
            };
            covered = header.executed.height;
            *cache() = (newest, covered);
        }
        Ok(height <= covered)
    }

    fn remembered(&self, height: Height) -> Option<Arc<Seen>> {
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        let place = recent.iter().position(|seen| seen.height() == height)?;
        let seen = recent.remove(place)?;
        recent.push_front(Arc::clone(&seen));
        Some(seen)
    }
}

impl Seen {
    fn new(block: Block, outcomes: Vec<Outcome>) -> Self {
        let told = block.transactions().iter().map(|_| EventJson::default()).collect();
        Self {
            block,
            outcomes,
            tree: OnceLock::new(),
            told,
        }
    }

    pub(super) fn height(&self) -> Height {
        self.block.header().height
    }

    pub(super) fn summary(&self, members: &Membership) -> BlockSummary {
        let header = self.block.header();
        let failed = self.outcomes.iter().filter(|outcome| **outcome != Outcome::Applied);
        let certificate = self.block.body().certificate.as_ref();
        BlockSummary {
            height: header.height.into(),
            hash: self.block.hash().into(),
            previous: header.previous.into(),
            term: header.term.into(),
            time: header.time.into(),
            kind: match header.kind {
                Kind::Opening => BlockKind::Opening,
                Kind::Transactions => BlockKind::Transactions,
                Kind::Membership => BlockKind::Membership,
            },
            proposer: header.proposer.into(),
            leader: node_name(members, header.proposer),
            count: self.block.transactions().len().into(),
            failed: failed.count().into(),
            certificate: certificate.map(|certificate| certificate.height.into()),
        }
    }

    /// Its transactions, in order.
    pub(super) fn items(&self, members: &Membership) -> Vec<Item> {
        let transactions = self.block.transactions().iter().enumerate();
        let item = |(position, transaction): (usize, &SignedTransaction)| {
            let (status, reason) = self.fate(position);
            let sender = transaction.body().sender;
            Item {
                id: transaction.id().into(),
                sender: sender.into(),
                member: members.member(&sender).map(|member| member.name.clone()),
                status,
                reason,
                operations: transaction.body().operations.len().into(),
            }
        };
        transactions.map(item).collect()
    }

    fn fate(&self, position: usize) -> (Status, Option<&'static str>) {
        match self.outcomes.get(position) {
            Some(Outcome::Failed(reason)) => (Status::Failed, Some(reason.code())),
            _ => (Status::Applied, None),
        }
    }

    /// A transaction as it is shown; none beyond the last.
    pub(super) fn transaction(&self, position: usize, certified: bool, members: &Membership) -> Option<Transaction> {
        let transaction = self.block.transactions().get(position)?;
        let (body, (status, reason)) = (transaction.body(), self.fate(position));
        Some(Transaction {
            result: TransactionResult {
                id: transaction.id().into(),
                status,
                reason,
                height: self.height().into(),
                position: position.into(),
                block: self.block.hash().into(),
                certified,
            },
            sender: body.sender.into(),
            member: members.member(&body.sender).map(|member| member.name.clone()),
            nonce: hex::encode(body.nonce),
            expires_at: body.expires_at.into(),
            memo: body.memo.as_slice().into(),
            operations: body.operations.iter().map(OperationView::from).collect(),
            signature: hex::encode(transaction.signature().as_bytes()),
            merkle: None,
        })
    }

    /// The same with the way to the root.
    pub(super) fn proven(&self, position: usize, certified: bool, members: &Membership) -> Option<Transaction> {
        let tree = self
            .tree
            .get_or_init(|| merkle::Tree::new(self.block.body().items.leaves()));
        let merkle = tree.prove(position).map(|proof| MerklePath {
            index: proof.index.into(),
            size: proof.count.into(),
            path: proof.path.into_iter().map(Digest::from).collect(),
        });
        let transaction = self.transaction(position, certified, members)?;
        Some(Transaction { merkle, ..transaction })
    }

    /// What subscribers are told of a transaction, written once for all of them.
    pub(super) fn told(&self, position: usize, certified: bool, members: &Membership) -> &[u8] {
        self.told.get(position).map_or(&[], |told| {
            let json = if certified { &told.certified } else { &told.uncertified };
            json.get_or_init(|| {
                let transaction = self.transaction(position, certified, members);
                serde_json::to_vec(&transaction).unwrap_or_default().into()
            })
        })
    }
}

/// The name of the node in a slot.
pub(super) fn node_name(members: &Membership, slot: Slot) -> Option<String> {
    members.in_slot(slot).next().map(|node| node.name.clone())
}

impl From<&Operation> for OperationView {
    fn from(operation: &Operation) -> Self {
        let (namespace, key) = (operation.namespace().to_string(), operation.key().into());
        match operation {
            Operation::Put { value, .. } => Self::Put {
                namespace,
                key,
                value: value.as_slice().into(),
            },
            Operation::Delete { .. } => Self::Delete { namespace, key },
            Operation::Require { condition, .. } => Self::Require {
                namespace,
                key,
                condition: condition.into(),
            },
        }
    }
}

impl From<&Condition> for ConditionView {
    fn from(condition: &Condition) -> Self {
        match condition {
            Condition::Absent => Self::Absent,
            Condition::Present => Self::Present,
            Condition::Version(version) => Self::Version((*version).into()),
            Condition::Value(value) => Self::Value(value.as_slice().into()),
        }
    }
}
