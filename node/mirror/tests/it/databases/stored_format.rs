//! Tables of each schema version keep working, and end up like new ones.
//!
//! `fixtures/schema-1` has a chain, and for each database a dump of the tables before the chain's last block, made with
//! `sqlite3 FILE .dump` and `pg_dump --inserts --no-owner`. That block posts a hold, and changes and deletes a key.
//! `fixtures/schema-2` has such dumps of the same chain.
//!
//! Never write these files again: a new schema version gets its own.

use quipu_fixtures::linked::{Ledger, SPREAD};
use quipu_ledger::block::Block;
use quipu_ledger::recorded::RecordedBlock;
use quipu_ledger::result::Outcome;

use super::{NewTables, Tables, assert_fails, mirror, position};
use crate::fixture::put;
use crate::generated::names::ALICE;

/// One block in hex on each line. All transactions are applied.
const BLOCKS: &str = include_str!("../../fixtures/schema-1/blocks.txt");
pub const VERSION_1: [&str; 2] =
    [include_str!("../../fixtures/schema-1/sqlite.sql"), include_str!("../../fixtures/schema-1/postgres.sql")];
const VERSION_2: [&str; 2] =
    [include_str!("../../fixtures/schema-2/sqlite.sql"), include_str!("../../fixtures/schema-2/postgres.sql")];
const NAMES: &str =
    "blocks transactions members writes assets accounts postings holds state balances quipu_mirror history payments";
const ADDED: &str = "refunded_payments status_changes issuer_changes json_omissions";

pub fn check_all(new: NewTables<'_>) {
    let chain = Vec::from_iter(BLOCKS.lines().map(|line| {
        let block = Block::decode(&hex::decode(line).unwrap()).unwrap();
        let outcomes = vec![Outcome::Applied; block.transactions().len()];
        RecordedBlock::new(block, outcomes).unwrap()
    }));
    let fresh = new("fresh");
    mirror(&mut fresh.open(), &chain).unwrap();
    for (stored, [sqlite, postgres]) in [(new("stored"), VERSION_1), (new("stored2"), VERSION_2)] {
        // Servers before version 15 lack this option, and the mirror sets it again on the others.
        stored.execute(&stored.pick(sqlite, postgres).replace("WITH (security_invoker='true')", ""));
        let next = position(&mut stored.open(), &chain).unwrap().next_height();
        assert_eq!(next, chain.last().unwrap().height());
        mirror(&mut stored.open(), &chain).unwrap();
        assert_eq!(contents(&stored, NAMES), contents(&fresh, NAMES));
    }
    the_migration_fills_in_the_past_and_keeps_what_users_have_added(&new("migrated"));
}

fn contents(tables: &Tables<'_>, names: &str) -> Vec<Vec<String>> {
    Vec::from_iter(names.split(' ').map(|name| {
        let rows = tables.rows(&format!("SELECT * FROM {name}"));
        assert!(!rows.is_empty(), "{name}");
        rows
    }))
}

fn the_migration_fills_in_the_past_and_keeps_what_users_have_added(tables: &Tables<'_>) {
    let mut ledger = Ledger::with_random_payments(1, 24);
    // The migration reads these in several pages.
    let values = [r#"{"a": 1, "\u0061": 2}"#, r#""\u0000""#, "{}"];
    let puts = (0..600).map(|index| put(SPREAD, &index.to_string(), values[index % 3]));
    assert_eq!(ledger.send(ALICE, Vec::from_iter(puts)), Ok(()));
    assert_eq!(ledger.send(ALICE, [put(SPREAD, "0", "[]")]), Ok(()));
    let chain = ledger.chain.recorded();
    let names = format!("{ADDED} state quipu_mirror");
    mirror(&mut tables.open(), &chain).unwrap();
    let expected = contents(tables, &names);

    let drops = String::from_iter(ADDED.split(' ').map(|name| format!("DROP TABLE {name};")));
    let raw = tables.pick("UPDATE state SET value_json = value_text WHERE value_json NOTNULL", "");
    tables.execute(&format!(
        "DROP VIEW account_statuses; {drops} UPDATE quipu_mirror SET schema_version = 1; {raw};
        CREATE INDEX by_a ON state ((value_json->>'a')); CREATE VIEW mine AS SELECT * FROM postings;
        CREATE VIEW status_changes AS SELECT 1"
    ));
    assert_fails(tables.open().positions(), "ForeignTable", "`status_changes`");
    // A migration that fails half way changes nothing.
    tables.execute("DROP VIEW status_changes; CREATE TABLE once (id int UNIQUE); INSERT INTO once VALUES (1)");
    super::guards::create_trigger(tables, "AFTER UPDATE ON quipu_mirror", "INSERT INTO once VALUES (1)");
    assert_fails(tables.open().positions(), "Refused", "cannot create or migrate");
    tables.execute("DELETE FROM once");
    let mut database = tables.open();
    database.positions().unwrap();
    assert_eq!(contents(tables, &names), expected);
    assert_eq!(contents(tables, "mine"), contents(tables, "postings"));
    assert_eq!(tables.rows("DELETE FROM once RETURNING id"), ["1"]);

    // This is what restoring a dump of version 1 over the tables leaves.
    tables.execute("DROP INDEX by_a; UPDATE quipu_mirror SET schema_version = 1; DELETE FROM once; UPDATE status_changes SET status = ''");
    assert_fails(database.positions(), "Unavailable", "earlier schema version");
    database.positions().unwrap();
    assert_eq!(contents(tables, &names), expected);
}
