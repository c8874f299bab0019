//! The real ledger, with its transactions, blocks and execution, but without the rest of a node.
//!
//! Each put gets its own block. There is one leader and one term.

use quipu_crypto::id::{Incarnation, Term};
use quipu_crypto::key::SecretKey;
use quipu_crypto::signature::verify_batch;
use quipu_ledger::block::Block;
use quipu_ledger::execute::ReplayKey;
use quipu_ledger::rules::{self, ChainTip, NoAncestors, ProposerSignatures, signatures};
use quipu_ledger::store::{Executor, LogChange, Store};
use quipu_ledger::transaction::SignedTransaction;
use tempfile::TempDir;

use crate::fixture;

/// One copy of chain and state.
pub(crate) struct Ledger {
    tip: ChainTip,
    leader: SecretKey,
    executor: Executor,
    store: Store,
    _dir: TempDir,
}

impl Ledger {
    /// Creates a ledger with the genesis block and the opening block executed, identical in every process.
    pub(crate) fn new() -> Self {
        let genesis = fixture::genesis(0, fixture::membership(3));
        let tip = ChainTip::genesis(&genesis).unwrap();
        let opening = fixture::opening(&tip, Term(1), 0, &[0, 1]);
        let dir = tempfile::tempdir().unwrap();
        let store = Store::create(dir.path(), tip.network(), &genesis, Incarnation([0; 16])).unwrap();
        let mut ledger = Self {
            tip: tip.check(&opening).unwrap(),
            leader: fixture::node_key(0),
            executor: Executor::open(&store).unwrap(),
            store,
            _dir: dir,
        };
        ledger.log(&opening);
        ledger.execute(&opening);
        ledger
    }

    /// A signed put of 200 bytes under a key of its own.
    pub(crate) fn transaction(&self, number: u64) -> Vec<u8> {
        let key = format!("{:016x}", number.reverse_bits());
        let put = fixture::put("default", &key, &"v".repeat(200));
        let expires_at = self.tip.header().time.plus(1);
        let transaction = fixture::transaction(self.tip.network(), 0, number, expires_at, vec![put]);
        transaction.bytes().to_vec()
    }

    /// Admits a transaction and seals it into the next block.
    pub(crate) fn propose(&mut self, transaction: &[u8]) -> Block {
        let transaction = SignedTransaction::decode(transaction).unwrap();
        assert_eq!(
            self.store.were_executed(&[ReplayKey::of(&transaction)]).unwrap(),
            [false]
        );
        assert!(verify_batch(&[transaction.signed_hash()]));
        let (last, body) = (self.tip.header(), fixture::transactions_of(vec![transaction]));
        let header = self.tip.next(last.term, last.time, last.proposer, last.executed, &body);
        let block = rules::seal(header, body, &self.leader).unwrap();
        self.tip = self.tip.extend(&block).unwrap();
        block
    }

    /// Checks the leader's block: the rules of the chain, and both signatures in one batch.
    pub(crate) fn validate(&mut self, block: &[u8]) -> Block {
        let block = Block::decode(block).unwrap();
        let (mut proposers, signature) = (ProposerSignatures::default(), block.signature().copied());
        proposers
            .push(self.tip.membership(), block.header(), block.hash(), signature)
            .unwrap();
        let claims = signatures::collect_signatures(&[&block], &proposers, |_| false).unwrap();
        assert!(verify_batch(&claims));
        self.tip = self.tip.check_except_signature(&block, &NoAncestors).unwrap();
        block
    }

    pub(crate) fn log(&self, block: &Block) {
        self.store.write_log(&[LogChange::Append(block.clone())], true).unwrap();
    }

    pub(crate) fn execute(&mut self, block: &Block) {
        let before = self.executor.executed().state_digest;
        let after = self.executor.execute(block).unwrap().executed.state_digest;
        assert_eq!(after == before, block.transactions().is_empty(), "each put is applied");
    }
}
