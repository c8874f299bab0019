//! The archive peers of a development network: every command that reads an archive, and peers that come and go.

use std::collections::BTreeMap;
use std::fs;

use quipu_testkit::{Process, wait_until};
use serde_json::Value;

use super::consortium::{column, segment_files, wait_for_status};
use super::forgery::damage_frame;
use crate::load;
use crate::run::daemon::{daemon, node_command};
use crate::run::network::Network;
use crate::run::{assert_has, said, text};

/// Waits until `peers` peers hold three sound copies of all blocks up to `last`.
#[track_caller]
fn wait_for_copies(network: &Network, peers: usize, last: u64) -> Value {
    wait_for_status(
        || network.run("archive status"),
        |status| {
            let reached = status["last"].as_str().is_some_and(|height| height.parse::<u64>().unwrap() >= last);
            reached && status["ok"] == true && column(&status["peers"], "address").len() == peers
        },
    )
}

/// The number of copies of each segment on the disks of these peers.
fn copies(network: &Network, peers: &[u8]) -> Vec<usize> {
    let mut copies = BTreeMap::new();
    for file in peers.iter().flat_map(|peer| segment_files(network.path(&format!("peer{peer}/segments")))) {
        *copies.entry(file).or_default() += 1;
    }
    copies.into_values().collect()
}

#[test]
fn a_peer_refuses_a_certified_segment_of_an_abandoned_chain() {
    let network = Network::up(1);

    network.down();
    network.copy("node1", "earlier");
    network.ok("network up --detach");
    network.ok("tx put parcel lost");
    network.ok("archive create node1 --to abandoned --segment-blocks 64");
    network.down();
    fs::remove_dir_all(network.path("node1")).unwrap();
    network.copy("earlier", "node1");

    // The node must not write to the ring itself, or the writer would notice the fork before the peer.
    let config = network.read_text("node1/node.toml");
    network.reserve_peer_ports(&[1]);
    let up = network.ok("network up --archive-peers 1 --detach");
    network.down();
    network.write("node1/node.toml", config);
    fs::remove_dir_all(network.path("peer1/segments")).unwrap();
    network.ok("network up --detach");
    network.ok("tx put parcel sent");

    let place = format!("ring://{}", text(&up["archive_peers"][0]["address"]));
    let (_, message) = network.run(&format!("archive create abandoned --to {place}")).expect(1).error();
    assert!(message.contains("the chain has another block"), "{message}");
    assert!(copies(&network, &[1]).is_empty());

    // A peer without a reserved port gets a free one.
    let up = network.ok("network up --archive-peers 2 --detach");
    assert_eq!(column(&up["archive_peers"], "address").len(), 2);
}

#[test]
fn a_development_network_spreads_its_chain_over_peers_that_come_and_go() {
    quipu_testkit::needs_quiet("it counts the archive's segments");
    let network = Network::up(1);
    assert!(network.run("archive status").expect(2).error().1.contains("no ring"));
    load::write_while(network.dir(), "client.key", 1, |count| count < 200);
    let last = network.ok("tx put parcel sent");
    let last: u64 = text(&last["height"]).parse().unwrap();

    network.reserve_peer_ports(&[1, 2, 3]);
    let up = network.ok("network up --archive-peers 3 --detach");
    let address = |peer: usize| text(&up["archive_peers"][peer - 1]["address"]);
    let segments: usize = text(&wait_for_copies(&network, 3, last)["segments"]).parse().unwrap();
    assert!(segments >= 4, "{segments}");
    wait_until("doctor reads the ring", || network.run("doctor node1").out.contains("has blocks 0 to"));
    assert_has(&network.run("network up --archive-peers 2 --detach").expect(2).error().1, "has 3 archive peers");

    // Every reader gets past damaged copies on two of the three peers.
    for peer in ["peer1", "peer2"] {
        damage_frame(&network.path(&format!("{peer}/segments/000000000064-000000000127.qseg")));
    }
    let place = format!("ring://{}", address(3));
    let verified = network.ok(&format!("verify {place} --genesis genesis.toml"));
    let audited = network.ok(&format!("audit {place} --genesis genesis.toml"));
    let listed = network.ok(&format!("archive list {place}"));
    assert!(text(&verified["transactions"]).parse::<u64>().unwrap() > 200);
    assert_eq!([&audited["transactions"], &listed["transactions"]], [&verified["transactions"]; 2]);
    network.ok(&format!("export {place} --format ndjson --out chain.ndjson"));
    assert!(network.read_text("chain.ndjson").lines().count() as u64 > last);
    network.ok(&format!("import {place} --genesis genesis.toml --dir imported"));
    let suspects = column(&wait_for_copies(&network, 3, last)["suspects"], "address");
    assert_eq!(suspects, [address(1), address(2)].into());

    // New peers take over their share, and a leaving one hands over all that it has.
    network.reserve_peer_ports(&[4, 5]);
    network.ok("network up --archive-peers 5 --detach");
    wait_for_copies(&network, 5, last);
    wait_until("no surplus copy is left", || copies(&network, &[1, 2, 3, 4, 5]) == vec![3; segments]);
    network.ok("network stop peer1");
    let leave = |peer: usize, interval_ms: u32| {
        let index = peer - 1;
        let own = address(peer);
        let line = format!(
            "archive-peer --dir peer{peer} --genesis genesis.toml --key client.key --index {index} --address {own} \
             --listen {own} --max-size 1GiB --interval-ms {interval_ms} --leave"
        );
        node_command(network.dir(), &Vec::from_iter(line.split(' ')))
    };
    said(&mut leave(1, 200)).expect(0);
    assert!(copies(&network, &[1]).is_empty());
    network.ok("network stop peer2 --kill");
    wait_for_copies(&network, 3, last);
    assert_eq!(copies(&network, &[3, 4, 5]), vec![3; segments]);

    // With only two others, a peer keeps its segments.
    network.ok("network stop peer3");
    said(&mut leave(3, 200)).complains(1, "could not be handed over");
    // Nor does it claim success if it is stopped while it tries.
    let leaving = Process::spawn(leave(3, 60_000), &network.path("leaving.log"));
    leaving.wait_for_log("archive peer started");
    assert_eq!(leaving.terminate().code(), Some(1));
    assert_has(&leaving.log(), "repeat --leave");
    assert_eq!(copies(&network, &[3]), vec![1; segments]);

    network.down();
    network.ok("network up --detach");
    wait_for_copies(&network, 5, last);
}

#[test]
fn doctor_reads_the_ring_with_the_next_key_of_a_stopped_node() {
    let network = Network::created(3);
    network.reserve_peer_ports(&[1]);
    network.ok_all(&["network up --archive-peers 1 --detach", "tx put key value", "network stop node3"]);
    let has_blocks = || network.run("doctor node3").out.contains("has blocks 0 to");
    wait_until("the peer has a segment", has_blocks);
    daemon(network.dir(), &["rotate", "--dir", "node3"]).expect(0);
    network.ok("node rotate node3 node3/node.next.pub.toml --timeout 60s");
    wait_until("the ring is read with the next key", || {
        network.run("archive status --key node3/node.next.key").out.contains("\"segments\"")
    });
    assert!(has_blocks());
}
