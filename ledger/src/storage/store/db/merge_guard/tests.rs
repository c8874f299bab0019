use quipu_crypto::hash::{Context, Hash};
use quipu_testkit::wait_until;
use rocksdb::WriteBatch;

use super::*;
use crate::storage::store::db::{Durability, OpenMode};

const MIB: u64 = 1 << 20;

fn options() -> StoreOptions {
    StoreOptions { merge_at: 4, ..StoreOptions::default() }
}

/// Adds a table with `count` records of about 70 bytes that do not compress.
fn flush(database: &Database, count: u64) {
    let first = database.last_sequence();
    let mut batch = WriteBatch::default();
    for number in (first..).take(count.try_into().unwrap()) {
        let key = Hash::of(Context::Network, &[&number.to_le_bytes()]);
        let value = Hash::of(Context::Network, &[key.as_bytes()]);
        batch.put_cf(database.family(Family::State).unwrap(), key.as_bytes(), value.as_bytes());
    }
    database.write(batch, Durability::Derived).unwrap();
    database.flush().unwrap();
}

fn runs(database: &Database) -> Vec<u64> {
    sorted_runs(database, Family::State).unwrap()
}

fn is_stalled(database: &Database) -> bool {
    ["rocksdb.is-write-stopped", "rocksdb.actual-delayed-write-rate"].map(|name| database.db_int_property(name))
        != [Ok(0), Ok(0)]
}

#[test]
fn large_merges_wait_for_space_while_small_ones_and_writes_go_on() {
    let dir = tempfile::tempdir().unwrap();
    let database = Database::open(dir.path(), &options(), &OpenMode::Create).unwrap();
    let mut guard = MergeGuard::new(&database, &options());
    // RocksDB would merge these as soon as there is a fourth table.
    (0..3).for_each(|_| flush(&database, 15_000));
    let large = runs(&database);
    guard.step(&database, 20 * MIB, 10 * MIB).unwrap();
    let error = guard.step(&database, 11 * MIB, 10 * MIB).unwrap_err().to_string();
    assert!(error.contains("needs 15 MiB") && error.contains("11 MiB are free"), "{error}");
    for _ in 0..12 {
        flush(&database, 100);
        guard.step(&database, 11 * MIB, 10 * MIB).unwrap_err();
        wait_until("the small tables are merged", || runs(&database).len() < 7);
        assert!(runs(&database).ends_with(&large));
    }

    // At the floor, nothing is merged. RocksDB would stop all writes at 36 tables.
    guard.step(&database, 10 * MIB, 10 * MIB).unwrap_err();
    (0..40).for_each(|_| flush(&database, 100));
    assert!(runs(&database).len() > 40 && !is_stalled(&database));

    guard.step(&database, 20 * MIB, 10 * MIB).unwrap();
    assert!(!is_stalled(&database));
    wait_until("all tables are merged", || runs(&database).len() < 4);
    guard.step(&database, 20 * MIB, 10 * MIB).unwrap();
    assert_eq!(guard.allowed, [Some(Allowed::All { backlog: 0 }); 4]);
}

#[test]
fn a_store_without_room_opens_without_merging_and_its_backlog_never_stalls_writes() {
    let dir = tempfile::tempdir().unwrap();
    let database = Database::open(dir.path(), &options(), &OpenMode::Create).unwrap();
    apply(&database, Family::State, Allowed::Nothing, MergeTriggers::of(Family::State, 4)).unwrap();
    (0..40).for_each(|_| flush(&database, 100));
    drop(database);

    // The write buffers are the default floor.
    let cramped = StoreOptions { write_buffers: 1 << 60, ..options() };
    assert!(all_tables_fit(dir.path(), &options()) && !all_tables_fit(dir.path(), &cramped));
    let database = Database::open(dir.path(), &cramped, &OpenMode::Write).unwrap();
    flush(&database, 100);
    assert_eq!(runs(&database).len(), 41);
    let mut guard = MergeGuard::new(&database, &cramped);
    guard.step(&database, MIB, 0).unwrap();
    assert_eq!(guard.allowed[1], Some(Allowed::All { backlog: 37 }));
    wait_until("all tables are merged", || runs(&database).len() < 4);
}

#[test]
fn a_limited_merge_takes_enough_runs_that_fit_and_no_much_larger_one() {
    let choose = |runs: &[u64], room| choose_newest(runs, room, 3);
    assert_eq!(choose(&[1, 1, 900], 100), (Allowed::Nothing, 0));
    assert_eq!(choose(&[1, 1, 1, 6, 19, 900], 100), (Allowed::Newest { count: 4, runs: 6 }, 9));
    assert_eq!(choose(&[1, 1, 1, 6, 18, 900], 26), (Allowed::Newest { count: 4, runs: 6 }, 9));
    assert_eq!(choose(&[1, 1, 1, 6, 18, 900], 27), (Allowed::Newest { count: 5, runs: 6 }, 27));
}
