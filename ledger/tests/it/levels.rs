//! What each verification level detects, and resuming an interrupted verification.

use std::fs::{Permissions, set_permissions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::Height;
use quipu_ledger::codec;
use quipu_ledger::store::schema::{Family, HeaderRecord, height_key, meta};
use quipu_ledger::verify::{self, FindingLocation, Level, VerifyError, VerifyOptions, VerifyReport};
use tempfile::TempDir;

use crate::fixture::filled::{CERTIFIED, Filled, SECOND_OPENING, TIP, fill_to};
use crate::fixture::raw::{Raw, at_level, flip_first, original, verify_at};
use crate::fixture::*;

const LEVELS: [Level; 3] = [Level::Headers, Level::Bodies, Level::Replay];

/// The kind and place of the first finding at each level, in a copy that was changed.
fn found(change: impl Fn(&Raw)) -> [Option<(&'static str, FindingLocation)>; 3] {
    LEVELS.map(|level| {
        let raw = Raw::new();
        change(&raw);
        let report = raw.verify_with(at_level(level)).unwrap();
        report.findings.first().map(|first| (first.kind, first.place.clone()))
    })
}

#[test]
fn every_level_passes_a_sound_copy_and_says_what_it_leaves_open() {
    let reports = LEVELS.map(|level| verify_at(original().0.path(), at_level(level)).unwrap());
    for report in &reports {
        assert_eq!((report.findings.clone(), report.height), (vec![], TIP));
        assert_eq!(report.certified, Some(CERTIFIED));
    }
    assert_eq!(reports[0].transactions, 0);
    assert_eq!(reports[1].transactions, reports[2].transactions);
    let open = reports.map(|report| report.unchecked.join("; "));
    assert!(open[0].starts_with("transactions, results and state"), "{}", open[0]);
    assert!(open[1].starts_with("results and state"), "{}", open[1]);
    assert_eq!(open[2], "");
}

#[test]
fn a_changed_value_is_found_by_the_replay_alone_and_a_changed_transaction_by_all_who_read_it() {
    let value = found(|raw| {
        let (key, mut value) = raw.records(Family::State).remove(0);
        *value.last_mut().unwrap() ^= 1;
        raw.put(Family::State, &key, &value);
    });
    assert_eq!(value.map(|found| found.map(|(kind, _)| kind)), [None, None, Some("changed_record")]);

    let body = found(|raw| {
        let mut body = raw.get(Family::Bodies, &height_key(Height(17)));
        body[300] ^= 1;
        raw.put(Family::Bodies, &height_key(Height(17)), &body);
    });
    let damaged = Some(("damaged_block", FindingLocation::Height(Height(17))));
    assert_eq!(body, [None, damaged.clone(), damaged]);
}

/// Has the header at `height` signed by a stranger.
fn forge_signature(raw: &Raw, height: Height) {
    let place = height_key(height);
    let mut record: HeaderRecord = codec::decode(&raw.get(Family::Headers, &place), 1024).unwrap();
    record.signature = Some(key(99).sign(&record.hash));
    raw.put(Family::Headers, &place, &codec::encode(&record));
}

#[test]
fn a_certificate_makes_up_for_proposers_signatures_below_it_and_for_none_above() {
    let wrong = |height| Some(("wrong_signature", FindingLocation::Height(height)));
    let below = CERTIFIED.previous().unwrap();
    let found_below = found(|raw| forge_signature(raw, below));
    assert_eq!(found_below, [None, wrong(below), wrong(below)]);

    let above = CERTIFIED.next();
    assert_eq!(found(|raw| forge_signature(raw, above)), [(); 3].map(|()| wrong(above)));

    let without = found(|raw| {
        forge_signature(raw, below);
        raw.delete(Family::Certificates, &height_key(CERTIFIED));
    });
    assert_eq!(without, [(); 3].map(|()| wrong(below)));
}

#[test]
fn an_election_and_a_false_certificate_are_judged_at_every_level() {
    let election = found(|raw| {
        let key = height_key(SECOND_OPENING);
        let mut body = raw.get(Family::Bodies, &key);
        body[40] ^= 1;
        raw.put(Family::Bodies, &key, &body);
    });
    let damaged = Some(("damaged_block", FindingLocation::Height(SECOND_OPENING)));
    assert_eq!(election, [(); 3].map(|()| damaged.clone()));

    let certificate = found(|raw| {
        let header = original().1.blocks[usize::try_from(CERTIFIED.get()).unwrap()].header();
        let signers = [(0, false, node_key(0)), (1, false, key(99))];
        let forged = certificate(header, header.term, &signers);
        raw.put(Family::Certificates, &height_key(CERTIFIED), &codec::encode(&forged));
    });
    let wrong = Some(("wrong_stored_certificate", FindingLocation::Height(CERTIFIED)));
    assert_eq!(certificate, [(); 3].map(|()| wrong.clone()));
}

/// A chain that takes a while: some megabytes, executed to its end.
fn long() -> &'static (TempDir, Filled) {
    static LONG: OnceLock<(TempDir, Filled)> = OnceLock::new();
    LONG.get_or_init(|| {
        let dir = tempfile::tempdir().unwrap();
        let filled = fill_to(dir.path(), Height(500), Height(500));
        (dir, filled)
    })
}

/// Options that keep the progress of a verification in `scratch`.
fn resuming(level: Level, scratch: Option<&Path>) -> VerifyOptions {
    VerifyOptions { scratch: scratch.map(Path::to_owned), ..at_level(level) }
}

fn verify_long(dir: &Path, level: Level, scratch: Option<&Path>) -> Result<VerifyReport, VerifyError> {
    verify::run(dir, &genesis(1, membership(3)), resuming(level, scratch), &mut |_| {})
}

/// Verifies what the environment names, and tells how far it is.
#[test]
#[ignore = "started, and killed, by the tests below"]
fn child_that_verifies() {
    let var = |name| PathBuf::from(std::env::var_os(name).unwrap());
    let level = LEVELS[std::env::var("QUIPU_LEVEL").unwrap().parse::<usize>().unwrap()];
    let options = resuming(level, Some(&var("QUIPU_SCRATCH")));
    let _ = verify::run(&var("QUIPU_COPY"), &genesis(1, membership(3)), options, &mut |progress| {
        println!("done {}", progress.done);
        // Leaves time to be killed in.
        std::thread::sleep(std::time::Duration::from_millis(50));
    });
}

/// A directory that only its owner may read, as verification requires.
fn closed_directory() -> TempDir {
    let closed = Permissions::from_mode(0o700);
    tempfile::Builder::new().permissions(closed).tempdir().unwrap()
}

/// Has a verification in a process of its own killed when it has passed so many blocks.
fn interrupted(level: usize, after: u64) -> TempDir {
    let scratch = closed_directory();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--ignored", "--exact", "levels::child_that_verifies", "--nocapture"])
        .env("QUIPU_COPY", long().0.path())
        .env("QUIPU_SCRATCH", scratch.path())
        .env("QUIPU_LEVEL", level.to_string())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = BufReader::new(child.stdout.take().unwrap()).lines();
    let passed = |line: String| {
        let done = line.split("done ").nth(1).and_then(|count| count.parse::<u64>().ok());
        done.is_some_and(|done| done > after)
    };
    assert!(said.by_ref().any(|line| passed(line.unwrap())));
    child.kill().unwrap(); // SIGKILL
    child.wait().unwrap();
    scratch
}

#[test]
fn a_killed_verification_goes_on_from_where_it_stood() {
    for (number, level) in LEVELS.into_iter().enumerate().skip(1) {
        let scratch = interrupted(number, 300);
        let report = verify_long(long().0.path(), level, Some(scratch.path())).unwrap();
        assert!(report.resumed > Height(50), "{level:?}: only up to {}", report.resumed);
        let whole = verify_long(long().0.path(), level, None).unwrap();
        assert_eq!((whole.resumed, whole.findings.len()), (Height(0), 0));
        assert_eq!(report, VerifyReport { resumed: report.resumed, ..whole });
        // And once more: all of it is known.
        let again = verify_long(long().0.path(), level, Some(scratch.path())).unwrap();
        assert_eq!((again.resumed, again.ok()), (Height(500), true));
    }
}

#[test]
fn saved_progress_of_another_chain_is_ignored() {
    for (number, level) in LEVELS.into_iter().enumerate().skip(1) {
        let scratch = interrupted(number, 300);
        let refused = verify_at(original().0.path(), resuming(level, Some(scratch.path())));
        // A chain with the same beginning, which ends before what was checked.
        let is_other = matches!(refused, Err(VerifyError::OtherScratch { .. }));
        // The replay was beyond what that copy has executed, so it began anew.
        let anew = matches!(&refused, Ok(report) if report.ok() && report.resumed == Height(0));
        assert_eq!((is_other, anew), (level != Level::Replay, level == Level::Replay), "{refused:?}");
    }
    let scratch = closed_directory();
    let invented = Hash::of(Context::Header, &[b"never seen"]);
    let left = |file, text: String| std::fs::write(scratch.path().join(file), text).unwrap();
    left("lock", "quipu-verify 1\n".to_owned());
    left("checked", format!("quipu-checked 1\nbodies 40 {invented}\n"));
    let refused = verify_long(long().0.path(), Level::Bodies, Some(scratch.path()));
    assert!(matches!(refused, Err(VerifyError::OtherScratch { .. })), "{refused:?}");
    // What was checked of headers says nothing of bodies.
    left("checked", format!("quipu-checked 1\nheaders 40 {invented}\n"));
    let report = verify_long(long().0.path(), Level::Bodies, Some(scratch.path())).unwrap();
    assert_eq!((report.resumed, report.ok()), (Height(0), true));
}

/// The hash of a block binds its transactions, but not who proposed it.
#[test]
fn a_proposer_s_signature_that_was_changed_since_is_found_by_a_verification_that_goes_on() {
    for level in [Level::Bodies, Level::Replay] {
        let raw = Raw::new();
        let scratch = closed_directory();
        let options = || resuming(level, Some(scratch.path()));
        assert!(verify_at(original().0.path(), options()).unwrap().ok());
        forge_signature(&raw, Height(17));
        let report = raw.verify_with(options()).unwrap();
        let first = report.findings.first().map(|first| (first.kind, first.height()));
        assert_eq!(first, Some(("wrong_signature", Some(Height(17)))), "{report:?}");
        // That copy has executed less than its chain, so a replay begins anew.
        assert!(report.resumed > Height(17) || level == Level::Replay, "{report:?}");
    }
}

#[test]
fn a_mark_that_blocks_were_pruned_hides_nothing_where_they_are_there() {
    let raw = Raw::new();
    let (key, mut value) = raw.records(Family::History).remove(0);
    *value.last_mut().unwrap() ^= 1;
    raw.put(Family::History, &key, &value);
    raw.put(Family::Meta, meta::PRUNED, &height_key(Height(20)));
    let report = raw.verify_with(at_level(Level::Replay)).unwrap();
    let kinds: Vec<_> = report.findings.iter().map(|finding| finding.kind).collect();
    assert!(kinds.contains(&"changed_record") && !report.partial, "{report:?}");
}

#[test]
fn a_replay_whose_state_was_changed_is_not_taken_up() {
    let scratch = closed_directory();
    assert!(verify_long(long().0.path(), Level::Replay, Some(scratch.path())).unwrap().ok());
    flip_first(&scratch.path().join("replay"), Family::State, |_| true);
    let report = verify_long(long().0.path(), Level::Replay, Some(scratch.path())).unwrap();
    assert_eq!((report.resumed, report.ok()), (Height(0), true));
}

#[test]
fn a_directory_that_is_open_to_others_is_refused() {
    let scratch = closed_directory();
    for open in [0o722, 0o744, 0o755] {
        set_permissions(scratch.path(), Permissions::from_mode(open)).unwrap();
        let refused = verify_long(long().0.path(), Level::Bodies, Some(scratch.path()));
        assert!(matches!(refused, Err(VerifyError::Scratch(_))), "{open:o}: {refused:?}");
    }
}
