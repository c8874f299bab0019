//! Tables of schema version 1 keep working.
//!
//! `fixtures/schema-1` has a chain, and for each database a dump of the tables before the chain's last block, made with
//! `sqlite3 FILE .dump` and `pg_dump --inserts --no-owner`. That block posts a hold, and changes and deletes a key.
//! Never write these files again: a new schema version gets its own.

use quipu_ledger::block::Block;
use quipu_ledger::recorded::RecordedBlock;
use quipu_ledger::result::Outcome;

use super::{NewTables, mirror, position};

/// One block in hex on each line. All transactions are applied.
const BLOCKS: &str = include_str!("../../fixtures/schema-1/blocks.txt");
const SQLITE: &str = include_str!("../../fixtures/schema-1/sqlite.sql");
const POSTGRES: &str = include_str!("../../fixtures/schema-1/postgres.sql");

pub fn the_fixture_continues_like_a_new_mirror(new: NewTables<'_>) {
    let chain = Vec::from_iter(BLOCKS.lines().map(|line| {
        let block = Block::decode(&hex::decode(line).unwrap()).unwrap();
        let outcomes = vec![Outcome::Applied; block.transactions().len()];
        RecordedBlock::new(block, outcomes).unwrap()
    }));
    let (stored, fresh) = (new("stored"), new("fresh"));
    stored.execute(stored.pick(SQLITE, POSTGRES));
    assert_eq!(
        position(&mut stored.open(), &chain).unwrap().next_height(),
        chain.last().unwrap().height()
    );
    mirror(&mut stored.open(), &chain).unwrap();
    mirror(&mut fresh.open(), &chain).unwrap();
    let names = "blocks transactions members writes assets accounts postings holds state balances quipu_mirror history payments";
    for query in names.split(' ').map(|name| format!("SELECT * FROM {name}")) {
        let rows = stored.rows(&query);
        assert!(!rows.is_empty(), "{query}");
        assert_eq!(rows, fresh.rows(&query), "{query}");
    }
}
