//! Fixture: signed misbehaviour of a Byzantine node, at least one example of each kind.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot, Term};
use quipu_crypto::key::SecretKey;
use quipu_crypto::signature::Signature;
use quipu_ledger::block::{Block, ExecutionCommitment};
use quipu_ledger::certificate::CommitStatement;
use quipu_ledger::evidence::{HaltProof, Misbehaviour, SignedHeader};
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::vote::{EngineId, VoteStatement};

use super::chain::*;
use super::fixture::*;

/// Another block of the same leader on `tip`, told apart by `number`.
pub fn another(tip: &ChainTip, number: u64) -> Block {
    another_naming(tip, number, tip.header().executed)
}

fn another_naming(tip: &ChainTip, number: u64, executed: ExecutionCommitment) -> Block {
    let body = transactions_of(Vec::new());
    let parent = tip.header();
    let time = parent.time.plus(1000 + number);
    let header = tip.next(parent.term, time, parent.proposer, executed, &body);
    rules::seal(header, body, &node_key(parent.proposer.get())).unwrap()
}

pub fn vote_for(chain: &Chain, term: u64, candidate: u32, voter: u32, last: BlockId) -> (VoteStatement, Signature) {
    let vote = VoteStatement { last, ..vote_statement(&chain.tip, Term(term), Slot(candidate), Slot(voter)) };
    (vote, node_key(voter).sign(&vote.hash()))
}

pub fn stored(chain: &Chain, view: u64, height: u64, block: u8, key: &SecretKey) -> (CommitStatement, Signature) {
    let statement = CommitStatement {
        network: chain.genesis.header().network,
        engine: EngineId::Raft,
        view: Term(view),
        height: Height(height),
        hash: Hash::from_bytes([block; 32]),
        membership: Height::ZERO,
    };
    (statement, key.sign(&statement.digest()))
}

/// Returns a wrong execution result that a leader signed, after a majority has certified the correct one.
pub fn false_result(chain: &mut Chain) -> Misbehaviour {
    let transaction = chain.transaction(vec![put("default", "greeting", "hello")]);
    chain.append(vec![transaction]);
    let truth = chain.executed();
    let wrong = ExecutionCommitment { state_digest: Hash::from_bytes([66; 32]), ..truth };
    let said = SignedHeader::of(&another_naming(&chain.tip, 1, wrong)).unwrap();
    let shown = |chain: &Chain| chain.store.false_result(said.clone()).unwrap();
    assert_eq!(shown(chain), None, "nothing is named yet");
    chain.write(&next_executed(&chain.tip, truth, transactions_of(Vec::new())));
    assert_eq!(shown(chain), None, "nothing is certified yet");
    (0..3).for_each(|_| chain.idle());
    chain.certify(&by(&[1, 2]));
    shown(chain).unwrap()
}

/// One of each kind, the last one by a node that came later.
pub fn of_each_kind(chain: &mut Chain) -> Vec<Misbehaviour> {
    let result = false_result(chain);
    let blocks = Misbehaviour::in_blocks(&another(&chain.tip, 1), &another(&chain.tip, 2));
    let last = chain.tip.id();
    let votes = Misbehaviour::in_votes(vote_for(chain, 9, 0, 2, last), vote_for(chain, 9, 1, 2, last));
    chain.change(with_newcomer(3), &by(&[0, 1]));
    let [one, other] = [7, 8].map(|block| stored(chain, 1, 5, block, &node_key(3)));
    let stored = Misbehaviour::in_stored(Slot(3), one, other);
    vec![blocks.unwrap(), votes.unwrap(), result, stored.unwrap()]
}

/// Returns three halt proofs: a majority signed a different block of the same term, a different history of a later
/// term, and a different result.
pub fn overruled(chain: &mut Chain) -> [HaltProof; 3] {
    chain.change(with_newcomer(3), &by(&[0, 1]));
    chain.put(&by(&[0, 3]));
    let parent = chain.tip.clone();
    chain.idle();
    chain.certify(&by(&[0, 1]));
    let other = another(&parent, 1);
    let signed = certificate(other.header(), Term(1), &by(&[1, 3]));
    let block = chain.store.overruled_block(&[other.header().clone()], &signed);

    let opened = opening(&parent, Term(2), 1, &[1, 3]);
    let above = next(&parent.extend(&opened).unwrap(), transactions_of(Vec::new()));
    let signed = certificate(above.header(), Term(2), &by(&[1, 3]));
    let branch = [opened, above].map(|block| block.header().clone());
    let history = chain.store.overruled_block(&branch, &signed);

    let truth = chain.executed();
    let found = ExecutionCommitment { state_digest: Hash::from_bytes([66; 32]), ..truth };
    let named = next_executed(&chain.tip, truth, transactions_of(Vec::new()));
    let signed = certificate(named.header(), Term(1), &by(&[0, 3]));
    let result = chain.store.overruled_result(found, &[named.header().clone()], &signed);
    [block, history, result].map(|overruled| overruled.unwrap().unwrap())
}
