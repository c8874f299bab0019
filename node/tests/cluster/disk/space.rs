//! Full disks: the leader transfers leadership before a write can fail, clients get an error, and the node resumes once
//! there is free space. A write that does fail halts the node.

use std::path::Path;
use std::time::Duration;

use quipu_client::Client;
use quipu_client::protocol::{NodeStatus, ResponseBody, Unavailable};
use quipu_node::config::ConfigFile;

use super::write;
use crate::mounts::{Disks, MIB, fill};
use crate::processes::Processes;

const FLOOR_MIB: u64 = 24;

fn empty(dir: &Path) {
    std::fs::remove_file(dir.join("ballast")).unwrap();
}

fn tune(config: &mut ConfigFile) {
    config.memory.write_buffers_mib = 8;
    config.memory.cache_mib = 8;
    config.disk.min_free_mib = FLOOR_MIB;
}

fn place(status: &NodeStatus, network: &Processes) -> usize {
    let nodes = &network.genesis.membership().nodes;
    nodes.iter().position(|node| Some(node.slot) == status.leader).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_full_disk_hands_over_and_follows_again_once_there_is_room() {
    if !Disks::permitted() {
        return;
    }
    let disks = Disks::default();
    let mount = |dir: &Path| assert!(disks.mount(dir, 160));
    let mut network = Processes::make(3, mount, tune);
    (0..3).for_each(|node| network.launch(node));
    let client = network.client();
    let before = write(&network, &client, "before", 10).await;
    let leader = place(&network.converged(&client).await[0], &network);
    fill(&network.dir(leader), FLOOR_MIB / 2 * MIB);
    network.status_of(&client, leader, "a full follower", |status| status.disk.full && status.role != "leader").await;
    let during = write(&network, &client, "during", 20).await;
    let full = network.status_of(&client, leader, "full still", |status| status.disk.full).await;
    assert!(full.tip.height < during[19].version.height, "it took a block: {full:?}");
    empty(&network.dir(leader));
    network.status_of(&client, leader, "roomy", |status| !status.disk.full).await;
    network.converged(&client).await;
    for receipt in before.iter().chain(&during) {
        check(&network, &client, leader, receipt).await;
    }
    everybody_full(&network, &client).await;
    client.close().await;
    network.stop_all();
}

/// With no room anywhere clients are told why; with room it goes on.
async fn everybody_full(network: &Processes, client: &Client) {
    (0..3).for_each(|node| fill(&network.dir(node), FLOOR_MIB / 2 * MIB));
    for node in 0..3 {
        network.status_of(client, node, "full", |status| status.disk.full).await;
    }
    let late = network.put("late", "value");
    let answer = client.submit(&late, Duration::from_secs(4)).await;
    let Ok(ResponseBody::Unavailable(Unavailable::DiskFull { node })) = &answer else { panic!("{answer:?}") };
    assert!(node.starts_with("node"), "{node}");
    (0..3).for_each(|node| empty(&network.dir(node)));
    write(network, client, "after", 3).await;
    network.converged(client).await;
}

async fn check(network: &Processes, client: &Client, node: usize, receipt: &quipu_client::protocol::TransactionStatus) {
    let call = quipu_client::protocol::RequestBody::Lookup { id: receipt.id, expires_at: None };
    let slot = network.genesis.membership().nodes[node].slot;
    let answer = client.call_node(slot, call, Duration::from_secs(5)).await.unwrap();
    assert_eq!(answer, ResponseBody::Executed(*receipt));
}

/// Without a floor the write itself fails: the process says so and ends, and does not try again (P9).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_fails_ends_the_process_and_nothing_acknowledged_is_lost() {
    if !Disks::permitted() {
        return;
    }
    let disks = Disks::default();
    let mount = |dir: &Path| assert!(disks.mount(dir, 160));
    let mut network = Processes::make(1, mount, |config| {
        tune(config);
        config.disk.min_free_mib = 0;
    });
    network.launch(0);
    let client = network.client();
    let mut acknowledged = write(&network, &client, "before", 5).await;
    fill(&network.dir(0), 0);
    for number in 0..2_000 {
        let value = network.put(&number.to_string(), &"x".repeat(4000));
        match client.submit(&value, Duration::from_secs(2)).await {
            Ok(ResponseBody::Executed(receipt)) => acknowledged.push(receipt),
            _ if network.has_ended(0) => break,
            _ => {} // slow, as a disk that others use can be
        }
    }
    assert!(!network.ends(0), "it must not call that a success");
    let log = network.logged_since_launch(0);
    assert_eq!(log.matches("halting the node").count(), 1, "one cause: {log}");
    // Whichever met the end of the disk first; a store that has failed once takes no more from either. Where that was
    // the store itself, in the background, it holds both. The last line of all says again why the process ended.
    let errors = || log.lines().filter(|line| line.contains(" ERROR "));
    let failures = ["log write failed", "could not be executed", "stopped accepting writes"]
        .map(|failure| errors().filter(|line| line.contains(failure)).count());
    assert!(matches!(failures, [1, 0, 0] | [0, 1, 0] | [1, 1, 0] | [0, 0, 1]), "each tried once: {log}");
    assert!(log.contains("No space left on device") || failures[2] > 0, "{log}");
    empty(&network.dir(0));
    network.launch(0);
    write(&network, &client, "after", 1).await;
    for receipt in &acknowledged {
        check(&network, &client, 0, receipt).await;
    }
    client.close().await;
}
