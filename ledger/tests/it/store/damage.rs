//! Corrupt log records: any changed, missing or swapped record is an error that reports the height.

use std::path::Path;

use quipu_crypto::id::Height;
use quipu_ledger::block::{Block, HEADER_VERSION};
use quipu_ledger::store::schema::Family;
use quipu_ledger::store::{BlockCorruption, Executor, LogChange, RecordCorruption, Store, StoreError, schema};

use super::{append, create, execute, open, with_log};
use crate::fixture::raw::{Raw, change_record, copy_of, delete_record, get_record, open_db, put_record};
use crate::fixture::{self, put};
use crate::model::{self, BlockPlan};

fn chain() -> Vec<Block> {
    chain_in(HEADER_VERSION)
}

/// Writes one key three times.
fn chain_in(format: u8) -> Vec<Block> {
    let plan = |value: &str| BlockPlan::single(0, vec![put("default", "key", value)]);
    // Longer than what is kept in tables, so that some bodies lie in blob files.
    let long = "x".repeat(9_000);
    model::chain_in(format, fixture::membership(1), &[plan("one"), plan(&long), plan("three")]).1
}

/// The damage of block 3 after `change` to the raw database.
fn damage(change: impl FnOnce(&rocksdb::DB)) -> BlockCorruption {
    let dir = tempfile::tempdir().unwrap();
    let blocks = chain();
    drop(with_log(dir.path(), &blocks));
    change(&open_db(dir.path()));
    let store = open(dir.path());
    assert_eq!(store.block(Height(2)).unwrap().as_ref(), Some(&blocks[2]));
    assert_eq!(store.block(Height(4)).unwrap().as_ref(), Some(&blocks[4]));
    let error = store.block(Height(3)).unwrap_err();
    assert!(store.blocks(Height(2), Height(4), usize::MAX).is_err());
    match error {
        StoreError::DamagedBlock { height, damage } => {
            assert_eq!(height, Height(3));
            damage
        }
        other => panic!("{other}"),
    }
}

#[test]
fn a_flipped_byte_anywhere_in_a_body_is_found() {
    let length = chain()[3].body_bytes().len();
    for at in [0, 1, 40, length / 2, length - 1] {
        let found = damage(|database| change_record(database, Family::Bodies, 3, |body| body[at] ^= 1));
        assert!(matches!(found, BlockCorruption::Block(_)), "{at}: {found}");
    }
}

#[test]
fn a_flipped_byte_anywhere_in_a_header_is_found() {
    // Not within the signature (bytes 33 to 97): the hash does not cover it, the proposer's key does.
    for at in [0, 31, 99, 120, 160, 200, 300] {
        let found = damage(|database| change_record(database, Family::Headers, 3, |header| header[at] ^= 1));
        assert!(matches!(found, BlockCorruption::Hash | BlockCorruption::Record(_)), "{at}: {found}");
    }
}

#[test]
fn a_missing_or_misplaced_record_is_found() {
    let remove = |family| damage(|database| delete_record(database, family, schema::height_key(Height(3))));
    assert_eq!(remove(Family::Bodies), BlockCorruption::NoBody);
    assert_eq!(remove(Family::Headers), BlockCorruption::NoHeader);
    let take = |family: Family| {
        move |database: &rocksdb::DB| {
            let other = get_record(database, family, schema::height_key(Height(2)));
            change_record(database, family, 3, |value| *value = other);
        }
    };
    assert!(matches!(damage(take(Family::Bodies)), BlockCorruption::Block(_)));
    assert_eq!(damage(take(Family::Headers)), BlockCorruption::Height(Height(2)));
}

/// A block of a branch that was cut off is sound in itself; the one above it tells.
#[test]
fn a_block_left_from_before_is_found_at_every_height_below_the_tip() {
    let plan = |pause_ms| BlockPlan::new(pause_ms, Vec::new());
    let branch = |pause_ms| model::chain(&[plan(1), plan(pause_ms), plan(pause_ms), plan(pause_ms)]).1;
    let old = branch(1);
    let new = branch(2);
    assert_eq!(old[2], new[2]);
    for stale in 3..=5_u64 {
        let dir = tempfile::tempdir().unwrap();
        drop(with_log(dir.path(), &old));
        let database = open_db(dir.path());
        let key = schema::height_key(Height(stale));
        let left = [Family::Headers, Family::Bodies].map(|family| (family, get_record(&database, family, key)));
        drop(database);
        let store = open(dir.path());
        let mut changes = vec![LogChange::Truncate { from: Height(3) }];
        changes.extend(append(&new[3..]));
        store.write_log(&changes, true).unwrap();
        drop(store);
        let database = open_db(dir.path());
        for (family, value) in left {
            put_record(&database, family, key, value);
        }
        drop(database);

        let store = open(dir.path());
        let chain = |height| {
            let damage = BlockCorruption::Chain;
            StoreError::DamagedBlock { height, damage }
        };
        // At the tip only the peers can tell: the log ends as it once did, on another block than it now has below.
        let above = Height(stale).next();
        let alone = if stale == 5 { Ok(Some(old[5].clone())) } else { Err(chain(above)) };
        assert_eq!(store.block(Height(stale)), alone);
        assert_eq!(store.block(Height(2)), Ok(Some(new[2].clone())));
        // The first block of the old branch follows on what both have; the others do not.
        let found = store.blocks(Height(0), Height(5), usize::MAX).unwrap_err();
        assert_eq!(found, chain(if stale == 3 { above } else { Height(stale) }));
    }
}

#[test]
fn a_damaged_tip_is_named_when_the_store_is_opened() {
    let dir = tempfile::tempdir().unwrap();
    let blocks = chain();
    drop(create(dir.path(), &blocks[0]));
    change_record(&open_db(dir.path()), Family::Headers, 0, |header| header[150] ^= 1);
    let error = Store::open(dir.path()).err().unwrap().to_string();
    assert!(error.starts_with("block 0 is damaged"), "{error}");
}

/// What is found damaged when a key is overwritten in the copy that `damaged` makes of a store.
fn overwriting(format: u8, damaged: impl Fn(&Path) -> Raw) -> Option<(&'static str, RecordCorruption)> {
    let dir = tempfile::tempdir().unwrap();
    let blocks = chain_in(format);
    let store = with_log(dir.path(), &blocks);
    let mut executor = execute(&store, &blocks[1..3]);
    store.flush().unwrap();
    let copy = damaged(copy_of(dir.path()).path()).into_dir();
    let expected = executor.execute(&blocks[3]).unwrap().executed;

    match Executor::open(&open(copy.path())).and_then(|mut executor| executor.execute(&blocks[3])) {
        Ok(block) => assert_eq!(block.executed, expected),
        Err(StoreError::DamagedRecord { family, error, .. }) => return Some((family, error)),
        Err(other) => panic!("{other:?}"),
    }
    None
}

const KEY: &[u8] = b"\x07defaultkey";

#[test]
fn a_key_whose_place_in_the_journal_is_lost_is_not_taken_as_new() {
    for format in [1, 2] {
        let without = |open: fn(&Path) -> Raw, family, key: &[u8]| {
            overwriting(format, |dir| {
                let raw = open(dir);
                assert!(!raw.get(family, key).is_empty());
                raw.delete(family, key);
                raw
            })
        };
        // The migration reads only the journal.
        assert_eq!(without(Raw::in_format_3, Family::Places, KEY), None);
        let run = schema::index_key(1);
        assert_eq!(without(Raw::in_format_3, Family::Journal, &run), Some(("journal", RecordCorruption::Missing)));
        // Without its last run, the journal has no gap, but the wrong root.
        assert_eq!(without(Raw::of, Family::Journal, &run), Some(("meta", RecordCorruption::Dangling)));
    }
}

#[test]
fn from_format_2_on_a_value_is_overwritten_unread() {
    let damaged = |dir: &Path| {
        let raw = Raw::of(dir);
        raw.put(Family::State, KEY, b"\xff");
        raw
    };
    let found = |format| overwriting(format, damaged).map(|(family, _)| family);
    assert_eq!([1, 2].map(found), [Some("state"), None]);
}
