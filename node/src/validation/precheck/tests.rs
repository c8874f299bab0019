use quipu_consensus::message::Append;
use quipu_crypto::id::{Height, Term};
use quipu_fixtures::fixture;
use quipu_ledger::block::{ExecutionCommitment, HEADER_VERSION};
use quipu_ledger::rules::ChainTip;

use super::*;
use crate::sync::peer_set::tests::chain::Chain;
use crate::sync::peer_set::tests::status;
use crate::validation::MessageValidator;
use crate::validation::signature_pool::SignaturePool;
use crate::validation::signature_pool::tests::forged;

const LEADER: Slot = Slot(1);

/// A chain's tip, and an append with one block of 100 transactions after it.
fn append(change: impl FnOnce(&mut Vec<SignedTransaction>)) -> (ChainTip, Append<BlockBytes>) {
    let genesis = ChainTip::genesis(&fixture::genesis_in(HEADER_VERSION, 1, fixture::with_nodes(&[1, 2, 3]))).unwrap();
    let tip = genesis.check(&fixture::opening(&genesis, Term(1), 1, &[1, 2])).unwrap();
    let expires_at = tip.header().time.plus(5_000);
    let put =
        |number| fixture::transaction(tip.network(), 0, number, expires_at, vec![fixture::put("default", "k", "v")]);
    let mut transactions = Vec::from_iter((0..100).map(put));
    change(&mut transactions);
    let blocks = vec![fixture::next(&tip, fixture::transactions_of(transactions)).encode().into()];
    let append =
        Append { term: Term(1), previous: tip.id(), blocks, commit: tip.id(), read_token: 0, sign_at: Height::ZERO };
    (tip, append)
}

fn precheck(from: Slot, append: &Append<BlockBytes>) -> Option<Prechecked> {
    let status = SharedStatus::new(status(Slot(2), ExecutionCommitment::default(), Some(LEADER)), Default::default());
    let signatures = Arc::new(SignatureCache::with(SignaturePool::new(2)));
    let frame = AnyFrame::V1(PeerFrame::Engine(Message::Append(append.clone())));
    Prechecker { signatures, status: Arc::new(status) }.start(from, &frame).map(Precheck::wait)
}

#[test]
fn only_the_leaders_large_blocks_are_prechecked() {
    let (_, large) = append(|_| ());
    assert_eq!(precheck(LEADER, &large).unwrap().hashes.len(), 1);
    assert!(precheck(Slot(3), &large).is_none());
    assert!(precheck(LEADER, &append(|transactions| transactions.truncate(5)).1).is_none());
}

#[test]
fn a_precheck_lets_no_invalid_block_through() {
    let chain = Chain::new();
    let validate = |(tip, append): (ChainTip, Append<BlockBytes>), prechecked| {
        let mut validator = MessageValidator::new(Slot(2), Arc::default(), Arc::new(tip), std::iter::empty());
        validator.prechecked = prechecked;
        validator.validate(&chain.store, LEADER, Message::Append(append)).map(drop).map_err(|error| error.to_string())
    };
    let valid = append(|_| ());
    let with_forgery = append(|transactions| transactions[50] = forged(&transactions[50]));
    let foreign = append(|transactions| transactions[50] = crate::validation::signature_pool::tests::signed(0));
    let own = |(_, append): &(ChainTip, Append<BlockBytes>)| precheck(LEADER, append).unwrap();
    assert_eq!(validate(valid.clone(), own(&valid)), Ok(()));
    // The block with the forgery has the same transaction ids as the valid one.
    for prechecked in [own(&with_forgery), own(&valid)] {
        assert!(validate(with_forgery.clone(), prechecked).unwrap_err().contains("signature is invalid"));
    }
    // The validator does not verify again what a precheck vouches for.
    let hashes = [Block::decode(with_forgery.1.blocks[0].as_slice()).unwrap().hash()].into();
    assert_eq!(validate(with_forgery.clone(), Prechecked { hashes, ..Prechecked::default() }), Ok(()));
    assert!(validate(foreign.clone(), own(&foreign)).unwrap_err().contains("another network"));
}
