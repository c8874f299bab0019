//! A power cut at every write and sync while a store that a release wrote is migrated, used and closed.
//!
//! Each image must have wholly the old format or wholly the new one. After another start, it must have the same records
//! and give the same proofs as a store that was migrated without a cut.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use quipu_crypto::id::Height;
use quipu_ledger::prover::AssembledProof;
use quipu_ledger::store::schema::{self, Family, meta};
use quipu_ledger::store::{Executor, Store};
use quipu_ledger::verify::{self, VerifyOptions};
use quipu_testkit::{first_seed, sample};
use rocksdb::{DB, IteratorMode, Options};

use super::check::{self, Derived};
use super::disk::{self, Cut, Disk, Image, Moment};
use super::trace::{self, Event};
use super::{images, runs};
use crate::fixture::raw::RETIRED;
use crate::generated::names::prefix_query;

/// This node was killed, so its last blocks are executed after the migration.
#[test]
fn format_3_is_migrated_wherever_the_power_is_cut() {
    sweep("f71a5ca-paxos", "killed", [schema::FORMAT_VERSION, schema::RUNS_FORMAT_VERSION]);
}

#[test]
fn format_4_is_migrated_wherever_the_power_is_cut() {
    sweep("f71a5ca-level-1", "stopped", [schema::UPGRADED_FORMAT_VERSION, schema::UPGRADED_RUNS_FORMAT_VERSION]);
}

fn sweep(fixture: &str, folder: &str, [old, new]: [u32; 2]) {
    if !runs::can_trace() {
        return;
    }
    let unpacked = images::scratch();
    let dir = unpack(fixture, folder, unpacked.path());
    let original = Layout::read(&dir);
    assert!(original.format == old && !original.retired.is_empty());
    let (disk, boundaries) = record(&dir);
    let expected = restart(&dir);
    let migrated = Layout::read(&dir);
    assert_eq!(migrated, Layout { format: new, retired: Vec::new(), has_retired_tables: false });
    let genesis = Store::open(&dir).unwrap().block(Height::ZERO).unwrap().unwrap();
    let report = verify::run(&dir, &genesis, VerifyOptions::default(), &mut |_| {}).unwrap();
    assert!(report.ok(), "{:?}", report.findings);

    let mut layouts = BTreeMap::new();
    let numbered = Vec::from_iter((0..).zip(&boundaries));
    let ends = numbered.first().into_iter().chain(numbered.last());
    for &(index, (moment, is_migrated)) in sample(&numbered, 23).chain(ends) {
        let seed = first_seed().wrapping_mul(1_000_003).wrapping_add(index);
        for cut in [Cut::Killed, Cut::Synced, Cut::Journal, Cut::Torn(seed), Cut::Scattered(seed)] {
            let image = disk.image(moment, cut);
            let check = || check_image(&image, [&original, &migrated], &expected);
            let (format, _) = *layouts.entry(disk::fingerprint(&image)).or_insert_with(|| {
                std::panic::catch_unwind(check).unwrap_or_else(|_| panic!("at boundary {index}, {cut:?}"))
            });
            assert!(format == new || !is_migrated, "at boundary {index}, {cut:?} undoes the migration");
        }
    }
    eprintln!("{} boundaries, {} different images", boundaries.len(), layouts.len());
    let stages = BTreeSet::from_iter(layouts.into_values());
    assert!(stages.contains(&(old, true)) && stages.contains(&(new, false)));
    // A sample may miss the few boundaries between the change of format and the compaction.
    assert!(quipu_testkit::by_tier(true, stages.contains(&(new, true))));
}

/// Returns the image's format, and whether it has tables of the retired column families.
fn check_image(image: &Image, [original, migrated]: [&Layout; 2], expected: &Contents) -> (u32, bool) {
    let dir = images::scratch();
    check::lay_out(image, dir.path());
    let found = Layout::read(dir.path());
    let is_like = |whole: &Layout| (found.format, &found.retired) == (whole.format, &whole.retired);
    assert!(
        is_like(original) || is_like(migrated),
        "format {} with {} retired records",
        found.format,
        found.retired.len()
    );
    assert!(restart(dir.path()) == *expected, "the records or proofs differ");
    assert_eq!(Layout::read(dir.path()), *migrated);
    (found.format, found.has_retired_tables)
}

/// Unpacks the store of a compatibility fixture's first node, and returns its directory.
fn unpack(fixture: &str, folder: &str, into: &Path) -> PathBuf {
    let archive = format!("../tools/tests/compatibility/fixtures/{fixture}/format-2.tar.gz");
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(archive);
    let data = format!("{folder}/node1/data");
    let status = Command::new("tar").arg("-xzf").arg(archive).arg(&data).current_dir(into).status();
    assert!(status.unwrap().success());
    into.join(data).canonicalize().unwrap()
}

/// Runs [`the_process_that_is_traced`]. Returns each boundary, and whether the migration had returned by then.
fn record(dir: &Path) -> (Disk, Vec<(Moment, bool)>) {
    let mut disk = Disk::holding(trace::read_directory(dir));
    let (output, events) = runs::trace_test("power_cut::migration::the_process_that_is_traced", dir, "", &mut disk);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut boundaries = Vec::new();
    let mut is_migrated = false;
    for event in events {
        match event {
            Event::Mark(_) => is_migrated = true,
            Event::Boundary(moment) => boundaries.push((moment, is_migrated)),
        }
    }
    assert!(is_migrated && fs::exists(dir.join("journal.index")).unwrap());
    (disk, boundaries)
}

#[test]
#[ignore = "started by the tests of the power cut"]
fn the_process_that_is_traced() {
    let Some((dir, mut marks)) = runs::traced_files() else {
        return;
    };
    let store = Store::open(&dir).unwrap();
    let executor = Executor::open(&store).unwrap();
    marks.write_all(b"migrated\n").unwrap();
    execute_log(&store, executor);
    store.close().unwrap();
}

fn execute_log(store: &Store, mut executor: Executor) {
    while let Some(block) = store.block(executor.executed().height.next()).unwrap() {
        executor.execute(&block).unwrap();
    }
}

/// The derived records, and proofs of a whole namespace now and at an earlier height.
type Contents = (Derived, [AssembledProof; 2]);

/// Opens the store as a node does, executes the rest of its log, and closes it.
fn restart(dir: &Path) -> Contents {
    let store = Store::open(dir).unwrap();
    execute_log(&store, Executor::open(&store).unwrap());
    let proofs = [None, Some(Height(store.tip().height.get() / 2))].map(|at| {
        let query = prefix_query("default", b"");
        let proof = store.prove_state(query, at, None, 1000).unwrap();
        assert!(matches!(proof, AssembledProof::Proof(_)), "{proof:?}");
        proof
    });
    let derived = check::derived(&store).unwrap();
    store.close().unwrap();
    (derived, proofs)
}

/// What the migration changes, read with RocksDB alone, because a [`Store`] derives the retired records.
#[derive(Debug, PartialEq, Eq)]
struct Layout {
    format: u32,
    retired: Derived,
    has_retired_tables: bool,
}

impl Layout {
    fn read(dir: &Path) -> Self {
        let mut options = Options::default();
        options.set_max_file_opening_threads(1);
        // Without this, RocksDB crashes in a read-only open of a store whose manifest tracks its WAL files.
        options.set_track_and_verify_wals_in_manifest(true);
        let db = DB::open_cf_for_read_only(&options, dir, Family::ALL.map(Family::name), false).unwrap();
        let handle = |family: Family| db.cf_handle(family.name()).unwrap();
        let format = db.get_cf(handle(Family::Meta), meta::FORMAT).unwrap().unwrap();
        let records = |family| {
            let records = db.iterator_cf(handle(family), IteratorMode::Start).map(Result::unwrap);
            records.map(move |(key, value)| (family.name(), key, value))
        };
        let has_tables = |family| db.get_column_family_metadata_cf(handle(family)).file_count > 0;
        Self {
            format: u32::from_be_bytes(format.try_into().unwrap()),
            retired: RETIRED.into_iter().flat_map(records).collect(),
            has_retired_tables: RETIRED.into_iter().any(has_tables),
        }
    }
}
