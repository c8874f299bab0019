//! End to end: a node loses its disk, rejoins as a new node by state sync during writes, becomes a voter again, and
//! backfills the whole chain.

use quipu_genesis::NodeFile;
use quipu_testkit::{by_tier, wait_for};
use serde_json::{Value, json};

use crate::load;
use crate::run::network::Network;
use crate::run::{daemon, text};

fn put(network: &Network, number: u32) {
    let key = format!("key{number}");
    let value = format!("value{number}");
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
    load::write_while(network.dir(), "client.key", 2, |count| count < by_tier(60, 200));
    network.ok("network stop node3");
    std::fs::remove_dir_all(network.path("node3/data")).unwrap();
    // The old directory is never taken for the one that it was.
    let refused = network.run("network start node3");
    assert_ne!(refused.code, Some(0), "{}", refused.out);

    daemon::init(network.dir(), "again");
    let config = network.read_text("again/node.toml");
    let eager = config.replace("snapshot_blocks = 10000", "snapshot_blocks = 20");
    assert_ne!(config, eager);
    network.write("again/node.toml", eager);
    let again = daemon::start(network.dir(), "again");

    put(&network, 0);
    let replaced = network.ok("node replace node3 again/node.pub.toml");
    put(&network, 1);
    wait_for("the node has backfilled the chain", || {
        put(&network, 2);
        let node = shown(&network, "again");
        (node["role"] == "learner" && node["arriving"].is_null()).then_some(()).ok_or(node)
    });
    let log = again.log();
    assert!(log.contains("state sync complete"), "{log}");
    let NodeFile { key, address, .. } = NodeFile::read(&network.path("again/node.pub.toml")).unwrap();
    let height = text(&replaced["height"]);
    let block = network.ok(&format!("block show {height} --contact {key}@{address}"));
    assert_eq!(block["governance"][0]["changes"], replaced["changes"]);
    network.ok("node promote again");
    // Of three voters one more can go now.
    network.ok("network stop node2");
    put(&network, 3);
    let found = network.ok("get key3");
    assert_eq!(text(&found["value"]), "value3");

    again.stop();
    let verified = network.run("verify again --genesis genesis.toml");
    let verified = verified.expect(0).json();
    assert_eq!((&verified["ok"], &verified["unchecked"]), (&json!(true), &json!([])));
}
