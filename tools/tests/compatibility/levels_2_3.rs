//! Linked ledgers and shards, as `make-linked-fixture.sh` describes them: all of it replays to the same result.

use serde_json::{Value, json};

use crate::fixture::Fixture;

fn unpack() -> Fixture {
    Fixture::unpack("levels-2-3", 2)
}

fn run(fixture: &Fixture, line: &str) -> Value {
    fixture.json(&Vec::from_iter(line.split(' ')))
}

#[test]
fn every_kind_of_copy_verifies_with_its_intents() {
    let fixture = unpack();
    let expected = [
        ("east", "west", "2", json!(["2", "1", 1])),
        ("net/shard1", "net/shard2", "3", json!(["1", "0", 0])),
    ];
    for (first, second, level, intents) in expected {
        for copy in ["node1", "chain.export", "archive"] {
            let linked = format!("--linked {second}/{copy} {second}/genesis.toml");
            let report = run(
                &fixture,
                &format!("verify {first}/{copy} --genesis {first}/genesis.toml {linked}"),
            );
            let found = &report["intents"];
            let found = json!([
                found["committed"],
                found["aborted"],
                found["open"].as_array().unwrap().len()
            ]);
            assert_eq!(
                (&report["protocol_level"], &found),
                (&json!(level), &intents),
                "{first}/{copy}"
            );
        }
        for ledger in [first, second] {
            assert_eq!(
                run(
                    &fixture,
                    &format!("audit {ledger}/archive --genesis {ledger}/genesis.toml")
                )["ok"],
                true
            );
        }
    }
}

#[test]
fn intent_files_receipts_and_shard_proofs_still_verify() {
    let fixture = unpack();
    let receipt = run(
        &fixture,
        "receipt verify paid.receipt --genesis east/genesis.toml --committed",
    );
    let mut show = crate::run::command(fixture.dir(), &["intent", "show", "paid.intent", "--output", "json"]);
    let shown = crate::run::said(&mut show).expect(0).json();
    assert_eq!(
        (&shown["id"], &shown["missing_signatures"]),
        (&receipt["intent"]["id"], &json!([]))
    );
    assert!(
        run(&fixture, "proof verify key.proof --genesis net")
            .to_string()
            .contains("again")
    );
}
