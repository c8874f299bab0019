//! Block repair: a corrupt block is replaced only by a block with the same hash, and a corrupt tail is truncated above
//! the executed height.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::store::schema::Family;
use quipu_ledger::store::{BlockCorruption, LogChange, OnDisk, Store, StoreError, schema};
use quipu_testkit::files::{edit, with_extension};
use rocksdb::DB;
use tempfile::TempDir;

use super::{all_blocks, append, execute, open, with_log};
use crate::fixture::raw::{change_record, delete_record, get_record, open_db, tables_of};
use crate::fixture::{self, put};
use crate::model::{self, BlockPlan};

/// A chain with bodies of `length` bytes and more.
fn chain(length: usize) -> Vec<Block> {
    let plan = |number: usize| BlockPlan::single(0, vec![put("default", "key", &format!("{number:0length$}"))]);
    model::chain(&(1..=8).map(plan).collect::<Vec<_>>()).1
}

/// A closed store whose tables hold `blocks`.
fn stored(blocks: &[Block]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    with_log(dir.path(), blocks).flush().unwrap();
    dir
}

/// The changes that write all of `blocks` back.
fn restoring(blocks: &[Block]) -> Vec<LogChange> {
    blocks.iter().cloned().map(LogChange::Restore).collect()
}

/// Restores what can be, until all is readable; answers with the heights, in the order in which they were.
fn restore_all(store: &Store, blocks: &[Block]) -> Vec<u64> {
    let mut restored = Vec::new();
    for height in (0..blocks.len() as u64).map(Height) {
        while store.blocks(height, height, usize::MAX).is_err() {
            let (at, hash) = store.to_restore(height).expect("the hash is known");
            let block = &blocks[at.get() as usize];
            assert_eq!(block.hash(), hash, "{at}");
            assert!(restored.len() < 100, "restored for ever: {restored:?}");
            store.write_log(&[LogChange::Restore(block.clone())], true).unwrap();
            restored.push(at.get());
        }
    }
    restored
}

/// What is restored after `damage` to the raw database of a chain.
fn restored(damage: impl FnOnce(&DB)) -> Vec<u64> {
    let blocks = chain(1);
    let dir = stored(&blocks);
    damage(&open_db(dir.path()));
    let store = open(dir.path());
    let tip = store.tip();
    let restored = restore_all(&store, &blocks);
    assert_eq!(store.tip(), tip, "the tip does not move");
    drop(store);
    let store = open(dir.path());
    assert_eq!(all_blocks(&store).unwrap(), blocks);
    assert_eq!(store.to_restore(Height(3)), None);
    restored
}

#[test]
fn a_block_is_written_back_whatever_of_it_is_damaged() {
    let body = |height| move |database: &DB| change_record(database, Family::Bodies, height, |body| body[3] ^= 1);
    let header =
        |height| move |database: &DB| change_record(database, Family::Headers, height, |header| header[150] ^= 1);
    assert_eq!(restored(body(3)), [3]);
    assert_eq!(restored(header(3)), [3]);
    assert_eq!(restored(body(0)), [0]);
    assert_eq!(restored(header(0)), [0]);
    assert_eq!(restored(body(9)), [9], "the tip");
    for family in [Family::Bodies, Family::Headers] {
        let key = schema::height_key(Height(3));
        assert_eq!(restored(|database| delete_record(database, family, key)), [3]);
    }
    let both = |database: &DB| {
        header(3)(database);
        body(3)(database);
    };
    assert_eq!(restored(both), [3]);
    let neighbours = |database: &DB| (3..=6).for_each(|height| header(height)(database));
    assert_eq!(restored(neighbours), [6, 5, 4, 3], "from above: each names the one below");
}

#[test]
fn a_record_of_another_height_is_written_over() {
    let misdirected = |database: &DB| {
        for family in [Family::Headers, Family::Bodies] {
            let other = get_record(database, family, schema::height_key(Height(2)));
            change_record(database, family, 5, |value| *value = other);
        }
    };
    assert_eq!(restored(misdirected), [5]);
}

/// A stale read: at a height stands a sound block of another branch.
#[test]
fn a_sound_block_that_does_not_belong_there_is_written_over() {
    let blocks = chain(1);
    let dir = stored(&blocks);
    let elsewhere = stored(&chain(2));
    let database = open_db(dir.path());
    let stale = open_db(elsewhere.path());
    for family in [Family::Headers, Family::Bodies] {
        let old = get_record(&stale, family, schema::height_key(Height(5)));
        change_record(&database, family, 5, |value| *value = old);
    }
    drop(database);
    let store = open(dir.path());
    // Sound by itself; the block above tells.
    let found = StoreError::DamagedBlock { height: Height(6), damage: BlockCorruption::Chain };
    assert_eq!(store.block(Height(5)), Err(found));
    assert_eq!(store.to_restore(Height(5)), Some((Height(5), blocks[5].hash())));
    assert_eq!(store.to_restore(Height(6)), Some((Height(5), blocks[5].hash())));
    assert_eq!(restore_all(&store, &blocks), [5]);
    assert_eq!(all_blocks(&store).unwrap(), blocks);
}

#[test]
fn only_the_block_that_the_chain_names_is_written_back() {
    let blocks = chain(1);
    let other = chain(2);
    for wrong in [&other[3], &other[9]] {
        let dir = stored(&blocks);
        let store = open(dir.path());
        let error = store.write_log(&[LogChange::Restore(wrong.clone())], true).unwrap_err();
        assert!(matches!(error, StoreError::NotRestorable { .. }), "{error}");
        assert!(store.poisoned().is_some());
        drop(store);
        let height = wrong.header().height;
        let kept = open(dir.path()).block(height).unwrap().unwrap();
        assert_eq!(kept.hash(), blocks[height.get() as usize].hash());
    }
    let dir = stored(&blocks[..5]);
    let error = open(dir.path()).write_log(&[LogChange::Restore(blocks[5].clone())], true).unwrap_err();
    assert!(matches!(error, StoreError::NotRestorable { .. }), "above the tip: {error}");
}

#[test]
fn block_0_is_written_back_for_its_network_where_no_header_names_it() {
    let blocks = chain(1);
    let dir = stored(&blocks);
    let database = open_db(dir.path());
    (0..=2).for_each(|height| change_record(&database, Family::Headers, height, |header| header[150] ^= 1));
    drop(database);
    let other = fixture::genesis(8, fixture::membership(3));
    let refused = open(dir.path()).write_log(&[LogChange::Restore(other)], true);
    assert!(matches!(refused, Err(StoreError::NotRestorable { .. })), "another network's: {refused:?}");
    let store = open(dir.path());
    store.write_log(&[LogChange::Restore(blocks[0].clone())], true).unwrap();
    assert_eq!(restore_all(&store, &blocks), [2, 1]);
    assert_eq!(store.block(Height(0)).unwrap().as_ref(), Some(&blocks[0]));
}

/// The file that holds all of a family's records.
fn file_of(dir: &Path, family: Family, extension: &str) -> PathBuf {
    let mut tables = tables_of(&open_db(dir), family);
    assert_eq!(tables.len(), 1);
    if extension == "sst" {
        return tables.remove(0);
    }
    with_extension(dir, extension).remove(0)
}

/// A bit rots on the disk itself: RocksDB's own checksum finds it. What is written back is read from then on.
#[test]
fn a_block_that_fails_the_database_checksum_is_restored() {
    for (length, extension) in [(1, "sst"), (9_000, "blob")] {
        let blocks = chain(length);
        let dir = stored(&blocks);
        let file = file_of(dir.path(), Family::Bodies, extension);
        edit(&file, |bytes| bytes[200] ^= 1);
        let store = open(dir.path());
        let error = (0..10).find_map(|height| store.block(Height(height)).err());
        let unreadable = |damage: &BlockCorruption| matches!(damage, BlockCorruption::Unreadable(_));
        assert!(
            matches!(&error, Some(StoreError::DamagedBlock { damage, .. }) if unreadable(damage)),
            "{extension}: {error:?}"
        );
        assert!(!restore_all(&store, &blocks).is_empty());
        // Many tables that overlap with the damaged one: were they merged, every write would fail from then on.
        for _ in 0..8 {
            store.write_log(&restoring(&blocks), true).unwrap();
            store.flush().unwrap();
        }
        std::thread::sleep(Duration::from_millis(500));
        store.write_log(&[LogChange::CommitHint(Height(1))], true).unwrap();
        drop(store);
        let store = open(dir.path());
        assert_eq!(all_blocks(&store).unwrap(), blocks);
    }
}

#[test]
fn corruption_behind_the_caches_is_found_on_the_disk() {
    let blocks = chain(1);
    let dir = stored(&blocks);
    let scratch = tempfile::tempdir().unwrap();
    let file = file_of(dir.path(), Family::Bodies, "sst");
    let store = open(dir.path());
    let looked = || {
        let tables = store.tables(scratch.path()).unwrap();
        let look = |block: &Block| tables.check_block(block.header().height, block.hash());
        blocks.iter().map(look).collect::<Vec<_>>()
    };
    assert!(looked().iter().all(|found| matches!(found, Ok(OnDisk::Sound(_)))));
    assert_eq!(all_blocks(&store).unwrap(), blocks);
    edit(&file, |bytes| bytes[200] ^= 1);
    assert_eq!(all_blocks(&store).unwrap(), blocks, "from the cache");
    assert!(looked().iter().any(|found| matches!(found, Err(StoreError::DamagedBlock { .. }))));
    // What was written back lies in memory; once it is in tables the disk is sound again.
    store.write_log(&restoring(&blocks), true).unwrap();
    store.flush().unwrap();
    assert!(looked().iter().all(|found| matches!(found, Ok(OnDisk::Sound(_)))));
}

/// During a flush, the database has recorded write-ahead logs that a reader of its tables does not see.
#[test]
fn the_disk_can_be_looked_at_while_much_is_written() {
    let blocks = chain(1);
    let dir = stored(&blocks);
    let scratch = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let again = restoring(&blocks);
    let looks = AtomicUsize::new(0);
    let count = quipu_testkit::by_tier(12, 40);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut written = 0;
            while looks.load(Ordering::Relaxed) < count {
                // Each of these tables is opened at every look: were they made by time alone, a slow machine would
                // never be done with looking.
                if written < 10 * looks.load(Ordering::Relaxed) {
                    store.write_log(&again, true).unwrap();
                    store.flush().unwrap();
                    written += 1;
                }
                std::thread::sleep(Duration::from_millis(2));
            }
        });
        let looked = (0..count).filter(|_| {
            looks.fetch_add(1, Ordering::Relaxed);
            let tables = store.tables(scratch.path());
            tables.is_ok_and(|tables| tables.check_block(Height(3), blocks[3].hash()).is_ok())
        });
        assert_eq!(looked.count(), count);
    });
}

#[test]
fn a_log_that_ends_in_damaged_records_is_cut_behind_what_is_executed() {
    for first in [6_u64, 9] {
        let blocks = chain(1);
        let dir = stored(&blocks);
        assert!(!open(dir.path()).had_corrupt_tail());
        let database = open_db(dir.path());
        (first..=9).for_each(|height| change_record(&database, Family::Headers, height, |header| header[150] ^= 1));
        drop(database);
        let store = open(dir.path());
        assert!(store.had_corrupt_tail());
        assert_eq!(store.tip(), blocks[first as usize - 1].id());
        assert_eq!(store.block(Height(9)).unwrap(), None);
        // What was cut comes again.
        store.write_log(&append(&blocks[first as usize..]), true).unwrap();
        drop(store);
        let store = open(dir.path());
        assert!(!store.had_corrupt_tail());
        assert_eq!(all_blocks(&store).unwrap(), blocks);
    }
}

#[test]
fn an_executed_block_is_never_truncated() {
    let dir = tempfile::tempdir().unwrap();
    let blocks = chain(1);
    let store = with_log(dir.path(), &blocks);
    execute(&store, &blocks[1..]);
    store.flush().unwrap();
    drop(store);
    change_record(&open_db(dir.path()), Family::Headers, 9, |header| header[150] ^= 1);
    let error = Store::open(dir.path()).err().unwrap().to_string();
    assert!(error.starts_with("block 9 is damaged"), "{error}");
}
