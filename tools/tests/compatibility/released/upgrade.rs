//! A rolling upgrade of three released nodes to today's, one at a time and under write load.

use quipu_testkit::wait_for;

use super::load::{Load, Write};
use super::network::{Version, assert_runs, make_leader, start_released_network, stop_at_common_tip};
use crate::cluster::{NODES, wait_until_certified};
use crate::fixture::tip;
use crate::json::parse_lines;
use crate::run::network::Network;
use crate::run::{number, text};

/// Writes that each writer must complete under each leader.
pub(super) const WRITES_PER_STAGE: usize = 10;

#[test]
#[ignore = "full tier: needs the released programs"]
fn rolling_upgrade_of_format_1() {
    rolling_upgrade(1);
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn rolling_upgrade_of_format_2() {
    rolling_upgrade(2);
}

fn rolling_upgrade(format: u8) {
    let network = start_released_network(format, &["default"]);
    let writes = upgrade_under_load(&network, |_| {});
    stop_and_verify(&network, writes.iter().map(|write| write.height).max().unwrap());
    assert_chain(&network, writes);
}

/// Upgrades all nodes, and returns the writes. After each upgrade, it calls `stage` with the name of the leader: once
/// while the upgraded node leads, and once while node3 does.
pub(super) fn upgrade_under_load(network: &Network, mut stage: impl FnMut(&str)) -> Vec<Write> {
    let writes = Load::during(network, |load| {
        assert_programs(network, 0);
        write_with_leader(network, load, "node3");
        // node3 is upgraded last, and leads whenever a node is stopped. So the first two upgrades restart a follower,
        // and the last one makes a released leader hand over to an upgraded node.
        for (index, name) in NODES.into_iter().enumerate() {
            upgrade(network, load, name);
            assert_programs(network, index + 1);
            for leader in [name, "node3"] {
                write_with_leader(network, load, leader);
                stage(leader);
            }
        }
    });
    assert_state(network, &writes);
    writes
}

/// Stops the nodes, and asserts that their copies verify and end with the same block.
pub(super) fn stop_and_verify(network: &Network, last_write: u64) {
    stop_at_common_tip(network, last_write);
    let verify = |name| network.quipu(&["verify", name, "--genesis", "genesis.toml"]).expect(0);
    let tips = NODES.map(|name| tip(&verify(name).json()));
    assert!(tips.iter().all(|other| *other == tips[0]), "{tips:?}");
}

/// Restarts a node with today's program. Writes continue while it is down, so it has blocks to catch up on.
pub(super) fn upgrade(network: &Network, load: &Load, name: &str) {
    network.quipu(&["network", "stop", name]).expect(0);
    load.wait_for_writes(WRITES_PER_STAGE);
    network.quipu(&["network", "start", name]).expect(0);
}

/// Asserts that the first `upgraded` nodes run today's executable, and the others the released one.
fn assert_programs(network: &Network, upgraded: usize) {
    for (index, name) in NODES.into_iter().enumerate() {
        let version = if index < upgraded { Version::Current } else { Version::Released };
        assert_runs(network, name, version);
    }
}

/// Makes `name` the leader, and waits until writes have been committed in its term and have reached every node.
pub(super) fn write_with_leader(network: &Network, load: &Load, name: &str) {
    let height = wait_for(&format!("writes are committed with {name} as the leader"), || {
        let term = make_leader(network, name);
        let height = load.wait_for_writes(WRITES_PER_STAGE);
        (make_leader(network, name) == term).then_some(height).ok_or(format!("lost the leadership of term {term}"))
    });
    // Two nodes of one version are a quorum, so acknowledged writes alone do not show that the third one follows.
    wait_until_certified(height, || network.status());
}

/// Asserts that the state holds exactly the acknowledged writes.
pub(super) fn assert_state(network: &Network, writes: &[Write]) {
    let scan = network.ok("scan --limit 1000000");
    let entries = scan["entries"].as_array().unwrap().iter();
    let stored: Vec<_> = entries.map(|entry| (text(&entry["key"]), text(&entry["value"]))).collect();
    let mut expected: Vec<_> = writes.iter().map(|write| (write.key.clone(), write.key.clone())).collect();
    expected.sort();
    assert_eq!(stored, expected);
}

/// Asserts that the chain holds each acknowledged write exactly once, at the acknowledged height, and nothing else.
fn assert_chain(network: &Network, mut writes: Vec<Write>) {
    network.ok("export node1 --format ndjson --out chain.ndjson");
    let blocks = parse_lines(&network.read_text("chain.ndjson"));
    let mut stored = Vec::new();
    for block in blocks.as_array().unwrap() {
        for transaction in block["transactions"].as_array().unwrap() {
            assert_eq!(transaction["status"], "applied", "{transaction}");
            // The bursts write nothing.
            if text(&transaction["operations"][0]["key"]).starts_with("burst/") {
                continue;
            }
            stored.push(Write {
                key: text(&transaction["operations"][0]["key"]),
                id: text(&transaction["id"]),
                height: number(&block["height"]),
            });
        }
    }
    stored.sort();
    writes.sort();
    assert_eq!(stored, writes);
}
