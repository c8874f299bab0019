use std::collections::BTreeMap;

use proptest::prelude::*;
use rocksdb::WriteBatch;

use super::*;
use crate::storage::store::StoreOptions;
use crate::storage::store::db::cursor::Cursor;
use crate::storage::store::db::{Database, Durability, OpenMode, bulk_read};

const FAMILY: Family = Family::State;
type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn open(dir: &std::path::Path, write_buffers: usize) -> Database {
    let options = StoreOptions { write_buffers, ..StoreOptions::default() };
    Database::open(dir, &options, &OpenMode::Create).unwrap()
}

fn write(database: &Database, records: &[(Vec<u8>, Option<Vec<u8>>)]) {
    let mut block = BlockRecords::default();
    for (key, value) in records {
        block.put(FAMILY, key, value.as_deref());
    }
    database.write_block(&block).unwrap();
}

fn write_frozen(database: &Database) {
    if let Some(frozen) = database.overlay.current.write().frozen.take() {
        frozen.write(&database.db).unwrap();
    }
}

/// Keys with long common prefixes, zeros at the end, and lengths around the steps of the sort.
fn key() -> impl Strategy<Value = Vec<u8>> {
    let byte = prop::sample::select(vec![0_u8, 1, 255]);
    (prop::sample::select(vec![0, 4, 12]), prop::collection::vec(byte, 0..7))
        .prop_map(|(prefix, rest)| [vec![1; prefix], rest].concat())
}

#[derive(Clone, Debug)]
enum Step {
    Write(Vec<(Vec<u8>, Option<Vec<u8>>)>),
    /// Deletes the next keys upwards, as eviction does.
    Evict(Vec<u8>),
    Drain,
    /// Takes the state in which a drain has begun, and has written nothing yet.
    Freeze,
    Snapshot,
}

fn step() -> impl Strategy<Value = Step> {
    let value = prop::option::weighted(0.8, prop::collection::vec(any::<u8>(), 0..3));
    prop_oneof![
        6 => prop::collection::vec((key(), value), 0..150).prop_map(Step::Write),
        2 => key().prop_map(|key| Step::Evict([&[0], key.as_slice()].concat())),
        1 => Just(Step::Drain),
        2 => Just(Step::Freeze),
        2 => Just(Step::Snapshot),
    ]
}

fn rest(cursor: &mut Cursor<'_>, direction: Direction) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut items = Vec::new();
    while let Some((key, value)) = cursor.item() {
        items.push((key.to_vec(), value.to_vec()));
        match direction {
            Direction::Forward => cursor.next(),
            Direction::Backward => cursor.prev(),
        }
    }
    cursor.status().unwrap();
    if direction == Direction::Backward {
        items.reverse();
    }
    items
}

fn check_cursor(mut cursor: Cursor<'_>, model: &Model, probes: &[Vec<u8>]) {
    let all = Vec::from_iter(model.clone());
    cursor.seek_to_first();
    assert_eq!(rest(&mut cursor, Direction::Forward), all);
    cursor.seek_to_last();
    assert_eq!(rest(&mut cursor, Direction::Backward), all);
    for probe in probes {
        let first = |keys: &mut dyn Iterator<Item = (&Vec<u8>, &Vec<u8>)>| keys.next().map(|(key, _)| key.clone());
        let at = |cursor: &Cursor<'_>| cursor.key().map(<[u8]>::to_vec);
        cursor.seek(probe);
        assert_eq!(at(&cursor), first(&mut model.range(probe.clone()..)));
        if cursor.key().is_some() {
            cursor.prev();
            assert_eq!(at(&cursor), first(&mut model.range(..probe.clone()).rev()));
        }
        cursor.seek_for_prev(probe);
        assert_eq!(at(&cursor), first(&mut model.range(..=probe.clone()).rev()));
        if cursor.key().is_some() {
            cursor.next();
            assert_eq!(at(&cursor), first(&mut model.iter().filter(|(key, _)| *key > probe)));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn reads_and_old_snapshots_match_a_map(
        steps in prop::collection::vec(step(), 1..16),
        probes in prop::collection::vec(key(), 12),
        (start, end) in (key(), key()),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let database = open(dir.path(), 64 << 20);
        let mut model = Model::new();
        let mut evicted = Vec::new();
        let mut snapshots = Vec::new();
        for step in steps.into_iter().chain([Step::Snapshot]) {
            match step {
                Step::Write(mut records) => {
                    records.retain(|(key, _)| *key >= evicted);
                    write(&database, &records);
                    for (key, value) in records {
                        match value {
                            Some(value) => model.insert(key, value),
                            None => model.remove(&key),
                        };
                    }
                }
                Step::Evict(below) if below > evicted => {
                    let mut block = BlockRecords::default();
                    block.delete_range(FAMILY, &evicted, &below);
                    database.write_block(&block).unwrap();
                    model = model.split_off(&below);
                    evicted = below;
                }
                Step::Evict(_) => {}
                Step::Drain => {
                    write_frozen(&database);
                    database.drain().unwrap();
                }
                Step::Freeze => {
                    write_frozen(&database);
                    let mut view = database.overlay.current.write();
                    view.frozen = Some(std::mem::take(&mut view.active));
                }
                Step::Snapshot => snapshots.push((database.snapshot(), model.clone())),
            }
        }
        // The newest comes first, so that the index is ahead of the others.
        for (snapshot, model) in snapshots.into_iter().rev() {
            check_cursor(snapshot.scan(FAMILY, bulk_read()).unwrap(), &model, &probes);
            for key in probes.iter().chain(model.keys()) {
                prop_assert_eq!(snapshot.get(FAMILY, key, false).unwrap(), model.get(key).cloned());
            }
            let mut in_range = model;
            let bounds = start.clone()..end.clone();
            in_range.retain(|key, _| bounds.contains(key));
            check_cursor(snapshot.scan_range(FAMILY, bounds).unwrap(), &in_range, &[]);
        }
        let values = database.get_many(FAMILY, &probes, |_, value| Ok(value.map(<[u8]>::to_vec))).unwrap();
        prop_assert_eq!(values, Vec::from_iter(probes.iter().map(|key| model.get(key).cloned())));

        write_frozen(&database);
        drop(database);
        check_cursor(open(dir.path(), 64 << 20).iterate(FAMILY).unwrap(), &model, &probes);
    }
}

#[test]
fn a_snapshot_has_whole_blocks_while_the_overlay_is_drained() {
    let dir = tempfile::tempdir().unwrap();
    let database = open(dir.path(), 1 << 20);
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for block in 0..100_u8 {
                write(&database, &Vec::from_iter((0..20).map(|key| (vec![key], Some(vec![block; 1000])))));
                assert!(database.overlay.bytes() < 300 << 10);
            }
        });
        let mut newest = 0;
        while !writer.is_finished() {
            let snapshot = database.snapshot();
            let mut cursor = snapshot.scan(FAMILY, bulk_read()).unwrap();
            cursor.seek_to_first();
            let blocks = Vec::from_iter(rest(&mut cursor, Direction::Forward).iter().map(|(_, value)| value[0]));
            if let Some(&block) = blocks.first() {
                assert!(blocks == [block; 20] && block >= newest, "{blocks:?} after {newest}");
                newest = block;
            }
        }
    });
}

#[test]
fn a_direct_write_replaces_a_record_of_the_overlay() {
    let dir = tempfile::tempdir().unwrap();
    let database = open(dir.path(), 64 << 20);
    write(&database, &[(b"key".to_vec(), Some(b"old".to_vec()))]);
    let mut batch = WriteBatch::default();
    batch.put_cf(database.family(FAMILY).unwrap(), b"key", b"new");
    database.write(batch, Durability::Derived).unwrap();
    assert_eq!(database.get(FAMILY, b"key").unwrap().unwrap(), b"new");
}

#[test]
fn a_cached_read_does_not_index_many_records() {
    let dir = tempfile::tempdir().unwrap();
    let database = open(dir.path(), 64 << 20);
    write(&database, &Vec::from_iter((0..2000_u16).map(|key| (key.to_be_bytes().to_vec(), Some(vec![7])))));
    let get = |cache_only| database.snapshot().get(FAMILY, &[0, 1], cache_only);
    assert!(matches!(get(true), Err(StoreError::NotAtHand)));
    assert_eq!([get(false).unwrap(), get(true).unwrap()], [Some(vec![7]), Some(vec![7])]);
}

#[test]
fn large_blocks_with_few_records_drain_the_overlay_too() {
    let dir = tempfile::tempdir().unwrap();
    let database = open(dir.path(), 1 << 20);
    let is_empty_after_a_block = |_| {
        let mut batch = WriteBatch::default();
        batch.put_cf(database.family(Family::Bodies).unwrap(), [0; 8], vec![0; 100 << 10]);
        database.write(batch, Durability::Logged).unwrap();
        write(&database, &[(b"key".to_vec(), None)]);
        database.overlay.wait().unwrap();
        database.overlay.bytes() == 0
    };
    assert_eq!([(); 4].map(is_empty_after_a_block), [false, true, false, true]);
}

#[test]
fn after_a_failed_drain_its_records_stay_visible_and_no_later_ones_are_written() {
    let dir = tempfile::tempdir().unwrap();
    let database = open(&dir.path().join("store"), 64 << 20);
    let without_families = Arc::new(DB::open_default(dir.path().join("other")).unwrap());
    write(&database, &[(vec![1], Some(vec![1]))]);
    database.overlay.start_drain(&without_families).unwrap();
    write(&database, &[(vec![2], Some(vec![2]))]);
    assert!(database.drain().is_err() && database.flush().is_err());
    assert_eq!(database.get(FAMILY, &[1]).unwrap(), Some(vec![1]));
    drop(database);
    assert_eq!(open(&dir.path().join("store"), 64 << 20).get(FAMILY, &[2]).unwrap(), None);
}

#[test]
fn a_failed_drain_is_reported_as_a_failing_task() {
    let dir = tempfile::tempdir().unwrap();
    let scratch = tempfile::tempdir().unwrap();
    drop(open(dir.path(), 1 << 20));
    let read_only = Database::open(dir.path(), &StoreOptions::default(), &OpenMode::Read(scratch.path())).unwrap();
    let mut block = BlockRecords::default();
    block.put(FAMILY, b"key", Some(b"value"));
    read_only.overlay.append(&block);
    read_only.overlay.start_drain(&read_only.db).unwrap();
    let error = read_only.overlay.wait().unwrap_err();
    assert_eq!(read_only.tasks.statuses()["drain"].error, Some(error.to_string()));
}
