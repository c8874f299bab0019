//! `quipu export --format parquet` and the SQL for DuckDB. The test in this file compares them with a real node.

pub(crate) mod chains;
pub(crate) mod duckdb;
mod resume;
pub(crate) mod shards;

use std::fs;

use serde_json::{Value, json};

use self::duckdb::{DuckDb, select};
use crate::run::network::Network;
use crate::run::text;

/// Runs `quipu` with JSON output. Arguments are split at spaces, and `EUR!` names the asset.
#[track_caller]
fn run(network: &Network, code: i32, line: &str) -> Value {
    let line = line.replace("EUR!", "--asset EUR --namespace cash");
    network.run(&line).expect(code).json()
}

#[track_caller]
fn entries(network: &Network, line: &str) -> Vec<Value> {
    run(network, 0, line)["entries"].as_array().unwrap().clone()
}

#[track_caller]
pub(crate) fn apply(network: &Network, code: i32, key: &str, operations: &Value) -> Value {
    network.write("operations.json", operations.to_string());
    run(network, code, &format!("tx apply operations.json --key {key}.key"))
}

#[test]
fn duckdb_gives_the_answers_of_a_real_node_from_every_kind_of_source() {
    quipu_testkit::needs_quiet("it expects copies from different moments to be equal");
    let network = Network::up(1);
    let export = |source: &str, out: &str| run(&network, 0, &format!("export {source} --format parquet --out {out}"));
    export("node1", "tables");
    let Some(mut db) = DuckDb::open(&network.path("tables")) else {
        return;
    };
    assert_eq!(db.query("trial_balance", &json!({})), [] as [Value; 0]);

    let first_height = write_keys(&network);
    move_money(&network);
    assert_ne!(export("node1", "tables")["added_blocks"], "0");
    compare_keys(&network, &mut db, &first_height);
    compare_balances(&network, &mut db);
    let activity = db.query("activity_by_organisation", &json!({}));
    let city = select(&activity[..1], "organisation members transactions applied failed operations");
    assert_eq!(city, json!([["city", "1", "2", "1", "1", "6"]]));

    // Once a transaction has a receipt, a certificate covers its outcome, so an archive can include it.
    let last = text(&run(&network, 0, "tx put last word")["id"]);
    run(&network, 0, &format!("receipt get {last} --out receipt"));
    let backup = text(&run(&network, 0, "backup create --node node1")["backup"]);
    network.down();
    run(&network, 0, "export node1 --out chain");
    run(&network, 0, "archive create node1 --to archive --segment-blocks 8");
    run(&network, 0, "audit archive --genesis genesis.toml");
    export("node1", "tables");
    let writes = |dir: &str| fs::read(network.path(dir).join("writes/000000000000-000000001023.parquet")).unwrap();
    for (source, out) in [(backup.as_str(), "a"), ("chain", "b"), ("archive", "c")] {
        export(source, out);
        assert!(writes(out) == writes("tables"), "{source}");
        assert_eq!(export(source, "tables")["added_blocks"], "0");
    }
    export_files_from_the_archive(&network);
}

/// Returns the height of the first transaction. Its sender then moves to another organisation.
pub(crate) fn write_keys(network: &Network) -> String {
    let put = |key: Value, value: Value| json!({"op": "put", "key": key, "value": value});
    let put_text = |key: &str, value: &str| put(json!(key), json!(value));
    let delete = |key: &str| json!({"op": "delete", "key": key});
    network.ok_all(&[
        "key generate alice.key",
        "key generate moved.key",
        "key generate city.key",
        "member add alice alice.key --role writer",
        "genesis organisation city --administrator city.key --out city.toml",
        "organisation add city.toml",
    ]);
    let first = json!([
        put(json!({"hex": "00ff"}), json!({"hex": "c328"})),
        put_text("empty", ""),
        put_text("gone", r#"{"colour": "red"}"#),
        put_text("repainted", r#"{"colour": "red"}"#),
        put_text("it's é", r#"{"colour": "red", "note": "\",] info"}"#),
        put_text("comma", r#"{"colour": "red", }"#),
        put_text("nan", r#"{"colour": "red", "kg": NaN}"#),
        put_text("broken", r#"{"colour": "red"#),
        put_text("twice", "z"),
        put_text("twice", "a"),
        put_text("never", "seen"),
        delete("never"),
    ]);
    let first = apply(network, 0, "alice", &first);
    network.ok("member revoke alice");
    network.ok("member add alice moved.key --role writer --organisation city --reuse-name");
    let repaint = put_text("repainted", r#"{"colour": "blue"}"#);
    let second = json!([delete("gone"), repaint, delete("twice"), put_text("twice", "b")]);
    apply(network, 0, "moved", &second);
    let failing = json!([put_text("twice", "failed"), {"op": "require", "key": "gone", "present": true}]);
    apply(network, 6, "moved", &failing);
    text(&first["height"])
}

pub(crate) fn move_money(network: &Network) {
    for line in [
        "key generate bob.key",
        "member add bob bob.key",
        "namespace add cash --policy assets --controls --writers everyone",
        "asset define EUR --decimals 2 --namespace cash",
        "asset open bob EUR! --key bob.key",
        "asset open development/till EUR!",
        "asset open development/unused EUR!",
        "asset issue 100 --to development/till EUR!",
        "asset transfer 12.50 --from development/till --to bob --id sale EUR!",
        "asset hold 20 --from development/till --to bob --id posted --deadline 1d EUR!",
        "asset hold 7 --from development/till --to bob --id voided --deadline 1d EUR!",
        "asset hold 3.01 --from development/till --to bob --id open --deadline 1d EUR!",
        "asset post posted 18 --namespace cash --key bob.key",
        "asset void voided --namespace cash --key bob.key",
        "asset refund sale 2 EUR! --key bob.key",
        "asset freeze bob EUR!",
        "asset force-transfer 3 --from bob --to development/till --memo court EUR!",
        "asset unfreeze bob EUR!",
        "asset set-issuer bob EUR!",
        "asset accept-issuer EUR! --key bob.key",
    ] {
        run(network, 0, line);
    }
    run(network, 6, "asset transfer 1000 --to development/till EUR!");
}

fn compare_keys(network: &Network, db: &mut DuckDb, first_height: &str) {
    let in_sql = "key value height position";
    let in_cli = "key value version/height version/position";
    let state = db.query("current_state", &json!({"namespace": "default"}));
    assert_eq!(select(&state, in_sql), select(&entries(network, "scan"), in_cli));
    assert_eq!(select(&state[..1], "key_text value_text"), json!([[null, null]]));
    assert_eq!(state.len(), 8);

    let time = run(network, 0, &format!("block show {first_height}"))["time"].clone();
    let earlier = db.query("state_as_of", &json!({"namespace": "default", "time": time}));
    let scanned = entries(network, &format!("scan --at {first_height}"));
    assert_eq!(select(&earlier, in_sql), select(&scanned, in_cli));
    assert_ne!(earlier, state);

    let red = json!({"namespace": "default", "path": "$.colour", "value": "red"});
    assert_eq!(select(&db.query("json_field", &red), "key"), json!([["it's é"]]));

    let shared = "value deleted time member organisation";
    for key in [b"\x00\xff".as_slice(), b"empty", b"gone", b"twice", b"never", "it's é".as_bytes()] {
        let hex = hex::encode(key);
        let key = str::from_utf8(key).map_or(json!({"hex": hex}), |text| json!(text));
        let versions = db.query("key_history", &json!({"namespace": "default", "key": key}));
        let listed = entries(network, &format!("history --hex {hex}"));
        assert_eq!(
            select(&versions, &format!("height position transaction_id {shared}")),
            select(&listed, &format!("version/height version/position id {shared}")),
        );
    }
    let memberships = "SELECT DISTINCT [organisation] || roles FROM members WHERE member = 'alice' ORDER BY 1";
    assert_eq!(db.column(memberships), json!([["city", "writer"], ["development", "writer"]]));
    assert_eq!(db.column("SELECT DISTINCT roles FROM members WHERE member = 'bob'"), json!([[]]));
    let failed = "SELECT concat_ws(' ', kind, key_text, decode(value), condition) FROM operations \
                  WHERE NOT applied AND namespace = 'default' ORDER BY operation";
    assert_eq!(db.column(failed), json!(["put twice failed", "require gone present"]));
}

fn compare_balances(network: &Network, db: &mut DuckDb) {
    let balances = db.query("trial_balance", &json!({}));
    let expected = json!([
        ["bob", "-7450", "2"],
        ["client", "0", "2"],
        ["development/till", "7450", "2"],
        ["development/unused", "0", "2"],
    ]);
    assert_eq!(select(&balances, "account total decimals"), expected);
    let kinds = "SELECT kind FROM postings GROUP BY kind HAVING count(*) = 2 ORDER BY 1";
    assert_eq!(db.column(kinds), json!(["order", "post", "refund", "takeover"]));
    let refunds = "SELECT [account_id, counterparty_id, original, original_owner] FROM refunded_payments";
    let refund = ["organisation:development/till", "member:bob", "sale", "organisation:development"];
    assert_eq!(db.column(refunds), json!([refund]));
    assert_eq!(db.column("SELECT status FROM status_changes ORDER BY height"), json!(["frozen", "active"]));
    assert_eq!(db.column("SELECT account_id FROM issuer_changes"), json!(["member:bob"]));
    for row in &balances {
        let shown = run(network, 0, &format!("asset balance {} EUR!", text(&row["account"])));
        assert_eq!(shown["account"], row["account"]);
        for column in ["available", "held"] {
            let units = |value: &Value| text(value).replace('.', "").parse::<i128>().unwrap();
            assert_eq!(units(&row[column]), units(&shown[column]), "{row}");
        }
    }
}

fn export_files_from_the_archive(network: &Network) {
    let exported = run(network, 0, "export archive --out from-archive.export");
    let verified = run(network, 0, "verify from-archive.export --genesis genesis.toml");
    assert_eq!(verified["height"], exported["height"]);
    let lines = |source: &str| network.quipu(&["export", source, "--format", "ndjson"]).expect(0).out;
    let from_archive = lines("archive");
    assert!(from_archive.contains("requirement_failed") && lines("node1").starts_with(&from_archive));
}
