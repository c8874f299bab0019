//! `tx import` of files as people save them. The reader's own tests, in `tools/records/src/tests.rs`, cover the formats.

use std::io::Write;
use std::process::{Command, Stdio};

use serde_json::json;

use crate::run::network::Network;
use crate::run::{CommandOutput, assert_has, quipu, quipu_json, text, words};

/// Runs `command` with `input` in a pipe as its standard input.
fn piped(mut command: Command, input: &str) -> CommandOutput {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    child.wait_with_output().unwrap().into()
}

#[test]
fn a_dry_run_needs_no_network_and_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let rows: String = (1..=8).map(|row| format!("K{};{row},50\u{1b}\r\n", row.min(7))).collect();
    std::fs::write(dir.path().join("rows.json"), format!("\u{feff}Prices;\r\nid;price\r\n{rows}")).unwrap();
    let words = words("tx import rows.json --key id --value price --dry-run --save signed");

    let report = quipu_json(dir.path(), &words).expect(0).json();
    let detected = json!({
        "format": "csv", "compression": "none", "encoding": "UTF-8", "byte_order_mark": true,
        "delimiter": ";", "header_line": "2", "columns": ["id", "price"],
    });
    assert_eq!(report["detected"], detected);
    assert_eq!((&report["records"], &report["distinct_keys"]), (&json!("8"), &json!("7")));
    assert_eq!(report["first"][0], json!({"line": "3", "key": "K1", "value": "1,50\u{1b}"}));
    assert_eq!(report["last"][2], json!({"line": "10", "key": "K7", "value": "8,50\u{1b}"}));

    let plain = quipu(dir.path(), &words).expect(0);
    assert!(plain.out.contains("2 more") && plain.out.contains(r"K7 = 8,50\u{1b}"), "{}", plain.out);
    assert_has(&plain.err, "warning: 8 records, 7 distinct keys");
    assert!(!dir.path().join("signed").exists());
}

#[test]
fn standard_input_is_checked_whole_then_sent_and_can_be_resumed() {
    let network = Network::up(1);
    let words = words("tx import - --key id --value v --save signed --resume");
    let import = |input: &str| piped(network.command(&words), input);

    // More than is read from the pipe at once, so that the error is in a later part.
    let many: String = (0..10_000).map(|row| format!("K{row};x\n")).collect();
    let (_, message) = import(&format!("id;v\n{many}last;\"open\n")).expect(2).error();
    assert!(message.starts_with("standard input: line 10002 opens a quoted field"), "{message}");
    network.run("get K0").expect(4);
    assert!(!network.path("signed").exists());

    // The saved transactions of the first rows are what an interrupted import leaves.
    let start = "id;v\nK0 ;Köln\n";
    let first = import(start).expect(0).json();
    assert!(text(&first["warnings"][0]).starts_with("line 2 has white space"), "{first}");
    let resumed = import(&format!("{start}id;v\nK1;1,50\n")).expect(0).json();
    assert_eq!((&resumed["already"], &resumed["applied"]), (&json!("1"), &json!("1")));
    for (key, value) in [("K0", "Köln"), ("K1", "1,50")] {
        assert_eq!(network.quipu(&["get", key]).expect(0).json()["value"], value);
    }
}

/// Regression: the hint named `--key`, which is the key's field in this command.
#[test]
fn a_missing_key_file_is_asked_for_by_the_option_that_import_has() {
    let dir = tempfile::tempdir().unwrap();
    let genesis = concat!(env!("CARGO_MANIFEST_DIR"), "/../genesis/tests/golden/genesis.golden");
    quipu(dir.path(), &["tx", "import", "rows.csv", "--key", "id", "--network", genesis])
        .complains(2, "with --identity or QUIPU_KEY");
}

#[test]
fn a_new_issuer_does_not_import_the_rows_of_the_former_one_again() {
    let network = Network::up(1);
    let euro = "--asset EUR --namespace cash";
    let import = |issuer: &str| {
        network.write("rows.csv", format!("id,from,to,amount\nrow-1,{issuer},client/a,1\n"));
        network.ok(&format!("asset import rows.csv {euro} --key {issuer}.key"))
    };
    network.ok_all(&[
        "key generate heir.key",
        "member add heir heir.key",
        "namespace add cash --policy assets --controls --writers everyone",
        "asset define EUR --decimals 0 --namespace cash",
        &format!("asset open client/a {euro}"),
        &format!("asset open {euro} --key heir.key"),
    ]);
    import("client");
    network.ok_all(&[&format!("asset set-issuer heir {euro}"), &format!("asset accept-issuer {euro} --key heir.key")]);
    assert!(import("heir").to_string().contains("by a former issuer"));
    assert_eq!(network.ok(&format!("asset balance client/a {euro}"))["available"], "1");
}
