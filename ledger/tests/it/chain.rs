//! Fixture: a stored chain that three founding nodes write, execute and certify, with membership changes.

use quipu_crypto::id::{Height, Incarnation, Slot, Term, TransactionId};
use quipu_ledger::block::{Block, ExecutionCommitment};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::codec;
use quipu_ledger::membership::{Membership, SignedRequest};
use quipu_ledger::operation::Operation;
use quipu_ledger::prover::{AssembledReceipt, ReceiptOptions};
use quipu_ledger::receipt::Receipt;
use quipu_ledger::recovery::SignedRecovery;
use quipu_ledger::rules::ChainTip;
use quipu_ledger::store::{Executor, LogChange, Store};
use quipu_ledger::transaction::SignedTransaction;
use rocksdb::{PerfContext, PerfMetric, PerfStatsLevel};

use super::fixture::*;
use crate::generated::names::approvals;

/// A store with its chain tip and membership, to which tests append blocks.
pub struct Chain {
    pub genesis: Block,
    pub tip: ChainTip,
    pub store: Store,
    executor: Executor,
    /// Nonces of transactions.
    count: u64,
    _dir: tempfile::TempDir,
}

impl Chain {
    /// Three founders, of whom the first leads. `number` names the network.
    pub fn founded(number: u8) -> Self {
        let genesis = genesis(number, membership(3));
        let dir = tempfile::tempdir().unwrap();
        let network = genesis.header().network;
        let store = Store::create(&dir.path().join("data"), network, &genesis, Incarnation([7; 16])).unwrap();
        let tip = ChainTip::genesis(&genesis).unwrap();
        let mut chain = Self { executor: Executor::open(&store).unwrap(), genesis, tip, store, count: 0, _dir: dir };
        chain.write(&opening(&chain.tip, Term(1), 0, &[0, 1]));
        chain
    }

    /// Appends a block without validating it. The next block builds on it.
    pub fn write(&mut self, block: &Block) {
        self.tip = self.tip.extend(block).unwrap();
        let append = LogChange::Append(block.clone());
        self.store.write_log(&[append], false).unwrap();
        self.executor.execute(block).unwrap();
    }

    /// A transaction that is not in the chain yet.
    pub fn transaction(&mut self, operations: Vec<Operation>) -> SignedTransaction {
        self.count += 1;
        let late = self.tip.header().time.plus(50_000);
        // Member 1 alone may write in `audit`.
        let audits = operations.iter().any(|operation| operation.namespace().as_str() == "audit");
        transaction(self.tip.network(), u8::from(audits), self.count, late, operations)
    }

    /// Appends a block with the transactions.
    pub fn append(&mut self, transactions: Vec<SignedTransaction>) {
        self.write(&next(&self.tip, transactions_of(transactions)));
    }

    /// Appends a block with one transaction for each list of operations. Nothing is signed, which is much faster.
    pub fn append_unsigned(&mut self, blocks: impl Iterator<Item = Vec<Operation>>) {
        let sender = member_key(0);
        for operations in blocks {
            let parent = self.tip.header();
            let time = parent.time.plus(1);
            let body = body_of(&sender, parent.network, time.plus(1000), operations);
            let transaction = SignedTransaction::decode([codec::encode(&body), vec![0; 64]].concat()).unwrap();
            let body = transactions_of(vec![transaction]);
            let header = self.tip.next(parent.term, time, parent.proposer, parent.executed, &body);
            self.write(&Block::new(header, None, body).unwrap());
        }
    }

    /// Appends a block with the transactions and a second one that commits to their results, which `signers` certify.
    pub fn settle(&mut self, transactions: Vec<SignedTransaction>, signers: &Signers) {
        self.append(transactions);
        self.write(&next_executed(&self.tip, self.executed(), transactions_of(Vec::new())));
        self.certify(signers);
    }

    /// Puts one transaction into the chain, certified.
    pub fn put(&mut self, signers: &Signers) -> TransactionId {
        let transaction = self.transaction(vec![put("default", "greeting", "hello")]);
        let id = transaction.id();
        self.settle(vec![transaction], signers);
        id
    }

    /// Certifies the last block.
    pub fn certify(&mut self, signers: &Signers) -> Certificate {
        let header = self.tip.header();
        let certificate = certificate(header, header.term, signers);
        let kept = LogChange::Certify(certificate.clone());
        self.store.write_log(&[kept], false).unwrap();
        certificate
    }

    /// Returns a request for `membership`, signed by two administrators.
    pub fn request(&self, membership: Membership) -> SignedRequest {
        let request = change_request(&self.tip, self.tip.header().time.plus(60_000), membership);
        let approvals = approvals(&request.hash(), 2);
        SignedRequest { request, approvals }
    }

    /// Changes the membership. `signers` certify a block of the joint membership.
    pub fn change(&mut self, membership: Membership, signers: &Signers) {
        let certificate = self.begin_change(self.request(membership), signers);
        self.end_change(&certificate);
    }

    /// Appends the block that begins a change.
    pub fn enter_joint(&mut self, request: SignedRequest) {
        self.write(&next(&self.tip, membership_of(self.tip.begin_change(request))));
    }

    /// Enters the joint membership, and appends a block that `signers` certify.
    pub fn begin_change(&mut self, request: SignedRequest, signers: &Signers) -> Certificate {
        self.enter_joint(request);
        self.idle();
        self.certify(signers)
    }

    /// Leaves the joint membership.
    pub fn end_change(&mut self, certificate: &Certificate) {
        let record = self.tip.end_change(certificate).unwrap();
        self.write(&next(&self.tip, membership_of(record)));
    }

    /// A block without transactions.
    pub fn idle(&mut self) {
        self.append(Vec::new());
    }

    /// The execution commitment after the blocks so far.
    pub fn executed(&self) -> ExecutionCommitment {
        self.executor.executed()
    }

    /// Forces a recovery from the node in `slot` alone, which becomes the leader.
    pub fn recover(&mut self, slot: u32) {
        self.recover_until(slot, 60_000);
    }

    /// The same, by a request that expires `expires_in` milliseconds after the last block.
    pub fn recover_until(&mut self, slot: u32, expires_in: u64) {
        let request = recovery_request(&self.tip, self.tip.header().time.plus(expires_in), Slot(slot));
        let approvals = approvals(&request.hash(), 2);
        let request = SignedRecovery { request, approvals };
        self.write(&recovery_block(&self.tip, request, slot, &node_key(slot)));
        self.write(&opening(&self.tip, self.tip.id().term.next(), slot, &[slot]));
    }

    pub fn assemble(&self, id: TransactionId, reach: ReceiptOptions) -> AssembledReceipt {
        self.store.receipt(id, reach).unwrap()
    }

    /// The receipt of a transaction that is certified.
    pub fn receipt(&self, id: TransactionId) -> Receipt {
        self.reaching(id, ReceiptOptions::default())
    }

    /// The receipt for a reader who trusts the block at `trusted`.
    pub fn receipt_since(&self, id: TransactionId, trusted: Height) -> Receipt {
        let since = Some(trusted);
        self.reaching(id, ReceiptOptions { newest: false, since })
    }

    pub fn reaching(&self, id: TransactionId, reach: ReceiptOptions) -> Receipt {
        match self.assemble(id, reach) {
            AssembledReceipt::Receipt(receipt) => *receipt,
            other => unreachable!("it is certified: {other:?}"),
        }
    }
}

/// Returns the genesis membership with the last node replaced by `comes`.
pub fn with_newcomer(comes: u32) -> Membership {
    with_nodes(&[0, 1, comes])
}

/// Runs `work`, and returns its result and what it has added to one of RocksDB's counters for this thread.
pub fn with_counter<T>(metric: PerfMetric, work: impl FnOnce() -> T) -> (T, u64) {
    rocksdb::perf::set_perf_stats(PerfStatsLevel::EnableCount);
    let mut counters = PerfContext::default();
    counters.reset();
    let result = work();
    (result, counters.metric(metric))
}
