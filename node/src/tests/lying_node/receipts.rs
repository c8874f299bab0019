//! When one dishonest voter can obtain conflicting receipts or state proofs, and when it cannot.

use quipu_ledger::block::Block;
use quipu_ledger::membership::NodeRole;
use quipu_ledger::operation::Namespace;
use quipu_ledger::proof::StateQuery;
use quipu_ledger::prover::{AssembledProof, AssembledReceipt, ReceiptOptions};
use quipu_ledger::receipt::{VerifiedReceipt, VerifyPolicy};
use quipu_ledger::state::StateKey;

use super::*;
use crate::tests::change_request;
use crate::tests::cluster::put_operation;

fn genesis(cluster: &Cluster) -> Block {
    cluster.store(0).block(Height::ZERO).unwrap().unwrap()
}

/// Sends `nodes` a block on `parent` that names their latest result, and calls it committed.
fn extend(cluster: &mut Cluster, nodes: &[usize], parent: &ChainTip, items: Items) -> ChainBlock {
    let executed = cluster.executed(*nodes.last().unwrap());
    let block = cluster.forge(parent, items, |header| header.executed = executed);
    cluster.lie_append(nodes, block.id().term, parent.id(), &[&block], block.id());
    block
}

/// Has `nodes` certify their latest result.
fn certify(cluster: &mut Cluster, nodes: &[usize], parent: &ChainBlock) -> Option<()> {
    let block = extend(cluster, nodes, parent.tip()?, EMPTY);
    let certificate = cluster.liars_certificate(&block)?;
    cluster.show_certificate(nodes, &block, &certificate);
    Some(())
}

/// Has `nodes` execute a new transaction on `parent`. Returns its receipt, if enough of them sign.
fn receipt_on(cluster: &mut Cluster, nodes: &[usize], parent: &ChainBlock) -> Option<VerifiedReceipt> {
    let transaction = cluster.sign(put_operation("paid", "once"));
    let block = extend(cluster, nodes, parent.tip()?, Items::Transactions(vec![transaction.clone()]));
    certify(cluster, nodes, &block)?;
    let store = cluster.store(*nodes.last()?);
    let AssembledReceipt::Receipt(receipt) = store.receipt(transaction.id(), ReceiptOptions::default()).unwrap() else {
        panic!("the result is certified")
    };
    Some(receipt.verify(&genesis(cluster), &VerifyPolicy::default()).unwrap())
}

/// Whether the liar gets receipts for two transactions at one position, from two quorums that share as few honest
/// voters as possible.
fn obtains_conflicting_receipts(voters: u8, engine: EngineKind, restarts: bool) -> bool {
    let (mut cluster, honest, tip) = lying_leader(Founding::new(voters), engine);
    let needed = usize::from(voters / 2);
    let first = &honest[..needed];
    let second = &honest[honest.len() - needed..];
    let (early, late, _) = two_openings(&mut cluster, &honest, &tip);
    let filler = extend(&mut cluster, first, late.tip().unwrap(), EMPTY);
    let one = receipt_on(&mut cluster, first, &filler).unwrap();
    for node in first.iter().filter(|_| restarts) {
        cluster.kill(*node);
        cluster.restart(*node);
    }
    // It tries a fork across terms after restarts, and otherwise one within the term.
    let parent = if restarts {
        switch_to(&mut cluster, second, late.id().term.next(), tip.id(), &early)
    } else {
        cluster.lie_append(second, late.id().term, late.id(), &[&filler], filler.id());
        Some(filler)
    };
    let other = parent.and_then(|parent| receipt_on(&mut cluster, second, &parent));
    other.inspect(|other| assert_eq!(other.version, one.version)).is_some()
}

#[test]
fn four_voters_give_no_conflicting_receipts() {
    for (engine, restarts) in ENGINES.into_iter().flat_map(|engine| [(engine, false), (engine, true)]) {
        for voters in quipu_testkit::by_tier(3..=4, 2..=7) {
            let conflict = obtains_conflicting_receipts(voters, engine, restarts);
            assert_eq!(conflict, voters % 2 == 1, "{voters} voters, {engine}, restarts: {restarts}");
        }
    }
}

#[test]
fn a_request_to_replace_one_of_four_voters_allows_conflicting_receipts() {
    for engine in ENGINES {
        let (mut cluster, honest, tip) = lying_leader(Founding::with_learner(4), engine);
        let [a, b, leaving, joining] = honest[..] else { panic!() };
        let mut membership = tip.membership().as_ref().clone();
        membership.nodes.retain(|node| node.slot != cluster.slot(leaving));
        membership.nodes.iter_mut().for_each(|node| node.role = NodeRole::Voter);
        let request = change_request::request(&genesis(&cluster), membership, cluster.time());

        let (early, late, _) = two_openings(&mut cluster, &[a, b], &tip);
        let joint = cluster.forge(late.tip().unwrap(), Items::Membership(Box::new(tip.begin_change(request))), |_| ());
        cluster.lie_append(&[a, b, joining], late.id().term, tip.id(), &[&late, &joint], tip.id());
        let record = joint.tip().unwrap().end_change(&cluster.liars_certificate(&joint).unwrap());
        let new = [a, joining];
        let old = [b, leaving];
        let changed = extend(&mut cluster, &new, joint.tip().unwrap(), Items::Membership(Box::new(record.unwrap())));
        let one = receipt_on(&mut cluster, &new, &changed).unwrap();

        let opening = switch_to(&mut cluster, &old, late.id().term.next(), tip.id(), &early).unwrap();
        let filler = extend(&mut cluster, &old, opening.tip().unwrap(), EMPTY);
        assert_eq!(receipt_on(&mut cluster, &old, &filler).unwrap().version, one.version);
    }
}

#[test]
fn state_proofs_at_an_empty_block_can_conflict_with_four_voters() {
    for engine in ENGINES {
        let (mut cluster, honest, tip) = lying_leader(Founding::new(4), engine);
        let (signers, misled) = honest.split_at(2);
        let term = tip.id().term.next();
        let executed = cluster.executed(misled[0]);
        let votes = cluster.elect_liar(signers, term, &tip).unwrap().block().body().items.clone();
        let empty = cluster.forge(&tip, votes, |header| (header.term, header.executed) = (term, executed));
        cluster.lie_append(signers, term, tip.id(), &[&empty], tip.id());
        cluster.lie_append(misled, term, tip.id(), &[&empty], empty.id());
        cluster.show_certificate(misled, &empty, &cluster.liars_certificate(&empty).unwrap());

        let write = Items::Transactions(vec![cluster.sign(put_operation("key", "changed"))]);
        let full = cluster.forge(&tip, write, |_| ());
        let opening = switch_to(&mut cluster, signers, term.next(), tip.id(), &full).unwrap();
        certify(&mut cluster, signers, &opening).unwrap();

        let values = [misled[0], signers[0]].map(|node| {
            let query = StateQuery::Key(StateKey::new(&Namespace::new("default").unwrap(), b"key"));
            let proof = cluster.store(node).prove_state(query, Some(empty.id().height), None, 1);
            let AssembledProof::Proof(proof) = proof.unwrap() else { panic!("node {node} has no proof") };
            let mut state = proof.verify(&genesis(&cluster), &VerifyPolicy::default()).unwrap();
            String::from_utf8(state.entries.remove(0).value).unwrap()
        });
        assert_eq!(values, ["value", "changed"]);
    }
}
