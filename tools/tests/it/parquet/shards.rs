//! The tables of several ledgers together, and tables from before they had the columns for that.

use std::collections::BTreeSet;
use std::fs;

use serde_json::{Value, json};

use super::duckdb::{DuckDb, select};
use crate::run::text;
use crate::shard_copies::stopped_ledgers;

/// Checks the shipped queries on the two shards of [`stopped_ledgers`]. `query` runs one, and `departure` is a time at
/// which keys had just left a shard.
pub(crate) fn check_queries(mut query: impl FnMut(&str, &Value) -> Vec<Value>, departure: &Value) {
    let keys = BTreeSet::from_iter((1..=200).map(|number| [format!("key-{number}")]));
    let state = query("current_state", &json!({"namespace": "default"}));
    assert_eq!(select(&state, "key_text"), json!(keys));
    assert_eq!(state.iter().filter(|row| row["value_text"] == "again").count(), 20);
    let in_transit = query("state_as_of", &json!({"namespace": "default", "time": departure}));
    assert_eq!(select(&in_transit, "key value"), select(&state, "key value"));

    let (moved, _) = state
        .iter()
        .zip(&in_transit)
        .find(|(now, then)| now["ledger"] != then["ledger"] && now["value_text"] != "again")
        .unwrap();
    let key = &moved["key_text"];
    let history = query("key_history", &json!({"namespace": "default", "key": key}));
    assert_eq!(select(&history, "value"), json!([[moved["value"]]]));
    let found = query(
        "json_field",
        &json!({"namespace": "default", "path": "$.id", "value": key}),
    );
    assert_eq!(select(&found, "key_text"), json!([[key]]));

    // In a namespace that is not sharded, each ledger has its own key of that name.
    let system = query("current_state", &json!({"namespace": "quipu.system"}));
    assert_eq!(
        system.iter().filter(|row| row["key_text"] == "shard/default").count(),
        2
    );
    let activity = query("activity_by_organisation", &json!({}));
    assert_eq!(activity[0]["intents"].to_string().trim_matches('"'), "1");
}

/// The query for the `departure` of [`check_queries`].
pub(crate) const DEPARTURE: &str = "SELECT CAST(min(time) AS STRING) AS time FROM writes WHERE moved";

#[test]
fn the_tables_of_all_shards_answer_as_one_ledger_also_if_a_release_began_them() {
    let net = stopped_ledgers();
    for out in ["tables", "released/net"] {
        net.ok(&format!("export net --format parquet --out {out}"));
    }
    let writes = |dir: &str| fs::read(net.path(dir).join("shard2/writes/000000000000-000000001023.parquet")).unwrap();
    assert!(writes("tables") == writes("released/net"));
    let mixed = net.run("export net --format parquet --out released/east");
    assert_eq!(mixed.expect(1).error().0, "not_tables");

    let Some(mut db) = DuckDb::open(&net.path("tables")) else {
        return;
    };
    let departure = db.column(DEPARTURE)[0].clone();
    check_queries(|name, parameters| db.query(name, parameters), &departure);
    for table in ["writes", "operations"] {
        let counts = format!(
            "SELECT [count(*), count(DISTINCT plain_key), count(w.intent), count(DISTINCT w.intent)] FROM {table} AS w \
             JOIN transactions USING (ledger, height, position) JOIN blocks USING (ledger, height) \
             WHERE namespace = 'default' AND NOT moved"
        );
        assert_eq!(db.column(&counts), json!([[220, 200, 20, 1]]), "{table}");
    }
    net.ok("export east/archive --format parquet --out tables/east");
    let balances = db.query("trial_balance", &json!({}));
    assert_eq!(
        select(&balances, "account total"),
        json!([["bob", "-500"], ["client", "500"]])
    );
    assert_eq!(
        balances[0]["ledger"],
        net.ok("genesis show east/genesis.toml")["network"]
    );
}

#[test]
fn released_tables_of_an_ordinary_ledger_keep_their_columns_and_their_answers() {
    let net = stopped_ledgers();
    fs::remove_dir_all(net.path("released/east/writes")).unwrap();
    let continued = net.ok("export east/node1 --format parquet --out released/east");
    assert_eq!(continued["has_ledger_columns"], false);
    let Some(mut db) = DuckDb::open(&net.path("released/east")) else {
        return;
    };
    assert_eq!(
        text(&db.column("SELECT count(*) FROM (DESCRIBE FROM quipu_files('writes'))")[0]),
        "13"
    );
    check_released_queries(|name, parameters| db.query(name, parameters));
}

/// Checks the shipped queries on `released/east`.
pub(crate) fn check_released_queries(mut query: impl FnMut(&str, &Value) -> Vec<Value>) {
    let state = query("current_state", &json!({"namespace": "default"}));
    assert_eq!(select(&state, "key_text value_text"), json!([["once", "1"]]));
    assert_eq!(
        query("key_history", &json!({"namespace": "default", "key": "once"})).len(),
        1
    );
    assert_eq!(query("activity_by_organisation", &json!({})).len(), 1);
    assert_eq!(
        select(&query("trial_balance", &json!({})), "total"),
        json!([["-500"], ["500"]])
    );
}
