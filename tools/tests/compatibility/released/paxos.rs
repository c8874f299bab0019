//! Paxos and the released programs: its chains verify with them, and its nodes work beside a released node.

use std::process::Command;

use quipu_testkit::wait_for;
use serde_json::Value;

use super::load::Load;
use super::network::{
    Version, assert_runs, make_leader, released, restart_as, start_as, start_released_network, status_of,
    stop_at_common_tip, verify_with_release,
};
use super::source;
use super::upgrade::{assert_state, write_with_leader};
use crate::cluster::{NODES, wait_until_certified};
use crate::fixture::tip;
use crate::run::network::Network;
use crate::run::{number, said, text};

/// Makes a node so slow to stand for election that another one is almost always first.
const SLOW_ELECTIONS: &str = "\n[timing]\nelection_ms = 2000\n";

#[test]
#[ignore = "full tier: needs the released programs"]
fn released_verifiers_accept_a_chain_with_an_adoption_in_format_1() {
    verify_chain_with_adoption(1);
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn released_verifiers_accept_a_chain_with_an_adoption_in_format_2() {
    verify_chain_with_adoption(2);
}

fn verify_chain_with_adoption(format: u8) {
    let network = start_released_network(format, &["default"]);
    for name in NODES {
        restart_with_paxos(&network, name, if name == "node2" { SLOW_ELECTIONS } else { "" });
    }
    let adopted = wait_for("node1 wins a term after an adoption", || try_adoption(&network));
    let later = put(&network, "later");
    let last_height = number(&later["height"]);
    wait_until_certified(last_height, || network.status());

    for write in [&adopted, &later] {
        let id = text(&write["id"]);
        let file = format!("{id}.receipt");
        network.ok(&format!("receipt get {id} --out {file}"));
        let verify = format!("receipt verify {file} --genesis genesis.toml --applied --id {id}");
        released(&network, &verify).expect(0);
        run_python_verifier(&network, &["receipt", &file]);
    }
    network.ok("get later --proof --out later.proof");
    released(&network, "proof verify later.proof --genesis genesis.toml").expect(0);
    run_python_verifier(&network, &["proof", "later.proof"]);

    let backup = network.run("backup create --node node1 --key administrator.key");
    let backup = text(&backup.expect(0).json()["backup"]);
    assert!(number(&verify_with_release(&network, &backup)["height"]) >= last_height);

    stop_at_common_tip(&network, last_height);
    let block = format!("{last_height}:{}", text(&later["block"]));
    for name in NODES {
        network.ok(&format!("export {name} --out {name}.export"));
        released(&network, &format!("verify {name}.export --genesis genesis.toml --expect {block}")).expect(0);
    }
    run_python_verifier(&network, &["export", "node1.export", "--expect", &block]);
}

/// Has node1 miss a write, and then start when only node2 runs and no node leads. Succeeds if node1 opens the next
/// term, which it can only do by adopting that write. Returns the write.
fn try_adoption(network: &Network) -> Result<Value, String> {
    make_leader(network, "node2");
    network.ok("network stop node1");
    let missed = put(network, "missed");
    network.ok("network stop node3");
    // While node2 leads, node1 would get the write by replication.
    let old = wait_for("node2 steps down", || {
        let node = status_of(network, "node2");
        let has_stepped_down = node["role"] == "follower" || node["role"] == "candidate";
        if has_stepped_down { Ok(node) } else { Err(node.to_string()) }
    });
    network.ok("network start node1");
    put(network, "first");
    let opening = network.ok(&format!("block show {}", number(&old["height"]) + 1));
    let node1 = status_of(network, "node1");
    network.ok("network start node3");
    if node1["role"] == "leader" && number(&node1["term"]) == number(&opening["term"]) {
        Ok(missed)
    } else {
        Err(format!("node1 did not open the next term: {node1}, {opening}"))
    }
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn paxos_nodes_and_a_released_node_form_one_network() {
    let network = start_released_network(2, &["default"]);
    restart_with_paxos(&network, "node1", "");
    restart_with_paxos(&network, "node2", "");
    assert_runs(&network, "node3", Version::Released);
    let writes = Load::during(&network, |load| {
        write_with_leader(&network, load, "node1");
        // A stall of the machine can end a session too, but not in every attempt.
        wait_for("all sessions outlast a round of leaders", || {
            let ended = || count_in_logs(&network, "peer is down");
            let before = ended();
            for name in ["node3", "node2", "node1"] {
                write_with_leader(&network, load, name);
            }
            (ended() == before).then_some(()).ok_or("a session ended".to_owned())
        });
    });
    assert_state(&network, &writes);

    elect(&network, "node1", "node3");
    elect(&network, "node3", "node1");
    stop_at_common_tip(&network, number(&put(&network, "last")["height"]));
    assert_eq!(count_in_logs(&network, "peer sent"), 0, "a node blames a peer");
    let tips = NODES.map(|name| tip(&verify_with_release(&network, name)));
    assert!(tips.iter().all(|other| *other == tips[0]), "{tips:?}");
}

/// Forces an election, without a transfer, that only `winner` can win, and only with the vote of `voter`.
fn elect(network: &Network, winner: &str, voter: &str) {
    make_leader(network, "node2");
    network.ok(&format!("network stop {voter}"));
    put(network, "missed");
    // The winner stops first, so that node2 cannot hand over to it.
    network.ok(&format!("network stop {winner}"));
    network.ok("network stop node2");
    for name in [winner, voter] {
        let version = if name == "node3" { Version::Released } else { Version::Current };
        start_as(network, name, version);
    }
    put(network, "elected");
    assert_eq!(network.leader(), winner);
    network.ok("network start node2");
}

/// Restarts a node with today's program, Paxos, and these further sections in its configuration.
fn restart_with_paxos(network: &Network, name: &str, sections: &str) {
    network.configure(name, |settings| format!("engine = \"paxos\"\n{settings}{sections}"));
    restart_as(network, name, Version::Current);
    assert!(log(network, name).contains("engine=paxos"), "{name} does not run Paxos");
}

#[track_caller]
fn put(network: &Network, key: &str) -> Value {
    network.ok(&format!("tx put {key} value --timeout 60s"))
}

fn log(network: &Network, name: &str) -> String {
    network.read_text(&format!("{name}/node.log"))
}

fn count_in_logs(network: &Network, message: &str) -> usize {
    NODES.map(|name| log(network, name)).concat().matches(message).count()
}

#[track_caller]
pub(super) fn run_python_verifier(network: &Network, arguments: &[&str]) {
    let mut verifier = Command::new("python3");
    verifier.arg("-B").arg(source("tools/verifiers/verify.py"));
    verifier.args(arguments).args(["--genesis", "genesis.toml"]);
    said(verifier.current_dir(network.dir())).expect(0);
}
