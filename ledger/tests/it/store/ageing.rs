//! Stores that were flushed many times: their tables are compacted, they can be read with few open files, and a lack of
//! file descriptors is never taken for damage.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::store::schema::Family;
use quipu_ledger::store::{LogChange, OnDisk, Store, StoreOptions, schema};
use quipu_ledger::verify::{self, VerifyError, VerifyOptions, VerifyReport};
use quipu_testkit::files::{edit, with_extension};

use super::{all_blocks, listing, open, small};
use crate::aged;
use crate::fixture::raw::{copy_of, delete_record, put_record, tables_of};

/// Whether this process has the hard limit of open files. If not, runs the test in a child process that has it.
fn has_file_limit(limit: u32, test: &str) -> bool {
    if std::env::var_os("QUIPU_TEST_FILE_LIMIT").is_some() {
        return true;
    }
    let script = format!("ulimit -n {limit} && exec \"$0\" --exact store::ageing::{test}");
    let mut child = Command::new("sh");
    child.args(["-c", &script]).arg(std::env::current_exe().unwrap());
    let output = child.env("QUIPU_TEST_FILE_LIMIT", "1").output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && said.contains("1 passed"), "{said}");
    false
}

fn verify(dir: &Path, blocks: &[Block]) -> Result<VerifyReport, VerifyError> {
    verify::run(dir, &blocks[0], VerifyOptions::default(), &mut |_| ())
}

fn wait_for_at_most(tables: usize, dir: &Path) {
    quipu_testkit::wait_until("the tables are merged", || aged::files(dir, "sst") <= tables);
}

/// Options that compact early, so that few tables are left waiting.
fn eager() -> StoreOptions {
    StoreOptions { merge_at: 4, ..small() }
}

#[test]
fn the_number_of_tables_does_not_grow_with_the_flushes_and_bodies_are_not_rewritten() {
    let dir = tempfile::tempdir().unwrap();
    let scratch = tempfile::tempdir().unwrap();
    let blocks = aged::chain(quipu_testkit::by_tier(80, 400), 5_000);
    let store = aged::write(dir.path(), &blocks[..4], 1, &eager());
    // The state's small blob files are merged, so take those of the bodies. Bytes 8 to 11 of a blob file are the id of
    // its column family, and RocksDB's default family has id 0.
    let bodies_id = (1_u32..).zip(Family::ALL).find(|(_, family)| *family == Family::Bodies).unwrap().0;
    let mut blobs = with_extension(dir.path(), "blob");
    blobs.retain(|path| std::fs::read(path).is_ok_and(|bytes| bytes.get(8..12) == Some(&bodies_id.to_le_bytes())));
    // The scrubber's view, whose tables are about to be compacted away.
    let tables = store.tables(scratch.path()).unwrap();
    aged::extend(&store, &blocks[4..], 1);
    wait_for_at_most(200, dir.path());
    assert!(matches!(tables.check_block(Height(3), blocks[3].hash()), Ok(OnDisk::Sound(_))));
    assert_eq!(all_blocks(&store).unwrap(), blocks);
    assert!(blobs.len() >= 2 && blobs.iter().all(|path| path.exists()));
    drop((tables, store));
    assert_eq!(verify(dir.path(), &blocks).unwrap().findings, []);
}

#[test]
fn an_uncompacted_store_is_read_and_then_compacted_with_few_open_files() {
    if !has_file_limit(128, "an_uncompacted_store_is_read_and_then_compacted_with_few_open_files") {
        return;
    }
    let young = tempfile::tempdir().unwrap();
    let old = tempfile::tempdir().unwrap();
    let blocks = aged::chain(280, 10);
    drop(aged::write(young.path(), &blocks, usize::MAX, &small()));
    aged::copy_uncompacted(young.path(), old.path(), 140, true);
    let before = listing(old.path());

    let report = verify(old.path(), &blocks).unwrap();
    assert_eq!((report.findings, report.height), (vec![], Height(281)));
    assert!(report.unchecked[0].contains("stray keys"));
    let exported = quipu_ledger::transfer::ExportSource::open(old.path()).unwrap();
    assert!(Vec::from_iter(exported.blocks().map(|block| block.unwrap().0)) == blocks);
    drop(exported);
    assert!(listing(old.path()) == before, "reading changed the copy");

    for (family, number, value, kind) in [
        (Family::Headers, 100, None, "truncated"),
        (Family::Bodies, 900, Some(b"extra"), "truncated"),
        // Each block has a run of two entries, which starts at an odd index.
        (Family::Journal, 101, None, "missing_record"),
        (Family::Journal, 101, Some(b"other"), "changed_record"),
        (Family::Journal, 90_000, Some(b"extra"), "extra_record"),
    ] {
        let copy = copy_of(old.path());
        let key = schema::index_key(number);
        match value {
            Some(value) => put_record(&aged::raw(copy.path()), family, key, value),
            None => delete_record(&aged::raw(copy.path()), family, key),
        }
        let findings = verify(copy.path(), &blocks).unwrap().findings;
        assert_eq!(findings.first().map(|first| first.kind), Some(kind), "{family:?} {number}");
    }

    let store = open(old.path());
    assert_eq!(all_blocks(&store).unwrap(), blocks);
    wait_for_at_most(40, old.path());
    drop(store);
    let report = verify(old.path(), &blocks).unwrap();
    assert_eq!((report.findings, report.unchecked), (vec![], vec![]));
}

#[test]
fn compaction_goes_around_a_damaged_table_before_and_after_its_repair() {
    let dir = tempfile::tempdir().unwrap();
    let blocks = aged::chain(80, 10);
    drop(aged::write(dir.path(), &blocks[..6], usize::MAX, &eager()));
    let table = tables_of(&aged::raw(dir.path()), Family::Bodies).remove(0);
    edit(&table, |bytes| bytes[200] ^= 1);

    // Executing needs the genesis, which is in the damaged table: only the log grows.
    let store = Store::open_with(dir.path(), &eager()).unwrap();
    let grow = |blocks: &[Block], tables| {
        for block in blocks {
            store.write_log(&[LogChange::Append(block.clone())], false).unwrap();
            store.flush().unwrap();
        }
        wait_for_at_most(tables, dir.path());
    };
    grow(&blocks[6..44], 60);
    assert!(all_blocks(&store).is_err());
    let repairs: Vec<_> = blocks[..6].iter().cloned().map(LogChange::Restore).collect();
    store.write_log(&repairs, true).unwrap();
    grow(&blocks[44..], 100);
    assert_eq!(store.stopped_and_failed().unwrap(), (false, 0));
    assert_eq!(all_blocks(&store).unwrap(), blocks);
}

#[test]
fn running_out_of_file_descriptors_at_any_point_is_not_damage() {
    if !has_file_limit(256, "running_out_of_file_descriptors_at_any_point_is_not_damage") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let scratch = tempfile::tempdir().unwrap();
    // Blob files are opened when they are first read, long after the database.
    let blocks = aged::chain(8, 5_000);
    drop(aged::write(dir.path(), &blocks, 3, &small()));
    let mut held: Vec<File> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    let mut failures = 0;
    loop {
        match Store::open_read_only(dir.path(), scratch.path()) {
            Ok(store) => {
                assert!(!store.had_corrupt_tail());
                if let Err(error) = all_blocks(&store) {
                    assert!(error.is_environmental() && !error.to_string().contains("damaged"), "{error}");
                }
            }
            Err(error) => assert!(error.is_environmental(), "{error}"),
        }
        match verify(dir.path(), &blocks) {
            Ok(report) => break assert_eq!(report.findings, [], "after {failures} failures"),
            Err(error) => assert!(error.to_string().contains("Too many open files"), "{error}"),
        }
        failures += 1;
        // RocksDB sleeps for a second after each flush of the scratch store that fails.
        held.truncate(held.len() - quipu_testkit::by_tier(7, 1));
    }
    assert!(failures > 2);
}

#[test]
fn the_smallest_write_buffers_hold_many_small_blocks() {
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions { write_buffers: 8 * 1024 * 1024, ..small() };
    let store = aged::write(dir.path(), &aged::chain(200, 1_000), usize::MAX, &options);
    drop(store);
    // One flush makes one blob file, for the values of the state.
    assert_eq!(aged::files(dir.path(), "blob"), 1);
}
