//! Membership changes, and networks too small to tolerate a liar.

use quipu_consensus::bft_message::{BftMessage, Phase};
use quipu_consensus::block::Configuration;
use quipu_consensus::engine::Role;
use quipu_consensus::input::Input;

use super::block::FULL;
use super::liars::signed_phase;
use super::rules::Rules;
use super::work::Lie;
use super::world::{World, members, promised_ms, slot};

#[track_caller]
fn change(world: &mut World, wanted: &Configuration, ms: u64) {
    world.request_change(wanted);
    world.expect(ms, "the change completes", |world| *world.oracle.committed.members == *wanted);
}

#[test]
fn one_to_three_voters_write_read_and_restart() {
    for voters in 1..=3 {
        let mut world = World::open(Rules::Standard, voters, 1, &[]);
        let all = world.running();
        for node in 0..voters {
            world.write(node, FULL);
            world.run(3);
            world.crash(node, 0);
            world.run(1_000);
            assert_eq!(world.serves_read(voters), voters == 3, "a quorum is one of one, two of two, and two of three");
            world.start(node);
            world.expect_writes(&all, 1_000);
            assert!(world.serves_read(node));
        }
    }
}

#[test]
fn a_network_grows_from_one_voter_to_seven_and_shrinks_to_another() {
    let mut world = World::open(Rules::Standard, 1, 6, &[]);
    let growing = (2..=7).map(|count| members(0..count, count..7));
    for wanted in growing.chain((1..7).map(|first| members(first..7, 0..first))) {
        change(&mut world, &wanted, 500);
        world.expect_writes(&world.running(), 500);
        assert!(world.serves_read(0));
    }
}

#[test]
fn a_leader_cannot_prevent_its_own_removal() {
    let mut world = World::open(Rules::Standard, 4, 1, &[1]);
    world.machines[1].lie = Some(Lie::NoChange);
    change(&mut world, &members([0, 2, 3, 4], []), promised_ms(4));
    world.expect_writes(&[0, 2, 3, 4], 100);
    assert_eq!(world.status(1).role, Role::Retired);
}

#[test]
fn a_removed_node_learns_of_its_removal_and_gets_no_further_block() {
    for (removed, cut_off) in [(1, &[][..]), (0, &[]), (0, &[0])] {
        let mut world = World::open(Rules::Standard, 5, 0, &[]);
        world.isolate(cut_off);
        change(&mut world, &members((0..5).filter(|node| *node != removed), []), 500);
        let last = world.oracle.committed.id;
        world.grow(2, 12, FULL);
        world.heal();
        world.run(1_000);
        assert_eq!((world.status(removed).role, world.status(removed).tip), (Role::Retired, last));
    }
}

#[test]
fn a_removed_node_learns_of_its_removal_from_peers_that_have_restarted() {
    let mut world = World::open(Rules::Standard, 5, 0, &[]);
    world.isolate(&[0]);
    change(&mut world, &members(1..5, []), 500);
    let last = world.oracle.committed.id;
    world.grow(2, 12, FULL);
    for node in 1..5 {
        world.crash(node, usize::MAX);
        world.start(node);
    }
    world.heal();
    world.run(2_000);
    assert_eq!((world.status(0).role, world.status(0).tip), (Role::Retired, last));
}

#[test]
fn a_leader_hands_over_without_a_timeout() {
    let mut world = World::open(Rules::Standard, 4, 0, &[]);
    world.input(1, Input::Transfer { to: None });
    world.expect(50, "the next voter leads", |world| world.status(0).leader == Some(slot(2)));
}

#[test]
fn all_voters_are_replaced_although_the_leader_fails_at_any_moment() {
    for after_ms in (0..44).step_by(2) {
        let mut world = World::open(Rules::Standard, 4, 4, &[]);
        let wanted = members(4..8, []);
        world.crash(7, 0);
        world.request_change(&wanted);
        world.input(1, Input::Tick);
        world.run(after_ms);
        world.crash(1, 0);
        world.expect(2_000, "the change completes", |world| *world.process(4).commit.members == wanted);
        // Node 7 has missed the change, and none of the voters that it knows is left.
        [0, 2, 3, 5].into_iter().for_each(|node| world.crash(node, 0));
        world.start(7);
        world.expect_writes(&[4, 6, 7], 2_000);
    }
}

/// If the voter kept its commit point without the certificate, it would expect other candidates than its peers.
#[test]
fn the_only_voter_that_knows_a_change_to_be_committed_crashes() {
    let mut world = World::open(Rules::Standard, 4, 1, &[1]);
    world.filter(|sent| signed_phase(sent) != Some(Phase::Commit));
    world.request_change(&members(1..5, [0]));
    world.run(150);
    let joint = world.status(2).tip;
    world.isolate(&[2]);
    world.inject(1, 2, BftMessage::Certified(world.oracle.certificate(Phase::Commit, joint).unwrap()));
    world.crash(1, 0);
    world.expect(150, "the joint block is executed", |world| world.machines[2].disk.view.executed == joint.height);
    world.crash(2, 0);
    world.start(2);
    world.heal();
    world.expect_writes(&[0, 2], promised_ms(4));
}

/// The leader and the incoming voters are cut off from the other outgoing voters, which go on without them.
pub(super) fn split_the_two_voter_sets(rules: Rules) {
    let mut world = World::open(rules, 4, 3, &[]);
    world.isolate(&[0, 2, 3]);
    world.request_change(&members([1, 4, 5, 6], [0, 2, 3]));
    world.run(1_500);
    world.heal();
    world.expect_writes(&world.running(), 2_000);
}

/// A learner begins a read under the old membership. It reaches only the old voters, which lack later blocks.
pub(super) fn read_from_replaced_voters(rules: Rules) {
    let mut world = World::open(rules, 4, 5, &[]);
    world.isolate(&[8]);
    change(&mut world, &members(4..8, [8]), 500);
    world.run(100);
    let side = |node: usize| node / 4;
    world.filter(move |sent| side(sent.from) == side(sent.to));
    world.grow(4, 1, 100);
    world.isolate(&[4, 5, 6, 7]);
    world.read(8);
    world.run(1_000);
    world.heal();
    world.expect(1_000, "the new voters confirm the read", |world| world.machines[8].served_reads == 1);
}
