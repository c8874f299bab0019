//! Fixture: a network that the released programs founded, whose nodes can each run either version.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use quipu_testkit::{Process, reserve_address, wait_for};
use serde_json::{Value, json};

use super::{program, released_cli};
use crate::cluster::NODES;
use crate::fixture::store_format;
use crate::run::daemon::start_with;
use crate::run::network::Network;
use crate::run::{CommandOutput, Rows as _, node_program, number, said, text, words};

/// The nodes of a network with chain format 3. BFT needs four voters to continue without one.
pub(super) const BFT_NODES: [&str; 4] = ["node1", "node2", "node3", "node4"];
/// A setting of today's `node2`, which the releases refuse.
const MANY_CORES: &str = "cores = 16\n";

#[derive(Clone, Copy, Debug)]
pub(super) enum Version {
    Released,
    Current,
}

impl Version {
    /// The format of this version's stores at level 0.
    pub(super) fn store_format(self) -> u32 {
        match self {
            Self::Released => quipu_testkit::number("QUIPU_RELEASED_STORE_FORMAT", 3).try_into().unwrap(),
            Self::Current => 5,
        }
    }

    /// Runs this version's CLI. Arguments are split at spaces.
    pub(super) fn cli(self, network: &Network, line: &str) -> CommandOutput {
        match self {
            Self::Released => released(network, line),
            Self::Current => network.run(line),
        }
    }

    pub(super) fn node_program(self) -> PathBuf {
        match self {
            Self::Released => program("quipu-node"),
            Self::Current => node_program().canonicalize().unwrap(),
        }
    }
}

/// Whether today's nodes convert the release's stores to a format that the release cannot open.
pub(super) fn stores_are_migrated() -> bool {
    Version::Released.store_format() < Version::Current.store_format()
}

/// Runs the released CLI. Arguments are split at spaces, and any node that it starts is a released one.
pub(super) fn released(network: &Network, line: &str) -> CommandOutput {
    let mut command = released_cli(network, &words(line));
    said(command.env("QUIPU_NODE_BIN", program("quipu-node")))
}

/// Founds and starts a network in which everyone may write in `namespaces`. `network up` alone would always choose
/// format 2.
pub(super) fn start_released_network(format: u8, namespaces: &[&str]) -> Network {
    start_named_network("upgrade", format, namespaces)
}

/// Like [`start_released_network`]. Ledgers that are linked need different names.
pub(super) fn start_named_network(name: &str, format: u8, namespaces: &[&str]) -> Network {
    let network = Network::none();
    let quipu = |line: &str| released(&network, line).expect(0).json();
    quipu("key generate administrator.key");
    quipu("key generate client.key");
    let is_bft = format == 3;
    let names: &[&str] = if is_bft { &BFT_NODES } else { &NODES };
    for name in names {
        init_released_node(&network, name);
    }
    let nodes = Vec::from_iter(names.iter().map(|name| format!("--node {name}/node.pub.toml"))).join(" ");
    let members = "--administrator administrator.key --member client=client.key";
    quipu(&format!("genesis organisation acme {members} {nodes} --out acme.toml"));
    let namespaces = Vec::from_iter(namespaces.iter().map(|name| format!("--namespace {name}=everyone")));
    let engine = if is_bft { " --engine bft" } else { "" };
    quipu(&format!("genesis new --name {name} {} acme.toml{engine}", namespaces.join(" ")));
    let genesis = network.path("genesis.toml");
    let unsigned = fs::read_to_string(&genesis).unwrap();
    fs::write(&genesis, unsigned.replace("format = 2", &format!("format = {format}"))).unwrap();
    quipu("genesis sign genesis.toml --key administrator.key");
    assert_eq!(quipu("genesis show genesis.toml")["format"], format.to_string());
    for name in names {
        fs::copy(&genesis, network.path(name).join("genesis.toml")).unwrap();
    }
    quipu("network up --detach");
    network
}

/// Creates a node's directory.
fn init_released_node(network: &Network, name: &str) {
    let address = reserve_address().to_string();
    let mut init = Command::new(program("quipu-node"));
    init.args(["init", "--dir", name, "--name", name, "--address", &address]).args([
        "--listen",
        &address,
        "--operations",
        &reserve_address().to_string(),
    ]);
    said(init.current_dir(network.dir())).expect(0);
}

/// Creates the directory of a node that asks for a snapshot as soon as it is a few blocks behind.
pub(super) fn init_snapshot_learner(network: &Network, name: &str) {
    init_released_node(network, name);
    let path = network.path(name).join("node.toml");
    let settings = fs::read_to_string(&path).unwrap();
    fs::write(path, settings.replace("snapshot_blocks = 10000", "snapshot_blocks = 5")).unwrap();
}

/// `quipu network start` knows only the nodes of the genesis.
pub(super) fn start_learner(network: &Network, name: &str, version: Version) -> Process {
    // In a development network, `node replace` passes on the old node's settings.
    network.configure(name, |config| config.replace(MANY_CORES, ""));
    start_with(Command::new(version.node_program()), network.dir(), name)
}

/// Verifies a stopped node or a backup with the released CLI, and returns the report. If the release cannot open the
/// store, it verifies an export.
pub(super) fn verify_with_release(network: &Network, name: &str) -> Value {
    let mut copy = name.to_owned();
    if stores_are_migrated() && store_format(&network.path(name)) >= Version::Current.store_format() {
        copy += ".export";
        network.ok(&format!("export {name} --out {copy}"));
    }
    released(network, &format!("verify {copy} --genesis genesis.toml")).expect(0).json()
}

/// The line of a node or an archive peer in `quipu network status`.
pub(super) fn status_of(network: &Network, name: &str) -> Value {
    let status = network.ok("network status");
    let lists = ["nodes", "archive_peers"].map(|list| status[list].as_array());
    let mut lines = lists.into_iter().flatten().flatten();
    lines.find(|line| line["name"] == name).unwrap().clone()
}

/// Stops a running node or archive peer, and starts it with the given version.
pub(super) fn restart_as(network: &Network, name: &str, version: Version) {
    network.quipu(&["network", "stop", name]).expect(0);
    start_as(network, name, version);
}

pub(super) fn start_as(network: &Network, name: &str, version: Version) {
    if name == "node2" {
        let cores = if matches!(version, Version::Current) { MANY_CORES } else { "" };
        network.configure(name, |config| cores.to_owned() + &config.replace(MANY_CORES, ""));
    }
    let mut start = network.command(&["network", "start", name]);
    said(start.env("QUIPU_NODE_BIN", version.node_program())).expect(0);
    assert_runs(network, name, version);
}

pub(super) fn assert_runs(network: &Network, name: &str, version: Version) {
    let are_distinct = Version::Released.node_program() != Version::Current.node_program();
    assert!(are_distinct, "QUIPU_RELEASED_PROGRAMS names today's programs");
    let running = fs::read_link(format!("/proc/{}/exe", status_of(network, name)["pid"])).unwrap();
    assert_eq!(running, version.node_program(), "{name}");
}

/// Makes `name` the leader, and returns its term.
pub(super) fn make_leader(network: &Network, name: &str) -> u64 {
    wait_for(&format!("{name} is the leader"), || {
        let node = status_of(network, name);
        if node["role"] == "leader" {
            return Ok(number(&node["term"]));
        }
        let transfer = network.quipu(&["node", "transfer-leader", name]);
        Err(format!("{node}; transfer: {}{}", transfer.out, transfer.err))
    })
}

/// The option that makes the CLI ask `name` first.
pub(super) fn contact(network: &Network, name: &str) -> String {
    let list = network.ok("node list");
    let node = list["nodes"].row("name", name);
    format!("--contact {}@{}", text(&node["key"]), text(&node["address"]))
}

/// Stops the nodes once they have the same tip. Followers go first, so that the leader cannot hand over to a node
/// that would append a block of its own.
pub(super) fn stop_at_common_tip(network: &Network, last_write: u64) {
    // After the last write, the leader appends one empty block that records the execution results.
    wait_for("the chain ends with an empty block", || {
        let last = network.ok("block show");
        let is_final = last["transactions"] == json!([]) && number(&last["executed"]) >= last_write;
        is_final.then_some(()).ok_or(last.to_string())
    });
    let mut nodes = wait_for("all nodes have executed the same tip", || {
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
