//! A rolling upgrade of three released nodes to today's, one at a time and under write load.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};

use super::load::{Load, Write};
use super::{program, released_cli};
use crate::cluster::NODES;
use crate::fixture::tip;
use crate::json::{number, parse_lines};
use crate::run::daemon::free_address;
use crate::run::network::Network;
use crate::run::{node_program, said, text};
use crate::wait;

/// Writes that each writer must complete under each leader.
const WRITES_PER_STAGE: usize = 10;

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
    let network = start_released_network(format);
    let writes = Load::during(&network, |load| {
        assert_programs(&network, 0);
        write_with_leader(&network, load, "node3");
        // node3 is upgraded last, and leads whenever a node is stopped. So the first two upgrades restart a follower,
        // and the last one makes a released leader hand over to an upgraded node.
        for (index, name) in NODES.into_iter().enumerate() {
            upgrade(&network, load, name);
            assert_programs(&network, index + 1);
            write_with_leader(&network, load, name);
            write_with_leader(&network, load, "node3");
        }
    });
    assert_state(&network, &writes);
    stop_at_common_tip(&network, writes.iter().map(|write| write.height).max().unwrap());
    let verify = |name| network.quipu(&["verify", name, "--genesis", "genesis.toml"]).expect(0);
    let tips = NODES.map(|name| tip(&verify(name).json()));
    assert!(tips.iter().all(|other| *other == tips[0]), "{tips:?}");
    assert_chain(&network, writes);
}

/// Founds and starts a network with the released programs only. `network up` alone would always choose format 2.
fn start_released_network(format: u8) -> Network {
    let network = Network::none();
    let quipu = |line: &str| {
        let mut command = released_cli(&network, &line.split(' ').collect::<Vec<_>>());
        said(command.env("QUIPU_NODE_BIN", program("quipu-node")))
            .expect(0)
            .json()
    };
    quipu("key generate administrator.key");
    quipu("key generate client.key");
    for name in NODES {
        let address = free_address();
        let mut init = Command::new(program("quipu-node"));
        init.args(["init", "--dir", name, "--name", name, "--address", &address])
            .args(["--listen", &address, "--operations", &free_address()]);
        said(init.current_dir(network.dir())).expect(0);
    }
    let nodes = NODES.map(|name| format!("--node {name}/node.pub.toml")).join(" ");
    let members = "--administrator administrator.key --member client=client.key";
    quipu(&format!("genesis organisation acme {members} {nodes} --out acme.toml"));
    quipu("genesis new --name upgrade acme.toml");
    let genesis = network.path("genesis.toml");
    let unsigned = fs::read_to_string(&genesis).unwrap();
    fs::write(&genesis, unsigned.replace("format = 2", &format!("format = {format}"))).unwrap();
    quipu("genesis sign genesis.toml --key administrator.key");
    assert_eq!(quipu("genesis show genesis.toml")["format"], format.to_string());
    for name in NODES {
        fs::copy(&genesis, network.path(name).join("genesis.toml")).unwrap();
    }
    quipu("network up --detach");
    network
}

/// Restarts a node with today's program. Writes continue while it is down, so it has blocks to catch up on.
fn upgrade(network: &Network, load: &Load, name: &str) {
    network.quipu(&["network", "stop", name]).expect(0);
    load.wait_for_writes(WRITES_PER_STAGE);
    network.quipu(&["network", "start", name]).expect(0);
}

/// Asserts that the first `upgraded` nodes run today's executable, and the others the released one.
fn assert_programs(network: &Network, upgraded: usize) {
    let (released, current) = (program("quipu-node"), node_program().canonicalize().unwrap());
    assert_ne!(released, current, "QUIPU_RELEASED_PROGRAMS names today's programs");
    let status = network.status();
    for (index, name) in NODES.into_iter().enumerate() {
        let node = status.iter().find(|node| node["name"] == name).unwrap();
        let running: PathBuf = fs::read_link(format!("/proc/{}/exe", node["pid"])).unwrap();
        assert_eq!(&running, if index < upgraded { &current } else { &released }, "{name}");
    }
}

/// Makes `name` the leader, and waits until writes have been committed in its term and have reached every node.
fn write_with_leader(network: &Network, load: &Load, name: &str) {
    let term_as_leader = || {
        let leads = |node: &Value| node["name"] == name && node["role"] == "leader";
        network
            .status()
            .into_iter()
            .find(leads)
            .map(|node| number(&node["term"]))
    };
    let height = wait::until(&format!("writes are committed with {name} as the leader"), || {
        let Some(term) = term_as_leader() else {
            let transfer = network.quipu(&["node", "transfer-leader", name]);
            return Err(format!("not the leader; transfer: {}{}", transfer.out, transfer.err));
        };
        let height = load.wait_for_writes(WRITES_PER_STAGE);
        (term_as_leader() == Some(term))
            .then_some(height)
            .ok_or(format!("lost the leadership of term {term}"))
    });
    // Two nodes of one version are a quorum, so acknowledged writes alone do not show that the third one follows.
    wait::until_certified_everywhere(height, || network.status());
}

/// Stops the nodes once they have the same tip. Followers go first, so that the leader cannot hand over to a node
/// that would append a block of its own.
fn stop_at_common_tip(network: &Network, last_write: u64) {
    // After the last write, the leader appends one empty block that records the execution results.
    wait::until("the chain ends with an empty block", || {
        let last = network.quipu(&["block", "show"]).expect(0).json();
        let is_final = last["transactions"] == json!([]) && number(&last["executed"]) >= last_write;
        is_final.then_some(()).ok_or(last.to_string())
    });
    let mut nodes = wait::until("all nodes have executed the same tip", || {
        let nodes = network.status();
        let at_tip = |node: &Value| node["tip"] == nodes[0]["tip"] && node["executed"] == node["height"];
        if nodes.iter().any(|node| node["role"] == "leader") && nodes.iter().all(at_tip) {
            Ok(nodes)
        } else {
            Err(Value::from(nodes).to_string())
        }
    });
    nodes.sort_by_key(|node| node["role"] == "leader");
    for node in nodes {
        network.quipu(&["network", "stop", &text(&node["name"])]).expect(0);
    }
}

/// Asserts that the state holds exactly the acknowledged writes.
fn assert_state(network: &Network, writes: &[Write]) {
    let scan = network.quipu(&["scan", "--limit", "1000000"]).expect(0).json();
    let entries = scan["entries"].as_array().unwrap().iter();
    let stored: Vec<_> = entries
        .map(|entry| (text(&entry["key"]), text(&entry["value"])))
        .collect();
    let mut expected: Vec<_> = writes
        .iter()
        .map(|write| (write.key.clone(), write.key.clone()))
        .collect();
    expected.sort();
    assert_eq!(stored, expected);
}

/// Asserts that the chain holds each acknowledged write exactly once, at the acknowledged height, and nothing else.
fn assert_chain(network: &Network, mut writes: Vec<Write>) {
    let export = ["export", "node1", "--format", "ndjson", "--out", "chain.ndjson"];
    network.quipu(&export).expect(0);
    let blocks = parse_lines(&fs::read_to_string(network.path("chain.ndjson")).unwrap());
    let mut stored = Vec::new();
    for block in blocks.as_array().unwrap() {
        for transaction in block["transactions"].as_array().unwrap() {
            assert_eq!(transaction["status"], "applied", "{transaction}");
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
