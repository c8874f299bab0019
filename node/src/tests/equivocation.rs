//! Equivocation in a cluster of replicas, signed with one node's key. The others store the evidence, identify the node
//! and continue. They halt only if two conflicting histories are both certified and executed.

use std::sync::Arc;

use crate::event_loop::peer_inbound::Route;
use crate::limits::SMALL_BLOCK_BYTES;
use crate::protocol::block::{ChainBlock, to_wire};
use crate::protocol::peer::PeerFrame;
use quipu_consensus::message::Message;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot, Term};
use quipu_fixtures::fixture::{transactions_of, vote_statement, votes_of};
use quipu_ledger::block::{ExecutionCommitment, Header, Items};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::evidence::{Evidence, HaltProof, SignedHeader, VerifiedLocalClaim};
use quipu_ledger::rules::ChainTip;
use quipu_ledger::transaction::SignedTransaction;
use quipu_ledger::vote::SignatureEntry;

use crate::tests::certificates::{
    append_after, appending, bringing, certificate_by, certified, chain_to, sealed_on, signature_frame,
};
use crate::tests::cluster::Cluster;

/// A network with a leader in the wrong hands, and the two others.
pub(crate) fn three_with_a_liar() -> (Cluster, usize, [usize; 2]) {
    let (mut cluster, liar) = Cluster::with_leader(3);
    cluster.put(liar, "key", "value");
    cluster.run(1_000);
    cluster.lies = true;
    (cluster, liar, [(liar + 1) % 3, (liar + 2) % 3])
}

/// A block of the leader on `tip`, told apart by `number`.
fn block_of(
    cluster: &Cluster,
    leader: usize,
    tip: &ChainTip,
    number: u64,
    executed: ExecutionCommitment,
) -> ChainBlock {
    let body = transactions_of(Vec::new());
    let parent = tip.header();
    let time = parent.time.plus(number);
    let header = tip.next(parent.term, time, cluster.slot(leader), executed, &body);
    sealed_on(tip, header, body, cluster.key(leader))
}

fn idle_block(cluster: &Cluster, leader: usize, tip: &ChainTip, number: u64) -> ChainBlock {
    block_of(cluster, leader, tip, number, tip.header().executed)
}

/// The leader's word that all up to the end of `tip` is committed.
fn committing(tip: &ChainTip) -> PeerFrame {
    PeerFrame::Engine(to_wire(Message::Append(append_after(tip.id(), tip.id().term, Vec::new()))))
}

/// Whom `node` has proven guilty, and of what.
fn accused_by(cluster: &Cluster, node: usize) -> Vec<(Slot, &'static str)> {
    let found = cluster.accused.iter().filter(|(by, _)| *by == node);
    found.map(|(_, guilty)| (guilty.slot, guilty.said.code())).collect()
}

/// The files in a node's directory, judged by somebody who has the genesis alone.
fn kept_by(cluster: &Cluster, node: usize) -> Vec<String> {
    let dir = cluster.store(node).dir().parent().unwrap();
    let genesis = cluster.store(node).block(Height::ZERO).unwrap().unwrap();
    let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let files = files.filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with("evidence-"));
    let judge = |path| {
        let evidence = Evidence::decode(&std::fs::read(path).unwrap()).unwrap();
        evidence.verify(&genesis).unwrap().to_string()
    };
    files.map(judge).collect()
}

/// The liar is in a majority with either of the two others, and tells neither of them of the other one's blocks.
#[test]
fn a_node_that_learns_of_a_certified_fork_halts_and_accuses_the_leader() {
    let (mut cluster, liar, [one, other]) = three_with_a_liar();
    cluster.separate(liar, &[other]);
    let parent = cluster.chain_tip(other);
    let second = idle_block(&cluster, liar, &parent, 1);
    let end = Arc::clone(second.tip().unwrap());
    for frame in [appending(&parent, second), committing(&end)] {
        cluster.told(liar, other, frame);
    }
    let result = block_of(&cluster, liar, &end, 1, cluster.executed(other));
    let top = Arc::clone(result.tip().unwrap());
    let keys = [liar, other].map(|node| cluster.key(node).clone());
    let both = [(liar, &keys[0]), (other, &keys[1])];
    let certificate = certified(certificate_by(&cluster, &top, &both));
    for frame in [appending(&end, result), committing(&top), certificate] {
        cluster.told(liar, other, frame);
    }
    assert_eq!(cluster.certified(other), top.id().height);
    let ticket = cluster.put(liar, "key", "first history");
    cluster.run(10);
    assert_eq!(cluster.receipt(liar, ticket).version.height, end.id().height);
    assert!(cluster.certified(one) >= end.id().height);
    assert_eq!(cluster.contradicted, [], "no node has seen both histories");

    cluster.run(1_500);
    let (node, found) = cluster.contradicted.first().cloned().unwrap();
    assert!([one, other].contains(&node));
    assert_eq!(found.held.height, top.id().height);
    let slot = cluster.slot(liar);
    assert!(accused_by(&cluster, node).contains(&(slot, "two_blocks")), "{:?}", cluster.accused);
    assert!(cluster.accused.iter().all(|(_, guilty)| guilty.slot == slot));
    let why = found.save_evidence(cluster.store(node));
    let said = kept_by(&cluster, node);
    assert!(!said.is_empty() && said.iter().all(|said| why.contains(said)), "{why}");
}

#[test]
fn a_leader_that_makes_two_blocks_for_one_place_is_named_and_the_others_go_on() {
    let (mut cluster, liar, [one, other]) = three_with_a_liar();
    let tip = cluster.chain_tip(one);
    for number in 1..=2 {
        let block = idle_block(&cluster, liar, &tip, number);
        cluster.told(liar, one, appending(&tip, block));
    }
    let two_blocks = (cluster.slot(liar), "two_blocks");
    assert_eq!(accused_by(&cluster, one), [two_blocks]);
    assert!(kept_by(&cluster, one)[0].contains("has signed two blocks"));

    // Who has only the store left of the first one finds it there.
    cluster.kill(other);
    cluster.restart(other);
    let below = chain_to(&cluster, other, tip.id().height.previous().unwrap());
    let false_one = idle_block(&cluster, liar, &below, 9);
    cluster.shown(liar, other, appending(&below, false_one));
    assert_eq!(accused_by(&cluster, other), [two_blocks]);

    cluster.kill(liar);
    cluster.restart(liar);
    cluster.run(5_000);
    let leader = cluster.run_until_leader();
    cluster.put(leader, "key", "again");
    cluster.run(2_000);
    cluster.assert_converged();
    assert_eq!(cluster.value(one, "key").unwrap(), b"again");
    assert_eq!(cluster.contradicted, []);
}

/// A forger cannot get another node accused without that node's key.
#[test]
fn a_forged_block_accuses_no_node() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let forger = (leader + 1) % 3;
    let victim = (leader + 2) % 3;
    cluster.put(leader, "key", "value");
    cluster.run(1_000);
    let tip = cluster.chain_tip(victim);
    let mut header = tip.header().clone();
    header.time = header.time.next();
    let hash = header.hash();
    let certificate = certificate_by(&cluster, &tip, &[(forger, cluster.key(forger))]);
    let forged = SignedHeader { signature: cluster.key(forger).sign(&hash), header };
    let frame = PeerFrame::Certified {
        certificate: Box::new(Certificate { hash, ..certificate }),
        header: Some(Box::new(forged)),
    };
    // The test cluster fails if any node raises a suspicion here.
    cluster.shown(forger, victim, frame);
    assert_eq!(cluster.accused.len(), 0);
}

/// All signatures in a message are checked in one batch, and each counts.
#[test]
fn a_block_needs_its_proposers_signature_and_those_of_all_senders() {
    let (mut cluster, leader, [follower, _]) = three_with_a_liar();
    let tip = cluster.chain_tip(leader);
    let store = cluster.store(leader);
    let mut chain = (1..=tip.id().height.get()).map(|height| store.block(Height(height)).unwrap().unwrap());
    let sound = chain.find_map(|block| block.transactions().first().cloned()).unwrap();
    let mut bytes = sound.bytes().to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    let forged = SignedTransaction::decode(bytes).unwrap();
    let shown = |transactions: Vec<SignedTransaction>, signer: usize| {
        let body = transactions_of(transactions);
        bringing(&tip, body, cluster.key(signer))
    };
    let frames = [
        (shown(vec![sound.clone()], follower), false),
        (shown(vec![sound.clone(), forged], leader), false),
        (shown(vec![sound], leader), true),
    ];
    for (place, (frame, passes)) in frames.into_iter().enumerate() {
        let passed = cluster.shown(leader, follower, frame);
        assert_eq!(matches!(passed, Route::Replica(_)), passes, "{place}: {passed:?}");
    }
}

#[test]
fn a_voter_for_two_candidates_of_one_term_is_named() {
    let (mut cluster, leader, others) = three_with_a_liar();
    let slots = others.map(|node| cluster.slot(node));
    // The voter that elected the leader also votes for the third node.
    let chain = cluster.store(leader);
    let (term, first) = chain.terms().unwrap().into_iter().next_back().unwrap();
    let opening = chain.block(first).unwrap().unwrap();
    let Items::Votes(votes) = &opening.body().items else { panic!("{opening:?}") };
    let liar = (0..2).find(|at| votes.iter().any(|vote| vote.slot == slots[*at])).unwrap();
    let candidate = others[1 - liar];
    let liar = others[liar];
    let last = chain_to(&cluster, leader, first.previous().unwrap());
    let vote = |voter: usize| {
        let statement = vote_statement(&last, term, cluster.slot(candidate), cluster.slot(voter));
        SignatureEntry { slot: statement.voter, outgoing: false, signature: cluster.key(voter).sign(&statement.hash()) }
    };
    let mut votes = vec![vote(liar), vote(candidate)];
    votes.sort_unstable_by_key(|vote| vote.slot);
    let body = votes_of(votes);
    let parent = last.header();
    let proposer = cluster.slot(candidate);
    let header = last.next(term, parent.time.plus(1), proposer, parent.executed, &body);
    let block = sealed_on(&last, header, body, cluster.key(candidate));
    cluster.shown(candidate, leader, appending(&last, block));
    // The candidate had voted for the leader, too: it has a vote of its own in the block.
    let mut accused = [liar, candidate].map(|node| (cluster.slot(node), "two_votes"));
    accused.sort_unstable();
    assert_eq!(accused_by(&cluster, leader), accused);
    assert!(kept_by(&cluster, leader)[0].contains("has voted for two candidates"));
}

#[test]
fn a_voter_that_signs_to_have_stored_two_blocks_of_one_place_is_named() {
    let (mut cluster, leader, [liar, third]) = three_with_a_liar();
    let tip = cluster.chain_tip(leader);
    let said = |hash| {
        let block = BlockId { hash, ..tip.id() };
        let mut statement = crate::validation::CommitSignature::statement(&tip);
        statement.hash = hash;
        signature_frame(block, cluster.key(liar).sign(&statement.digest()))
    };
    let honest = said(tip.id().hash);
    let false_one = said(Hash::from_bytes([5; 32]));
    cluster.shown(liar, leader, honest);
    assert_eq!(accused_by(&cluster, leader), []);
    // Another node's statements must not evict this one from the detector.
    for height in 1..2_000 {
        let block = BlockId { height: Height(height), term: Term(1_000), hash: Hash::from_bytes([4; 32]) };
        let mut statement = crate::validation::CommitSignature::statement(&tip);
        statement.view = block.term;
        statement.height = block.height;
        statement.hash = block.hash;
        let frame = signature_frame(block, cluster.key(third).sign(&statement.digest()));
        cluster.shown(third, leader, frame);
    }
    cluster.shown(liar, leader, false_one);
    assert_eq!(accused_by(&cluster, leader), [(cluster.slot(liar), "two_stored")]);
}

/// H-1 for what blocks do: the leader is refused at once, and guilty as soon as a majority has certified the truth.
#[test]
fn a_leader_that_names_a_false_result_is_refused_and_proven_to_have_lied() {
    let (mut cluster, liar, [one, _]) = three_with_a_liar();
    cluster.put(liar, "key", "named soon");
    cluster.run(10);
    let tip = cluster.chain_tip(one);
    let truth = cluster.executed(one);
    assert!(truth.height > tip.header().executed.height, "no header names it yet");
    let wrong = ExecutionCommitment { state_digest: Hash::from_bytes([9; 32]), ..truth };
    let block = block_of(&cluster, liar, &tip, 1, wrong);
    cluster.told(liar, one, appending(&tip, block));
    assert_eq!(cluster.distrusted, [(one, cluster.slot(liar))]);
    assert_eq!(cluster.chain_tip(one).id(), tip.id(), "it does not take the block");
    cluster.look_again(one);
    assert_eq!(accused_by(&cluster, one), [], "only a majority's word is proof");

    // For this node the leader has failed for its term. The others go on with it, and certify what is true.
    cluster.run(3_000);
    cluster.kill(liar);
    cluster.run_until_leader();
    cluster.restart(liar);
    cluster.run(5_000);
    cluster.assert_converged();
    cluster.look_again(one);
    // The others have its honest block of the same place.
    let lies = ["two_blocks", "false_result"].map(|lie| (cluster.slot(liar), lie));
    assert_eq!(accused_by(&cluster, one), lies);
    assert_eq!((cluster.diverged.len(), cluster.contradicted.len()), (0, 0));
}

/// Also while writes go on, so that what is certified is always far ahead of what it has executed.
#[test]
fn a_node_whose_own_state_is_wrong_stops_with_both_results_and_the_block() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let wrong = (leader + 1) % 3;
    let sound = (leader + 2) % 3;
    cluster.wrong.insert(wrong);
    let ticket = cluster.put(leader, "key", "value");
    for _ in 0..50 {
        cluster.put(leader, "another key", "value");
        cluster.run(10);
    }
    let (node, found) = cluster.diverged.first().cloned().expect("it stops");
    let headers = [&found.named].into_iter().chain(&found.above);
    let certified = headers.map(Header::hash).next_back();
    assert_eq!(certified, Some(found.certificate.hash));
    let height = found.found.height;
    assert_eq!(node, wrong);
    assert!(height >= cluster.receipt(leader, ticket).version.height);
    assert_eq!(found.named.executed, cluster.store(sound).executed_at(height).unwrap().unwrap());
    assert!(cluster.diverged.iter().all(|(node, _)| *node == wrong));
    assert_eq!((&cluster.accused, cluster.contradicted.len()), (&Vec::new(), 0));
    let why = found.save_evidence(cluster.store(wrong));
    let path = cluster.store(wrong).dir().with_file_name(format!("divergence-{height}"));
    assert!(why.contains("can be checked with `quipu evidence verify`"), "{why}");
    let kept = HaltProof::decode(&std::fs::read(&path).unwrap()).unwrap();
    let genesis = cluster.store(wrong).block(Height::ZERO).unwrap().unwrap();
    let ruling = kept.verify(&genesis).unwrap();
    assert_eq!(ruling.certified.executed, found.named.executed);
    assert_eq!(ruling.held, VerifiedLocalClaim::Result(found.found));
    assert!(ruling.to_string().ends_with("This does not prove that any particular node misbehaved"), "{ruling}");
}

/// What a leader without a majority had others sign is given up lawfully, and they sign anew for the next one.
#[test]
fn signing_another_block_in_another_term_is_not_equivocation() {
    let (mut cluster, former) = Cluster::with_leader(5);
    let others: Vec<usize> = (0..5).filter(|node| *node != former).collect();
    let follower = others[0];
    let majority = &others[1..];
    cluster.run(1_000);
    cluster.put(former, "key", "value");
    cluster.separate(former, majority);
    cluster.separate(follower, majority);
    // It has just had a block signed, so it asks for the second one only: a height that the others do not reach before
    // the two are back.
    for pause in [0, 30] {
        cluster.run(pause);
        cluster.put(former, "lost", &"value".repeat(SMALL_BLOCK_BYTES / 4));
    }
    while !majority.iter().any(|node| cluster.leads(*node)) {
        cluster.run(10);
    }
    // From now on no certificate is made without the two.
    let leader = majority.iter().copied().find(|node| cluster.leads(*node)).unwrap();
    majority.iter().filter(|node| **node != leader).for_each(|node| cluster.kill(*node));
    cluster.mend();
    let leader = cluster.run_until_leader();
    for number in 0..10 {
        cluster.put(leader, "kept", &format!("{number}"));
        cluster.run(30);
    }
    let signed = |node| cluster.signed.iter().filter(move |((by, ..), _)| *by == node);
    let anew = signed(follower).filter(|((_, term, height), hash)| {
        signed(follower).any(|((_, other, at), signed)| at == height && other < term && signed != *hash)
    });
    assert!(anew.count() > 0, "{:?}", cluster.signed);
    assert_eq!(cluster.accused.len(), 0);
}
