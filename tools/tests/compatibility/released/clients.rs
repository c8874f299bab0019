//! The released clients against today's nodes: their own live test suites, and their use of a chain at level 1.

use std::process::Command;

use quipu_ledger::asset::AssetAction;

use super::network::{released, status_of};
use super::paxos::run_python_verifier;
use super::source;
use crate::payments::{account, euro, payment, submit_command};
use crate::run::network::Network;
use crate::run::web::Web;
use crate::run::{said, text};

#[test]
#[ignore = "full tier: needs the released programs"]
fn python_client_works_with_current_nodes() {
    run_suite("tools/clients/python", &["python3", "-B", "-m", "unittest", "-v", "test_live"]);
}

#[test]
#[ignore = "full tier: needs the released programs"]
fn typescript_client_works_with_current_nodes() {
    source("tools/clients/typescript/dist/index.js");
    run_suite("tools/clients/typescript", &["node", "--test", "test/live.test.js"]);
}

fn run_suite(folder: &str, command: &[&str]) {
    // The path is absolute, so `Web::run` does not resolve it against today's source tree.
    let folder = source(folder);
    Web::up().run(folder.to_str().unwrap(), command, &[]);
}

/// Puts, gets and watches, and verifies the receipt of the payment whose id and height are its arguments.
const PYTHON_CLIENT: &str = r#"
import sys, quipu
url, payment, height = sys.argv[1:]
client = quipu.Client(url, key=quipu.read_key("client.key"))
client.submit(quipu.put("python", "released"))
assert client.get("python")["value"] == "released"
events = client.watch(since=height, namespace="cash")
assert next(data for kind, data in events if kind == "transaction")["id"] == payment
transaction, outcome, *_ = quipu.verify_receipt(client.receipt(payment), "genesis.toml")
assert (transaction.id.hex(), outcome[0]) == (payment, "applied")
try:
    client.submit(quipu.put("contract", "other", "notary"))
except quipu.Failed as failed:
    assert failed.result["reason"] == "requirement_failed"
else:
    sys.exit("a write-once key was overwritten")
"#;

/// Does the same as [`PYTHON_CLIENT`]. Its first argument is the path of the client.
const TYPESCRIPT_CLIENT: &str = r#"
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
const [library, url, payment, height] = process.argv.slice(1);
const { Client, Failed, put, readKey, toHex, verifyReceipt } = await import(library);
const client = new Client(url, { key: readKey(readFileSync("client.key", "utf8")) });
await client.submit(put("typescript", "released"));
assert.equal((await client.get("typescript")).value, "released");
for await (const { kind, data } of client.watch({ from: height, namespace: "cash" })) {
  if (kind !== "transaction") continue;
  assert.equal(data.id, payment);
  break;
}
const proven = verifyReceipt(await client.receipt(payment), await client.genesis());
assert.equal(toHex(proven.transaction.id), payment);
await assert.rejects(client.submit(put("contract", "other", "notary")), Failed);
"#;

/// Makes a payment on an upgraded chain, and uses that chain with each released client.
pub(super) fn pay_and_verify(network: &Network) {
    let instruct = |id, action| network.ok(&submit_command(network.dir(), "client", id, action));
    network.ok("namespace add cash --policy assets --writers everyone");
    network.ok("namespace add notary --policy write-once --writers everyone");
    instruct("define", AssetAction::Define(euro()));
    instruct("alice", AssetAction::Open(account("client/alice")));
    instruct("bob", AssetAction::Open(account("client/bob")));
    instruct("issue", AssetAction::Transfer(payment("client", "client/alice", 10_000)));
    let paid = instruct("invoice-17", AssetAction::Transfer(payment("client/alice", "client/bob", 1250)));
    let id = text(&paid["id"]);
    let height = text(&paid["height"]);
    use_released_cli(network, &id, &height);

    let url = text(&status_of(network, "node1")["http"]);
    let mut python = Command::new("python3");
    let setup = format!("import sys; sys.path.insert(0, {:?})", source("tools/clients/python"));
    python.args(["-B", "-c", &(setup + PYTHON_CLIENT)]);
    let mut node = quipu_testkit::tool("node");
    node.args(["--input-type=module", "-e", TYPESCRIPT_CLIENT]);
    node.arg(source("tools/clients/typescript/dist/index.js"));
    for mut client in [python, node] {
        said(client.args([&url, &id, &height]).current_dir(network.dir())).expect(0);
    }
}

fn use_released_cli(network: &Network, payment: &str, height: &str) {
    let run = |code, line: &str| released(network, line).expect(code).json();
    run(0, "tx put contract hash --namespace notary");
    assert_eq!(run(6, "tx put contract other --namespace notary")["reason"], "requirement_failed");
    assert_eq!(run(0, "get contract --namespace notary --proof")["value"], "hash");
    let watched = released(network, &format!("watch --from {height} --limit 1")).expect(0);
    assert!(watched.out.contains(payment), "{}", watched.out);

    run(0, &format!("receipt get {payment} --out payment.receipt"));
    run(0, &format!("receipt verify payment.receipt --genesis genesis.toml --applied --id {payment}"));
    // The asset's definition, and three accounts.
    let records = run(0, "scan --namespace cash.balance --proof --out balances.proof");
    assert_eq!(records["entries"].as_array().unwrap().len(), 4);
    run(0, "proof verify balances.proof --genesis genesis.toml");
    for (kind, file) in [("receipt", "payment.receipt"), ("proof", "balances.proof")] {
        run_python_verifier(network, &[kind, file]);
    }
}
