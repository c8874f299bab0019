//! Nodes that replace others keep their settings, and a development network goes on with them.

use std::fs;

use quipu_node::config;
use serde_json::Value;

use crate::run::daemon::{self, free_address};
use crate::run::network::{Network, listed};
use crate::run::{text, words};

/// A Paxos network whose first node has an archive in its own directory.
fn archiving_network(nodes: u32) -> Network {
    let network = Network::created(nodes);
    fs::create_dir(network.path("node1/cold")).unwrap();
    network.configure("node1", |config| config + "[archive]\nplace = 'cold'\n");
    network.ok(&format!("network up --detach --engine {}", quipu_testkit::engine("paxos")));
    network
}

fn has_first_nodes_settings(network: &Network, dir: &str) -> bool {
    let (_, extra) = config::read_all(&network.path(dir)).unwrap();
    let engine = config::read_all(&network.path("node1")).unwrap().1.engine;
    extra.engine == engine && extra.archive.is_some_and(|archive| archive.place.ends_with("/node1/cold"))
}

/// Runs `network up`, and returns the name and slot of each node. All must be running the first node's engine.
#[track_caller]
fn up(network: &Network) -> Vec<String> {
    let describe = |node: &Value| {
        assert_eq!(node["engine"], quipu_testkit::engine("paxos"), "{node}");
        ["name", "slot"].map(|field| text(&node[field])).join(" ")
    };
    listed(&network.ok("network up --detach")).iter().map(describe).collect()
}

#[test]
fn a_backup_passes_its_settings_on_unless_they_are_damaged_or_unwanted() {
    let network = archiving_network(1);
    let backup = text(&network.ok("backup create")["backup"]);
    let restore = |rest: &str| {
        network.run(&format!("backup restore {backup} --genesis genesis.toml --address 127.0.0.1:9 {rest}"))
    };
    restore("kept").expect(0);
    let init = format!("init --dir fresh --name fresh --address 127.0.0.1:9 --settings {backup}");
    daemon::daemon(network.dir(), &words(&init)).expect(0);

    let file = format!("{backup}/settings.toml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("cold", "gold")).unwrap();
    let verified = network.run(&format!("backup verify {backup} --genesis genesis.toml"));
    assert!(verified.expect(3).out.contains("settings.toml"));
    assert!(restore("plain").expect(1).err.contains("--default-settings"));
    restore("plain --default-settings").expect(0);
    restore("given --settings node1/node.toml").expect(0);
    fs::remove_file(file).unwrap();
    assert!(restore("old").expect(0).out.contains("holds no settings"));
    let kept = ["kept", "fresh", "given", "plain", "old"].map(|dir| has_first_nodes_settings(&network, dir));
    assert_eq!(kept, [true, true, true, false, false]);
}

#[test]
fn network_up_starts_a_replacement_instead_of_the_old_node() {
    let network = archiving_network(3);
    fs::create_dir(network.path("elsewhere")).unwrap();
    daemon::init(&network.path("elsewhere"), "node1");
    network.ok("node replace node1 elsewhere/node1/node.pub.toml");
    assert!(has_first_nodes_settings(&network, "elsewhere/node1"));
    assert_eq!(up(&network), ["node2 2", "node3 3", "node1 4"]);
    // Only the store of a stopped node can be verified.
    network.ok("verify node1 --genesis genesis.toml");
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn network_up_finds_changes_that_were_made_elsewhere_and_leaves_nodes_that_are_run_by_hand() {
        let network = archiving_network(3);
        let address = free_address();
        let operations = free_address();
        let init =
            format!("init --dir spare --name spare --address {address} --operations {operations} --settings node1");
        daemon::daemon(network.dir(), &words(&init)).expect(0);
        let by_hand = daemon::start(network.dir(), "spare");
        let remote = "--network genesis.toml --key client.key --administrator administrator.key";
        network.ok(&format!("node replace node1 spare/node.pub.toml {remote}"));
        network.ok(&format!("node promote spare {remote}"));
        network.ok("network down");
        assert_eq!(up(&network), ["node2 2", "node3 3", "spare 4"]);
        by_hand.stop();
        up(&network);

        network.ok("node remove node2 node3");
        network.down();
        fs::remove_dir_all(network.path("node2")).unwrap();
        assert_eq!(up(&network), ["spare 4"]);
        network.down();
        let height = |source| network.ok(&format!("archive create {source} --to archive"))["source_height"].clone();
        assert_eq!(height("."), height("spare"));
    }
}
