//! The released CLI against today's nodes. Where the output is deterministic, today's CLI must print the same.

use quipu_testkit::wait_for;
use serde_json::Value;

use super::{program, released_cli};
use crate::cluster::wait_until_certified;
use crate::json::{assert_compatible, parse_lines};
use crate::run::daemon::init;
use crate::run::network::{Network, listed};
use crate::run::{number, said, text};

/// Top-level fields that hold prose for people, which may be reworded, or a measured duration.
const UNSTABLE_FIELDS: [&str; 3] = ["changes", "unchecked", "seconds"];

#[test]
#[ignore = "full tier: needs the released programs"]
fn cli_works_with_current_nodes() {
    program("quipu");
    let network = Network::up(3);
    let (id, height) = write_transactions(&network);
    read_state(&network, &height);
    read_chain(&network, &id, &height);
    fetch_receipts_and_proofs(&network, &id);
    change_membership(&network);
    operate_nodes(&network);
    compare_offline_commands(&network);
}

/// Runs the released CLI, which must exit with `code`, and returns its output. Arguments are split at spaces.
#[track_caller]
fn released(network: &Network, code: i32, line: &str) -> Value {
    super::network::released(network, line).expect(code).json()
}

/// Runs both CLIs and compares exit codes, error codes and output. Returns the first line of the released output.
#[track_caller]
fn compare(network: &Network, code: i32, line: &str) -> Value {
    compare_except(network, code, line, &[])
}

#[track_caller]
fn compare_except(network: &Network, code: i32, line: &str, ignored: &[&str]) -> Value {
    let arguments: Vec<&str> = line.split(' ').collect();
    let old = said(&mut released_cli(network, &arguments)).expect(code);
    let new = network.quipu(&arguments).expect(code);
    if code != 0 {
        assert_eq!(old.error().0, new.error().0, "quipu {line}");
    }
    let mut expected = parse_lines(&old.out);
    for object in expected.as_array_mut().unwrap().iter_mut().filter_map(Value::as_object_mut) {
        object.retain(|name, _| !UNSTABLE_FIELDS.contains(&name.as_str()) && !ignored.contains(&name.as_str()));
    }
    assert_compatible(&expected, &parse_lines(&new.out), &format!("quipu {line}"));
    expected[0].clone()
}

/// Returns the id of the first transaction and the height of the last one.
fn write_transactions(network: &Network) -> (String, String) {
    let first = released(network, 0, "tx put greeting hello --memo first --save single.signed");
    assert_eq!(first["status"], "applied");
    released(network, 0, "tx put greeting again --if-value hello");
    let failed = released(network, 6, "tx put greeting never --if-absent");
    assert_eq!(failed["reason"], "requirement_failed");
    let records: String = (0..20).map(|item| format!("{{\"id\": \"item/{item}\"}}\n")).collect();
    network.write("items.ndjson", records);
    let imported = released(network, 0, "tx import items.ndjson --key id --save batch.signed");
    assert_eq!(imported["applied"], "20");
    let last = released(network, 0, "tx put --hex 00ff 80fe --wait certified");
    wait_until_certified(number(&last["height"]), || network.status());

    assert_eq!(compare(network, 0, "tx submit single.signed")["already"], true);
    assert_eq!(compare(network, 0, "tx submit batch.signed")["already"], "20");
    compare(network, 0, &format!("tx show {}", text(&failed["id"])));
    (text(&first["id"]), text(&last["height"]))
}

fn read_state(network: &Network, height: &str) {
    assert_eq!(compare(network, 0, "get greeting")["value"], "again");
    assert_eq!(compare(network, 0, "get --hex 00ff")["value"]["hex"], "80fe");
    compare(network, 0, "get greeting --consistency local");
    compare(network, 4, "get absent");
    let count = |output: Value| output["entries"].as_array().unwrap().len();
    // The height of a current read changes if an election happens between the two commands.
    assert_eq!(count(compare_except(network, 0, "scan", &["height"])), 22);
    let page = format!("scan item/ --after item/1 --limit 5 --at {height}");
    assert_eq!(count(compare(network, 0, &page)), 5);
    assert_eq!(count(compare(network, 0, "history greeting")), 2);
}

fn read_chain(network: &Network, id: &str, height: &str) {
    assert_eq!(compare(network, 0, &format!("tx show {id}"))["status"], "applied");
    compare(network, 4, &format!("tx show {}", "0".repeat(64)));
    assert_eq!(compare(network, 0, &format!("block show {height}"))["height"], height);
    compare(network, 4, "block show 1000000");
    compare(network, 0, &format!("watch --from 0 --limit {height}"));
    // A node's name would mean its directory here, so name the running node by key and address.
    let node = &released(network, 0, "node list")["nodes"][0];
    let contact = format!("{}@{}", text(&node["key"]), text(&node["address"]));
    for level in ["headers", "replay"] {
        let verify = format!("verify {contact} --genesis genesis.toml --level {level}");
        assert_eq!(released(network, 0, &verify)["ok"], true);
    }
}

fn fetch_receipts_and_proofs(network: &Network, id: &str) {
    released(network, 0, &format!("receipt get {id} --out first.receipt"));
    let verify = format!("receipt verify first.receipt --genesis genesis.toml --applied --id {id}");
    compare(network, 0, &verify);
    assert_eq!(released(network, 0, "get greeting --proof --out value.proof")["value"], "again");
    said(&mut released_cli(network, &["get", "absent", "--proof", "--out", "absence.proof"])).expect(4);
    released(network, 0, "scan item/ --proof --out scan.proof");
    for name in ["value", "absence", "scan"] {
        compare(network, 0, &format!("proof verify {name}.proof --genesis genesis.toml"));
    }
}

fn change_membership(network: &Network) {
    released(network, 0, "key generate guest.key");
    released(network, 0, "member add guest guest.key --role writer --sign add.request");
    compare(network, 0, "request show add.request");
    let sent = released(network, 0, "request send add.request");
    wait_until_certified(number(&sent["height"]), || network.status());
    released(network, 0, "tx put by-guest hello --key guest.key");
    assert_eq!(compare(network, 0, "member list")["members"].as_array().unwrap().len(), 2);
    released(network, 0, "member revoke guest");

    init(network.dir(), "node4");
    released(network, 0, "node add node4/node.pub.toml");
    let removed = released(network, 0, "node remove node4");
    wait_until_certified(number(&removed["height"]), || network.status());
    assert_eq!(listed(&compare(network, 0, "node list")).len(), 3);
}

fn operate_nodes(network: &Network) {
    let follower = if network.leader() == "node1" { "node2" } else { "node1" };
    released(network, 0, &format!("node transfer-leader {follower}"));
    wait_for("the released CLI shows the new leader", || {
        let status = released(network, 0, "network status");
        let leads = |node: &Value| node["name"] == follower && node["role"] == "leader";
        listed(&status).iter().any(leads).then_some(()).ok_or(status.to_string())
    });
    released(network, 0, "top --once");
    released(network, 0, "bench --transactions 50 --clients 2");
    // Only today's CLI reads the backup: a release need not open what a later version has stored.
    let backup = text(&released(network, 0, "backup create --node node3")["backup"]);
    network.ok(&format!("backup verify {backup} --genesis genesis.toml"));
}

fn compare_offline_commands(network: &Network) {
    compare(network, 0, "genesis show genesis.toml");
    compare(network, 0, "genesis check genesis.toml");
    compare(network, 0, "key show client.key");
    compare(network, 2, "get");
}
