//! Repeated exports: they continue, restore what is missing, survive a kill, and refuse what is not theirs.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use proptest::prelude::*;
use proptest::sample::Index;
use quipu_analytics::tables::{Table, TableWriter, TablesError};
use quipu_ledger::recorded::RecordedBlock;

use super::chains::write_tables;
use crate::audit::cases::archive_chain;
use crate::fixture;
use crate::generated::chain::ExportedChain;
use crate::generated::names::ALICE;
use crate::generated::traffic::Traffic;
use crate::run::{CommandOutput, quipu_json, words};

const FIRST_WRITES: &str = "writes/000000000000-000000001023.parquet";
const STATE: &str = "_quipu_state";

/// A chain with traffic at the start of each of `ranges` ranges, the last of which is short. Chains with different
/// values of `fork` differ from block 100 on.
fn chain(ranges: usize, fork: &str) -> ExportedChain {
    let mut chain = ExportedChain::with_policies(2);
    let mut traffic = Traffic::new(7);
    traffic.is_upgraded = true;
    for range in 0..ranges {
        while chain.height() < range * 1024 {
            let put = (ALICE, fixture::put("default", "fork", fork));
            chain.send((chain.height() == 99).then_some(put));
        }
        traffic.fill(&mut chain, 12);
        chain.commits = true;
    }
    chain
}

/// Every file below `dir` with its contents.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            found.extend(files(&entry.path()).into_iter().map(|(path, bytes)| (name.join(path), bytes)));
        } else {
            found.insert(name, fs::read(entry.path()).unwrap());
        }
    }
    found
}

fn one_shot(blocks: &[RecordedBlock]) -> BTreeMap<PathBuf, Vec<u8>> {
    let dir = tempfile::tempdir().unwrap();
    write_tables(dir.path(), blocks).unwrap();
    files(dir.path())
}

/// Writes the archive `dir`.
fn archive(dir: &Path, mut chain: ExportedChain) -> Vec<RecordedBlock> {
    archive_chain(&mut chain, dir, None);
    chain.recorded()
}

fn export(dir: &Path, source: &str, out: &str) -> CommandOutput {
    quipu_json(dir, &["export", source, "--format", "parquet", "--out", out])
}

#[test]
fn exports_in_steps_give_the_files_of_one_export_and_restore_missing_ones() {
    let dir = tempfile::tempdir().unwrap();
    let blocks = chain(3, "a").recorded();
    let dir = dir.path();
    let whole = one_shot(&blocks);
    assert_eq!(whole.len(), 3 * Table::ALL.len() + 1);
    let mut before = 0;
    for count in [1, 10, 10, 1023, 1024, 1024, 1025, 2050, blocks.len()] {
        let summary = write_tables(dir, &blocks[..count]).unwrap();
        assert_eq!(summary.added_blocks, u64::try_from(count - before).unwrap());
        before = count;
    }
    assert!(files(dir) == whole);
    let network = blocks[0].block().header().network;
    assert_eq!(TableWriter::open(dir, network).unwrap().next_height().get(), 2048);

    fs::remove_file(dir.join(FIRST_WRITES)).unwrap();
    fs::remove_dir_all(dir.join("holds")).unwrap();
    let damaged = files(dir);
    let short = write_tables(dir, &blocks[..2050]);
    assert!(matches!(short, Err(TablesError::Missing { .. })), "{short:?}");
    let forked = write_tables(dir, &chain(3, "b").recorded());
    assert!(matches!(forked, Err(TablesError::OtherChain(_))), "{forked:?}");
    assert!(files(dir) == damaged, "a refused source has changed the tables");
    assert_eq!(write_tables(dir, &blocks).unwrap().restored_files, 4);
    assert!(files(dir) == whole);
}

#[test]
fn a_directory_with_other_contents_or_another_writer_is_refused_and_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let tables = dir.path().join("tables");
    let dir = dir.path();
    let blocks = archive(&dir.join("sound"), chain(2, "a"));
    archive(&dir.join("fork"), chain(2, "b"));
    archive(&dir.join("short"), chain(1, "a"));
    let mut short_fork = chain(1, "a");
    short_fork.send([(ALICE, fixture::put("default", "other", "branch"))]);
    archive(&dir.join("short-fork"), short_fork);
    archive(&dir.join("foreign"), ExportedChain::new(1, |_| ()));
    export(dir, "sound", "tables").expect(0);
    let refuses = |source: &str, out: &str, exit: i32, code: &str| {
        let before = files(dir);
        assert_eq!(export(dir, source, out).expect(exit).error().0, code);
        assert!(files(dir) == before, "{code}");
    };
    refuses("foreign", "tables", 1, "other_network");
    refuses("fork", "tables", 3, "other_chain");
    refuses("short-fork", "tables", 3, "other_chain");
    assert_ne!(export(dir, "short", "tables").expect(0).json()["source_behind"], "0");
    refuses("sound", "fork", 1, "not_tables");
    refuses("sound", "s3://bucket/tables", 2, "usage");
    refuses("sound", "tables/_quipu_state", 1, "not_tables");

    let writer = TableWriter::open(&tables, blocks[0].block().header().network).unwrap();
    refuses("sound", "tables", 1, "in_use");
    drop(writer);

    let copy = tables.join("writes/copy.parquet");
    fs::copy(tables.join(FIRST_WRITES), &copy).unwrap();
    refuses("sound", "tables", 1, "not_tables");
    fs::rename(copy, tables.join("mine.parquet")).unwrap();
    assert_eq!(export(dir, "sound", "tables").expect(0).json()["added_blocks"], "0");

    fs::write(tables.join(STATE), "quipu-tables 4\n").unwrap();
    refuses("sound", "tables", 7, "upgrade_needed");
    fs::write(tables.join(STATE), "quipu-tables 1\n").unwrap();
    refuses("sound", "tables", 3, "tables_damaged");
    quipu_json(dir, &["export", "sound", "--format", "parquet"]).expect(2);
}

#[test]
fn a_kill_at_any_rename_or_fsync_shows_only_whole_files_and_the_next_export_completes_them() {
    if !quipu_testkit::can_run("strace", &["-o", "/dev/null", "true"], "strace cannot run") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let tables = dir.path().join("tables");
    let dir = dir.path();
    let blocks = archive(&dir.join("archive"), chain(2, "a"));
    let earlier = one_shot(&blocks[..10]);
    let whole = one_shot(&blocks);
    for (calls, count) in [("/^rename", 22), ("fsync", 44)] {
        for call in quipu_testkit::sample(1..=count, 3) {
            // Every other export is the first one in its directory.
            if call % 2 == 0 {
                write_tables(&tables, &blocks[..10]).unwrap();
            }
            let mut strace = Command::new("strace");
            strace.args(words(&format!("-o /dev/null -e inject={calls}:signal=KILL:when={call}")));
            strace.arg(quipu_testkit::cli_program());
            strace.args(words("export archive --format parquet --out tables"));
            let status = strace.current_dir(dir).output().unwrap().status;
            assert_eq!(status.code(), None, "{calls} {call} was not killed");
            for (path, bytes) in files(&tables) {
                let is_whole = [&earlier, &whole].iter().any(|files| files.get(&path) == Some(&bytes));
                assert!(is_whole || !path.to_str().unwrap().contains(".parquet"), "{path:?}");
            }
            // Even a source that is shorter than that of the killed export leaves all tables at one height.
            let last = write_tables(&tables, &blocks[..10]).unwrap().last.unwrap().height;
            let count = usize::try_from(last.next().get()).unwrap();
            assert!(files(&tables) == one_shot(&blocks[..count]), "{calls} {call}");
            write_tables(&tables, &blocks).unwrap();
            assert!(files(&tables) == whole, "{calls} {call}");
            fs::remove_dir_all(&tables).unwrap();
        }
    }
}

#[test]
fn a_changed_state_file_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let blocks = chain(2, "a").recorded();
    write_tables(dir.path(), &blocks).unwrap();
    let sound = fs::read(dir.path().join(STATE)).unwrap();
    proptest!(|(at: Index, flip in 1..=255_u8, is_cut: bool)| {
        let at = at.index(sound.len());
        let mut changed = sound.clone();
        changed[at] ^= flip;
        changed.truncate(if is_cut { at } else { sound.len() });
        fs::write(dir.path().join(STATE), changed).unwrap();
        let opened = TableWriter::open(dir.path(), blocks[0].block().header().network);
        prop_assert!(matches!(opened, Err(TablesError::Damaged(_) | TablesError::NewerFormat(_))));
    });
}
