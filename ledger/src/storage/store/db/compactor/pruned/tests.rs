use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quipu_crypto::hash::{Context, Hash};
use quipu_testkit::files::{edit, with_extension};
use rocksdb::WriteBatch;

use super::super::Shared;
use super::*;
use crate::storage::store::StoreOptions;
use crate::storage::store::db::{Database, Durability, OpenMode};

/// Bodies of these sizes are in blob files, and in tables.
const LARGE: usize = 5_000;
const SMALL: usize = 2_000;

fn open(dir: &Path, pruned: u64) -> CompactionWorker {
    let database = Database::open(dir, &StoreOptions::default(), &OpenMode::Create).unwrap();
    let shared = Shared::new(&database, Height(pruned), 0, deletion).unwrap();
    CompactionWorker::new(Arc::new(database), Arc::new(shared))
}

fn append(worker: &CompactionWorker, heights: Range<u64>, bytes: usize) {
    let bodies = worker.database.family(Family::Bodies).unwrap();
    let mut batch = WriteBatch::default();
    let part = |part: usize| *Hash::of(Context::Network, &[&part.to_le_bytes()]).as_bytes();
    let body = Vec::from_iter((0..bytes / 32).flat_map(part));
    heights.for_each(|height| batch.put_cf(bodies, height.to_be_bytes(), &body));
    worker.database.write(batch, Durability::Logged).unwrap();
}

/// Bodies 0 to 39, in four tables of the last level. Returns the tables too.
fn filled(dir: &Path, bytes: usize) -> (CompactionWorker, Vec<PathBuf>) {
    let worker = open(dir, 0);
    for (first, last) in [(0, 9), (10, 19), (20, 29), (30, 39_u64)] {
        append(&worker, first..last.saturating_add(1), bytes);
        let first = u64::to_be_bytes(first);
        let last = last.to_be_bytes();
        worker.database.compact(Family::Bodies, &first, &last).unwrap();
    }
    (worker, with_extension(dir, "sst"))
}

/// Blocks 0 and 8 are membership blocks.
fn deletion(database: &Database, heights: Range<Height>) -> Result<WriteBatch, StoreError> {
    let bodies = database.family(Family::Bodies)?;
    let mut batch = WriteBatch::default();
    batch.delete_range_cf(bodies, height_key(heights.start), height_key(heights.end));
    for height in [Height(0), Height(8)].into_iter().filter(|height| heights.contains(height)) {
        batch.put_cf(bodies, height_key(height), b"membership");
    }
    Ok(batch)
}

fn prune(worker: &CompactionWorker, heights: Range<u64>) {
    let batch = deletion(&worker.database, Height(heights.start)..Height(heights.end));
    worker.database.write_apart(batch.unwrap()).unwrap();
    *worker.shared.pruned.lock() = Height(heights.end);
}

fn settle(worker: &mut CompactionWorker) -> Result<(), StoreError> {
    (0..12).try_for_each(|_| worker.free_pruned())
}

fn exist(files: &[PathBuf]) -> Vec<bool> {
    files.iter().map(|file| file.exists()).collect()
}

fn heights(worker: &CompactionWorker) -> Vec<u64> {
    assert_eq!(worker.database.db_int_property("rocksdb.background-errors"), Ok(0));
    let is_stored = |height: &u64| worker.database.contains(Family::Bodies, &height.to_be_bytes()).unwrap();
    (0..40).filter(is_stored).collect()
}

#[test]
fn each_pruning_is_freed_once_the_snapshots_before_it_are_gone() {
    let dir = tempfile::tempdir().unwrap();
    let (mut worker, _) = filled(dir.path(), LARGE);
    let blobs = with_extension(dir.path(), "blob");
    let database = Arc::clone(&worker.database);
    let first = database.snapshot();
    prune(&worker, 0..10);
    settle(&mut worker).unwrap();
    assert_eq!(exist(&blobs), [true; 4]);

    let second = database.snapshot();
    prune(&worker, 10..30);
    drop(first);
    settle(&mut worker).unwrap();
    assert_eq!(exist(&blobs), [false, true, true, true]);
    drop(second);
    settle(&mut worker).unwrap();
    assert_eq!(exist(&blobs), [false, false, false, true]);
    assert_eq!(heights(&worker), Vec::from_iter([0, 8].into_iter().chain(30..40)));
}

#[test]
fn a_start_frees_what_was_left_or_compacted_under_a_snapshot_and_nothing_twice() {
    for is_compacted in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let (worker, _) = filled(dir.path(), LARGE);
        let blobs = with_extension(dir.path(), "blob");
        let snapshot = worker.database.snapshot();
        prune(&worker, 0..30);
        if is_compacted {
            (worker.database.compact(Family::Bodies, &[0; 8], &height_key(Height(30)))).unwrap();
        }
        drop(snapshot);
        drop(worker);
        settle(&mut open(dir.path(), 30)).unwrap();
        assert_eq!(exist(&blobs), [false, false, false, true]);
        let tables = with_extension(dir.path(), "sst");
        settle(&mut open(dir.path(), 30)).unwrap();
        assert_eq!(with_extension(dir.path(), "sst"), tables);
    }
}

#[test]
fn tables_of_kept_bodies_are_not_rewritten() {
    let dir = tempfile::tempdir().unwrap();
    let (mut worker, tables) = filled(dir.path(), SMALL);
    append(&worker, 40..41, SMALL);
    prune(&worker, 0..15);
    append(&worker, 41..42, SMALL);
    settle(&mut worker).unwrap();
    assert_eq!(exist(&tables), [false, false, true, true]);
}

#[test]
fn damaged_and_missing_blob_files_do_not_keep_their_space() {
    let dir = tempfile::tempdir().unwrap();
    let (mut worker, _) = filled(dir.path(), LARGE);
    let blobs = with_extension(dir.path(), "blob");
    edit(&blobs[0], |bytes| bytes[20_000] ^= 1);
    std::fs::remove_file(&blobs[1]).unwrap();
    prune(&worker, 0..30);
    settle(&mut worker).unwrap();
    assert_eq!(exist(&blobs), [false, false, false, true]);
}

#[test]
fn a_corrupt_table_is_reported_until_it_is_wholly_pruned_and_then_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let (worker, tables) = filled(dir.path(), SMALL);
    drop(worker);
    edit(&tables[0], |bytes| bytes[200] ^= 1);
    let mut worker = open(dir.path(), 0);
    prune(&worker, 0..8);
    let error = settle(&mut worker).unwrap_err().to_string();
    assert!(error.contains("is corrupt"), "{error}");
    prune(&worker, 8..25);
    settle(&mut worker).unwrap();
    assert_eq!(exist(&tables), [false, false, false, true]);
    assert_eq!(heights(&worker), Vec::from_iter([0, 8].into_iter().chain(25..40)));
}
