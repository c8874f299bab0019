//! Compares mirrors with the Parquet export, and with the state that the nodes have computed.

use quipu_analytics::tables::Table;
use serde_json::{Value, json};

use super::database::Database;
use crate::parquet::duckdb::{DuckDb, select};
use crate::run::network::Network;
use crate::run::{number, text};

/// Makes all comparisons for an unsharded network that has the asset namespace `cash`.
pub(super) fn everything(network: &Network, databases: &[Database]) {
    tables(network, "node1", databases);
    state(network, databases);
    balances(network, databases);
}

/// Compares every column of every row with the export of `source`, up to the mirror's height of each ledger.
pub(super) fn tables(network: &Network, source: &str, databases: &[Database]) {
    network.ok(&format!("export {source} --format parquet --out tables"));
    let Some(mut parquet) = DuckDb::open(&network.path("tables")) else {
        return;
    };
    let positions = Vec::from_iter(databases.iter().map(|database| database.rows("quipu_mirror")));
    for table in Table::ALL.iter().filter(|it| **it != Table::Operations).map(|it| it.name()) {
        let exported = parquet.run(&format!("FROM {table}"), &json!({}));
        for (database, positions) in databases.iter().zip(&positions) {
            let expected = exported.iter().filter_map(|row| as_mirrored(row.clone(), positions));
            assert_same(database, table, &database.rows(table).into(), &expected.collect());
        }
    }
}

/// Applies the documented differences to an exported row. Returns `None` if it is above the mirror's position.
fn as_mirrored(mut row: Value, positions: &[Value]) -> Option<Value> {
    let position = positions.iter().find(|own| own["network"] == row["ledger"]).unwrap();
    row["ledger"] = position["ledger"].clone();
    if row.get("plain_key").is_some() {
        row["key"] = row["plain_key"].clone();
        row["key_text"] = row["plain_key_text"].clone();
    }
    for (column, cell) in row.as_object_mut().unwrap() {
        if column.ends_with("_text") && cell.as_str().is_some_and(|text| text.contains('\0')) {
            *cell = Value::Null;
        }
    }
    (number(&row["height"]) <= number(&position["height"])).then_some(row)
}

/// Compares the namespace `default` in `state` with `quipu scan`.
pub(super) fn state(network: &Network, databases: &[Database]) {
    let scan = network.ok("scan --limit 1000000 --timeout 120s");
    let expected = select(scan["entries"].as_array().unwrap(), "key value version/height version/position");
    assert_ne!(expected, json!([]));
    for database in databases {
        let rows = database.rows("state WHERE namespace = 'default'");
        assert_same(database, "state", &select(&rows, "key value height position"), &expected);
    }
}

fn balances(network: &Network, databases: &[Database]) {
    let units = |amount: &Value| text(amount).replace('.', "").parse::<i128>().unwrap().to_string();
    let listed = network.ok("asset list --accounts --namespace cash");
    let row = |row: &Value| json!([row["asset"], row["account"], units(&row["available"]), units(&row["held"])]);
    let expected = listed["accounts"].as_array().unwrap().iter().map(row).collect();
    for database in databases {
        let rows = database.rows("balances LEFT JOIN accounts USING (ledger, namespace, asset, account_id)");
        assert_same(database, "balances", &select(&rows, "asset account available held"), &expected);
    }
}

/// Compares two arrays in any order, and prints only the first difference.
fn assert_same(database: &Database, table: &str, found: &Value, expected: &Value) {
    let [found, expected] = [found, expected].map(|rows| {
        let mut lines = Vec::from_iter(rows.as_array().unwrap().iter().map(Value::to_string));
        lines.sort();
        lines
    });
    for index in 0..found.len().max(expected.len()) {
        assert_eq!(found.get(index), expected.get(index), "{table} in {database}");
    }
}
