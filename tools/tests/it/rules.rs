//! `quipu rules`, and the writing commands in namespaces that have rules.

mod level_6;
mod offline;
mod precheck;
mod shards;
mod trade;

use serde_json::Value;

use crate::provenance::prune_below;
use crate::run::network::Network;
use crate::run::{CommandOutput, assert_has, daemon, text};

/// Each value may name a parent in its namespace, which must exist. An update must name one.
const PARENT_RULE: &str = r#"[rule.parent]
check = "op == 'create' && !has(new.parent) || get('default', new.parent) != null"
message = "The parent must exist."
"#;

fn write_records(network: &Network, records: impl IntoIterator<Item = Value>) {
    let lines = records.into_iter().map(|record| format!("{record}\n"));
    network.write("records.ndjson", String::from_iter(lines));
}

/// Asserts that a command with JSON output has exit code 6, and that its error names the rule `name` and its message.
#[track_caller]
pub(crate) fn refused_by(output: CommandOutput, name: &str) -> CommandOutput {
    let output = output.expect(6);
    let error = &output.err.parse::<Value>().unwrap()["error"];
    assert_eq!([&error["detail"], &error["rule"]["name"]], ["rule_failed", name], "{error}");
    let [namespace, message] = ["namespace", "message"].map(|field| error["rule"][field].as_str().unwrap());
    assert_has(&output.error().1, &format!("rule '{name}' of namespace {namespace}: {message}"));
    output
}

/// A network with [`PARENT_RULE`] and the key `root`, and the id of a transaction that the rule has refused.
fn with_a_refusal() -> (Network, String) {
    let network = Network::up(1);
    network.write("rules.toml", PARENT_RULE);
    network.ok("rules set rules.toml --namespace default");
    network.ok("tx put root {}");
    let id = enforces(&|line| network.run(line));
    (network, id)
}

fn enforces(run: &dyn Fn(&str) -> CommandOutput) -> String {
    run(r#"tx put child {"parent":"root"}"#).expect(0);
    let id = text(&refused_by(run(r#"tx put child {"parent":"none"}"#), "parent").json()["id"]);
    assert_eq!(run(&format!("rules explain {id}")).json()["rule"]["name"], "parent");
    id
}

#[test]
fn a_pruned_node_enforces_older_rules_and_says_what_it_cannot_explain() {
    let (network, id) = with_a_refusal();
    let height = text(&network.ok("tx put kept {}")["height"]);
    prune_below(&network, height.parse().unwrap());
    enforces(&|line| network.run(line));
    assert_eq!(network.run_text("rules show").out, PARENT_RULE);
    network.run(&format!("rules explain {id} --timeout 3s")).complains(5, "pruned");
    assert_eq!(network.ok(&format!("tx show {id}"))["status"], "failed");
}

#[test]
fn a_node_restored_from_a_backup_enforces_and_explains() {
    let (network, id) = with_a_refusal();
    let backup = text(&network.ok("backup create")["backup"]);
    let address = daemon::free_address();
    network.ok(&format!("backup verify {backup} --genesis genesis.toml"));
    let spare =
        network.ok(&format!("backup restore {backup} spare --name spare --genesis genesis.toml --address {address}"));
    let _spare = daemon::start(network.dir(), "spare");
    network.ok_all(&["node add spare/node.pub.toml", "node promote spare", "node remove node1", "network stop node1"]);
    let contact = format!("--contact {}@{address}", text(&spare["key"]));
    let run = |line: &str| network.run(&format!("{line} {contact}"));
    enforces(&run);
    assert_eq!(run(&format!("tx show {id}")).json()["rule"]["message"], "The parent must exist.");
    assert_eq!(run(&format!("rules explain {id}")).json()["verdict"], "refused");
}
