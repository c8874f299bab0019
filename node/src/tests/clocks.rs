//! Replicas with wrong wall clocks, in virtual time: the chain's time stays right, and writes go on.

use crate::limits::ENGINE_SETTINGS;
use quipu_consensus::engine::{EngineKind, EngineSettings};
use quipu_ledger::limits::MAX_TIME_AHEAD_MS;
use quipu_ledger::result::Outcome;

use crate::tests::cluster::{Cluster, Engines};
use crate::tests::genesis::Founding;

const DAY: i64 = 86_400_000;

/// Three nodes of which one follower is down: the leader, the other follower and the one that is down.
fn one_down() -> (Cluster, usize, usize, usize) {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.run(1_000);
    let follower = (leader + 1) % 3;
    let down = (leader + 2) % 3;
    cluster.kill(down);
    (cluster, leader, follower, down)
}

#[track_caller]
fn assert_writes_with_the_right_time(cluster: &mut Cluster, node: usize) {
    let ticket = cluster.put(node, "key", &cluster.time().to_string());
    cluster.run(3_000);
    let receipt = cluster.receipt(node, ticket);
    assert_eq!(receipt.outcome, Outcome::Applied);
    let time = cluster.header(node, receipt.version.height).time;
    assert!(time.get().abs_diff(cluster.time().get()) <= MAX_TIME_AHEAD_MS, "{time}");
}

#[test]
fn one_wrong_clock_stops_no_write_while_another_node_is_down() {
    for (wrong_leads, ahead) in [(true, DAY), (false, DAY), (true, -DAY), (false, -DAY), (false, -20_000)] {
        let (mut cluster, leader, follower, _) = one_down();
        // The chain is idle, so a clock that steps back a little is still after its last block.
        cluster.run(30_000);
        let wrong = if wrong_leads { leader } else { follower };
        cluster.clocks_ahead.insert(wrong, ahead);
        // Long enough for the node to accept the jump, and to hand over.
        cluster.run(16_000);
        assert!(!cluster.leads(wrong), "its clock is {ahead} ms ahead");
        assert_writes_with_the_right_time(&mut cluster, wrong);
    }
}

#[test]
fn clocks_that_jump_together_for_a_moment_are_not_used() {
    for nodes in [1, 3] {
        let (mut cluster, leader) = Cluster::with_leader(nodes);
        cluster.clocks_ahead.extend((0..nodes).map(|node| (node, DAY)));
        cluster.run(2_000);
        assert_writes_with_the_right_time(&mut cluster, leader);
    }
}

#[test]
fn a_sole_voter_that_boots_with_a_wrong_clock_does_not_move_the_chain_there() {
    let mut cluster = Cluster::start(1);
    cluster.run_until_leader();
    cluster.kill(0);
    cluster.clocks_ahead.insert(0, DAY);
    cluster.restart(0);
    cluster.run_until_leader();
    cluster.run(20_000);
    cluster.ask_for_block(0);
    cluster.run(1_000);
    cluster.clocks_ahead.clear();
    assert_writes_with_the_right_time(&mut cluster, 0);
}

#[test]
fn an_uncommitted_block_from_the_future_does_not_become_final_through_an_election() {
    let (mut cluster, leader, follower, down) = one_down();
    // Both running clocks are wrong for long enough that the leader makes one block, which reaches no peer.
    cluster.clocks_ahead.extend([(leader, DAY), (follower, DAY)]);
    cluster.run(12_000);
    let leader = cluster.run_until_leader();
    (0..3).for_each(|other| cluster.cut(leader, other));
    cluster.ask_for_block(leader);
    cluster.run(2_000);
    let future = cluster.header(leader, cluster.tip(leader));
    assert!(future.time.since(cluster.time()) > MAX_TIME_AHEAD_MS);

    cluster.clocks_ahead.clear();
    cluster.mend();
    cluster.run(10_000);
    assert!(cluster.executed(leader).height < future.height);
    cluster.restart(down);
    cluster.run(20_000);
    assert_writes_with_the_right_time(&mut cluster, leader);
}

#[test]
fn a_node_that_was_away_accepts_committed_blocks_from_the_future() {
    let (mut cluster, leader, follower, down) = one_down();
    cluster.clocks_ahead.extend([(leader, DAY), (follower, DAY)]);
    cluster.run(12_000);
    let leader = cluster.run_until_leader();
    cluster.ask_for_block(leader);
    cluster.run(1_000);
    assert!(cluster.header(leader, cluster.tip(leader)).time.since(cluster.time()) > MAX_TIME_AHEAD_MS);
    cluster.clocks_ahead.clear();
    cluster.restart(down);
    cluster.run(5_000);
    cluster.assert_converged();
}

/// Each message has one block, so the certificate that covers it comes in a later message.
#[test]
fn certified_blocks_from_the_future_arrive_over_several_appends_or_pieces() {
    for engine in [EngineKind::Raft, EngineKind::Paxos] {
        let settings = EngineSettings { append_bytes: 1, ..ENGINE_SETTINGS };
        let mut cluster = Cluster::with_engines(Founding::with_learner(3), Engines::new(engine, settings));
        let away = 3;
        cluster.run_until_leader();
        cluster.kill(away);
        cluster.clocks_ahead.extend((0..3).map(|node| (node, 40_000)));
        cluster.run(12_000);
        let leader = cluster.run_until_leader();
        for _ in 0..8 {
            cluster.put(leader, "key", "value");
            cluster.run(10);
        }
        cluster.run(500);
        cluster.clocks_ahead.clear();
        cluster.run(10);
        if engine == EngineKind::Paxos {
            cluster.separate(away, &[leader]);
        }
        cluster.restart(away);
        cluster.run(5_000);
        assert!(cluster.header(away, cluster.tip(away)).time.since(cluster.time()) > MAX_TIME_AHEAD_MS);
        cluster.assert_converged();
    }
}

#[test]
fn clients_get_one_empty_block_a_second_and_an_idle_chain_does_not_grow() {
    let (mut cluster, leader) = Cluster::with_leader(3);
    cluster.run(1_000);
    let before = cluster.tip(leader);
    for _ in 0..100 {
        cluster.ask_for_block((leader + 1) % 3);
        cluster.run(50);
    }
    cluster.run(1_000);
    let after = cluster.tip(leader);
    assert!((5..=6).contains(&after.since(before)), "from {before} to {after}");
    cluster.run(30_000);
    assert_eq!(cluster.tip(leader), after);
}
