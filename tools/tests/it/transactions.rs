//! Transactions from the command line: deletes, files of operations, offline signing and file hashes.

use std::fs::{self, File};

use serde_json::{Value, json};

use crate::run::network::Network;
use crate::run::{CommandOutput, quipu_json, said, text};

/// Runs `tx apply -` with these operations on standard input.
fn apply(network: &Network, operations: &Value) -> CommandOutput {
    network.write("operations.json", operations.to_string());
    let input = File::open(network.path("operations.json")).unwrap();
    said(network.command(&["tx", "apply", "-"]).stdin(input))
}

fn state(network: &Network) -> String {
    network.run_text("scan").expect(0).out.replace('\t', "=")
}

#[test]
fn transactions_are_built_signed_and_explained() {
    let _writes = quipu_testkit::beside_writes();
    let network = Network::up(1);
    // The first two need an empty state.
    deletes_and_lists_of_operations_are_atomic_and_name_what_failed(&network);
    transactions_signed_offline_take_effect_only_when_they_are_submitted(&network);
    errors_escape_keys_values_and_file_names(&network);
    a_receipt_verifies_only_the_file_whose_hash_took_effect(&network);
}

fn deletes_and_lists_of_operations_are_atomic_and_name_what_failed(network: &Network) {
    network.ok("tx put a 1");
    let version = network.ok("get a")["version"].clone();
    for condition in ["--if-absent", "--if-value 2", "--if-version 0.0"] {
        let failed = network.run(&format!("tx delete a {condition}")).expect(6).json();
        assert_eq!(failed["failed_operation"], "0", "{condition}");
    }

    let mut operations = json!([
        {"op": "require", "key": "a", "version": version},
        {"op": "put", "key": {"hex": "ff"}, "value": {"hex": "fe"}},
        {"op": "delete", "key": "a"},
        {"op": "require", "key": "b\n", "value": "yes"},
    ]);
    assert_eq!(apply(network, &operations).expect(6).json()["failed_operation"], "3");
    let named = "operation 3: the required condition did not hold (require 'b\\n' in default to have value 'yes')";
    for line in ["tx apply operations.json --save failed.signed", "tx submit failed.signed"] {
        let failed = network.run_text(line).expect(6);
        assert!(failed.out.contains(named) && failed.err.contains(named), "{line}: {}", failed.out);
    }
    assert_eq!(state(network), "a=1\n");

    operations[3] = json!({"op": "delete", "key": "b", "namespace": "nowhere"});
    let (code, message) = apply(network, &operations).expect(6).error();
    assert_eq!(code, "not_permitted");
    assert!(message.ends_with("(delete 'b' in nowhere)"), "{message}");
    operations[3] = json!({"op": "delete", "kye": "b"});
    let (_, message) = apply(network, &operations).expect(2).error();
    assert!(message.starts_with("standard input: operation 3, line 1"), "{message}");
    let (_, message) = network.run("tx apply /dev/zero").expect(2).error();
    assert!(message.contains("at most 4194304 bytes"), "{message}");
    operations[3] = json!({"op": "put", "key": "b", "value": "x".repeat(300_000)});
    let (_, message) = apply(network, &operations).expect(2).error();
    assert!(message.starts_with("the transaction has 300"), "{message}");

    operations[3] = json!({"op": "require", "key": "a", "absent": true});
    let applied = apply(network, &operations).expect(0).json();
    assert_eq!(applied.get("failed_operation"), Some(&Value::Null));
    assert_eq!(state(network), "hex:ff=hex:fe\n");
    network.ok("tx delete --hex ff --if-value fe");
    assert_eq!(state(network), "");
    network.run("tx delete a --if-present").expect(6);
}

fn errors_escape_keys_values_and_file_names(network: &Network) {
    let id = text(&network.ok("tx put a 1")["id"]);
    network.ok(&format!("receipt get {id} --out receipt"));
    network.write("\x1b[2J", "\x1b[2J".repeat(1000));
    let lines = [
        "get \x1b[2J",
        "history \x1b[2J",
        "scan --after-hex \x1b[2J",
        "tx apply \x1b[2J",
        "tx put --hex 61 --value-file \x1b[2J",
        "tx put a --hash-file missing\x1b[2J",
        "receipt verify receipt --genesis genesis.toml --file \x1b[2J",
    ];
    let errors = lines.map(|line| network.run_text(line).err);
    let is_escaped = |error: &&String| error.contains("\\u{1b}[2J") && !error.contains('\x1b') && error.len() < 500;
    assert_eq!(errors.iter().filter(is_escaped).count(), lines.len(), "{errors:#?}");
}

fn transactions_signed_offline_take_effect_only_when_they_are_submitted(network: &Network) {
    let offline = tempfile::tempdir().unwrap();
    for file in ["genesis.toml", "client.key"] {
        fs::copy(network.path(file), offline.path().join(file)).unwrap();
    }
    fs::write(offline.path().join("list"), r#"[{"op": "put", "key": "b", "value": "2"}]"#).unwrap();
    let sign = |command: &str, file: &str| {
        let line = format!("tx {command} --offline --save {file} --network genesis.toml --key client.key");
        let signed = quipu_json(offline.path(), &line.split(' ').collect::<Vec<_>>());
        fs::copy(offline.path().join(file), network.path(file)).unwrap();
        signed.expect(0).json()
    };
    let files = [("put a 1", "put"), ("apply list", "apply"), ("delete a", "delete")];
    let signed = files.map(|(command, file)| sign(command, file));
    assert_eq!(state(network), "");
    for (((_, file), signed), after) in files.iter().zip(signed).zip(["a=1\n", "a=1\nb=2\n", "b=2\n"]) {
        let executed = network.ok(&format!("tx submit {file}"));
        assert_eq!(executed["id"], signed["id"]);
        assert_eq!(state(network), after);
    }

    let later = sign("put c 3 --expires-in 2h", "later");
    let [from, until] = ["valid_from", "expires_at"].map(|name| text(&later[name]).parse::<u64>().unwrap());
    assert_eq!(until - from, 600_000);
    let (_, early) = network.run("tx submit later").expect(6).error();
    assert!(early.contains("; it becomes valid in 110 min"), "{early}");
    network.run("tx put c 3 --offline").expect(2);
    network.run("tx put c 3 --offline --save c --wait certified").expect(2);

    // The default expiry follows a maximum lifetime that is lower than the one in the genesis.
    network.ok("parameter set max_lifetime 1min");
    network.ok("tx put c 3");
    network.run("tx put c 3 --expires-in 5min").expect(6);
    network.write("records.ndjson", "{\"id\": \"d\"}\n");
    network.ok("tx import records.ndjson --key id");
}

fn a_receipt_verifies_only_the_file_whose_hash_took_effect(network: &Network) {
    // The million-letter test vector of SHA-256, which is larger than a transaction.
    let hash = "sha256:cdc76e5c9914fb9281a1c7e284d73e67f1809a48a497200e046d39ccc7112cd0";
    network.write("original", "a".repeat(1_000_000));
    network.write("changed", "a".repeat(999_999) + "b");
    let verify = |executed: CommandOutput, file: &str| {
        let id = text(&executed.json()["id"]);
        network.ok(&format!("receipt get {id} --out receipt"));
        network.run(&format!("receipt verify receipt --genesis genesis.toml --file {file}"))
    };
    let put = |options| network.run(&format!("tx put doc --hash-file original {options}"));

    let matched = verify(put("--if-absent").expect(0), "original").expect(0).json();
    let expected = json!({"file": "original", "hash": hash, "namespace": "default", "key": "doc"});
    assert_eq!(matched["matched"], expected);
    assert_eq!(network.ok("get doc")["value"], hash);
    verify(put("--if-present"), "changed").fails(3, "another_file");
    verify(put("--if-absent"), "original").fails(3, "not_applied");

    let with_hash = |op| json!({"op": op, "key": "doc", "value": hash});
    for (operations, code) in [
        (json!([with_hash("put"), with_hash("require")]), 0),
        (json!([with_hash("require")]), 3),
        (json!([with_hash("put"), {"op": "put", "key": "doc", "value": "other"}]), 3),
        (json!([with_hash("put"), {"op": "delete", "key": "doc"}]), 3),
    ] {
        verify(apply(network, &operations).expect(0), "original").expect(code);
    }
}
