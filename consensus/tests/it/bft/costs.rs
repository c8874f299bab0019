//! What slow executors and slow links cost, in simulated time. Each test prints its figures.

use quipu_consensus::block::Block as _;
use quipu_crypto::id::Term;

use super::block::{FULL, TestBlock};
use super::host::MAX_BACKLOG_BLOCKS;
use super::liars::is_signature;
use super::rules::Rules;
use super::world::{World, promised_ms, slot};

/// The leader offers 40 blocks a second, and then stops signing. The honest voters 0, 2 and 3 execute 5, 20 and 20 a
/// second. Returns the backlogs of the first two in blocks, and the longest wait of a write afterwards.
fn execution_backlog(seconds: u64, ignores_vouching: bool) -> ([u64; 2], u64) {
    let mut world = World::open(Rules::Standard, 4, 0, &[1]);
    for (machine, execution_ms) in world.machines.iter_mut().zip([200, 50, 50, 50]) {
        machine.execution_ms = execution_ms;
        machine.ignores_vouching = ignores_vouching;
    }
    for _ in 0..seconds * 40 {
        world.write(1, 100);
        world.run(25);
    }
    assert_eq!(world.status(0).leader, Some(slot(1)));
    let backlogs = [0, 2].map(|node| world.oracle.committed.id.height.since(world.machines[node].disk.view.executed));
    world.filter(|sent| sent.from != 1 || !is_signature(sent));
    world.time_out(1);
    for _ in 0..seconds * 4 {
        world.write(2, 100);
        world.run(1_000);
    }
    world.expect_writes(&[0, 2, 3], promised_ms(4));
    let waited_ms = world.machines[2].longest_wait_ms;
    println!("{seconds} s, ignores vouching: {ignores_vouching}: backlogs {backlogs:?}, a write waits {waited_ms} ms");
    (backlogs, waited_ms)
}

#[test]
fn a_backlog_on_the_slowest_voter_stops_no_write_if_others_vouch_for_the_results() {
    for (seconds, ignores_vouching) in [(5, false), (20, false), (20, true)] {
        let ([slowest, second], waited_ms) = execution_backlog(seconds, ignores_vouching);
        assert!(second <= MAX_BACKLOG_BLOCKS + 1);
        assert!(slowest <= second + seconds * (20 - 5) + 1);
        let expected_ms = if ignores_vouching { promised_ms(4)..slowest * 200 } else { 0..1_000 };
        assert!(expected_ms.contains(&waited_ms));
    }
}

fn limit(world: &mut World, nodes: &[usize], bytes_per_second: u64) {
    world.network.latency_ms = (20, 30);
    for node in nodes {
        world.network.downlinks.entry(*node).or_default().bytes_per_second = bytes_per_second;
    }
}

/// Waits until node 0 has everything. Returns the bytes that it has received twice, in percent of the chain.
fn duplicates(world: &mut World, case: &str) -> u64 {
    world.expect(600_000, "node 0 catches up", |world| {
        world.process(1).work.writes.is_empty() && world.process(0).commit.id == world.process(1).commit.id
    });
    let done_ms = world.network.now;
    world.expect(600_000, "the links drain", |world| world.network.downlinks[&0].is_idle());
    world.run(100);
    let chain: u64 = world.oracle.committed.chain().map(TestBlock::size).sum();
    let percent = world.machines[0].received_bytes.saturating_sub(chain) * 100 / chain;
    println!("{case}: {percent} % twice, done after {done_ms} ms in term {}", world.latest_term());
    percent
}

/// Commits 40 full blocks, in bursts, at this percentage of the slow nodes' bandwidth.
fn under_load(voters: usize, slow: usize, bytes_per_second: u64, percent: u64, burst: u64) -> u64 {
    let mut world = World::open(Rules::Standard, voters, 0, &[]);
    limit(&mut world, &Vec::from_iter(0..slow), bytes_per_second);
    for _ in 0..40 / burst {
        (0..burst).for_each(|_| world.write(1, FULL));
        world.run(burst * FULL * 100_000 / bytes_per_second / percent);
    }
    duplicates(
        &mut world,
        &format!("{slow} of {voters} at {bytes_per_second} B/s, {percent} % load in bursts of {burst}"),
    )
}

#[test]
fn uniformly_slow_links_carry_no_block_twice() {
    for (voters, bytes_per_second, burst) in [(4, FULL, 1), (4, 4 * FULL, 4), (7, 4 * FULL, 4)] {
        assert_eq!(under_load(voters, voters, bytes_per_second, 80, burst), 0);
    }
}

#[test]
fn one_slow_follower_receives_few_blocks_twice() {
    for voters in [4, 7] {
        for (bytes_per_second, percent, burst) in
            [(FULL, 80, 1), (4 * FULL, 80, 1), (4 * FULL, 80, 8), (4 * FULL, 200, 1)]
        {
            assert!(under_load(voters, 1, bytes_per_second, percent, burst) <= 60);
        }
    }
}

#[test]
fn a_long_catch_up_receives_few_blocks_twice() {
    for voters in [4, 7] {
        for (bytes_per_second, burst, further) in
            [(FULL, 1, 0), (10 * FULL, 1, 0), (10 * FULL, 4, 0), (10 * FULL, 1, 200)]
        {
            let mut world = World::open(Rules::Standard, voters, 0, &[]);
            world.crash(0, 0);
            for _ in 0..100 / burst {
                (1..burst).for_each(|_| world.write(1, FULL));
                world.grow(1, 1, FULL);
            }
            // Blocks of an earlier term wait in the download's buffer for their certificates.
            world.time_out(1);
            limit(&mut world, &[0], bytes_per_second);
            world.start(0);
            for _ in 0..further {
                world.write(1, FULL);
                world.run(3_000 * FULL / bytes_per_second);
            }
            let case = format!("100 + {further} MiB in bursts of {burst}, {voters} voters, {bytes_per_second} B/s");
            assert!(duplicates(&mut world, &case) <= 50);
        }
    }
}

#[test]
fn timeouts_rise_until_full_blocks_commit_and_fall_again() {
    let mut world = World::open(Rules::Standard, 4, 0, &[]);
    limit(&mut world, &[0, 1, 2, 3], FULL / 8);
    for _ in 0..3 {
        world.write(0, FULL);
        world.expect(120_000, "a full block commits", |world| world.process(0).work.writes.is_empty());
        println!("a block of 8 s commits at {} ms, k = {}", world.network.now, world.backoff());
    }
    let raised = world.backoff();
    assert!(raised >= 2);
    world.network.downlinks.clear();
    world.run(630_000);
    assert_eq!(world.backoff(), raised - 1);
}

/// Regression: a node that saw only its own slow download took it for a stall, and ended a term every five seconds.
#[test]
fn a_node_that_catches_up_slowly_ends_no_term() {
    for writes in [false, true] {
        let mut world = World::open(Rules::Standard, 4, 1, &[]);
        world.crash(4, 0);
        world.grow(1, if writes { 4 } else { 12 }, FULL);
        world.run(5_000);
        limit(&mut world, &[4], FULL / 3);
        world.start(4);
        if writes {
            world.write(4, 100);
            // The learner knows no leader yet, so its client has turned to a voter.
            let write = *world.process(4).work.writes.keys().next().unwrap();
            world.host(1).process.work.admit(vec![write]);
        }
        world.expect(200_000, "it catches up", |world| world.process(4).commit.id == world.process(1).commit.id);
        world.run(1_000);
        assert_eq!(world.latest_term(), Term(1), "with a write: {writes}, after {} ms", world.network.now);
    }
}
