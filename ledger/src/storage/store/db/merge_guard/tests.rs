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
    flush_to(database, Family::State, count);
}

fn flush_to(database: &Database, family: Family, count: u64) {
    let first = database.last_sequence();
    let mut batch = WriteBatch::default();
    for number in (first..).take(count.try_into().unwrap()) {
        let key = Hash::of(Context::Network, &[&number.to_le_bytes()]);
        let value = Hash::of(Context::Network, &[key.as_bytes()]);
        batch.put_cf(database.family(family).unwrap(), key.as_bytes(), value.as_bytes());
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

    assert!(all_tables_fit(dir.path(), 0));
    let database = Database::open_with_floor(dir.path(), &options(), &OpenMode::Write, 1 << 60).unwrap();
    flush(&database, 100);
    assert_eq!(runs(&database).len(), 41);
    let mut guard = MergeGuard::new(&database, &options());
    guard.step(&database, MIB, 0).unwrap();
    assert_eq!(guard.allowed[1], Some(Allowed::All { backlog: 37 }));
    wait_until("all tables are merged", || runs(&database).len() < 4);
}

#[test]
fn a_running_merge_keeps_its_room_and_its_output_counts_once() {
    let dir = tempfile::tempdir().unwrap();
    let database = Database::open(dir.path(), &options(), &OpenMode::Create).unwrap();
    let mut guard = MergeGuard::new(&database, &options());
    for _ in 0..3 {
        flush(&database, 15_000);
        flush_to(&database, Family::History, 10_000);
    }
    let free = space::with_margin(table_bytes(&database, Family::State).unwrap()) + 1000;
    let mut may_merge = |is_merging, free| {
        guard.step_while(is_merging, &database, free, 0).unwrap_err();
        [1, 3].map(|family| guard.allowed[family] != Some(Allowed::Nothing))
    };
    assert_eq!(may_merge(false, free), [true, false]);
    // The state's merge has written some of its output.
    fs::write(dir.path().join("999999.sst"), vec![0; 200_000]).unwrap();
    assert_eq!(may_merge(true, free - 200_000), [true, false]);
    // Something else has taken space too. The history alone would fit, but only after that merge.
    assert_eq!(may_merge(true, free - 400_000), [false, false]);
    assert_eq!(may_merge(false, free - 400_000), [false, true]);
}

#[test]
fn a_limited_merge_takes_enough_runs_that_fit_and_no_much_larger_one() {
    let choose = |runs: &[u64], room| choose_newest(runs, room, 3);
    assert_eq!(choose(&[1, 1, 900], 100), (Allowed::Nothing, 0));
    assert_eq!(choose(&[1, 1, 1, 6, 19, 900], 100), (Allowed::Newest { width: 4, trigger: 6 }, 9));
    assert_eq!(choose(&[1, 1, 1, 6, 18, 900], 26), (Allowed::Newest { width: 4, trigger: 6 }, 9));
    assert_eq!(choose(&[1, 1, 1, 6, 18, 900], 27), (Allowed::Newest { width: 5, trigger: 6 }, 27));
}
