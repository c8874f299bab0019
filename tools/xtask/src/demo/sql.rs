//! The demo's SQL query, on a mirror of the imported packages.
//!
//! It runs on the SQLite that is compiled into xtask, because a new user's machine may have neither `sqlite3` nor Python.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use rusqlite::Connection;
use serde_json::Value;

use super::runner::Runner;
use super::{PACKAGES, UPDATES, text};

const QUERY: &str = "SELECT value_json ->> 'architecture' AS architecture, count(*) AS packages,
            sum(value_json ->> 'size') AS bytes
     FROM state WHERE namespace = 'default' GROUP BY architecture";

/// The number of packages and their size, for each architecture.
type Totals = BTreeMap<String, (i64, i64)>;

pub(super) fn run(runner: &Runner) -> anyhow::Result<()> {
    runner.heading("A verified copy in SQLite answers queries on values");
    let file = runner.in_network("ledger.db");
    runner.show(&["mirror", &file])?;
    println!("sql> {QUERY};");
    let found: Totals = Connection::open(file)?
        .prepare(QUERY)?
        .query_map([], |row| Ok((row.get(0)?, (row.get(1)?, row.get(2)?))))?
        .collect::<Result<_, _>>()?;
    println!("architecture  packages       bytes");
    for (architecture, (packages, bytes)) in &found {
        println!("{architecture:12}  {packages:8}  {bytes:10}");
    }
    let expected = totals_of_files(runner)?;
    ensure!(found == expected, "the imported files have other totals: {expected:?}");
    Ok(())
}

fn totals_of_files(runner: &Runner) -> anyhow::Result<Totals> {
    let mut latest = BTreeMap::new();
    for record in [runner.records(PACKAGES)?, runner.records(UPDATES)?].concat() {
        latest.insert(text(&record, "/package")?, record);
    }
    let mut totals = Totals::new();
    for record in latest.values() {
        let size = record.get("size").and_then(Value::as_i64);
        let (packages, bytes) = totals.entry(text(record, "/architecture")?).or_default();
        *packages = packages.saturating_add(1);
        *bytes = bytes.saturating_add(size.context("a package has no size")?);
    }
    Ok(totals)
}
