//! Replicas that run Paxos on real stores: adoption of a chain, the checks of downloaded blocks, and catching up
//! without the leader.

use crate::event_loop::peer_inbound::Route;
use crate::limits::{ENGINE_SETTINGS, READ_WAIT_MS};
use crate::protocol::peer::PeerFrame;
use crate::replica::{Event, Input};
use crate::validation::ValidationError;
use quipu_consensus::engine::{EngineKind, EngineSettings};
use quipu_consensus::message::{Message, VoteResponse, VoteSignature};
use quipu_consensus::paxos_message::PaxosMessage;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height};
use quipu_fixtures::fixture::vote_statement;
use quipu_ledger::block::{Block, Body, Header, Items};
use quipu_ledger::evidence::{Evidence, Misbehaviour, MisbehaviourProof};
use quipu_ledger::transaction::SignedTransaction;
use quipu_ledger::vote::{SignatureEntry, VoteStatement};
use quipu_ledger::{codec, rules};

use crate::tests::certificates::chain_to;
use crate::tests::cluster::{Cluster, Engines};
use crate::tests::genesis::Founding;

/// Pieces of a few blocks, most of which the holder must read from its store.
const SMALL_PIECES: EngineSettings = EngineSettings { append_bytes: 4_000, cache_bytes: 4_000, ..ENGINE_SETTINGS };

/// Starts a Paxos cluster, and returns its leader and the other nodes.
fn start(count: u8, settings: EngineSettings) -> (Cluster, usize, Vec<usize>) {
    let mut cluster = Cluster::with_engines(Founding::new(count), Engines::new(EngineKind::Paxos, settings));
    let leader = cluster.run_until_leader();
    let others = (0..count.into()).filter(|node| *node != leader).collect();
    (cluster, leader, others)
}

/// Writes `count` keys, each in a block of its own.
fn write(cluster: &mut Cluster, leader: usize, count: usize) {
    for n in 0..count {
        cluster.put(leader, &format!("key {n}"), "value");
        cluster.run(30);
    }
    cluster.run(200);
}

/// Leaves only the links between the hub, which is not named, and each of `leaves`.
fn make_star(cluster: &mut Cluster, leaves: &[usize]) {
    cluster.mend();
    leaves.iter().for_each(|leaf| cluster.separate(*leaf, leaves));
}

/// Five nodes of which the hub has missed 12 writes, and the leader that made them is gone. Returns that leader, the
/// hub and the leaves. No time has passed in the star yet.
fn outdated_hub(settings: EngineSettings) -> (Cluster, usize, usize, Vec<usize>) {
    let (mut cluster, leader, mut leaves) = start(5, settings);
    let hub = leaves.remove(0);
    cluster.separate(hub, &[0, 1, 2, 3, 4]);
    write(&mut cluster, leader, 12);
    cluster.kill(leader);
    make_star(&mut cluster, &leaves);
    (cluster, leader, hub, leaves)
}

/// The number of pieces with blocks that `node` has received.
fn pieces_to(cluster: &Cluster, node: usize) -> usize {
    let received = cluster.engines.delivered.iter().filter(|(_, to, _)| *to == node);
    let is_piece = |message: &PaxosMessage<_>| matches!(message, PaxosMessage::Suffix(piece) if piece.end.is_some());
    received.filter(|(.., message)| is_piece(message)).count()
}

#[test]
fn an_outdated_hub_adopts_transactions_and_a_membership_change_in_pieces_and_leads() {
    let (mut cluster, hub, others) = start(5, SMALL_PIECES);
    cluster.separate(hub, &others);
    let stranded = cluster.put(hub, "stranded", "value");
    let stale_tip = cluster.store(hub).tip();
    cluster.run(3_000);
    let leader = cluster.run_until_leader();
    assert_ne!(leader, hub);
    write(&mut cluster, leader, 30);
    cluster.ask_to_add_learner(leader);
    write(&mut cluster, leader, 30);
    let best = cluster.store(leader).tip();
    let membership = cluster.header(leader, best.height).membership;
    assert!(membership > stale_tip.height);

    // The validator has forgotten the block at which the chains part, and the executor is slow.
    cluster.crowd_inspector(hub);
    cluster.stall_execution(hub);
    cluster.kill(leader);
    make_star(&mut cluster, &Vec::from_iter(others.into_iter().filter(|node| *node != leader)));
    cluster.run(2_000);
    assert_ne!(cluster.store(hub).tip(), stale_tip, "the adoption has begun");
    assert!(cluster.tip(hub) < membership && !cluster.leads(hub));

    // No time passes, so the held blocks are passed on without being requested again.
    cluster.resume_execution(hub);
    assert!(cluster.leads(hub));
    assert!(pieces_to(&cluster, hub) > 10);
    assert_eq!(cluster.store(hub).block_id(best.height).unwrap(), Some(best));
    assert_eq!(cluster.replica(hub).status().membership, membership);
    cluster.run(2_000);
    assert!(cluster.receipt(hub, stranded).version.height > best.height);
    assert_eq!(cluster.certified(hub), cluster.tip(hub));
    cluster.assert_converged();
    cluster.stop_and_verify(hub);
}

/// Makes every piece that contains the height of `block` end with that block, as one that is not committed yet.
fn substitute(cluster: &mut Cluster, block: &Block, parent: BlockId) {
    let height = block.header().height;
    let bytes = block.encode();
    cluster.engines.tamper = Some(Box::new(move |piece| {
        if piece.previous.height < height && piece.end >= Some(height) {
            piece.blocks.truncate(parent.height.since(piece.previous.height) as usize);
            piece.blocks.push(bytes.clone().into());
            piece.commit = parent;
        }
    }));
}

#[test]
fn a_candidate_adopts_no_block_that_a_follower_would_refuse() {
    let (mut cluster, proposer, hub, leaves) = outdated_hub(ENGINE_SETTINGS);
    cluster.lies = true;
    let height = cluster.tip(hub).plus(6);
    let genuine = cluster.store(leaves[0]).block(height).unwrap().unwrap();
    let parent = chain_to(&cluster, leaves[0], height.previous().unwrap());
    let header = genuine.header().clone();
    let body = genuine.body().clone();
    assert!(header.executed.height > parent.header().executed.height);
    let seal = |header: Header, body: Body, signer| rules::seal(header, body, cluster.key(signer)).unwrap();

    let forged = seal(header.clone(), body.clone(), leaves[0]);
    let mut bytes = genuine.transactions()[0].bytes().to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    let unsigned = Body { items: Items::Transactions(vec![SignedTransaction::decode(bytes).unwrap()]), ..body.clone() };
    let unsigned_header = parent.next(header.term, header.time, header.proposer, header.executed, &unsigned);
    let unsigned = seal(unsigned_header, unsigned, proposer);
    let mut wrong_result = header.clone();
    let mut future = header.clone();
    wrong_result.executed.state_digest = Hash::from_bytes([9; 32]);
    future.time = header.time.plus(50_000);
    let [wrong_result, future] = [wrong_result, future].map(|header| seal(header, body.clone(), proposer));

    let mut offer = |block: &Block| {
        substitute(&mut cluster, block, parent.id());
        cluster.engines.delivered.clear();
        cluster.run(4_000);
        assert!(pieces_to(&cluster, hub) > 0 && cluster.tip(hub) < height && !cluster.leads(hub));
        let faults = std::mem::take(&mut cluster.engines.faulty);
        (faults, cluster.tip(hub), cluster.distrusted.clone())
    };
    let (faults, ..) = offer(&forged);
    assert!(matches!(faults[0].1, ValidationError::Fault { height: at, .. } if at == height));
    assert!(leaves.iter().all(|leaf| faults.iter().any(|(from, _)| from == leaf)), "every holder is tried");
    let (faults, ..) = offer(&unsigned);
    assert!(matches!(faults[0].1, ValidationError::Transaction(_)));
    let (faults, tip, distrusted) = offer(&future);
    assert!(faults.is_empty() && tip == parent.id().height && distrusted.is_empty());
    let (faults, _, distrusted) = offer(&wrong_result);
    assert!(faults.is_empty());
    assert_eq!(distrusted, [(hub, header.proposer)], "once, and not the holder");

    cluster.engines.tamper = None;
    assert_eq!(cluster.run_until_leader(), hub);
    cluster.run(1_000);
    cluster.assert_converged();
    assert!(cluster.diverged.is_empty() && !cluster.accused.is_empty());
    assert!(cluster.accused.iter().all(|(_, evidence)| evidence.slot == header.proposer));
}

#[test]
fn a_candidate_that_computes_wrong_results_halts_and_accuses_no_peer() {
    // With one block per piece, the certificate that proves the divergence is in a later piece.
    let (mut cluster, _, hub, _) = outdated_hub(EngineSettings { append_bytes: 1, ..ENGINE_SETTINGS });
    cluster.wrong.insert(hub);
    cluster.run(2_000);
    cluster.look_again(hub);
    assert!(!cluster.leads(hub) && !cluster.diverged.is_empty());
    assert!(cluster.diverged.iter().all(|(node, _)| *node == hub));
    assert!(cluster.accused.is_empty());
}

#[test]
fn two_votes_for_one_candidate_with_different_tips_are_no_evidence() {
    let (mut cluster, candidate, others) = start(3, ENGINE_SETTINGS);
    let voter = others[0];
    let before = cluster.store(candidate).tip();
    write(&mut cluster, candidate, 1);
    let tip = cluster.chain_tip(candidate);
    let mut votes = [before, tip.id()].map(|last| {
        let statement = VoteStatement {
            last,
            ..vote_statement(&tip, tip.id().term.next(), cluster.slot(candidate), cluster.slot(voter))
        };
        (statement, cluster.key(voter).sign(&statement.hash()))
    });
    for (statement, signature) in votes {
        let entry = SignatureEntry { slot: statement.voter, outgoing: false, signature };
        let vote = Message::VoteAnswer(VoteResponse {
            term: statement.term,
            round: 1,
            granted: true,
            last: statement.last,
            signature: VoteSignature(codec::encode(&vec![entry])),
        });
        // The cluster fails the test if a node suspects another.
        let route = cluster.shown(voter, candidate, PeerFrame::Engine(vote));
        let Route::Replica(Input::Event(Event::Engine { message, .. })) = route else { panic!("{route:?}") };
        assert!(matches!(message, Message::VoteAnswer(vote) if vote.granted));
    }
    votes.sort_by_key(|(statement, _)| statement.hash());
    let lie = Misbehaviour { by: cluster.slot(voter), proof: MisbehaviourProof::Votes(votes[0], votes[1]) };
    let genesis = cluster.store(voter).block(Height::ZERO).unwrap().unwrap();
    let error = Evidence::of_founder(lie).verify(&genesis).unwrap_err();
    assert!(error.to_string().contains("same candidate"), "{error}");
}

#[test]
fn a_node_that_cannot_reach_the_leader_catches_up_and_confirms_nothing() {
    let (mut cluster, leader, others) = start(5, SMALL_PIECES);
    // Every other node lacks a link too, so none has a reason to take over.
    let node = others[0];
    cluster.separate(node, &[leader, others[1]]);
    cluster.separate(others[2], &[others[3]]);
    cluster.run(1_000);
    let waiting = cluster.put(node, "waiting", "value");
    let read = cluster.read(node);
    write(&mut cluster, leader, 20);
    cluster.run(READ_WAIT_MS);
    assert!(cluster.leads(leader) && cluster.replica(node).status().leader.is_none());
    cluster.assert_converged();
    assert_eq!(cluster.value(node, "key 19").unwrap(), b"value");
    assert_eq!(cluster.certified(node), cluster.certified(leader));
    assert_eq!(cluster.read_answer(node, read), Some(false));
    assert!(!cluster.is_answered(node, waiting));

    cluster.mend();
    cluster.run(1_500);
    assert!(cluster.is_answered(node, waiting));
}

#[test]
fn a_node_catches_up_from_the_peer_that_has_not_pruned() {
    let (mut cluster, leader, mut others) = start(5, SMALL_PIECES);
    let node = others.remove(0);
    cluster.separate(node, &[0, 1, 2, 3, 4]);
    write(&mut cluster, leader, 5);
    // Only blocks whose transactions have expired can be pruned.
    cluster.skip(7 * 86_400_000);
    cluster.run(3_000);
    let leader = cluster.run_until_leader();
    write(&mut cluster, leader, 10);
    let mut peers: Vec<usize> = (0..5).filter(|peer| ![node, leader].contains(peer)).collect();
    // The pruned peer is the one whose heartbeat reply arrives first.
    peers.sort_by_key(|peer| cluster.slot(*peer));
    let behind = cluster.tip(node);
    assert!(cluster.store(peers[0]).prune(Height::MAX).unwrap() > behind.next());

    cluster.mend();
    cluster.separate(node, &[leader, peers[1], peers[2]]);
    cluster.run(1_000);
    let mut delivered = cluster.engines.delivered.iter();
    assert!(delivered.any(|(.., message)| matches!(message, PaxosMessage::Suffix(piece) if piece.end.is_none())));
    assert_eq!(cluster.tip(node), behind);

    cluster.mend();
    cluster.separate(node, &[leader, peers[2]]);
    cluster.run(1_000);
    assert!(cluster.leads(leader));
    cluster.assert_converged();
}

#[test]
fn a_leaf_that_restarts_in_a_star_takes_part_again() {
    let (mut cluster, _, hub, leaves) = outdated_hub(ENGINE_SETTINGS);
    // The hub needs two of the three leaves.
    for leaf in &leaves[..2] {
        cluster.kill(*leaf);
        cluster.restart(*leaf);
    }
    assert_eq!(cluster.run_until_leader(), hub);
    let ticket = cluster.put(leaves[0], "key", "value");
    cluster.run(500);
    assert!(cluster.is_answered(leaves[0], ticket));
}

#[test]
fn a_follower_reports_its_busy_link_to_the_peer_that_waits_for_it() {
    let (mut cluster, _, others) = start(3, ENGINE_SETTINGS);
    cluster.report_busy_link(others[0], others[1]);
    cluster.run(200);
    let delivered = cluster.engines.delivered.iter();
    let is_busy =
        |message: &PaxosMessage<_>| matches!(message, PaxosMessage::HeartbeatReply(reply) if reply.is_link_busy);
    let mut links: Vec<_> =
        delivered.filter_map(|(from, to, message)| is_busy(message).then_some((*from, *to))).collect();
    links.dedup();
    assert_eq!(links, [(others[0], others[1])]);
}

#[test]
fn a_network_changes_engines_node_by_node_in_both_directions() {
    let mut cluster = Cluster::start(3);
    for kind in [EngineKind::Paxos, EngineKind::Raft] {
        cluster.engines.kind = kind;
        for node in 0..3 {
            cluster.kill(node);
            cluster.restart(node);
            assert_eq!(cluster.replica(node).engine_kind(), kind);
            cluster.run_until_leader();
            let ticket = cluster.put(node, "key", kind.name());
            cluster.run(1_500);
            assert!(cluster.is_answered(node, ticket));
        }
    }
    cluster.assert_converged();
    cluster.stop_and_verify(0);
}
