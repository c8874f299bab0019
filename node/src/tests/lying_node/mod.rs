//! What one dishonest node can and cannot do, with Raft and Paxos; `bft` has the third engine. `docs/security.md`
//! claims what these tests show.

mod bft;
mod receipts;
mod requests;
mod seeded;

use crate::limits::ENGINE_SETTINGS;
use crate::protocol::block::ChainBlock;
use crate::protocol::peer::{PeerFrame, encode_frame};
use crate::protocol::peer_v3::PeerFrameV3;
use quipu_consensus::block::Block as _;
use quipu_consensus::engine::{EngineKind, EngineSettings, Role};
use quipu_consensus::message::Message;
use quipu_consensus::paxos_message::{HeartbeatReply, PaxosMessage, Suffix};
use quipu_crypto::id::{BlockId, Height, Term, TimeMs};
use quipu_ledger::block::Items;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::rules::ChainTip;

use crate::tests::cluster::liar::decode;
use crate::tests::cluster::{Cluster, Engines};
use crate::tests::genesis::Founding;

const ENGINES: [EngineKind; 2] = [EngineKind::Raft, EngineKind::Paxos];
const EMPTY: Items = Items::Transactions(Vec::new());

/// An idle cluster that has certified one write, and its leader.
fn start(founding: Founding, engine: EngineKind) -> (Cluster, usize) {
    let mut cluster = Cluster::with_engines(founding, Engines::new(engine, ENGINE_SETTINGS));
    let leader = cluster.run_until_leader();
    cluster.put(leader, "key", "value");
    cluster.run(400);
    (cluster, leader)
}

/// A cluster whose leader turns dishonest, the other nodes, and the end of their chain.
fn lying_leader(founding: Founding, engine: EngineKind) -> (Cluster, Vec<usize>, ChainTip) {
    let (mut cluster, liar) = start(founding, engine);
    let honest = cluster.take_over(liar);
    let tip = cluster.chain_tip(liar);
    (cluster, honest, tip)
}

fn committed(cluster: &Cluster, node: usize) -> BlockId {
    cluster.replica(node).status().commit
}

/// Tells a Paxos node that the liar has a leader and has committed `commit`.
fn reply_with_commit(cluster: &mut Cluster, to: usize, commit: BlockId) {
    let reply = HeartbeatReply {
        round: 0,
        term: commit.term,
        commit,
        membership: Height::ZERO,
        leader: Some(cluster.slot(0)),
        leader_reach: None,
        reach: 0,
        is_active: true,
        would_promise: false,
        plans_takeover: false,
        is_link_busy: false,
    };
    cluster.lie(&[to], &PeerFrameV3::Paxos(PaxosMessage::HeartbeatReply(reply)).encode());
}

/// Makes a Paxos node download `block` from the liar, which calls it committed.
fn offer_as_suffix(cluster: &mut Cluster, to: usize, previous: BlockId, block: &ChainBlock) {
    let target = BlockId { height: block.id().height.next(), ..block.id() };
    reply_with_commit(cluster, to, target);
    let mut delivered = cluster.engines.delivered.iter();
    assert!(
        delivered.any(|(.., message)| matches!(message, PaxosMessage::SuffixRequest(asked) if asked.target == target))
    );
    let suffix = Suffix {
        target,
        end: Some(target.height),
        previous,
        blocks: vec![block.block().encode().into()],
        commit: block.id(),
    };
    cluster.lie(&[to], &PeerFrameV3::Paxos(PaxosMessage::Suffix(suffix)).encode());
}

#[test]
fn a_future_block_called_committed_is_refused() {
    for engine in ENGINES {
        let (mut cluster, honest, tip) = lying_leader(Founding::new(3), engine);
        let last = cluster.forge(&tip, EMPTY, |header| header.time = TimeMs(u64::MAX));
        cluster.lie_append(&honest, tip.id().term, tip.id(), &[&last], last.id());
        if engine == EngineKind::Paxos {
            cluster.separate(honest[0], &honest);
            cluster.run(1_000);
            offer_as_suffix(&mut cluster, honest[0], tip.id(), &last);
        }
        assert!(honest.iter().all(|node| cluster.tip(*node) == tip.id().height), "{engine}");
        assert!(cluster.goes_on_without_liar(&honest));
    }
}

#[test]
fn an_unelected_peer_commits_nothing() {
    let ways = [(ENGINES[0], "append"), (ENGINES[1], "append"), (ENGINES[1], "reply"), (ENGINES[1], "suffix")];
    let mut misled = Vec::new();
    for ((engine, way), is_learner) in ways.into_iter().flat_map(|way| [(way, false), (way, true)]) {
        let (mut cluster, victim) = start(Founding::with_learner(3), engine);
        let honest = cluster.take_over(if is_learner { 3 } else { (victim + 1) % 3 });
        // The victim has a block that no other voter has, and loses its leadership.
        let before = committed(&cluster, victim);
        cluster.separate(victim, &honest);
        cluster.put(victim, "stranded", "value");
        cluster.run(1_500);
        let stranded = cluster.history.blocks[&cluster.store(victim).tip().hash].clone();
        let id = stranded.id();
        assert_eq!(id.height, before.height.next());
        match way {
            "append" => cluster.lie_append(&[victim], id.term.plus(9), id, &[], id),
            "reply" => reply_with_commit(&mut cluster, victim, id),
            _ => offer_as_suffix(&mut cluster, victim, before, &stranded),
        }
        if committed(&cluster, victim) != before || !cluster.goes_on_without_liar(&honest) {
            misled.push((engine, way, is_learner));
        }
    }
    assert_eq!(misled, []);
}

/// It cannot check the leader's election until it has the blocks of all earlier terms.
#[test]
fn a_follower_that_is_many_terms_behind_catches_up() {
    for (engine, certificates) in [(ENGINES[0], false), (ENGINES[1], true)] {
        let engines = Engines::new(engine, EngineSettings { append_bytes: 1, ..ENGINE_SETTINGS });
        let mut cluster = Cluster::with_engines(Founding::with(3, certificates), engines);
        cluster.run_until_leader();
        cluster.kill(2);
        for _ in 0..5 {
            let leader = cluster.run_until_leader();
            for _ in 0..5 {
                cluster.put(leader, "key", "value");
                cluster.run(60);
            }
            cluster.separate(0, &[1]);
            cluster.run(1_000);
            cluster.mend();
        }
        cluster.run_until_leader();
        cluster.restart(2);
        cluster.stall_execution(2);
        cluster.run(200);
        // No time passes, so it needs no heartbeat to go on.
        cluster.resume_execution(2);
        cluster.assert_converged();
    }
}

/// The liar wins two terms on `tip`, and has the later opening block signed. Returns both blocks and the certificate.
fn two_openings(cluster: &mut Cluster, voters: &[usize], tip: &ChainTip) -> (ChainBlock, ChainBlock, Certificate) {
    let [early, late] = [1, 2].map(|n| cluster.elect_liar(voters, tip.id().term.plus(n), tip).unwrap());
    cluster.lie_append(voters, late.id().term, tip.id(), &[&late], tip.id());
    let certificate = cluster.liars_certificate(&late).unwrap();
    (early, late, certificate)
}

/// Tries to replace the blocks that `nodes` have above `base` with `block` of an earlier term, and to open `term` on
/// it. Returns the new opening block, which is committed.
fn switch_to(
    cluster: &mut Cluster,
    nodes: &[usize],
    term: Term,
    base: BlockId,
    block: &ChainBlock,
) -> Option<ChainBlock> {
    cluster.lie_append(nodes, term, base, &[block], base);
    let opening = cluster.elect_liar(nodes, term, block.tip()?)?;
    cluster.lie_append(nodes, term, block.id(), &[&opening], opening.id());
    Some(opening)
}

#[test]
fn a_withheld_certificate_halts_no_node() {
    for engine in ENGINES {
        let (mut cluster, honest, tip) = lying_leader(Founding::new(4), engine);
        let (early, late, withheld) = two_openings(&mut cluster, &honest, &tip);
        let opening = switch_to(&mut cluster, &honest, late.id().term.next(), tip.id(), &early).unwrap();
        assert!(cluster.liars_certificate(&opening).is_some(), "two certificates conflict");
        cluster.show_certificate(&honest, &late, &withheld);
        assert_eq!((cluster.contradicted.len(), &cluster.warned_of_fork), (0, &honest));
        assert!(cluster.accused.is_empty(), "this fork leaves no evidence against its author");
        assert!(cluster.goes_on_without_liar(&honest));
        cluster.stop_and_verify(honest[0]);
    }
}

/// Regression: every later leader put that certificate into its opening block, which was therefore invalid.
#[test]
fn the_certificate_of_a_replaced_block_is_discarded() {
    for engine in ENGINES {
        let (mut cluster, honest, tip) = lying_leader(Founding::new(4), engine);
        let (early, late, certificate) = two_openings(&mut cluster, &honest, &tip);
        cluster.show_certificate(&honest, &late, &certificate);
        assert_eq!(cluster.certified(honest[0]), late.id().height);
        cluster.lie_append(&honest, late.id().term.next(), tip.id(), &[&early], early.id());
        assert!(cluster.goes_on_without_liar(&honest));
        assert_eq!(cluster.store(honest[0]).certificate(late.id().height).unwrap(), None);
        cluster.stop_and_verify(honest[0]);
    }
}

/// A stated limit: any of the blocks may be committed, so no voter gives up its own (H-1 in `docs/consensus.md`).
#[test]
fn voters_that_were_sent_different_blocks_of_one_term_stay_split() {
    for engine in ENGINES {
        let (mut cluster, honest, tip) = lying_leader(Founding::new(4), engine);
        for (node, delay) in honest.iter().zip(1..) {
            let block = cluster.forge(&tip, EMPTY, |header| header.time = header.time.plus(delay));
            cluster.lie_append(&[*node], tip.id().term, tip.id(), &[&block], tip.id());
        }
        assert!(!cluster.goes_on_without_liar(&honest), "{engine}");
    }
}

#[test]
fn voters_whose_terms_were_driven_far_apart_elect_a_leader_again() {
    for engine in ENGINES {
        let (mut cluster, honest, tip) = lying_leader(Founding::new(4), engine);
        for jumps in 1..=100 {
            cluster.lie_append(&honest[..1], Term(jumps << 32), tip.id(), &[], tip.id());
        }
        assert!(cluster.goes_on_without_liar(&honest), "{engine}");
    }
}

/// A stated limit: a starting node cannot check a peer's report that it has lost writes.
#[test]
fn a_false_report_of_lost_writes_keeps_a_restarted_voter_from_voting() {
    let (mut cluster, honest, _) = lying_leader(Founding::new(4), EngineKind::Raft);
    cluster.liar().rewrite = Box::new(|frame| {
        let PeerFrame::Engine(Message::Welcome(mut welcome)) = decode(&frame)? else {
            return None;
        };
        welcome.remembered.accepted.height = Height(1_000);
        Some(encode_frame(&PeerFrame::Engine(Message::Welcome(welcome))))
    });
    cluster.kill(honest[0]);
    cluster.restart(honest[0]);
    cluster.run(100);
    assert!(!cluster.goes_on_without_liar(&honest[1..]));
    assert_eq!(cluster.replica(honest[0]).status().role, Role::Recovering);
}
