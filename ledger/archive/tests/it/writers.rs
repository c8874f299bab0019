//! Writers that resume, are stopped, share an archive, or have another chain.

use std::fs::{self, File};
use std::sync::LazyLock;
use std::thread;
use std::time::{Duration, SystemTime};

use proptest::prelude::*;
use quipu_archive::{Archive, ArchiveError, MANIFEST_FILE, SegmentName};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_testkit::by_tier;

use crate::harness::{Chain, digests, directory, file, files, refusal};
use crate::memory::Memory;

static BUSY: LazyLock<Chain> = LazyLock::new(|| Chain::busy(2, 2));

fn identities(memory: &Memory) -> Vec<(SegmentName, Hash)> {
    let archive = Archive::open(memory.backend()).unwrap();
    let names = archive.list().unwrap().segments.into_iter().map(|entry| entry.name);
    names.map(|name| (name, archive.segment(name.first).unwrap().identity())).collect()
}

#[test]
fn a_writer_resumes_at_every_height_and_a_repeated_run_writes_nothing() {
    let chain = Chain::plain(10, true);
    let memory = Memory::default();
    let backend = memory.backend();
    for count in 4..chain.blocks.len() {
        let writer = chain.run(&backend, 4, count).unwrap();
        assert_eq!(writer.stored(), Some(Height(count as u64 - 3)));
        assert_eq!(chain.assert_prefix(&backend), count - 2);
    }
    chain.store(&backend, 4).unwrap();
    assert_eq!(files(&backend), [&file(0, 3), &file(4, 7), &file(8, 10), MANIFEST_FILE]);
    let before = memory.lock().files.clone();
    assert_eq!(chain.store(&backend, 4).unwrap().totals().segments, 0);
    assert_eq!(memory.lock().files, before);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: by_tier(12, 200), failure_persistence: None, ..ProptestConfig::default() })]

    /// A run with a smaller count than the one before it is a node that lags.
    #[test]
    fn any_split_into_runs_gives_the_same_archive(counts in prop::collection::vec(0..23_usize, 1..6), power in 0..5_u32) {
        let memory = Memory::default();
        let length = 1 << power;
        for count in counts {
            BUSY.run(&memory.backend(), length, count).unwrap();
        }
        BUSY.store(&memory.backend(), length).unwrap();
        BUSY.assert_whole(&memory.backend());
        let at_once = Memory::of(&BUSY, length);
        prop_assert_eq!(identities(&memory), identities(&at_once));
        prop_assert_eq!(files(&memory.backend()), files(&at_once.backend()));
    }
}

#[test]
fn an_open_short_segment_stays_readable_when_it_is_replaced() {
    let chain = Chain::plain(10, true);
    let backend = Memory::default().backend();
    chain.run(&backend, 8, 6).unwrap();
    let short = Archive::open(backend.clone()).unwrap().segment(Height(2)).unwrap();
    chain.store(&backend, 8).unwrap();
    assert!(!files(&backend).contains(&short.name().to_string()));
    assert_eq!(digests(&[short.block(Height(2)).unwrap()]), digests(&chain.blocks[2..=2]));
}

#[test]
fn storage_that_forbids_deletion_is_usable() {
    let chain = Chain::plain(7, true);
    let memory = Memory::default();
    memory.lock().forbids_deletion = true;
    chain.run(&memory.backend(), 8, 6).unwrap();
    chain.store(&memory.backend(), 8).unwrap();
    assert_eq!(files(&memory.backend()), [&file(0, 3), &file(0, 7), MANIFEST_FILE]);
    let names = Vec::from_iter(identities(&memory).iter().map(|(name, _)| name.to_string()));
    assert_eq!(names, [file(0, 7)]);
    assert_eq!(chain.verify(&memory.backend()).unwrap().findings, []);
    chain.assert_whole(&memory.backend());
}

#[test]
fn a_later_run_fills_a_gap_and_uploads_nothing_else() {
    let chain = Chain::small("x");
    let whole = Memory::of(&chain, 4);
    for lost in [file(0, 3), file(4, 7), file(8, 10)] {
        let memory = whole.with(&lost, None);
        assert_eq!(chain.store(&memory.backend(), 4).unwrap().totals().segments, 1);
        assert_eq!(memory.lock().files, whole.lock().files);
    }
}

#[test]
fn a_writer_that_is_stopped_after_any_call_leaves_a_valid_archive() {
    let chain = Chain::plain(10, true);
    for calls in 0.. {
        let memory = Memory::default();
        let backend = memory.backend();
        let mut reported = None;
        memory.lock().calls_left = Some(calls);
        let result = [5, 8, 11].into_iter().try_for_each(|count| {
            let mut writer = chain.writer(&backend, 4)?;
            let fed = chain.feed(&mut writer, count);
            reported = writer.stored();
            fed
        });
        memory.lock().calls_left = None;
        if result.is_ok() {
            assert!(calls > 30);
            break;
        }
        assert!(matches!(result, Err(ArchiveError::Unavailable { .. })), "{result:?}");
        if !files(&backend).is_empty() {
            assert!(Height(chain.assert_prefix(&backend) as u64).previous() >= reported);
        }
        chain.store(&backend, 4).unwrap();
        chain.assert_whole(&backend);
        let last_lost = memory.with(&file(8, 10), None).backend();
        let gaps = Archive::open(last_lost).unwrap().list().unwrap().gaps;
        assert_eq!(gaps.len(), 1, "after {calls} calls, the manifest stays behind");
    }
}

#[test]
fn a_segment_that_does_not_read_back_is_not_reported_as_stored() {
    let chain = Chain::plain(7, true);
    let memory = Memory::default();
    let mut writer = chain.run(&memory.backend(), 8, 6).unwrap();
    memory.lock().corrupts = true;
    assert!(chain.feed(&mut writer, 8).is_err());
    assert_eq!(writer.stored(), Some(Height(3)));
    // The next writer does not build on it, and the segment that it was to replace is still there.
    memory.lock().corrupts = false;
    assert!(matches!(chain.writer(&memory.backend(), 8), Err(ArchiveError::Damaged(_))));
    let memory = memory.with(&file(0, 7), None);
    assert_eq!(chain.assert_prefix(&memory.backend()), 4);
    chain.store(&memory.backend(), 8).unwrap();
    chain.assert_whole(&memory.backend());
}

#[test]
fn concurrent_writers_and_a_reader_share_a_directory() {
    let chain = Chain::plain(by_tier(30, 200), true);
    let dir = tempfile::tempdir().unwrap();
    let backend = directory(dir.path());
    let write = |step| {
        let mut writer = chain.writer(&backend, 8).unwrap();
        for count in (0..chain.blocks.len()).step_by(step).chain([chain.blocks.len()]) {
            chain.feed(&mut writer, count).unwrap();
        }
        assert_eq!(writer.stored(), Some(chain.last()));
    };
    thread::scope(|scope| {
        let writers = [1, 1, 3].map(|step| scope.spawn(move || write(step)));
        while !writers.iter().all(thread::ScopedJoinHandle::is_finished) {
            if dir.path().join(MANIFEST_FILE).exists() {
                chain.assert_prefix(&backend);
            }
        }
    });
    chain.assert_whole(&backend);
}

#[test]
fn a_writer_of_a_fork_is_refused_and_changes_nothing() {
    let chain = Chain::small("x");
    let fork = Chain::small("y");
    // The first writer stores blocks 0 to 7: as a full segment, or as a short one that the fork could replace.
    for (length, is_opened_first) in [(8, false), (8, true), (16, false), (16, true)] {
        let memory = Memory::default();
        let early = fork.writer(&memory.backend(), length).unwrap();
        chain.run(&memory.backend(), length, 10).unwrap();
        let before = memory.lock().files.clone();
        let mut writer = if is_opened_first { early } else { fork.writer(&memory.backend(), length).unwrap() };
        let finding = refusal(fork.feed(&mut writer, 11));
        assert_eq!(finding.kind, if is_opened_first { "fork" } else { "wrong_previous" });
        assert_eq!(memory.lock().files, before);
    }
}

#[test]
fn a_fork_cannot_fill_a_gap() {
    let chain = Chain::small("x");
    let fork = Chain::small("y");
    let memory = Memory::of(&chain, 4).with(&file(4, 7), None);
    let before = memory.lock().files.clone();
    assert_eq!(refusal(fork.store(&memory.backend(), 4)).kind, "fork");
    assert_eq!(memory.lock().files, before);
}

#[test]
fn another_network_or_segment_length_is_refused() {
    let chain = Chain::small("x");
    let other = Chain::plain(12, true);
    let memory = Memory::of(&chain, 4);
    let backend = memory.backend();
    let before = memory.lock().files.clone();
    assert!(matches!(other.writer(&backend, 4), Err(ArchiveError::OtherNetwork { .. })));
    let pushed = chain.writer(&backend, 4).unwrap().push(&other.blocks[11]);
    assert!(matches!(pushed, Err(ArchiveError::OtherNetwork { .. })));
    assert!(matches!(chain.store(&backend, 8), Err(ArchiveError::OtherLength(_))));
    assert_eq!(memory.lock().files, before);
}

#[test]
fn a_forged_certificate_stores_nothing() {
    let mut chain = Chain::plain(2, true);
    let backend = Memory::default().backend();
    let signatures = &mut chain.certificate.as_mut().unwrap().signatures;
    signatures[0].signature = *chain.blocks[2].block().signature().unwrap();
    assert_eq!(refusal(chain.store(&backend, 4)).kind, "wrong_stored_certificate");
    assert_eq!(files(&backend), [MANIFEST_FILE]);
}

#[test]
fn only_old_temporary_files_of_a_directory_are_removed() {
    let chain = Chain::plain(3, true);
    let dir = tempfile::tempdir().unwrap();
    for (name, hours) in [(".upload-killed", 2), (".upload-running", 0), ("notes.txt", 2)] {
        let modified = SystemTime::now() - Duration::from_secs(hours * 3600);
        File::create(dir.path().join(name)).unwrap().set_modified(modified).unwrap();
    }
    let backend = directory(dir.path());
    chain.store(&backend, 4).unwrap();
    assert_eq!(files(&backend), [".upload-running", &file(0, 3), "notes.txt", MANIFEST_FILE]);
    fs::write(dir.path().join(format!("._{}", file(0, 3))), "of a file manager").unwrap();
    assert_eq!(chain.verify(&backend).unwrap().findings, []);
}
