//! A network that the released programs founded is raised to the highest protocol level, under write load.
//!
//! While a released node is in the membership, the upgrade is refused. Afterwards released nodes are shut out,
//! and released clients keep working.

use std::fs;
use std::time::Duration;

use quipu_ledger::governance::Level;
use quipu_testkit::{Process, wait_for};

use super::clients;
use super::load::Load;
use super::network::{
    Version, init_snapshot_learner, released, restart_as, start_learner, start_released_network, status_of,
};
use super::rollback::assert_release_refuses;
use super::system::Requests;
use super::upgrade::{assert_state, write_with_leader};
use crate::cluster::NODES;
use crate::run::network::Network;
use crate::run::{CommandOutput, number};

#[test]
#[ignore = "full tier: needs the released programs"]
fn upgrade_to_the_highest_level_in_format_1() {
    upgrade_to_the_highest_level(1);
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn upgrade_to_the_highest_level_in_format_2() {
    upgrade_to_the_highest_level(2);
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn current_cli_works_with_released_nodes() {
    let network = start_released_network(2, &["default"]);
    let run = |code, line: &str| network.run(line).expect(code).json();
    assert_eq!(run(0, "tx put greeting hello")["status"], "applied");
    assert_eq!(run(6, "tx put greeting never --if-absent")["reason"], "requirement_failed");
    network.write("items.ndjson", "{\"id\": \"a\"}\n{\"id\": \"b\"}\n");
    assert_eq!(run(0, "tx import items.ndjson --key id")["applied"], "2");
    assert_eq!(run(0, "get greeting --proof")["value"], "hello");
    assert_eq!(run(0, "scan")["entries"].as_array().unwrap().len(), 3);
    run(0, "namespace add plain --writers everyone");
    run(0, "namespace list");
    assert!(network.status().iter().all(|node| !node["height"].is_null()));
    let refused = network.run("namespace add cash --policy assets --writers everyone");
    assert_names(&refused, &NODES);
}

fn upgrade_to_the_highest_level(format: u8) {
    let network = start_released_network(format, &["default"]);
    let mut upgraded_at = 0;
    let writes = Load::during(&network, |load| {
        refuse_with_a_released_voter(&network, load);
        let learner = refuse_with_a_released_learner(&network, load);
        network.ok("network upgrade");
        let record = network.run(&format!("get level/{} --namespace quipu.system", Level::HIGHEST)).expect(0);
        upgraded_at = number(&record.json()["version"]["height"]);
        write_with_leader(&network, load, "node2");
        assert_eq!(level(&network), u64::from(Level::HIGHEST.0));
        learner.stop();
    });
    assert_state(&network, &writes);

    assert_release_refuses(&network, "node4", 6);
    fs::remove_dir_all(network.path("node4")).unwrap();
    fs::rename(network.path("before-upgrade"), network.path("node4")).unwrap();
    released_node_is_fenced(&network, "node4", upgraded_at);
    add_released_learner(&network, "node5");
    released_node_is_fenced(&network, "node5", 1);
    let _learner = start_learner(&network, "node5", Version::Current);
    wait_for("node5 catches up with today's program", || {
        let node = status_of(&network, "node5");
        let is_past = !node["executed"].is_null() && number(&node["executed"]) > upgraded_at;
        is_past.then_some(()).ok_or(node.to_string())
    });

    clients::pay_and_verify(&network);
    for name in NODES {
        network.ok(&format!("network stop {name}"));
    }
    for name in NODES {
        network.ok(&format!("verify {name} --genesis genesis.toml"));
    }
}

fn level(network: &Network) -> u64 {
    number(&network.ok("network status")["level"])
}

/// Asserts that a command failed, and that its error names exactly these nodes.
#[track_caller]
fn assert_names(refused: &CommandOutput, released: &[&str]) {
    assert!(refused.code.is_some_and(|code| code != 0), "{}", refused.out);
    let (_, message) = refused.error();
    let named = ["node1", "node2", "node3", "node4"].into_iter().filter(|name| message.contains(name));
    assert_eq!(Vec::from_iter(named), released, "{message}");
}

/// With node1 as the leader, both the CLI and the leader must refuse the upgrade and name the node `released`.
fn assert_refused_because_of(network: &Network, load: &Load, released: &str) {
    write_with_leader(network, load, "node1");
    assert_names(&network.run("network upgrade"), &[released]);
    let requests = Requests::new(network);
    let upgrade = requests.upgrade(1, 600_000, "administrator.key");
    assert_names(&requests.send("node1", &upgrade), &[released]);
    assert_eq!(level(network), 0);
}

fn refuse_with_a_released_voter(network: &Network, load: &Load) {
    restart_as(network, "node1", Version::Current);
    restart_as(network, "node2", Version::Current);
    assert_refused_because_of(network, load, "node3");

    // A released leader that put the upgrade into a block would execute it differently from its followers.
    write_with_leader(network, load, "node3");
    assert_names(&network.run("network upgrade"), &["node3"]);
    let requests = Requests::new(network);
    let upgrade = requests.upgrade(1, 600_000, "administrator.key");
    requests.send("node3", &upgrade).expect(6);
    assert_names(&requests.send("node2", &upgrade), &["node3"]);

    // The refused upgrades have not reached the log of node1, so its store is not marked as upgraded.
    network.ok("network stop node1");
    assert_release_refuses(network, "node1", 5);
    network.ok("network start node1");
    restart_as(network, "node3", Version::Current);
    assert_eq!(level(network), 0);
}

/// Returns node4, which then runs today's program. Leaves a copy of its directory from before that in `before-upgrade`.
fn refuse_with_a_released_learner(network: &Network, load: &Load) -> Process {
    add_released_learner(network, "node4");
    let learner = start_learner(network, "node4", Version::Released);
    assert_refused_because_of(network, load, "node4");
    learner.stop();
    network.copy("node4", "before-upgrade");
    let learner = start_learner(network, "node4", Version::Current);
    write_with_leader(network, load, "node1");
    learner
}

/// Does not start the learner.
fn add_released_learner(network: &Network, name: &str) {
    init_snapshot_learner(network, name);
    released(network, &format!("node add {name}/node.pub.toml")).expect(0);
}

/// Runs the released program on a store from before the upgrade, or on an empty one. It must stay below `height`.
fn released_node_is_fenced(network: &Network, name: &str, height: u64) {
    let log = |name: &str| fs::read_to_string(network.path(name).join("node.log")).unwrap_or_default();
    let start = log(name).len();
    let node = start_learner(network, name, Version::Released);
    let refusal = format!("slot {} implements only level 0", number(&status_of(network, name)["slot"]));
    wait_for(&format!("{name} asks for a snapshot, and every voter refuses it"), || {
        let has_asked = log(name)[start..].contains("it takes a snapshot");
        let is_refused = NODES.iter().all(|voter| log(voter).contains(&refusal));
        (has_asked && is_refused).then_some(()).ok_or_else(|| log(name))
    });
    // Nothing marks the moment at which a download would have ended, so give it time.
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(status_of(network, name)["arriving"]["done"], "0");
    for status in network.status() {
        assert!(status["accused"].as_array().is_none_or(Vec::is_empty), "{status}");
    }
    node.stop();
    let report = released(network, &format!("verify {name} --genesis genesis.toml"));
    assert!(number(&report.expect(0).json()["height"]) < height);
    let log = log(name).split_off(start);
    assert!(!log.contains("deceives") && !log.contains("ERROR"), "{log}");
}
