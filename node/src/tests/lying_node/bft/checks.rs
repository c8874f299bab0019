//! The checks that a replica makes before it appends a block without a certificate: results, backlog, time and level.

use quipu_consensus::bft_message::Signed;
use quipu_ledger::block::Body;
use quipu_ledger::governance::Level;

use super::*;

/// Proposes `block` to one node, and returns whether the node has appended it.
fn appends(cluster: &mut Cluster, node: usize, block: &ChainTip) -> bool {
    cluster.propose(&[node], block);
    has(cluster, node, block)
}

#[test]
fn false_results_end_the_term_at_once_even_in_an_opening_block() {
    for opens in [false, true] {
        let (mut cluster, honest, tip) = led_by_liar(4);
        let mut executed = cluster.executed(0);
        executed.state_digest = Hash::ZERO;
        let block = if opens {
            let term = cluster.skip_to_liars_turn(&honest);
            cluster.open(term, &tip, |header| header.executed = executed)
        } else {
            write_on(&mut cluster, &tip, |header| header.executed = executed)
        };
        assert!(!appends(&mut cluster, 0, &block) && !appends(&mut cluster, 2, &block));
        assert_eq!((cluster.distrusted.len(), cluster.term(0)), (2, block.id().term.next()));
        assert_unharmed(&mut cluster, &honest);
    }
}

#[test]
fn true_results_are_refused_above_the_certificate_in_the_block() {
    let (mut cluster, _, tip) = led_by_liar(4);
    let executed = cluster.executed(0);
    let [covering, older] =
        [0, 1].map(|depth| cluster.store(0).certificate(Height(executed.height.0 - depth)).unwrap());
    assert!(older.is_some());
    for (node, certificate, is_appended) in [(0, covering, true), (2, older, false), (3, None, false)] {
        let items = EMPTY;
        let block = cluster.build_body(&tip, Body { items, certificate }, |header| header.executed = executed);
        assert_eq!(appends(&mut cluster, node, &block), is_appended);
    }
    assert_eq!(cluster.term(0), Term(2));
}

#[test]
fn results_wait_for_execution_or_for_more_voters_than_can_lie() {
    let (mut cluster, honest, tip) = with_liar(Founding::bft(4, 1), LEADER);
    let [resumed, stalled, _, learner] = honest[..] else { panic!() };
    cluster.stall_execution(resumed);
    cluster.stall_execution(stalled);
    let write = write_on(&mut cluster, &tip, |_| ());
    assert!(cluster.commit(&honest, &write));
    let executed = cluster.executed(learner);
    let block = cluster.build(&write, EMPTY, |header| header.executed = executed);
    cluster.propose(&[resumed, stalled, learner], &block);
    cluster.repeat_status(cluster.status_like(learner));
    cluster.run(300);
    let appended = |cluster: &Cluster| [learner, resumed, stalled].map(|node| has(cluster, node, &block));
    assert_eq!(appended(&cluster), [true, false, false], "the leader and a learner are not enough");
    cluster.resume_execution(resumed);
    assert_eq!(appended(&cluster), [true, true, false]);
    cluster.run(300);
    assert_eq!(appended(&cluster), [true; 3]);
}

#[test]
fn beyond_a_backlog_of_32_blocks_a_voter_executes_two_for_each_that_it_signs() {
    let (mut cluster, honest, mut tip) = led_by_liar(4);
    honest.iter().for_each(|node| cluster.stall_execution(*node));
    for backlog in 1..=33 {
        tip = cluster.build(&tip, EMPTY, |_| ());
        assert_eq!(cluster.commit(&honest, &tip), backlog <= 32);
    }
    for _ in 0..4 {
        let term = cluster.skip_to_liars_turn(&honest);
        let parent = cluster.last_block(0);
        tip = cluster.open(term, &parent, |_| ());
        assert!(cluster.commit(&honest, &tip), "an opening block never waits");
    }
    for _ in 0..2 {
        tip = cluster.build(&tip, EMPTY, |_| ());
        for executed in 1..=2 {
            honest.iter().for_each(|node| cluster.execute_one(*node));
            assert_eq!(cluster.commit(&honest, &tip), executed == 2);
        }
    }
}

#[test]
fn an_honest_leader_does_not_outrun_its_own_execution() {
    let (mut cluster, leader) = start(Founding::bft(4, 0), EngineKind::Bft);
    cluster.stall_execution(leader);
    for value in 1..=36 {
        cluster.put(leader, "key", &value.to_string());
        cluster.run(60);
    }
    assert_eq!(cluster.tip(leader).since(cluster.executed(leader).height), 32);
    cluster.resume_execution(leader);
    cluster.run(10);
    assert_eq!(cluster.value(0, "key").unwrap(), b"36");
}

#[test]
fn a_block_from_the_future_waits_for_the_clock_or_a_certificate() {
    let (mut cluster, honest, tip) = led_by_liar(4);
    let block = write_on(&mut cluster, &tip, |header| header.time.0 += MAX_TIME_AHEAD_MS + 10);
    cluster.clocks_ahead.insert(0, -2_000);
    assert!(!honest.iter().any(|node| appends(&mut cluster, *node, &block)));
    cluster.run(10);
    assert_eq!([0, 2, 3].map(|node| has(&cluster, node, &block)), [false, true, true]);
    assert!(cluster.reveal(&honest, Prepare, &block) && has(&cluster, 0, &block));
    let child = write_on(&mut cluster, &block, |_| ());
    assert!(appends(&mut cluster, 0, &child), "it repeats its parent's time");
    let last = write_on(&mut cluster, &child, |header| header.time = TimeMs(u64::MAX));
    cluster.serve(&honest, &last);
    assert_unharmed(&mut cluster, &honest);
    assert!(!has(&cluster, 0, &last));
}

#[test]
fn only_a_block_in_which_nothing_expires_may_be_over_thirty_seconds_old() {
    let (mut cluster, _, tip) = led_by_liar(5);
    let old = [
        (0, write_on(&mut cluster, &tip, |header| header.time.0 += 10), true),
        (2, write_on(&mut cluster, &tip, |_| ()), false),
        (3, change_on(&mut cluster, &tip, |membership| _ = membership.nodes.pop()), false),
        (4, cluster.build(&tip, EMPTY, |_| ()), true),
    ];
    cluster.skip(30_010);
    for (node, block, is_appended) in old {
        assert_eq!(appends(&mut cluster, node, &block), is_appended, "node {node}");
    }
    assert!(cluster.engines.faulty.is_empty(), "all are valid");
}

#[test]
fn a_block_is_at_most_five_seconds_old_if_its_time_makes_a_transaction_fail() {
    let (mut cluster, _, tip) = led_by_liar(4);
    let lifetime_ms = tip.membership().parameters.max_lifetime_ms;
    cluster.skip(6_000);
    for (node, age_ms, spare_ms, is_appended) in
        [(0, 5_000, 0, true), (2, 5_001, 5_000, false), (3, 5_001, 5_001, true)]
    {
        let transaction = cluster.sign_lasting(put_operation("key", "value"), lifetime_ms - spare_ms);
        let block = cluster.build(&tip, Items::Transactions(vec![transaction]), |header| {
            header.time.0 -= age_ms;
        });
        assert_eq!(appends(&mut cluster, node, &block), is_appended, "node {node}");
    }
}

#[test]
fn an_upgrade_to_an_unknown_level_is_refused_and_another_excludes_old_peers_once_committed() {
    let (mut cluster, _, tip) = led_by_liar(4);
    for (node, level, is_appended) in [(0, Level::HIGHEST.0, true), (2, Level::HIGHEST.0 + 1, false)] {
        cluster.upgrade(node, level, 60_000);
        let items = Items::Transactions(vec![last_forwarded(&mut cluster)]);
        let block = cluster.build(&tip, items, |_| ());
        assert_eq!(appends(&mut cluster, node, &block), is_appended);
    }
    assert!(cluster.engines.faulty.is_empty(), "both are valid");
    let upgrade = cluster.last_block(0);
    assert!(cluster.certify(&[0, 3], &upgrade));
    assert!(cluster.replica(0).required_level() < Level::HIGHEST);
    cluster.reveal(&[0], Commit, &upgrade);
    assert_eq!(cluster.replica(0).required_level(), Level::HIGHEST);
}

#[test]
fn the_median_of_the_clocks_counts_only_if_honest_readings_outnumber_the_liars() {
    let (mut cluster, honest, _) = led_by_liar(4);
    let error_ms = |cluster: &Cluster| cluster.replica(0).clock().ahead_ms;
    let lie = |cluster: &mut Cluster, time| cluster.lie(&[0], &encode_frame(&PeerFrame::Clock { time }));
    honest.iter().for_each(|node| cluster.kill(*node));
    let before_outage = cluster.time();
    cluster.skip(DAY_MS);
    for node in honest {
        cluster.restart(node);
        for time in [before_outage, TimeMs(u64::MAX), TimeMs(0)] {
            lie(&mut cluster, time);
            assert_eq!(error_ms(&cluster), 0, "after node {node} has started");
        }
    }
    cluster.kill(3);
    cluster.clocks_ahead.insert(0, 60_000);
    lie(&mut cluster, TimeMs(0));
    assert_eq!(error_ms(&cluster), 60_000, "three readings are enough");
}

#[test]
fn a_leader_does_not_verify_a_signature_that_arrives_after_its_certificate() {
    let (mut cluster, _, _) = with_liar(Founding::bft(4, 0), 3);
    for is_late in [true, false] {
        if !is_late {
            cluster.stall_disk(0);
        }
        cluster.put(LEADER, "key", "value");
        let block = cluster.last_block(LEADER);
        let of_other_phase = cluster.liars_signature(Commit, &block);
        cluster.lie(&[LEADER], &encode(BftMessage::Signed(Signed { phase: Prepare, ..of_other_phase })));
        assert_eq!(cluster.engines.faulty.is_empty(), is_late);
    }
}

#[test]
fn a_node_whose_clients_do_not_wait_learns_of_a_commit_with_the_next_block_a_read_or_a_tick() {
    let (mut cluster, _) = start(Founding::bft(4, 0), EngineKind::Bft);
    let values = |cluster: &Cluster| [0, 2, 3].map(|node| cluster.value(node, "key").unwrap()[0]);
    cluster.put(0, "key", "a");
    assert_eq!(&values(&cluster), b"avv");
    cluster.put(0, "key", "b");
    assert_eq!(&values(&cluster), b"baa");
    let read = cluster.read(2);
    assert!(cluster.confirmed(2, read));
    assert_eq!(&values(&cluster), b"bba");
    cluster.run(10);
    assert_eq!(&values(&cluster), b"bbb");
}
