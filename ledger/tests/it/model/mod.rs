//! Reference model of the ledger, with which execution and the store are compared: maps that are cloned for each
//! transaction.
//!
//! It shares only types with `execute`, and never prunes: a duplicate is any id that was seen before it expired.

mod journal;

use std::collections::BTreeMap;

use proptest::prelude::*;
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Height, Slot, Term, TimeMs, TransactionId};
use quipu_crypto::lthash::LtHash;
use quipu_ledger::block::{Block, ExecutionCommitment, HEADER_VERSION};
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::{Condition, Namespace, Operation, Version};
use quipu_ledger::result::{self, Outcome, Reason, TransactionResult};
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::transaction::SignedTransaction;
use serde_bytes::Bytes;

use crate::fixture;
use crate::generated::names::version_at;

type Key = (String, Vec<u8>);

/// One writing of a key: who, which transaction, and what (`None`: deleted).
pub type Written = (Version, TransactionId, Option<Vec<u8>>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Model {
    pub format: u8,
    pub state: BTreeMap<Key, (Version, Vec<u8>)>,
    pub history: BTreeMap<Key, Vec<Written>>,
    pub index: BTreeMap<TransactionId, Version>,
    pub seen: BTreeMap<TransactionId, TimeMs>,
    pub outcomes: Vec<Vec<Outcome>>,
    pub executed: Vec<ExecutionCommitment>,
    pub time: TimeMs,
    pub journal: journal::Journal,
}

impl Model {
    /// After block 0.
    pub fn new(genesis: &Block) -> Self {
        Self {
            format: genesis.header().version,
            outcomes: vec![Vec::new()],
            executed: vec![ExecutionCommitment::genesis()],
            time: genesis.header().time,
            ..Self::default()
        }
    }

    pub fn last(&self) -> ExecutionCommitment {
        *self.executed.last().unwrap()
    }

    /// The expected replay-protection set: everything that expires after the last ten-second mark.
    pub fn recent(&self) -> Vec<(TimeMs, TransactionId)> {
        let mark = self.time.0 / 10_000 * 10_000;
        let mut recent: Vec<_> = self
            .seen
            .iter()
            .map(|(id, expires_at)| (*expires_at, *id))
            .filter(|(expires_at, _)| expires_at.0 > mark)
            .collect();
        recent.sort_unstable();
        recent
    }

    pub fn digest(&self) -> Hash {
        let mut lattice = LtHash::new();
        for ((namespace, key), (version, value)) in &self.state {
            let hash = Hash::of(Context::StateValue, &[value]);
            let stand_in = if self.format == 1 { &value[..] } else { hash.as_bytes() };
            let element = (namespace, Bytes::new(key), Bytes::new(stand_in), version);
            lattice.add_element(&postcard::to_stdvec(&element).unwrap());
        }
        lattice.digest()
    }

    pub fn execute(&mut self, block: &Block, membership: &Membership) -> Vec<TransactionResult> {
        let height = block.header().height;
        self.time = block.header().time;
        let mut results = Vec::new();
        for (transaction, position) in block.transactions().iter().zip(0..) {
            let version = Version { height, position };
            let outcome = match self.attempt(transaction, version, membership) {
                Ok(()) => Outcome::Applied,
                Err(reason) => Outcome::Failed(reason),
            };
            let id = transaction.id();
            self.index.entry(id).or_insert(version);
            if outcome != Outcome::Failed(Reason::Expired) {
                self.seen.entry(id).or_insert(transaction.body().expires_at);
            }
            results.push(TransactionResult { id, outcome });
        }
        self.outcomes.push(results.iter().map(|result| result.outcome).collect());
        self.follow(height);
        let kept = membership.parameters.state_proofs;
        let executed = ExecutionCommitment {
            height,
            state_digest: self.digest(),
            results_chain: result::results_chain(&self.last().results_chain, &results),
            state_root: if kept { self.journal.root() } else { Hash::ZERO },
        };
        self.executed.push(executed);
        results
    }

    /// Brings the journal up to the state after a block. Keys as the store has them: the namespace behind its length.
    fn follow(&mut self, height: Height) {
        let joined = |(namespace, key): &Key| {
            let length = u8::try_from(namespace.len()).unwrap();
            [&[length], namespace.as_bytes(), key].concat()
        };
        let state = self.state.iter().map(|(key, value)| (joined(key), value.clone()));
        let last = |key: &[u8]| {
            let mut history = self.history.iter();
            let (_, history) = history.find(|(found, _)| joined(found) == key).unwrap();
            history.last().unwrap().0
        };
        self.journal.follow(height, &state.collect(), last);
    }

    fn attempt(&mut self, tx: &SignedTransaction, version: Version, membership: &Membership) -> Result<(), Reason> {
        let body = tx.body();
        if self.time >= body.expires_at {
            return Err(Reason::Expired);
        }
        if self.seen.contains_key(&tx.id()) {
            return Err(Reason::Duplicate);
        }
        if body.expires_at.0 > self.time.0 + membership.parameters.max_lifetime_ms {
            return Err(Reason::ExpiryTooFar);
        }
        let Some(member) = membership.members.iter().find(|member| member.key == body.sender) else {
            return Err(Reason::UnknownMember);
        };
        for (operation, index) in body.operations.iter().zip(0..) {
            let known = membership.namespaces.iter().any(|rights| rights.name == *operation.namespace());
            if !known || operation.writes() && !membership.may_write(member, operation.namespace()) {
                return Err(Reason::NotPermitted { operation: index });
            }
        }
        let mut state = self.state.clone();
        let mut wrote: BTreeMap<Key, Option<Vec<u8>>> = BTreeMap::new();
        for (operation, index) in body.operations.iter().zip(0..) {
            let key = (operation.namespace().as_str().to_owned(), operation.key().to_vec());
            match operation {
                Operation::Put { value, .. } => {
                    state.insert(key.clone(), (version, value.clone()));
                    wrote.insert(key, Some(value.clone()));
                }
                Operation::Delete { .. } => {
                    state.remove(&key);
                    wrote.insert(key, None);
                }
                Operation::Require { condition, .. } => {
                    let found = state.get(&key);
                    let holds = match condition {
                        Condition::Absent => found.is_none(),
                        Condition::Present => found.is_some(),
                        Condition::Version(version) => found.is_some_and(|(found, _)| found == version),
                        Condition::Value(value) => found.is_some_and(|(_, found)| found == value),
                    };
                    if !holds {
                        return Err(Reason::RequirementFailed { operation: index });
                    }
                }
            }
        }
        self.state = state;
        for (key, value) in wrote {
            self.history.entry(key).or_default().push((version, tx.id(), value));
        }
        Ok(())
    }
}

/// A plan for a chain, of numbers only, so that it shrinks well.
#[derive(Clone, Debug)]
pub struct BlockPlan {
    pub pause_ms: u64,
    /// Begins a new term instead of carrying transactions.
    pub opening: bool,
    pub transactions: Vec<TransactionPlan>,
}

impl BlockPlan {
    pub fn new(pause_ms: u64, transactions: Vec<TransactionPlan>) -> Self {
        Self { pause_ms, opening: false, transactions }
    }

    /// A block with one transaction.
    pub fn single(sender: u8, operations: Vec<Operation>) -> Self {
        let lifetime_ms = 1000;
        Self::new(1, vec![TransactionPlan::New { sender, lifetime_ms, operations }])
    }
}

#[derive(Clone, Debug)]
pub enum TransactionPlan {
    New {
        sender: u8,
        lifetime_ms: i64,
        operations: Vec<Operation>,
    },
    /// The transaction with this number of all so far, again.
    Again(usize),
}

fn operation() -> impl Strategy<Value = Operation> {
    let namespace = prop_oneof![12 => Just("default"), 2 => Just("audit"), 1 => Just("nowhere")];
    let value = || proptest::collection::vec(0_u8..3, 0..2);
    let version = || (0_u64..12, 0_u32..3).prop_map(|(height, position)| version_at(height, position));
    let condition = prop_oneof![
        Just(Condition::Absent),
        Just(Condition::Present),
        version().prop_map(Condition::Version),
        value().prop_map(Condition::Value),
    ];
    (namespace, proptest::collection::vec(b'a'..b'd', 1..3), 0..8, value(), condition).prop_map(
        |(namespace, key, choice, value, condition)| {
            let namespace = Namespace::new(namespace).unwrap();
            match choice {
                0..4 => Operation::Put { namespace, key, value },
                4..6 => Operation::Delete { namespace, key },
                _ => Operation::Require { namespace, key, condition },
            }
        },
    )
}

pub fn transaction() -> impl Strategy<Value = TransactionPlan> {
    let new = (0_u8..6, -3_000_i64..70_000, proptest::collection::vec(operation(), 1..5)).prop_map(
        |(sender, lifetime_ms, operations)| TransactionPlan::New {
            // Member 0 writes in `default`, 1 in both, 2 nowhere, 3 is a stranger.
            sender: [0, 0, 1, 1, 2, 3][usize::from(sender)],
            lifetime_ms,
            operations,
        },
    );
    prop_oneof![4 => new, 1 => any::<usize>().prop_map(TransactionPlan::Again)]
}

pub fn plans(blocks: std::ops::Range<usize>) -> impl Strategy<Value = Vec<BlockPlan>> {
    let pause = prop_oneof![3 => 0_u64..1_500, 1 => 0_u64..25_000];
    let block = (pause, prop::bool::weighted(0.15), proptest::collection::vec(transaction(), 0..5));
    let block = block.prop_map(|(pause_ms, opening, transactions)| BlockPlan { pause_ms, opening, transactions });
    proptest::collection::vec(block, blocks)
}

/// Makes the chain of a plan, block 0 and the first opening included.
pub fn chain(plans: &[BlockPlan]) -> (Membership, Vec<Block>) {
    chain_in(HEADER_VERSION, fixture::membership(1), plans)
}

/// The same in that format, and with that membership of one voter.
pub fn chain_in(format: u8, membership: Membership, plans: &[BlockPlan]) -> (Membership, Vec<Block>) {
    let genesis = fixture::genesis_in(format, 7, membership.clone());
    let mut tip = ChainTip::genesis(&genesis).unwrap();
    let opening = fixture::opening(&tip, Term(1), 0, &[0]);
    tip = tip.check(&opening).unwrap();
    let mut blocks = vec![genesis, opening];
    let mut made: Vec<SignedTransaction> = Vec::new();
    for plan in plans {
        let header = tip.header();
        if plan.opening {
            blocks.push(fixture::opening(&tip, header.term.next(), 0, &[0]));
        } else {
            let time = header.time.plus(plan.pause_ms);
            let transactions = plan.transactions.iter().filter_map(|plan| make(plan, &tip, time, &mut made));
            let body = fixture::transactions_of(transactions.collect());
            let header = tip.next(header.term, time, Slot(0), header.executed, &body);
            blocks.push(rules::seal(header, body, &fixture::node_key(0)).unwrap());
        }
        tip = tip.check(blocks.last().unwrap()).unwrap();
    }
    (membership, blocks)
}

fn make(
    plan: &TransactionPlan,
    tip: &ChainTip,
    time: TimeMs,
    made: &mut Vec<SignedTransaction>,
) -> Option<SignedTransaction> {
    match plan {
        TransactionPlan::Again(_) if made.is_empty() => None,
        TransactionPlan::Again(number) => Some(made[number % made.len()].clone()),
        TransactionPlan::New { sender, lifetime_ms, operations } => {
            let expires_at = TimeMs(time.0.checked_add_signed(*lifetime_ms).unwrap());
            let number = u64::try_from(made.len()).unwrap();
            let transaction = fixture::transaction(tip.network(), *sender, number, expires_at, operations.clone());
            made.push(transaction.clone());
            Some(transaction)
        }
    }
}
