//! Storage that lags, contradicts itself, changes bytes on their way or vanishes is not a damaged archive.

use std::fs::File;
use std::io::{self, Read as _};
use std::time::Instant;

use quipu_archive::{Archive, ArchiveError, MANIFEST_FILE};
use quipu_crypto::id::Height;

use crate::harness::{Chain, damage, directory, file, files, read};
use crate::memory::Memory;

#[test]
fn segments_that_the_listing_omits_are_written_and_read() {
    let chain = Chain::small("x");
    let all = [file(0, 3), file(4, 7), file(8, 10)];
    for unlisted in all.chunks(1).chain([all.as_slice()]) {
        let memory = Memory::default();
        memory.lock().unlisted = unlisted.to_vec();
        chain.store(&memory.backend(), 4).unwrap();
        chain.assert_whole(&memory.backend());
        assert_eq!(damage(&memory.with(&all[1], None).backend()).height(), Some(Height(4)));
    }
}

#[test]
fn a_file_that_is_listed_or_accepted_but_not_supplied_is_no_damage() {
    let chain = Chain::small("x");
    for name in [MANIFEST_FILE.to_owned(), file(4, 7), file(8, 10)] {
        let memory = Memory::of(&chain, 4);
        memory.lock().unreadable = Some(name);
        assert!(matches!(read(&memory.backend()), Err(ArchiveError::Unavailable { .. })));
    }
    let memory = Memory::default();
    memory.lock().unreadable = Some(file(0, 3));
    memory.lock().unlisted = vec![file(0, 3)];
    assert!(matches!(chain.store(&memory.backend(), 4), Err(ArchiveError::Unavailable { .. })));
}

#[test]
fn one_garbled_read_is_no_damage() {
    let chain = Chain::small("x");
    let memory = Memory::of(&chain, 4);
    for reads in 0.. {
        memory.lock().garbles_after = Some(reads);
        chain.assert_whole(&memory.backend());
        let segment = Archive::open(memory.backend()).unwrap().segment(Height(5));
        segment.unwrap().block(Height(5)).unwrap();
        if memory.lock().garbles_after.is_some() {
            return assert!(reads >= 10);
        }
    }
}

#[test]
fn an_archive_that_vanishes_while_it_is_open_is_no_damage() {
    let memory = Memory::of(&Chain::small("x"), 4);
    let archive = Archive::open(memory.backend()).unwrap();
    let segment = archive.segment(Height(5)).unwrap();
    memory.lock().files.clear();
    assert!(matches!(archive.list(), Err(ArchiveError::NoArchive(_))));
    assert!(matches!(segment.block(Height(5)), Err(ArchiveError::NoArchive(_))));
}

#[test]
fn a_late_count_creates_no_manifest_in_a_place_that_has_become_empty() {
    let chain = Chain::small("x");
    let memory = Memory::default();
    let mut writer = chain.writer(&memory.backend(), 1).unwrap();
    for block in &chain.blocks {
        writer.push(block).unwrap();
    }
    memory.lock().files.clear();
    let flushed = writer.flush();
    assert!(memory.lock().files.is_empty(), "{flushed:?}");
}

#[test]
fn the_manifest_is_not_written_after_every_segment() {
    let started = Instant::now();
    let memory = Memory::of(&Chain::plain(20, true), 1);
    assert!(memory.lock().manifest_writes <= 2 + started.elapsed().as_secs());
    assert_eq!(damage(&memory.with(&file(20, 20), None).backend()).kind, "truncated");
}

#[test]
fn a_directory_takes_large_files_many_files_and_unreadable_foreign_ones() {
    let dir = tempfile::tempdir().unwrap();
    let backend = directory(dir.path());
    let mut contents = io::repeat(0).take(8 << 20).chain(b"end".as_slice());
    backend.write("large", &mut contents).unwrap();
    assert_eq!(backend.read_tail("large", 3).unwrap(), (b"end".to_vec(), (8 << 20) + 3));
    for number in 0..600 {
        File::create(dir.path().join(number.to_string())).unwrap();
    }
    std::os::unix::fs::symlink("loop", dir.path().join("loop")).unwrap();
    assert_eq!(files(&backend).len(), 602);
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: waits until the manifest is due"]
    fn an_idle_writer_counts_its_full_segments_without_a_flush() {
        let chain = Chain::small("x");
        let memory = Memory::default();
        let mut writer = chain.writer(&memory.backend(), 4).unwrap();
        for block in &chain.blocks {
            writer.push(block).unwrap();
        }
        quipu_testkit::wait_until("the loss of the last segment is noticed", || {
            writer.update_manifest_if_due().unwrap();
            matches!(read(&memory.with(&file(4, 7), None).backend()), Err(ArchiveError::Damaged(_)))
        });
    }
}
