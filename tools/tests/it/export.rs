//! Export of a real network's chain: writing the file, reading it with other programs, verifying it and importing it.

use std::process::Stdio;

use quipu_testkit::files::names;
use serde_json::{Value, json};

use crate::run::daemon::{self, free_address};
use crate::run::network::Network;
use crate::run::{CommandOutput, said, text};

#[test]
fn a_chain_is_exported_verified_and_imported() {
    quipu_testkit::needs_quiet("it expects only its own transactions in a list or a stream");
    let network = Network::up(3);
    network.ok("tx put colour red");
    network.run("tx put --if-absent colour blue").expect(6);
    network.ok("tx put --hex ff00 00ff --wait certified");
    network.run("export node1 --out chain").fails(1, "in_use");
    network.down();

    an_export_goes_into_a_file_or_a_pipe_and_replaces_nothing(&network);
    lines_hold_every_block_with_its_transactions_and_what_came_of_them(&network);
    an_export_is_verified_as_it_is_and_nothing_is_made_of_a_false_one(&network);
    an_imported_chain_becomes_a_node_of_the_network(&network);
}

impl Network {
    fn verify(&self, what: &str) -> CommandOutput {
        self.quipu(&["verify", what, "--genesis", "genesis.toml"])
    }
}

/// Checks that an export ends with the copy's last final block. The copy has more if its node stopped before its tip
/// became final.
#[track_caller]
pub(crate) fn expect_same_end(export: &Value, copy: &Value) {
    assert_eq!(export["height"], copy["committed"]);
    if copy["height"] == copy["committed"] {
        assert_eq!(export["tip"], copy["tip"]);
    }
}

fn an_export_goes_into_a_file_or_a_pipe_and_replaces_nothing(network: &Network) {
    let told = network.ok("export node1 --out chain");
    let copy = network.verify("node1").expect(0).json();
    expect_same_end(&told, &copy);
    assert_eq!(told["transactions"], copy["transactions"]);
    let bytes = network.read("chain");
    assert_eq!(text(&told["bytes"]), bytes.len().to_string());

    let piped = network.command(&["export", "node1/data"]).output().unwrap();
    assert_eq!((piped.status.code(), &piped.stdout), (Some(0), &bytes));
    // A reader that has gone is no failure.
    let mut gone = network.command(&["export", "node1"]);
    let mut gone = gone.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop(gone.stdout.take());
    assert_eq!(gone.wait().unwrap().code(), Some(0));

    network.run("export node2 --out chain").fails(1, "exists");
    assert_eq!(network.read("chain"), bytes);
    network.run("export genesis.toml --out other").fails(1, "no_store");
    assert!(names(network.dir()).iter().all(|name| !name.contains("other") && !name.contains("unfinished")));
}

fn lines_hold_every_block_with_its_transactions_and_what_came_of_them(network: &Network) {
    network.ok("export node1 --format ndjson --out lines");
    let lines = String::from_utf8(network.read("lines")).unwrap();
    let blocks: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    for (height, block) in blocks.iter().enumerate() {
        assert_eq!(text(&block["height"]), height.to_string());
    }
    assert_eq!(blocks[0]["change"]["step"], "genesis");
    assert_eq!(blocks[0]["change"]["nodes"].as_array().unwrap().len(), 3);
    let opening = blocks.iter().find(|block| block["kind"] == "opening").unwrap();
    assert!(opening["votes"].as_array().unwrap().len() >= 2, "{opening}");
    let transactions: Vec<&Value> = blocks.iter().flat_map(|block| block["transactions"].as_array().unwrap()).collect();
    let status: Vec<_> = transactions.iter().map(|one| (&one["status"], &one["reason"])).collect();
    let applied = json!("applied");
    let failed = json!("failed");
    let reason = json!("requirement_failed");
    assert_eq!(status, [(&applied, &Value::Null), (&failed, &reason), (&applied, &Value::Null)]);
    assert_eq!(transactions[0]["operations"][0]["value"], "red");
    assert_eq!(transactions[2]["operations"][0]["key"], json!({"hex": "ff00"}));
}

fn an_export_is_verified_as_it_is_and_nothing_is_made_of_a_false_one(network: &Network) {
    let copy = network.verify("node1");
    let export = network.verify("chain");
    let copy = copy.expect(0).json();
    let export = export.expect(0).json();
    expect_same_end(&export, &copy);
    for field in ["transactions", "certified"] {
        assert_eq!(copy[field], export[field], "{field}");
    }
    let mut writer = network.command(&["export", "node2"]);
    let mut writer = writer.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut reader = network.command(&["verify", "/dev/stdin", "--genesis", "genesis.toml"]);
    let piped = said(reader.stdin(writer.stdout.take().unwrap())).expect(0).json();
    assert!(writer.wait().unwrap().success());
    expect_same_end(&piped, &network.verify("node2").expect(0).json());

    let mut bytes = network.read("chain");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    network.write("changed", &bytes);
    network.write("cut", &bytes[..bytes.len() / 4]);
    for file in ["changed", "cut"] {
        network.verify(file).expect(3);
        // Also if the reader of the findings has gone.
        let mut unheard = network.command(&["verify", file, "--genesis", "genesis.toml"]);
        let mut unheard = unheard.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        drop(unheard.stdout.take());
        assert_eq!(unheard.wait().unwrap().code(), Some(3));
        let refused = network.run(&format!("import {file} --genesis genesis.toml --dir imported")).expect(3);
        assert_eq!(refused.error().0, "verification_failed");
        assert_eq!(refused.json()["ok"], false, "what was found is told");
        assert!(names(network.dir()).iter().all(|name| !name.contains("imported")), "{file}");
    }
    let (code, message) = network.verify("lines").expect(3).error();
    assert!(code == "not_an_export" && message.contains("ndjson"), "{message}");
    assert_eq!(network.verify("genesis.toml").expect(3).error().0, "not_an_export");
}

fn an_imported_chain_becomes_a_node_of_the_network(network: &Network) {
    let import = ["import", "chain", "--genesis", "genesis.toml", "--dir", "imported"];
    let made = network.quipu(&import).expect(0).json();
    assert_eq!((&made["dir"], &made["ok"]), (&json!("imported"), &json!(true)));
    network.quipu(&import).fails(1, "exists");
    assert_eq!(network.ok("backup verify imported --genesis genesis.toml")["tip"], made["tip"]);

    let restore = "backup restore imported spare --genesis genesis.toml --name spare";
    network.ok(&format!("{restore} --address {}", free_address()));
    network.ok("network up --detach");
    let _spare = daemon::start(network.dir(), "spare");
    network.ok("node add spare/node.pub.toml");
    // It gets a vote only once it has kept up with the others.
    network.ok("node promote spare");
}
