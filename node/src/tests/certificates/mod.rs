//! Commit certificates in a cluster of replicas: committed blocks are certified, every node learns the certificate, the
//! next block carries it, and forged ones are rejected.

use std::sync::Arc;

use crate::event_loop::peer_inbound::Route;
use crate::protocol::block::{ChainBlock, to_wire};
use crate::protocol::peer::PeerFrame;
use crate::validation::CommitSignature;
use quipu_consensus::block::Block as _;
use quipu_consensus::message::{Append, Message};
use quipu_crypto::id::{BlockId, Height, Term};
use quipu_crypto::key::SecretKey;
use quipu_crypto::signature::Signature;
use quipu_fixtures::fixture::transactions_of;
use quipu_ledger::block::{Block, Body, Header};
use quipu_ledger::certificate::{self, Certificate};
use quipu_ledger::evidence::{HaltProof, VerifiedLocalClaim};
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::vote::SignatureEntry;

use crate::tests::cluster::Cluster;
use crate::tests::equivocation::three_with_a_liar;
use crate::tests::genesis::Founding;

/// A voter's signature for `block`.
pub(crate) fn signature_frame(block: BlockId, signature: Signature) -> PeerFrame {
    let outgoing = false;
    PeerFrame::Signed { block, outgoing, signature }
}

/// An append of `blocks` after `previous`, which it reports as committed.
pub(crate) fn append_after(previous: BlockId, term: Term, blocks: Vec<ChainBlock>) -> Append<ChainBlock> {
    Append { term, previous, blocks, commit: previous, read_token: 0, sign_at: Height::ZERO }
}

/// The signature of `key` for the block that `tip` ends with, as `signer` sends it.
fn signed(tip: &ChainTip, key: &SecretKey) -> PeerFrame {
    signature_frame(tip.id(), key.sign(&CommitSignature::statement(tip).digest()))
}

/// A certificate as a node tells of it that has not its block at hand.
pub(crate) fn certified(certificate: Certificate) -> PeerFrame {
    PeerFrame::Certified { certificate: Box::new(certificate), header: None }
}

/// A certificate of the block that `tip` ends with, by these nodes of `cluster` with these keys.
pub(crate) fn certificate_by(cluster: &Cluster, tip: &ChainTip, signers: &[(usize, &SecretKey)]) -> Certificate {
    let statement = CommitSignature::statement(tip);
    let mut signatures: Vec<SignatureEntry> = signers
        .iter()
        .map(|(node, key)| SignatureEntry {
            slot: cluster.slot(*node),
            outgoing: false,
            signature: key.sign(&statement.digest()),
        })
        .collect();
    signatures.sort_unstable_by_key(|entry| entry.slot);
    statement.certified_by(signatures)
}

/// The heights of this node's chain whose blocks carry a certificate, and of which height that is.
fn carried(cluster: &Cluster, node: usize) -> Vec<(Height, Height)> {
    let store = cluster.store(node);
    let blocks = (0..=store.tip().height.get()).map(|height| store.block(Height(height)).unwrap().unwrap());
    let of = |block: Block| Some((block.header().height, block.body().certificate.as_ref()?.height));
    blocks.filter_map(of).collect()
}

#[test]
fn whatever_is_committed_is_certified_everywhere_and_no_block_is_cut_for_it() {
    for count in [1, 3, 5] {
        let (mut cluster, leader) = Cluster::with_leader(count);
        cluster.put(leader, "key", "value");
        cluster.run(2_000);
        let tip = cluster.tip(leader);
        for node in 0..count {
            assert_eq!(cluster.certified(node), tip, "node {node} of {count}");
            let stored = cluster.store(node).newest_certificate().unwrap().unwrap();
            let end = cluster.chain_tip(node);
            certificate::verify(&stored, end.header(), end.membership()).unwrap();
        }
        cluster.run(3_000);
        assert_eq!(cluster.tip(leader), tip, "an idle network cuts no blocks");
    }
}

#[test]
fn a_block_that_comes_alone_is_certified_as_soon_as_it_is_committed() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.run(1_000);
    let ticket = cluster.put(leader, "key", "value");
    cluster.run(10);
    assert_eq!(cluster.certified(leader), cluster.receipt(leader, ticket).version.height);
}

#[test]
fn later_blocks_carry_the_newest_certificate_once_and_a_node_that_was_away_takes_them() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let away = (leader + 1) % 3;
    cluster.kill(away);
    for n in 0..50 {
        cluster.put(leader, &format!("key {n}"), "value");
        cluster.run(30);
    }
    cluster.restart(away);
    cluster.run(3_000);
    cluster.assert_converged();
    let carried = carried(&cluster, away);
    assert!(carried.len() > 20, "{carried:?}");
    assert!(carried.iter().all(|(height, of)| of < height));
    assert!(carried.windows(2).all(|pair| pair[0].1 < pair[1].1), "{carried:?}");
    assert_eq!(cluster.certified(away), cluster.tip(away));
}

#[test]
fn a_node_that_starts_again_knows_its_newest_certificate_and_signs_nothing_else_in_its_place() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.put(leader, "key", "1");
    cluster.run(1_000);
    let before = cluster.certified(leader);
    for node in 0..3 {
        cluster.kill(node);
    }
    for node in 0..3 {
        cluster.restart(node);
        assert_eq!(cluster.certified(node), before);
    }
    let leader = cluster.run_until_leader();
    cluster.put(leader, "key", "2");
    cluster.run(1_000);
    assert_eq!(cluster.certified(leader), cluster.tip(leader));
    // That no signature contradicts another one the network itself checks, whenever one leaves.
    assert!(cluster.signed.len() > 2);
}

#[test]
fn without_certificates_in_the_genesis_no_node_signs() {
    let mut cluster = Cluster::of(Founding::with(3, false));
    let leader = cluster.run_until_leader();
    cluster.put(leader, "key", "value");
    cluster.run(2_000);
    cluster.put(leader, "key", "again");
    cluster.run(2_000);
    cluster.assert_converged();
    assert!(cluster.signed.is_empty() && carried(&cluster, leader).is_empty());
    assert_eq!(cluster.certified(leader), Height::ZERO);
}

#[test]
fn a_signature_counts_only_for_its_own_block_and_its_own_voter() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    let one = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let tip = cluster.chain_tip(leader);
    let own = signed(&tip, cluster.key(one));
    assert!(matches!(cluster.shown(one, leader, own.clone()), Route::Replica(_)));
    // Another voter's, a stranger's, and one over another block.
    assert!(matches!(cluster.shown(other, leader, own.clone()), Route::Faulty(_)));
    let stranger = signed(&tip, &SecretKey::from_seed([99; 32]));
    assert!(matches!(cluster.shown(one, leader, stranger), Route::Faulty(_)));
    let PeerFrame::Signed { signature, block, .. } = own else { panic!() };
    let of_genesis = signature_frame(cluster.block(leader, Height::ZERO).id(), signature);
    assert!(matches!(cluster.shown(one, leader, of_genesis), Route::Faulty(_)));
    let as_outgoing = PeerFrame::Signed { block, outgoing: true, signature };
    assert!(matches!(cluster.shown(one, leader, as_outgoing), Route::Faulty(_)));
    // A signature for an unknown block may be late or early, so its sender is not at fault.
    let unknown = BlockId { term: Term(99), ..block };
    let unknown = signature_frame(unknown, signature);
    assert!(matches!(cluster.shown(one, leader, unknown), Route::Ignored));
}

#[test]
fn one_voter_that_signs_again_and_again_makes_no_majority() {
    let (mut cluster, leader) = Cluster::with_leader(5);
    cluster.run(1_000);
    let others: Vec<usize> = (0..5).filter(|node| *node != leader).collect();
    // Their signatures do not reach the leader any more; nor does it commit anything then.
    for node in &others {
        cluster.cut(*node, leader);
    }
    let before = cluster.certified(leader);
    cluster.put(leader, "key", "value");
    let tip = cluster.chain_tip(leader);
    for _ in 0..3 {
        let again = signed(&tip, cluster.key(others[0]));
        cluster.told(others[0], leader, again);
    }
    assert_eq!(cluster.certified(leader), before);
    let second = signed(&tip, cluster.key(others[1]));
    cluster.told(others[1], leader, second);
    assert_eq!(cluster.certified(leader), tip.id().height, "with the leader's own they are three");
}

#[test]
fn a_false_certificate_is_rejected_whichever_node_sends_it() {
    let mut cluster = Cluster::start(3);
    cluster.lies = true;
    let leader = cluster.run_until_leader();
    let follower = (leader + 1) % 3;
    let tip = cluster.chain_tip(leader);
    let keys = [leader, follower].map(|node| cluster.key(node).clone());
    let stranger = SecretKey::from_seed([99; 32]);
    let good = certificate_by(&cluster, &tip, &[(leader, &keys[0]), (follower, &keys[1])]);
    let few = certificate_by(&cluster, &tip, &[(leader, &keys[0])]);
    let forged = certificate_by(&cluster, &tip, &[(leader, &keys[0]), (follower, &stranger)]);
    let mut doubled = few.clone();
    doubled.signatures.extend(few.signatures.clone());
    let of_another_view = Certificate { view: Term(99), ..good.clone() };
    for wrong in [few, forged, doubled, of_another_view] {
        let shown = cluster.shown(leader, follower, certified(wrong.clone()));
        assert!(matches!(shown, Route::Faulty(_)), "{wrong:?}");
        // And in a block of the leader, which is otherwise as it should be.
        let shown = cluster.shown(leader, follower, carrying(&tip, wrong.clone(), &keys[0]));
        assert!(matches!(shown, Route::Faulty(_)), "{wrong:?}");
    }
    let shown = cluster.shown(leader, follower, certified(good.clone()));
    assert!(matches!(shown, Route::Replica(_)));
    let shown = cluster.shown(leader, follower, carrying(&tip, good, &keys[0]));
    assert!(matches!(shown, Route::Replica(_)));
}

/// The chain of `node` up to `height`.
pub(crate) fn chain_to(cluster: &Cluster, node: usize, height: Height) -> ChainTip {
    let block = |height| cluster.block(node, Height(height));
    let genesis = ChainTip::genesis(&block(0)).unwrap();
    (1..=height.get()).fold(genesis, |tip, height| tip.extend(&block(height)).unwrap())
}

/// H-1: two voters of three rewrite what is committed, and sign it.
#[test]
fn a_node_stops_where_a_majority_has_signed_against_what_it_has_committed_and_nowhere_else() {
    let (mut cluster, leader, [honest, other]) = three_with_a_liar();
    // The liars' block has the place of the last one, the next names its result, and a third has the certificate.
    let height = cluster.tip(honest);
    let keys = [leader, other].map(|node| cluster.key(node).clone());
    let parent = chain_to(&cluster, honest, height.previous().unwrap());
    let fork = |certified: &dyn Fn(&ChainTip) -> Certificate| {
        let false_one = next_block(&parent, transactions_of(Vec::new()), &keys[0]);
        let tip = Arc::clone(false_one.tip().unwrap());
        let first = appending(&parent, false_one);
        let result = naming_result(&tip, &keys[0]);
        let top = Arc::clone(result.tip().unwrap());
        [first, appending(&tip, result), carrying(&top, certified(&top), &keys[0])]
    };
    let stranger = SecretKey::from_seed([99; 32]);
    for liars in [vec![(leader, &keys[0])], vec![(leader, &keys[0]), (other, &stranger)]] {
        for frame in fork(&|tip| certificate_by(&cluster, tip, &liars)) {
            cluster.shown(leader, honest, frame);
        }
        assert_eq!(cluster.contradicted, [], "no majority has signed that");
    }
    let frames = fork(&|tip| certificate_by(&cluster, tip, &[(leader, &keys[0]), (other, &keys[1])]));
    for frame in frames {
        cluster.shown(leader, honest, frame);
    }
    let (node, found) = cluster.contradicted.pop().unwrap();
    assert_eq!((node, found.held.height, found.shown.header.height), (honest, height, height));
    assert_eq!(Some(found.held.hash()), cluster.store(honest).block_id(height).unwrap().map(|id| id.hash));

    let why = found.save_evidence(cluster.store(honest));
    let dir = cluster.store(honest).dir().parent().unwrap();
    let kept = std::fs::read(dir.join(format!("contradiction-{height}"))).unwrap();
    assert!(why.contains(&found.shown.header.hash().to_string()) && why.contains("contradiction-"), "{why}");
    // Both liars signed the honest chain as well, each of them as far as its word is at hand.
    assert!(why.contains("has signed two blocks"), "{why}");
    let kept = HaltProof::decode(&kept).unwrap();
    let ruling = kept.verify(&cluster.block(honest, Height::ZERO)).unwrap();
    assert_eq!(ruling.certified.naming.hash, found.shown.header.hash());
    assert!(matches!(&ruling.held, VerifiedLocalClaim::Block(held, Some(_)) if *held == found.held.hash()));
}

/// The liars certify only what they put on top of their false block, higher than the honest chain is.
#[test]
fn a_certificate_speaks_for_all_that_its_block_stands_on() {
    let (mut cluster, leader, [honest, other]) = three_with_a_liar();
    let height = cluster.tip(honest);
    let keys = [leader, other].map(|node| cluster.key(node).clone());
    let mut tip = Arc::new(chain_to(&cluster, honest, height.previous().unwrap()));
    for _ in 0..3 {
        let block = naming_result(&tip, &keys[0]);
        let next = Arc::clone(block.tip().unwrap());
        cluster.shown(leader, honest, appending(&tip, block));
        tip = next;
    }
    let certificate = certificate_by(&cluster, &tip, &[(leader, &keys[0]), (other, &keys[1])]);
    assert_eq!(cluster.contradicted, []);
    cluster.shown(leader, honest, certified(certificate));
    let (node, found) = cluster.contradicted.pop().unwrap();
    assert_eq!((node, found.held.height, found.shown.header.height), (honest, height, height));
    assert_eq!(found.above.last(), Some(tip.header()));
    assert_eq!(found.above.len(), 2);
}

/// What is not committed gives way to a certified block, as it must.
#[test]
fn a_leader_that_was_cut_off_gives_up_its_blocks_for_certified_ones_and_goes_on() {
    let (mut cluster, away) = Cluster::with_leader(3);
    let others = [(away + 1) % 3, (away + 2) % 3];
    cluster.separate(away, &others);
    cluster.put(away, "lost", "value");
    cluster.run(3_000);
    let leader = others.into_iter().find(|node| cluster.leads(*node)).unwrap();
    for n in 0..5 {
        cluster.put(leader, &format!("key {n}"), "value");
        cluster.run(200);
    }
    cluster.mend();
    cluster.run(3_000);
    cluster.assert_converged();
    assert_eq!(cluster.contradicted, []);
}

/// Signs a block with `key`, and puts it on `parent` without validating it.
pub(crate) fn sealed_on(parent: &ChainTip, header: Header, body: Body, key: &SecretKey) -> ChainBlock {
    let block = rules::seal(header, body, key).unwrap();
    let tip = Arc::new(parent.extend(&block).unwrap());
    ChainBlock::new(block, tip)
}

/// A block with this body and with the term, time and proposer of `tip`, signed by `key`.
fn next_block(tip: &ChainTip, body: Body, key: &SecretKey) -> ChainBlock {
    let parent = tip.header();
    let header = tip.next(parent.term, parent.time, parent.proposer, parent.executed, &body);
    sealed_on(tip, header, body, key)
}

/// An empty block whose header says that its parent is executed.
fn naming_result(parent: &ChainTip, leader: &SecretKey) -> ChainBlock {
    let body = transactions_of(Vec::new());
    let below = parent.header();
    let mut header = parent.next(below.term, below.time, below.proposer, below.executed, &body);
    header.executed.height = below.height;
    sealed_on(parent, header, body, leader)
}

/// The leader's append of a block on `tip` that carries `certificate`.
fn carrying(tip: &ChainTip, certificate: Certificate, leader: &SecretKey) -> PeerFrame {
    let mut body = transactions_of(Vec::new());
    body.certificate = Some(certificate);
    bringing(tip, body, leader)
}

/// The leader's append of a block on `tip` with this body, signed by `key`.
pub(crate) fn bringing(tip: &ChainTip, body: Body, key: &SecretKey) -> PeerFrame {
    appending(tip, next_block(tip, body, key))
}

pub(crate) fn appending(tip: &ChainTip, block: ChainBlock) -> PeerFrame {
    PeerFrame::Engine(to_wire(Message::Append(append_after(tip.id(), block.id().term, vec![block]))))
}
