//! End to end: a node loses its disk, rejoins as a new node by state sync during writes, becomes a voter again, and
//! backfills the whole chain.

use std::time::{Duration, Instant};

use crate::run::daemon::{self, Daemon};
use crate::run::network::Network;
use crate::run::text;
use serde_json::{Value, json};

fn put(network: &Network, number: u32) {
    let (key, value) = (format!("key{number}"), format!("value{number}"));
    let said = network.quipu(&["tx", "put", &key, &value, "--timeout", "30s"]);
    assert_eq!(said.expect(0).json()["status"], "applied");
}

fn shown(network: &Network, name: &str) -> Value {
    let nodes = network.status();
    nodes.into_iter().find(|node| node["name"] == name).unwrap()
}

#[test]
fn a_node_that_lost_its_disk_comes_back_as_a_new_one_and_has_everything_again() {
    let network = Network::up(3);
    let load = ["bench", "--transactions", "400", "--clients", "2"];
    network.quipu(&load).expect(0);
    network.quipu(&["network", "stop", "node3"]).expect(0);
    std::fs::remove_dir_all(network.path("node3/data")).unwrap();
    // The old directory is never taken for the one that it was.
    let refused = network.quipu(&["network", "start", "node3"]);
    assert_ne!(refused.code, Some(0), "{}", refused.out);

    daemon::init(network.dir(), "again");
    let file = network.path("again/node.toml");
    let config = std::fs::read_to_string(&file).unwrap();
    let eager = config.replace("snapshot_blocks = 10000", "snapshot_blocks = 20");
    assert_ne!(config, eager);
    std::fs::write(file, eager).unwrap();
    let again = Daemon::start(network.dir(), "again");

    put(&network, 0);
    let replace = ["node", "replace", "node3", "again/node.pub.toml"];
    network.quipu(&replace).expect(0);
    put(&network, 1);
    let begun = Instant::now();
    let is_whole = |node: &Value| node["role"] == "learner" && node["arriving"].is_null();
    while !is_whole(&shown(&network, "again")) {
        assert!(
            begun.elapsed() < Duration::from_secs(60),
            "{}",
            shown(&network, "again")
        );
        put(&network, 2);
    }
    let log = std::fs::read_to_string(network.path("again/node.log")).unwrap();
    assert!(log.contains("state sync complete"), "{log}");
    network.quipu(&["node", "promote", "again"]).expect(0);
    // Of three voters one more can go now.
    network.quipu(&["network", "stop", "node2"]).expect(0);
    put(&network, 3);
    let found = network.quipu(&["get", "key3"]).expect(0).json();
    assert_eq!(text(&found["value"]), "value3");

    again.stop();
    let verified = network.quipu(&["verify", "again", "--genesis", "genesis.toml"]);
    let verified = verified.expect(0).json();
    assert_eq!((&verified["ok"], &verified["unchecked"]), (&json!(true), &json!([])));
}
