//! Damage to the files of an archive is found, and is told apart from storage that fails.

use quipu_archive::{Archive, ArchiveError, MANIFEST_FILE};
use quipu_crypto::id::Height;
use quipu_testkit::sample;

use crate::harness::{Chain, damage, directory, file};
use crate::memory::Memory;
use crate::parts::manifest;

#[test]
fn every_flipped_byte_and_every_truncation_is_found() {
    let memory = Memory::of(&Chain::small("x"), 4);
    let files = memory.lock().files.clone();
    for (name, bytes) in files {
        for at in sample(0..bytes.len(), if name == MANIFEST_FILE { 1 } else { 23 }) {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            for changed in [flipped, bytes[..at].to_vec()] {
                let finding = damage(&memory.with(&name, Some(changed)).backend());
                assert!(finding.to_string().contains(&name), "byte {at} of {name}: {finding}");
            }
        }
        for changed in [vec![], [&bytes[..], b"\n"].concat(), [b"\n", &bytes[..]].concat(), bytes.repeat(2)] {
            damage(&memory.with(&name, Some(changed)).backend());
        }
    }
}

#[test]
fn a_missing_segment_is_found_even_if_it_is_the_last() {
    let chain = Chain::small("x");
    let memory = Memory::of(&chain, 4);
    for (first, last) in [(0, 3), (4, 7), (8, 10)] {
        let backend = memory.with(&file(first, last), None).backend();
        let finding = damage(&backend);
        assert_eq!((finding.kind, finding.height()), ("truncated", Some(Height(first))));
        assert!(finding.detail.ends_with(&format!("to {last}")), "{finding}");
        assert_eq!(chain.verify(&backend).unwrap().findings, [finding]);
    }
    assert_eq!(damage(&memory.with(MANIFEST_FILE, None).backend()).kind, "missing_file");
}

#[test]
fn a_doubled_or_foreign_segment_is_found() {
    let chain = Chain::small("x");
    let memory = Memory::of(&chain, 4);
    let middle = file(4, 7);
    let last = file(8, 10);
    let of = |chain: &Chain, name: &str| Memory::of(chain, 4).get(name);
    for (name, bytes, kind) in [
        (format!("{middle}.copy"), memory.get(&middle), "extra_file"),
        (file(5, 8), memory.get(&middle), "extra_file"),
        (file(8, 11), memory.get(&middle), "changed_file"),
        (file(12, 15), memory.get(&middle), "truncated"),
        (middle.clone(), memory.get(&file(0, 3)), "changed_file"),
        (middle.clone(), of(&Chain::plain(10, true), &middle), "other_network"),
        (middle.clone(), of(&Chain::small("y"), &middle), "fork"),
        (last.clone(), of(&Chain::small("y"), &last), "fork"),
    ] {
        let report = chain.verify(&memory.with(&name, Some(bytes)).backend()).unwrap();
        assert_eq!(Vec::from_iter(report.findings.iter().map(|finding| finding.kind)), [kind], "{name}");
    }
}

#[test]
fn storage_that_fails_is_never_reported_as_damage() {
    let chain = Chain::plain(5, true);
    let memory = Memory::of(&chain, 4);
    for calls in 0.. {
        memory.lock().calls_left = Some(calls);
        match chain.verify(&memory.backend()) {
            Ok(report) => return assert_eq!((report.findings, report.height), (vec![], Height(5))),
            Err(error) => assert!(matches!(error, ArchiveError::Unavailable { .. }), "{error}"),
        }
    }
}

#[test]
fn an_empty_place_and_a_newer_format_are_not_damage() {
    let dir = tempfile::tempdir().unwrap();
    for path in [dir.path(), &dir.path().join("missing")] {
        assert!(matches!(Archive::open(directory(path)), Err(ArchiveError::NoArchive(_))));
    }
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    let newer = Memory::default().with(MANIFEST_FILE, Some(manifest(b"quipu-archive 2\nanything else\n")));
    assert!(matches!(Archive::open(newer.backend()), Err(ArchiveError::NewerFormat(2))));
}
