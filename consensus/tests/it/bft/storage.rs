//! Restarts, lost writes, full disks and corrupt blocks.

use quipu_consensus::engine::Role;
use quipu_consensus::input::Input;
use quipu_consensus::message::Message;
use quipu_crypto::id::{Height, Term};

use super::block::FULL;
use super::liars::hide_certificates;
use super::network::Packet;
use super::rules::Rules;
use super::world::{World, promised_ms};

/// The leader sends an opening block and crashes before it has stored it. The voters still repeat their votes.
pub(super) fn forget_an_opening_block(rules: Rules) {
    let mut world = World::open(rules, 4, 0, &[]);
    world.filter(|sent| sent.packet.blocks().is_empty());
    world.time_out(1);
    world.expect(100, "term 2 opens", |world| world.status(2).role == Role::Leader);
    world.crash(2, 0);
    world.start(2);
    world.heal();
    world.expect_writes(&[0, 2], 500);
}

/// Voter 0 loses a block that it has prepared, and the leader offers it another at that height.
pub(super) fn forget_a_signature(rules: Rules) {
    for is_corrupt in [false, true] {
        let mut world = World::open(rules, 4, 0, &[1]);
        let older = world.machines[0].disk.durable.clone();
        let base = world.oracle.committed.clone();
        hide_certificates(&mut world, 1);
        world.crash(0, 0);
        let store = &mut world.machines[0].disk.durable;
        if is_corrupt {
            store.lose_tail();
        } else {
            store.roll_back(older);
        }
        world.heal();
        // The second start finds a store that agrees with its watermark.
        for _ in 0..2 {
            world.crash(0, 0);
            world.start(0);
            world.run(6);
            world.propose_as(1, &base, &[0]);
            world.run(6);
            assert_eq!(world.status(0).role, Role::Recovering);
        }
        world.expect(promised_ms(4), "the recovery ends", |world| world.status(0).role == Role::Follower);
        world.crash(1, 0);
        world.expect_writes(&[0], 100);
    }
}

#[test]
fn voters_that_have_lost_writes_wait_until_the_operator_accepts_the_loss() {
    let mut world = World::open(Rules::Standard, 4, 0, &[]);
    let older = world.machines[0].disk.durable.clone();
    world.grow(0, 3, 100);
    world.run(200);
    world.crash(3, 0);
    world.crash(0, 0);
    world.machines[0].disk.durable.roll_back(older);
    world.start(0);
    world.write(2, 100);
    assert!(!world.serves_read(2));
    assert!(!world.run_until(10_000, |world| world.process(2).work.writes.is_empty()));
    world.crash(0, 0);
    world.machines[0].disk.durable.watermark = None;
    world.start(0);
    world.expect_writes(&[0, 1, 2], promised_ms(4));
}

#[test]
fn a_leader_with_a_full_disk_hands_over_and_ends_no_further_term() {
    let mut world = World::open(Rules::Standard, 4, 0, &[]);
    world.input(1, Input::MayAppend(false));
    world.expect_writes(&[0], 500);
    world.write(1, 100);
    world.run(12_000);
    assert_eq!(world.latest_term(), Term(2));
    world.input(1, Input::MayAppend(true));
    world.expect_writes(&[1], 500);
}

#[test]
fn corrupt_blocks_are_repaired_although_a_peer_offers_false_copies() {
    let mut world = World::open(Rules::Standard, 4, 0, &[0]);
    world.crash(3, 0);
    world.grow(1, 16, FULL);
    let parent = world.machines[1].disk.view.at(Height(2)).clone();
    let false_copy = world.propose_as(0, &parent, &[]);
    world.machines[1].disk.view.corrupt.insert(Height(3));
    // Node 3 can download only from node 1, which notices the damage when it serves the block.
    world.filter(move |sent| {
        if let (0, Packet::Repair(Message::Found(found))) = (sent.from, &mut sent.packet) {
            found.block = Some(false_copy.clone());
        }
        sent.to != 3 || sent.from == 1
    });
    world.start(3);
    world.expect_writes(&[3], 2_000);
    assert!(world.machines[1].disk.view.corrupt.is_empty());
}
