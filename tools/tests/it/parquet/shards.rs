//! The tables of several ledgers together, and tables from before they had the columns for that.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::Height;
use quipu_ledger::codec;
use quipu_ledger::store::Store;
use serde_bytes::ByteBuf;
use serde_json::{Value, json};

use super::duckdb::{DuckDb, select};
use crate::run::network::Network;
use crate::run::{said, text, words};
use crate::shard_copies::stopped_ledgers;
use crate::site::{replace_file, surroundings};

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
    let found = query("json_field", &json!({"namespace": "default", "path": "$.id", "value": key}));
    assert_eq!(select(&found, "key_text"), json!([[key]]));

    // In a namespace that is not sharded, each ledger has its own key of that name.
    let system = query("current_state", &json!({"namespace": "quipu.system"}));
    assert_eq!(system.iter().filter(|row| row["key_text"] == "shard/default").count(), 2);
    let activity = query("activity_by_organisation", &json!({}));
    assert_eq!(activity[0]["intents"].to_string().trim_matches('"'), "1");
}

/// The query for the `departure` of [`check_queries`].
pub(crate) const DEPARTURE: &str = "SELECT CAST(min(time) AS STRING) AS time FROM writes WHERE moved";

/// Checks the shipped queries on `released/east`.
pub(crate) fn check_released_queries(mut query: impl FnMut(&str, &Value) -> Vec<Value>) {
    let state = query("current_state", &json!({"namespace": "default"}));
    assert_eq!(select(&state, "key_text value_text"), json!([["once", "1"]]));
    assert_eq!(query("key_history", &json!({"namespace": "default", "key": "once"})).len(), 1);
    assert_eq!(query("activity_by_organisation", &json!({})).len(), 1);
    assert_eq!(select(&query("trial_balance", &json!({})), "total"), json!([["-500"], ["500"]]));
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
    assert_eq!(text(&db.column("SELECT count(*) FROM (DESCRIBE FROM quipu_files('writes'))")[0]), "13");
    check_released_queries(|name, parameters| db.query(name, parameters));
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn the_tables_of_all_shards_answer_as_one_ledger_also_if_a_release_began_them() {
        let net = stopped_ledgers();
        for out in ["tables", "released/net"] {
            net.ok(&format!("export net --format parquet --out {out}"));
        }
        let writes =
            |dir: &str| fs::read(net.path(dir).join("shard2/writes/000000000000-000000001023.parquet")).unwrap();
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
        assert_eq!(select(&balances, "account total"), json!([["bob", "-500"], ["client", "500"]]));
        assert_eq!(balances[0]["ledger"], net.ok("genesis show east/genesis.toml")["network"]);
    }

    /// Rewrites a state file in format 1. The shards of the fixtures are too short to have a second range.
    fn downgrade(state: &Path) {
        type Stored = (ByteBuf, Hash);
        let bytes = fs::read(state).unwrap();
        let body = bytes.strip_prefix(b"quipu-tables 3\n").unwrap();
        let (start, end): (Option<Stored>, Stored) = codec::decode(body, body.len()).unwrap();
        let convert = |(context, _): Stored| {
            let sum = Hash::of(Context::ArchiveChecksum, &[context.as_slice()]);
            (context, sum)
        };
        let body = codec::encode(&(start.map(convert), convert(end)));
        fs::write(state, [b"quipu-tables 1\n".to_vec(), body].concat()).unwrap();
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn a_pruned_shard_continues_tables_of_format_1() {
        quipu_testkit::needs_quiet("it shards a namespace, which must not be written meanwhile");
        let net = Network::up(1);
        net.ok("shard init");
        // Writes of one key take a block each.
        net.write("records.csv", format!("id,value\n{}", "k,1\n".repeat(1030)));
        net.ok("tx import records.csv --key id");
        let export = |source: &str| net.ok(&format!("export {source} --format parquet --out tables"));
        export("node1");
        downgrade(&net.path("tables/_quipu_state"));
        net.down();
        // Only old blocks can be pruned, so the node's clock jumps ten days.
        let variables = surroundings(net.dir());
        replace_file(&net.path("clock"), "864000");
        for line in ["network up --detach", "tx put later 1 --wait certified"] {
            said(net.command(&words(line)).envs(variables.clone())).expect(0);
        }
        net.down();
        net.ok("export node1 --out whole");
        let store = Store::open(&net.path("node1/data")).unwrap();
        assert_eq!(store.prune(Height(500)).unwrap(), Height(500));
        drop(store);

        let first_range = || net.read("tables/writes/000000000000-000000001023.parquet");
        let before = first_range();
        let continued = export("node1");
        assert_ne!(continued["added_transactions"], "0");
        assert_eq!(continued["has_ledger_columns"], false);
        assert!(first_range() == before);
        assert_eq!(export("whole")["has_ledger_columns"], true);
    }
}
