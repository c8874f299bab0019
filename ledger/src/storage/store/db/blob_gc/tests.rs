use std::ops::Range;
use std::path::PathBuf;

use quipu_testkit::files::{edit, with_extension};
use rocksdb::WriteBatch;

use super::*;
use crate::storage::store::StoreOptions;
use crate::storage::store::db::space::Floor;
use crate::storage::store::db::{Durability, OpenMode};

/// Sixteen values take a MiB.
const VALUE: &[u8] = &[7; 64 * 1024];

struct State {
    database: Database,
    dir: tempfile::TempDir,
}

impl State {
    /// A state with one blob file for each range of keys.
    fn new(files: &[Range<u32>]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(dir.path(), &StoreOptions::default(), &OpenMode::Create).unwrap();
        let state = Self { database, dir };
        for keys in files {
            state.write(keys.clone(), Some(VALUE));
            state.database.flush().unwrap();
        }
        state
    }

    fn write(&self, keys: Range<u32>, value: Option<&[u8]>) {
        let state = self.database.family(Family::State).unwrap();
        let mut batch = WriteBatch::default();
        for key in keys.map(u32::to_be_bytes) {
            match value {
                Some(value) => batch.put_cf(state, key, value),
                None => batch.delete_cf(state, key),
            }
        }
        self.database.write(batch, Durability::Derived).unwrap();
    }

    /// Does what follows a start, until nothing is left that can be done.
    fn settle(&self, room: u64) -> Result<(), StoreError> {
        let mut now = Instant::now();
        let churn = Churn::default();
        let mut gc = BlobGc::new(now);
        churn.set_unknown();
        let mut steps = 0_u32;
        while steps < 6 {
            gc.step(&self.database, &churn, || Ok(room), now)?;
            now = after(now, Duration::from_secs(3600));
            steps = steps.saturating_add(u32::from(!matches!(gc.phase, Phase::Counting(_))));
        }
        Ok(())
    }

    fn blob_mib(&self) -> u64 {
        StateSizes::read(&self.database).unwrap().blobs / MIB
    }

    fn files(&self, extension: &str) -> Vec<PathBuf> {
        with_extension(self.dir.path(), extension)
    }
}

#[test]
fn deleted_and_overwritten_values_are_freed_without_further_writes_once_no_snapshot_reads_them() {
    let state = State::new(&[0..160, 160..176]);
    let newer = state.files("blob").pop().unwrap();
    let snapshot = state.database.snapshot();
    state.write(1..100, None);
    state.write(100..160, Some(b"small"));
    let tables = state.files("sst");
    state.settle(u64::MAX).unwrap();
    assert_eq!(state.files("sst"), tables, "a compaction would be in vain");

    drop(snapshot);
    state.settle(u64::MAX).unwrap();
    assert_eq!(state.blob_mib(), 1);
    assert!(newer.exists(), "it has no garbage");
    assert_eq!(state.database.get(Family::State, &[0; 4]).unwrap().unwrap(), VALUE);
}

#[test]
fn unflushed_values_do_not_hide_the_ones_that_they_replace() {
    let state = State::new(&[0..80, 80..160]);
    let old = state.files("blob");
    state.write(0..160, Some(VALUE));
    state.settle(u64::MAX).unwrap();
    assert!(old.iter().all(|file| !file.exists()));
}

#[test]
fn a_state_with_little_garbage_is_not_rewritten() {
    let state = State::new(&[0..160, 160..176]);
    state.write(0..16, None);
    let before = (state.files("sst"), state.files("blob"));
    state.settle(u64::MAX).unwrap();
    assert_eq!((state.files("sst"), state.files("blob")), before);
}

/// Regression: each pruning flushed, and a node piled up a blob file every ten seconds.
#[test]
fn many_small_files_are_merged_although_they_have_no_garbage() {
    let small = |count: u32| Vec::from_iter((0..count).map(|key| key..key.saturating_add(1)));
    for (count, left) in [(7, 7), (8, 1), (40, 1)] {
        let state = State::new(&small(count));
        state.settle(u64::MAX).unwrap();
        assert_eq!(state.files("blob").len(), left, "of {count}");
        for key in (0..count).map(u32::to_be_bytes) {
            assert_eq!(state.database.get(Family::State, &key).unwrap().unwrap(), VALUE);
        }
    }
    // Forty MiB may have ten files.
    let state = State::new(&Vec::from_iter(std::iter::once(100..740).chain(small(8))));
    state.settle(u64::MAX).unwrap();
    assert_eq!(state.files("blob").len(), 9);
}

#[test]
fn copying_takes_only_the_room_that_there_is() {
    let state = State::new(&[0..32, 32..64, 64..240]);
    state.write(80..240, None);
    let error = state.settle(MIB).unwrap_err().to_string();
    assert!(error.contains("needs 3 MiB") && error.contains("only 1 MiB"), "{error}");
    let files = state.files("blob");
    assert_eq!((files.len(), state.blob_mib()), (3, 15));

    copy(&state.database, || Ok(5 * MIB / 2)).unwrap();
    assert_eq!(Vec::from_iter(files.iter().map(|file| file.exists())), [false, true, true]);
    state.settle(5 * MIB / 2).unwrap();
    assert_eq!(state.blob_mib(), 5);
}

#[test]
fn a_corrupt_state_is_reported_and_not_compacted() {
    let state = State::new(&[0..160, 160..176]);
    state.write(1..160, None);
    // RocksDB knows of the garbage, as after a kill between merging and copying.
    state.database.flush().unwrap();
    merge(&state.database).unwrap();
    edit(&state.files("blob")[0], |bytes| bytes[1000] ^= 1);
    let error = state.settle(u64::MAX).unwrap_err().to_string();
    assert!(error.contains("reading state"), "{error}");
    assert_eq!(state.database.db_int_property("rocksdb.background-errors"), Ok(0));
}

#[test]
fn files_are_emptied_up_to_the_last_one_that_pays() {
    let count = |files: &[(u64, u64)], budget| {
        let files = Vec::from_iter(files.iter().map(|&(live, garbage)| BlobFile { live, garbage }));
        files_to_empty(&files, budget)
    };
    let files = [(100, 0), (10, 90), (90, 10), (100, 0)];
    assert_eq!([1000, 105, 99].map(|budget| count(&files, budget)), [2, 1, 0]);
    assert_eq!(count(&[(400, 0), (10, 90)], 1000), 0);
}

#[test]
fn the_reserve_is_used_only_by_a_node_that_has_reached_it_and_not_while_a_backup_keeps_the_files() {
    let state = State::new(&[0..1, 1..2]);
    let free = state.database.free_space().unwrap();
    let has_room = |bytes, is_reached| state.database.room_for_copies(Floor { bytes, is_reached }).unwrap() > 0;
    let cases = [(free / 4, false), (free / 4 * 3, false), (free * 2, false), (free * 2, true)];
    assert_eq!(cases.map(|(bytes, is_reached)| has_room(bytes, is_reached)), [true, true, false, true]);
    std::fs::hard_link(&state.files("blob")[0], state.dir.path().join("backup")).unwrap();
    assert_eq!(cases.map(|(bytes, is_reached)| has_room(bytes, is_reached)), [true, false, false, false]);
}
