//! The export format: an export reads back, and other input is rejected.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use quipu_crypto::id::{BlockId, Height};
use quipu_ledger::block::Block;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::codec::{self, DecodeError};
use quipu_ledger::export::{EXPORT_TITLE, ExportError, ExportReader, ExportRecordError, ExportedBlock};
use quipu_ledger::store::Gap;
use quipu_ledger::store::schema::{Family, height_key, meta};
use quipu_ledger::transfer::{ExportSource, ExportSourceError};
use quipu_ledger::verify::VerifyError;

use super::fixture::filled::{CERTIFIED, EXECUTED, TIP};
use super::fixture::raw::{Raw, original};
use super::{few, records, sound, write};

/// All blocks up to the end, or what is wrong.
fn read(bytes: &[u8]) -> Result<Vec<ExportedBlock>, ExportError> {
    ExportReader::begin(bytes)?.collect()
}

/// The last block before what is wrong, and that.
fn fault(bytes: &[u8]) -> (Option<u64>, ExportRecordError) {
    match read(bytes) {
        Err(ExportError::Fault { last, fault, .. }) => (last.map(|last| last.height.get()), fault),
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_export_holds_the_final_chain_and_the_newest_certificate_and_reads_back() {
    let (dir, filled) = original();
    let chain = ExportSource::open(dir.path()).unwrap();
    let last = usize::try_from(EXECUTED.get()).unwrap();
    assert_eq!(chain.last(), filled.blocks[last].id(), "blocks above may be replaced");
    let given: Vec<_> = chain.blocks().map(Result::unwrap).collect();
    let bytes = write(given.iter().map(|(block, certificate)| (block, *certificate)));

    let read = read(&bytes).unwrap();
    let certified: Vec<Height> = read.iter().filter(|one| one.certificate.is_some()).map(|one| one.id.height).collect();
    assert_eq!(certified, [CERTIFIED]);
    let ids: Vec<BlockId> = read.iter().map(|one| one.id).collect();
    let blocks: Vec<Block> = read.into_iter().map(|one| one.open().unwrap()).collect();
    assert_eq!(blocks, filled.blocks[..=last]);
    assert_eq!(ids, blocks.iter().map(Block::id).collect::<Vec<_>>());
    let outcomes = chain.outcomes(EXECUTED).unwrap().unwrap();
    assert_eq!(outcomes.len(), blocks[last].transactions().len());
    assert_eq!(chain.outcomes(TIP).unwrap(), None);
}

#[test]
fn an_export_that_was_cut_says_up_to_where_it_is_whole() {
    let bytes = sound();
    assert_eq!(read(&bytes).unwrap().len(), 4);
    // Block 0, 1, 2, the certificate, block 3, the end.
    let begins = records(&bytes);
    assert_eq!(begins.len(), 7);
    for length in EXPORT_TITLE.len()..bytes.len() {
        let whole = begins.iter().filter(|begin| **begin <= length).count() - 1;
        let expected = [None, Some(0), Some(1), Some(2), Some(2), Some(3)][whole];
        match read(&bytes[..length]).unwrap_err() {
            ExportError::Cut { last } => assert_eq!(last.map(|last| last.height.get()), expected, "{length}"),
            other => panic!("{length}: {other}"),
        }
    }
    let text = read(&bytes[..begins[5]]).unwrap_err().to_string();
    assert_eq!(text, "the export is truncated: it is intact up to block 3");
    for length in 0..EXPORT_TITLE.len() {
        assert!(matches!(read(&bytes[..length]), Err(ExportError::Title)), "{length}");
    }
    let mut blocks = ExportReader::begin(&bytes[..begins[2]]).unwrap();
    assert_eq!(blocks.by_ref().filter(Result::is_ok).count(), 2, "what is whole can be read");
    assert!(blocks.next().is_none(), "after an error comes nothing");
}

#[test]
fn records_out_of_order_are_refused() {
    let (blocks, certificate) = few();
    let plain = |heights: &[usize]| write(heights.iter().map(|height| (&blocks[*height], None)));
    let order = |found, expected| ExportRecordError::Order { found: Height(found), expected: Height(expected) };
    assert_eq!(fault(&plain(&[1, 2])), (None, order(1, 0)));
    assert_eq!(fault(&plain(&[0, 2])), (Some(0), order(2, 1)));
    assert_eq!(fault(&plain(&[0, 1, 1])), (Some(1), order(1, 2)));
    assert_eq!(fault(&plain(&[])), (None, ExportRecordError::End));
    let elsewhere = write([(&blocks[0], None), (&blocks[1], Some(certificate))]);
    assert_eq!(fault(&elsewhere), (Some(1), ExportRecordError::Certificate));

    let bytes = sound();
    let begins = records(&bytes);
    let record = |number: usize| &bytes[begins[number]..begins[number + 1]];
    let of = |numbers: &[usize]| {
        let records = numbers.iter().map(|number| record(*number));
        [&EXPORT_TITLE[..]].into_iter().chain(records).collect::<Vec<_>>().concat()
    };
    assert_eq!(of(&[0, 1, 2, 3, 4, 5]), bytes);
    assert_eq!(fault(&of(&[3])), (None, ExportRecordError::Certificate));
    assert_eq!(fault(&of(&[0, 1, 2, 3, 3])), (Some(2), ExportRecordError::Certificate));
    assert_eq!(fault(&of(&[0, 1, 2, 5])), (Some(2), ExportRecordError::End));
    for more in [&[5_usize][..], &[0], &[4]] {
        let numbers = [&[0, 1, 2, 3, 4, 5], more].concat();
        assert_eq!(fault(&of(&numbers)), (Some(3), ExportRecordError::BehindEnd));
    }
}

#[test]
fn a_length_is_held_against_its_cap_before_anything_is_read() {
    let cap = 1024 * 1024 + 64;
    let with = |length: &[u8]| [EXPORT_TITLE, length].concat();
    let too_long = |length| ExportRecordError::Record(DecodeError::TooLong { length, cap });
    assert_eq!(fault(&with(&codec::encode(&u32::MAX))), (None, too_long(u32::MAX as usize)));
    let one_more = u32::try_from(cap + 1).unwrap();
    assert_eq!(fault(&with(&codec::encode(&one_more))), (None, too_long(cap + 1)));
    // A longer form than the number needs, and numbers of more than 32 bits.
    let longer = ExportRecordError::Record(DecodeError::NotCanonical);
    assert_eq!(fault(&with(&[0x81, 0])), (None, longer));
    for length in [[0xff, 0xff, 0xff, 0xff, 0x1f], [0xff; 5]] {
        assert_eq!(fault(&with(&length)), (None, ExportRecordError::Record(DecodeError::Malformed)));
    }
    // A certificate has a lower one.
    let (blocks, certificate) = few();
    let long = Certificate {
        signatures: certificate.signatures.iter().cycle().take(200).copied().collect(),
        ..certificate.clone()
    };
    let long = write([(&blocks[0], None), (&blocks[1], None), (&blocks[2], Some(&long))]);
    assert!(matches!(fault(&long), (Some(2), ExportRecordError::Record(DecodeError::TooLong { .. }))));
}

#[test]
fn other_files_are_named_for_what_they_are() {
    assert!(matches!(read(b"{\"height\": \"0\", \"x\": 1}\n"), Err(ExportError::Lines)));
    assert!(matches!(read(b"quipu-export 2\nxxxx"), Err(ExportError::Title)));
    assert!(matches!(read(b""), Err(ExportError::Title)));
}

fn refused(raw: Raw) -> ExportSourceError {
    let dir = raw.into_dir();
    match ExportSource::open(dir.path()) {
        Ok(_) => panic!("it was opened"),
        Err(error) => error,
    }
}

#[test]
fn a_copy_without_the_whole_chain_is_refused_and_says_what_is_missing() {
    let raw = Raw::with(Family::Meta, meta::PRUNED, &height_key(Height(5)));
    assert!(matches!(refused(raw), ExportSourceError::Pruned { from: Height(5) }));

    let first = Height(3);
    let last = original().1.blocks[9].header().executed;
    let raw = Raw::with(Family::Meta, meta::GAP, &codec::encode(&Gap { first, last }));
    match refused(raw) {
        ExportSourceError::Gap { first: Height(3), last: found } => assert_eq!(found, last.height),
        other => panic!("{other}"),
    }

    let raw = Raw::with(Family::Meta, meta::COMMIT, &height_key(Height(50)));
    assert!(matches!(refused(raw), ExportSourceError::Truncated { tip: TIP, known: Height(50) }));

    let raw = Raw::new();
    let mut other = codec::decode::<Certificate>(&raw.get(Family::Certificates, &height_key(CERTIFIED)), 9344).unwrap();
    other.hash = original().1.blocks[3].hash();
    raw.put(Family::Certificates, &height_key(CERTIFIED), &codec::encode(&other));
    assert!(matches!(refused(raw), ExportSourceError::OtherBlock { height: CERTIFIED }));

    let nothing = tempfile::tempdir().unwrap();
    let refused = ExportSource::open(nothing.path()).err().unwrap();
    assert!(matches!(refused, ExportSourceError::Place(VerifyError::NoStore { .. })), "{refused}");
}

#[test]
fn a_damaged_block_ends_an_export_with_an_error() {
    let dir = Raw::without(Family::Bodies, &height_key(Height(17))).into_dir();
    let chain = ExportSource::open(dir.path()).unwrap();
    let blocks: Vec<_> = chain.blocks().collect();
    let error = blocks.last().unwrap().as_ref().err().unwrap();
    assert!(error.to_string().contains("block 17"), "{error}");
    assert_eq!(blocks.iter().filter(|block| block.is_err()).count(), 1);
}

/// Whatever is read to its end is what would be written.
fn is_canonical(bytes: &[u8]) {
    let Ok(read) = read(bytes) else { return };
    let blocks: Option<Vec<_>> = read
        .into_iter()
        .map(|one| {
            let certificate = one.certificate.clone();
            Some((one.open().ok()?, certificate))
        })
        .collect();
    if let Some(blocks) = blocks {
        assert_eq!(write(blocks.iter().map(|(block, certificate)| (block, certificate.as_ref()))), bytes);
    }
}

proptest! {
    #[test]
    fn random_bytes_never_panic_a_reader(bytes in vec(any::<u8>(), 0..400), more in vec(any::<u8>(), 0..40)) {
        is_canonical(&bytes);
        is_canonical(&[EXPORT_TITLE, &bytes[..]].concat());
        let bytes = sound();
        let last = *records(&bytes).iter().rev().nth(1).unwrap();
        is_canonical(&[&bytes[..last], &more].concat());
    }

    #[test]
    fn a_mutated_export_never_panics_a_reader(
        changes in vec((any::<Index>(), any::<u8>()), 1..4), cut in any::<Index>(), put in vec(any::<u8>(), 0..4)
    ) {
        let mut bytes = sound();
        for (at, value) in changes {
            let at = at.index(bytes.len());
            bytes[at] = value;
        }
        is_canonical(&bytes);
        let at = cut.index(bytes.len());
        bytes.splice(at..at, put);
        is_canonical(&bytes);
    }
}
