//! Upgrades of the protocol level: the leader's check of every node, and the level that a log requires of peers.

use crate::replica::Ticket;
use quipu_client::protocol::Rejection;
use quipu_ledger::governance::{Level, system_namespace};
use quipu_ledger::membership::{Grant, NamespaceRights};
use quipu_ledger::result::{Outcome, Reason};

use crate::tests::cluster::{Cluster, Doors};

const MINUTE: u64 = 60_000;
const TOO_OLD: &str = "too old (upgrade or remove)";
const NOT_CONNECTED: &str = "not connected (start or remove)";

/// A cluster of three, with its leader and its two followers.
fn three() -> (Cluster, [usize; 3]) {
    let (cluster, leader) = Cluster::with_leader(3);
    (cluster, [leader, (leader + 1) % 3, (leader + 2) % 3])
}

fn restart_at(cluster: &mut Cluster, node: usize, level: Level) {
    cluster.kill(node);
    cluster.levels.insert(node, level);
    cluster.restart(node);
    cluster.run(500);
}

#[track_caller]
fn assert_refused(cluster: &Cluster, ticket: Ticket, level: u32, blockers: &str) {
    let expected = format!("the upgrade to protocol level {level} needs every node to implement it; {blockers}");
    assert_eq!(cluster.refusals.get(&ticket), Some(&expected));
}

#[test]
fn an_old_or_stopped_node_is_named_to_every_submitter_and_holds_up_nothing_else() {
    let (mut cluster, [leader, follower, other]) = three();
    restart_at(&mut cluster, other, Level::INITIAL);
    let tickets = [leader, follower].map(|node| cluster.upgrade(node, 1, MINUTE));
    cluster.run(20);
    for ticket in tickets {
        assert_refused(&cluster, ticket, 1, &format!("{TOO_OLD}: node{}", other + 1));
    }

    // What a node reported on an earlier session does not count.
    restart_at(&mut cluster, other, Level::HIGHEST);
    cluster.kill(other);
    let tickets = [leader, follower].map(|node| cluster.upgrade(node, 1, MINUTE));
    let put = cluster.put(follower, "key", "value");
    assert_eq!(cluster.receipt(follower, put).outcome, Outcome::Applied);
    cluster.run(700);
    for ticket in tickets {
        assert_refused(&cluster, ticket, 1, &format!("{NOT_CONNECTED}: node{}", other + 1));
    }

    // A refused upgrade is not forwarded again.
    cluster.restart(other);
    cluster.run(3_000);
    assert_eq!([0, 1, 2].map(|node| cluster.required_level(node)), [0; 3]);
}

#[test]
fn an_upgrade_waits_briefly_for_a_node_and_applies_once() {
    let (mut cluster, [leader, follower, other]) = three();
    cluster.kill(other);
    let tickets = [leader, follower].map(|node| (node, cluster.upgrade(node, 1, MINUTE)));
    cluster.run(300);
    cluster.restart(other);
    cluster.run(500);
    let outcomes = tickets.map(|(node, ticket)| cluster.receipt(node, ticket).outcome);
    assert_eq!(outcomes.iter().filter(|outcome| **outcome == Outcome::Applied).count(), 1);
    restart_at(&mut cluster, follower, Level::HIGHEST);
    assert_eq!([0, 1, 2].map(|node| cluster.required_level(node)), [1; 3]);

    // A repeated upgrade changes nothing, so it needs no node, and fails in its block.
    cluster.kill(other);
    let again = cluster.upgrade(follower, 1, MINUTE);
    cluster.run(20);
    assert_ne!(cluster.receipt(follower, again).outcome, Outcome::Applied);
}

#[test]
fn an_upgrade_above_the_leaders_own_level_is_refused_and_hides_no_lower_one() {
    let (mut cluster, [leader, follower, other]) = three();
    let unknown = Level::HIGHEST.0 + 1;
    restart_at(&mut cluster, follower, Level(unknown));
    cluster.kill(other);
    // The first block is not committed yet, so the next two upgrades meet in one block.
    let expired = cluster.upgrade(leader, unknown, 0);
    let [higher, lower] = [unknown, 1].map(|level| cluster.upgrade(leader, level, MINUTE));
    cluster.run(700);
    let absent = format!("{NOT_CONNECTED}: node{}", other + 1);
    assert_refused(&cluster, higher, unknown, &format!("{TOO_OLD}: node{}; {absent}", leader + 1));
    assert_refused(&cluster, lower, 1, &absent);
    let not_permitted = Outcome::Failed(Reason::NotPermitted { operation: 0 });
    assert_eq!(cluster.receipt(leader, expired).outcome, not_permitted);
    assert_eq!(cluster.required_level(leader), 0);
}

#[test]
fn a_follower_answers_for_an_old_leader_and_forwards_no_upgrade_to_it() {
    let (mut cluster, [leader, follower, _]) = three();
    cluster.levels.insert(leader, Level::INITIAL);
    restart_at(&mut cluster, follower, Level::HIGHEST);
    let tip = cluster.tip(leader);
    let [valid, expired] = [MINUTE, 0].map(|lifetime_ms| cluster.upgrade(follower, 1, lifetime_ms));
    cluster.run(20);
    assert_refused(&cluster, valid, 1, &format!("{TOO_OLD}: node{}", leader + 1));
    let rejection = cluster.rejection(follower, expired);
    assert!(matches!(rejection, Some(Rejection::NotPermitted { .. })), "{rejection:?}");
    assert_eq!(cluster.tip(leader), tip);
    let put = cluster.put(follower, "key", "value");
    assert_eq!(cluster.receipt(follower, put).outcome, Outcome::Applied);
}

#[test]
fn the_next_leader_checks_an_upgrade_that_is_forwarded_again() {
    let (mut cluster, [leader, follower, other]) = three();
    cluster.doors = Doors::Deaf;
    let tickets = [follower, other].map(|node| cluster.upgrade(node, 1, MINUTE));
    cluster.run(20);
    cluster.kill(leader);
    cluster.doors = Doors::Open;
    cluster.run_until_leader();
    cluster.run(700);
    for ticket in tickets {
        assert_refused(&cluster, ticket, 1, &format!("{NOT_CONNECTED}: node{}", leader + 1));
    }
}

#[test]
fn the_required_level_rises_with_the_append_and_falls_with_a_truncation() {
    let (mut cluster, [leader, follower, other]) = three();
    for node in [follower, other] {
        cluster.cut(leader, node);
    }
    cluster.upgrade(leader, 1, MINUTE);
    assert_eq!([leader, follower].map(|node| cluster.required_level(node)), [1, 0]);
    cluster.kill(leader);
    cluster.run_until_leader();
    cluster.mend();
    cluster.restart(leader);
    assert_eq!(cluster.required_level(leader), 1);
    cluster.run(1_000);
    assert_eq!(cluster.required_level(leader), 0);
}

#[test]
fn a_learner_that_is_added_before_the_block_is_built_counts() {
    let (mut cluster, [leader, follower, _]) = three();
    let ticket = cluster.upgrade(follower, 1, MINUTE);
    cluster.ask_to_add_learner(leader);
    cluster.run(1_000);
    assert_refused(&cluster, ticket, 1, &format!("{NOT_CONNECTED}: newcomer"));
}

#[test]
fn an_outgoing_node_counts_until_its_removal_is_complete() {
    let (mut cluster, [leader, follower, other]) = three();
    restart_at(&mut cluster, other, Level::INITIAL);
    cluster.ask_to_remove(leader, other);
    let early = cluster.upgrade(leader, 1, MINUTE);
    cluster.run(1_000);
    assert_refused(&cluster, early, 1, &format!("{TOO_OLD}: node{}", other + 1));
    let late = cluster.upgrade(follower, 1, MINUTE);
    cluster.run(20);
    assert_eq!(cluster.receipt(follower, late).outcome, Outcome::Applied);
}

#[test]
fn on_a_chain_that_lists_the_system_namespace_an_upgrade_is_an_ordinary_put() {
    let (mut cluster, [leader, follower, other]) = three();
    cluster.ask_to_change(leader, |membership| {
        let name = system_namespace();
        let writers = vec![Grant::Everyone];
        membership.namespaces.push(NamespaceRights { name, writers });
    });
    cluster.run(500);
    restart_at(&mut cluster, other, Level::INITIAL);
    let ticket = cluster.upgrade(follower, 1, MINUTE);
    cluster.run(20);
    assert_eq!(cluster.receipt(follower, ticket).outcome, Outcome::Applied);
    assert_eq!([0, 1, 2].map(|node| cluster.required_level(node)), [0; 3]);
}
