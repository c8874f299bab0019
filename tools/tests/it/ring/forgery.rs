//! Segments that are wrong, although all their checksums are right.

use std::fs;
use std::path::Path;

use quipu_archive::{Archive, ArchiveReader, ArchiveWriter, SegmentName, SegmentReader, directory_backend};
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::recorded::RecordedBlock;

/// The segment `name` of the archive in `dir`, in which the last block has the signature of the one before.
pub(super) fn with_wrong_signature(dir: &Path, name: SegmentName) -> Vec<u8> {
    let sound = Archive::open(directory_backend(dir)).unwrap();
    let scratch = tempfile::tempdir().unwrap();
    let forged =
        Archive::open_or_create(directory_backend(scratch.path()), sound.network(), Some(sound.segment_length()));
    let mut writer = ArchiveWriter::open(forged.unwrap(), scratch.path()).unwrap();
    let mut reader = ArchiveReader::new(&sound, Height::ZERO).unwrap();
    let mut previous = None;
    // The blocks that follow need not carry the certificate that seals the segment.
    let mut sealed = SegmentReader::new(sound.segment(name.last).unwrap()).unwrap();
    while sealed.next_block().unwrap().is_some() {}
    while writer.stored() < Some(name.last) {
        let recorded = reader.next_block().unwrap().unwrap();
        let block = recorded.block();
        let own = recorded.block().signature().copied();
        let signature = if recorded.height() == name.last { previous } else { own };
        let block = Block::from_parts(block.header_bytes().to_vec(), signature, block.body_bytes().to_vec());
        let recorded = RecordedBlock::new(block.unwrap(), recorded.outcomes().to_vec());
        writer.push(&recorded.unwrap()).unwrap();
        writer.certify(sealed.certificate().unwrap()).unwrap();
        previous = own;
    }
    fs::read(scratch.path().join(name.to_string())).unwrap()
}

/// The segment `name` of the archive in `dir`, with a context that says that the chain cannot be upgraded. No header
/// covers that.
pub(super) fn with_wrong_context(dir: &Path, name: SegmentName) -> Vec<u8> {
    let segment = Archive::open(directory_backend(dir)).unwrap().segment(name.last).unwrap();
    let context = segment.start().unwrap().unwrap().encode();
    let mut bytes = fs::read(dir.join(name.to_string())).unwrap();
    let context_end = bytes.windows(context.len()).position(|window| window == context).unwrap() + context.len();
    // The flag is followed by an empty list of policies and a hash.
    assert_eq!(bytes[context_end - 34..context_end - 32], [1, 0]);
    bytes[context_end - 34] = 0;
    let index = bytes.len() - segment.tail().len();
    let end = bytes.len();
    let checksum = Hash::of(Context::ArchiveChecksum, &[&bytes[index..end - 36]]);
    bytes[end - 32..].copy_from_slice(checksum.as_bytes());
    bytes
}

/// Flips a bit in the first frame of a segment, and leaves its index as it is.
pub(super) fn damage_frame(file: &Path) {
    // The peer may have handed the segment over.
    if let Ok(mut bytes) = fs::read(file) {
        bytes[40] ^= 1;
        fs::write(file, bytes).unwrap();
    }
}
