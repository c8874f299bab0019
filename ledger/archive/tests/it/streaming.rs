//! A writer that uses no temporary file, and reads its blocks again during an upload.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quipu_archive::{Archive, ArchiveWriter, SegmentLength};
use quipu_crypto::id::Height;

use crate::harness::{Chain, directory, file};
use crate::memory::Memory;

/// A writer with segments of 16 blocks, which finds the blocks of `chain` from `pruned` on.
fn writer(place: &Path, chain: &Chain, pruned: &Arc<AtomicU64>) -> ArchiveWriter {
    let archive = Archive::open_or_create(directory(place), chain.network(), SegmentLength::new(16).ok());
    let blocks = chain.blocks.clone();
    let pruned = Arc::clone(pruned);
    let read_block = move |height: Height| {
        let kept = (height.get() >= pruned.load(Ordering::Relaxed)).then(|| blocks[height.get() as usize].clone());
        kept.ok_or_else(|| io::Error::other("pruned"))
    };
    ArchiveWriter::open_streaming(archive.unwrap(), read_block).unwrap()
}

#[test]
fn a_short_segment_grows_although_its_blocks_are_pruned() {
    let chain = Chain::plain(20, true);
    let place = tempfile::tempdir().unwrap();
    let pruned = Arc::default();
    for counts in [[5, 8], [12, 21]] {
        let mut writer = writer(place.path(), &chain, &pruned);
        for count in counts {
            chain.feed(&mut writer, count).unwrap();
            pruned.store(writer.stored().unwrap().next().get(), Ordering::Relaxed);
        }
    }
    chain.assert_whole(&directory(place.path()));
    let streamed = std::fs::read(place.path().join(file(0, 15))).unwrap();
    assert_eq!(streamed, Memory::of(&chain, 16).get(&file(0, 15)));
}

#[test]
fn a_block_that_is_gone_or_has_changed_fails_the_upload() {
    let chain = Chain::small("x");
    let fork = Chain::small("y");
    for (source, pruned, reason) in [(&chain, 1, "block 0 again for the upload: pruned"), (&fork, 0, "have changed")] {
        let place = tempfile::tempdir().unwrap();
        let mut writer = writer(place.path(), source, &Arc::new(pruned.into()));
        let error = chain.feed(&mut writer, 11).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
        assert_eq!(chain.assert_prefix(&directory(place.path())), 0);
    }
}
