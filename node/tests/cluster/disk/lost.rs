//! Amnesia: a node whose disk has lost acknowledged writes is inactive until it has caught up, and refuses to start if
//! no peer can restore them. Peers reject a data directory other than the one in the membership.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::Client;
use quipu_client::protocol::{RequestBody, ResponseBody};
use quipu_consensus::message::{Hello, Message};
use quipu_crypto::id::{BlockId, Incarnation, Slot, Term};
use quipu_ledger::codec;
use quipu_ledger::membership::NodeRole;
use quipu_ledger::rules::{ChainTip, NoAncestors};
use quipu_ledger::store::schema::Family;
use quipu_node::config;
use quipu_node::storage::watermark;
use quipu_node::validation::{MessageValidator, ValidationError};
use quipu_testkit::files::{copy_dir, edit, with_extension};
use quipu_testkit::{by_tier, wait_for_async};

use super::damage::{change, change_last};
use super::{start_written, write};
use crate::change_request;
use crate::processes::{Processes, fetch_block};
use crate::snapshot::{add, client_of};

/// Runs three nodes, puts the third back to what it was at some time, and sees that the others cannot decide anything
/// with it before it has caught up; `old` keeps a copy of it and says when.
async fn takes_no_part_until_it_has_caught_up(at_first: bool, put_back: impl Fn(&Path, &Path)) {
    let kept = tempfile::tempdir().unwrap();
    let mut network = Processes::make(3, |_| {}, |_| {});
    if at_first {
        copy_dir(&network.dir(2), kept.path());
    }
    (0..3).for_each(|node| network.launch(node));
    let client = network.client();
    write(&network, &client, "before", 5).await;
    network.converged(&client).await;
    network.kill(2);
    if !at_first {
        copy_dir(&network.dir(2), kept.path());
    }
    network.launch(2);
    write(&network, &client, "after", 5).await;
    network.converged(&client).await;
    network.kill(2);
    network.kill(1);
    put_back(kept.path(), &network.dir(2));
    network.launch(2);
    network.in_role(&client, 2, "recovering").await;
    // Two of three are a majority, but one of them does not know what it has promised.
    let alone = network.status_of(&client, 0, "without followers", |status| status.role != "leader").await;
    let late = network.put("late", "value");
    let answer = client.submit(&late, Duration::from_secs(by_tier(2, 4))).await;
    assert!(!matches!(answer, Ok(ResponseBody::Executed(_))), "{answer:?}");
    let first = network.status_of(&client, 0, "there", |_| true).await;
    let third = network.status_of(&client, 2, "there", |_| true).await;
    assert_eq!((first.commit, third.role.as_str()), (alone.commit, "recovering"));
    assert_ne!(first.role, "leader", "elected by one that must not vote");
    assert!(third.tip.height < first.tip.height, "it is behind: {third:?}");
    let committed = first.commit;
    network.launch(1);
    write(&network, &client, "together", 3).await;
    network.in_role(&client, 2, "follower").await;
    network.converged(&client).await;
    // Now it counts again: without it, nothing could be committed.
    let leader = network.converged(&client).await;
    let other = (0..2).find(|node| leader[*node].leader != Some(leader[*node].slot)).unwrap();
    network.kill(other);
    write(&network, &client, "with it", 2).await;
    let third = network.status_of(&client, 2, "there", |_| true).await;
    assert!(third.commit > committed);
    client.close().await;
}

fn put_all_back(kept: &Path, dir: &Path) {
    std::fs::remove_dir_all(dir).unwrap();
    copy_dir(kept, dir);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_restored_from_an_old_copy_of_its_directory_does_not_vote_until_it_has_caught_up() {
    takes_no_part_until_it_has_caught_up(false, put_all_back).await;
}

/// The directory as `init` made it: the same incarnation, never used as it says. Its peers know better.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_was_wiped_and_made_anew_from_its_first_copy_does_not_vote_until_it_has_caught_up() {
    takes_no_part_until_it_has_caught_up(true, put_all_back).await;
}

#[test]
fn a_fresh_directory_with_the_old_key_is_refused_with_advice() {
    let mut network = Processes::make(1, |_| {}, |_| {});
    let dir = network.dir(0);
    let old = network.dir(0).with_file_name("old");
    std::fs::rename(&dir, &old).unwrap();
    let listen = quipu_testkit::reserve_address();
    crate::processes::init(&dir, listen, listen, |_| {});
    for file in [config::KEY_FILE, config::GENESIS_FILE] {
        std::fs::copy(old.join(file), dir.join(file)).unwrap();
    }
    let text = network.refused(0);
    assert!(text.contains("use the directory whose public file"), "{text}");
}

#[test]
fn a_hello_of_another_incarnation_than_the_memberships_is_not_passed_on() {
    let network = Processes::make(2, |_| {}, |_| {});
    let nodes = &network.genesis.membership().nodes;
    let tip = Arc::new(ChainTip::genesis(&network.genesis.block()).unwrap());
    let mut inspector = MessageValidator::new(nodes[0].slot, Arc::default(), tip, std::iter::empty());
    let mut greet = |incarnation| {
        let hello = Hello { incarnation, nonce: 0, start: 1, claimed: false, term: Term(0), tip: BlockId::default() };
        inspector.validate(&NoAncestors, nodes[1].slot, Message::Hello(hello))
    };
    assert!(greet(nodes[1].incarnation).is_ok());
    for wrong in [Incarnation([1; 16]), nodes[0].incarnation] {
        let finding = greet(wrong).unwrap_err();
        assert!(matches!(finding, ValidationError::Incarnation { .. }), "{finding}");
    }
}

fn newest_log(dir: &Path) -> PathBuf {
    with_extension(dir.join("data"), "log").pop().unwrap()
}

/// The newest part of RocksDB's log, as a bad disk would leave it: shorter than what was synced.
fn cut_the_log(dir: &Path, bytes: u64) {
    let file = std::fs::File::options().write(true).open(newest_log(dir)).unwrap();
    let length = file.metadata().unwrap().len();
    assert!(length > bytes, "the log has {length} bytes");
    file.set_len(length - bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_the_end_of_its_log_knows_it_from_the_watermark_and_recovers() {
    quipu_testkit::needs_quiet("the end of the log must hold acknowledged blocks");
    let (mut network, client, _) = start_written(3, 10).await;
    network.converged(&client).await;
    network.kill(2);
    cut_the_log(&network.dir(2), 2_000);
    network.launch(2);
    network.status_of(&client, 2, "following", |status| status.role == "follower" && status.disk.lost.is_none()).await;
    write(&network, &client, "after", 2).await;
    network.converged(&client).await;
    client.close().await;
    let log = network.logged_since_launch(2);
    assert!(log.contains("the store has lost acknowledged writes"), "{log}");
}

/// What is noted beside the store comes to the disk now and then only: a power cut leaves an older note, here none. The
/// store itself says that its last block was damaged.
///
/// Regression: the node skipped recovery after truncating a damaged log tail.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_last_block_is_damaged_recovers_whatever_it_has_noted() {
    let (mut network, client, _) = start_written(3, 5).await;
    let all = network.converged(&client).await;
    // Of the two that start again neither has led, so none remembers what the other has acknowledged.
    let mut followers = (0..3).filter(|node| all[*node].leader != Some(all[*node].slot));
    let damaged = followers.next().unwrap();
    let other = followers.next().unwrap();
    (0..3).for_each(|node| network.kill(node));
    let dir = network.dir(damaged);
    change_last(&dir, Family::Headers);
    std::fs::remove_file(dir.join(watermark::WATERMARK_FILE)).unwrap();
    network.launch(damaged);
    network.launch(other);
    network.in_role(&client, damaged, "recovering").await;
    client.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_voter_does_not_start_without_what_it_acknowledged() {
    quipu_testkit::needs_quiet("the end of the log must hold acknowledged blocks");
    let (mut network, client, _) = start_written(1, 10).await;
    network.kill(0);
    let dir = network.dir(0);
    let whole = tempfile::tempdir().unwrap();
    copy_dir(&dir, whole.path());
    cut_the_log(&dir, 2_000);
    let text = network.refused(0);
    assert!(text.contains("Restore a copy of the directory that has them"), "{text}");
    // With the copy it goes on; and without it too, but only when told so.
    put_all_back(whole.path(), &dir);
    network.launch(0);
    write(&network, &client, "again", 1).await;
    network.kill(0);
    cut_the_log(&dir, 500);
    network.refused(0);
    std::fs::remove_file(dir.join(watermark::WATERMARK_FILE)).unwrap();
    network.launch(0);
    write(&network, &client, "after", 1).await;
    client.close().await;
    let log = network.logged_since_launch(0);
    assert!(log.contains("there was no watermark file"), "{log}");
}

/// Flips a bit in the middle of RocksDB's newest log, and flips it back when called again.
fn flip_in_the_log(dir: &Path) {
    edit(newest_log(dir), |bytes| {
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_voter_that_refuses_to_start_keeps_the_records_after_a_damaged_one() {
    let (mut network, client, receipts) = start_written(1, 10).await;
    network.kill(0);
    let dir = network.dir(0);
    flip_in_the_log(&dir);
    for _ in 0..2 {
        let text = network.refused(0);
        assert!(text.contains("are missing or corrupt") && text.contains("Nothing was changed"), "{text}");
    }
    flip_in_the_log(&dir);
    network.launch(0);
    let last = receipts.last().unwrap().version.height;
    network.status_of(&client, 0, "whole", |status| status.executed.height >= last).await;
    client.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_voter_goes_on_without_a_damaged_block_when_told_so() {
    let (mut network, client, _) = start_written(1, 5).await;
    network.kill(0);
    let dir = network.dir(0);
    change_last(&dir, Family::Headers);
    let text = network.refused(0);
    assert!(text.contains("To continue without them"), "{text}");
    std::fs::remove_file(dir.join(watermark::WATERMARK_FILE)).unwrap();
    network.launch(0);
    write(&network, &client, "after", 1).await;
    client.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_founder_of_a_growing_network_is_told_truly_what_its_peers_can_repair() {
    let (mut network, client, _) = start_written(1, 1).await;
    let file = network.join(|_| {});
    let slots = [network.founders()[0], add(&network, &client, &file).await];
    network.launch(1);
    let learner = client_of(&network, slots[1], &file);
    let dir = network.dir(0);

    // A node never discards a block that it knows to be committed, and a later block has stored that knowledge.
    let receipts = write(&network, &client, "before", 3).await;
    let last = receipts[2].version.height;
    network.status_of(&learner, 1, "up to date", |status| status.executed.height >= last).await;
    network.kill(0);
    change(&dir, Family::Bodies, receipts[0].version.height);
    let text = network.refused(0);
    assert!(text.contains("If a learner has that block") && !text.contains("To continue without"), "{text}");
    std::fs::remove_file(dir.join(watermark::WATERMARK_FILE)).unwrap();
    network.launch(0);
    assert!(write(&network, &client, "repaired", 1).await[0].version.height > last);

    // With a second voter, the founder recovers lost writes like any other node.
    set_role(&network, &client, slots[1], NodeRole::Voter).await;
    write(&network, &client, "promoted", 3).await;
    network.kill(0);
    change_last(&dir, Family::Headers);
    network.launch(0);
    network.wait_for_log(0, "the node will recover them from peers");
    learner.close().await;
    client.close().await;
}

/// Starts two voters, and makes the second a learner.
async fn start_shrunk() -> (Processes, Client) {
    let (network, client, _) = start_written(2, 1).await;
    let [kept, demoted] = network.founders()[..] else { panic!("two nodes were started") };
    set_role(&network, &client, demoted, NodeRole::Learner).await;
    network.converged_among(&[kept], &client).await;
    (network, client)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_voter_refuses_every_start_after_a_corrupt_tail_that_its_watermark_does_not_cover() {
    let (mut network, client) = start_shrunk().await;
    network.stop(1);
    let dir = network.dir(0);
    let earlier = std::fs::read(dir.join(watermark::WATERMARK_FILE)).unwrap();
    write(&network, &client, "alone", 3).await;
    network.kill(0);
    std::fs::write(dir.join(watermark::WATERMARK_FILE), earlier).unwrap();
    change_last(&dir, Family::Headers);
    for _ in 0..2 {
        let text = network.refused(0);
        assert!(text.contains("To continue without them"), "{text}");
    }
    std::fs::remove_file(dir.join(watermark::WATERMARK_FILE)).unwrap();
    network.launch(0);
    write(&network, &client, "after", 1).await;
    client.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_voter_of_a_network_that_has_shrunk_names_a_corrupt_committed_block() {
    let (mut network, client) = start_shrunk().await;
    let height = write(&network, &client, "alone", 3).await[0].version.height;
    network.kill(0);
    change(&network.dir(0), Family::Bodies, height);
    let text = network.refused(0);
    assert!(text.contains(&format!("block {height} is committed but corrupt")), "{text}");
    assert!(!text.contains("Nothing was changed") && !text.contains("gives up"), "{text}");

    let recover = Command::new(quipu_testkit::node_program()).args(["recover", "--dir"]).arg(network.dir(0)).output();
    let warnings = String::from_utf8(recover.unwrap().stderr).unwrap();
    assert!(warnings.contains(&format!("block {height} is committed but corrupt in this copy")), "{warnings}");
    client.close().await;
}

async fn set_role(network: &Processes, client: &Client, slot: Slot, role: NodeRole) {
    wait_for_async("the node has its new role", async || {
        let in_force = fetch_block(client, RequestBody::Membership, Duration::from_secs(5)).await?;
        let mut membership = in_force.membership().unwrap().clone();
        if membership.outgoing.is_empty() && membership.node(slot).unwrap().role == role {
            return Ok(());
        }
        membership.outgoing.clear();
        membership.nodes.iter_mut().find(|node| node.slot == slot).unwrap().role = role;
        let request = codec::encode(&change_request::request(&in_force, membership, network.now()));
        Err(format!("{:?}", client.call(RequestBody::Change { request }, Duration::from_secs(1)).await))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_watermark_is_an_error_that_says_what_to_do() {
    let (mut network, _client, _) = start_written(1, 1).await;
    network.kill(0);
    let path = network.dir(0).join(watermark::WATERMARK_FILE);
    std::fs::write(&path, [0; 8192]).unwrap();
    let text = network.refused(0);
    assert!(text.contains("corrupt in both of its slots"), "{text}");
}
