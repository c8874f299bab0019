//! An archive of format 1 keeps opening. The files in `fixtures/format-1` are frozen: never regenerate them.
//!
//! They hold 11 blocks in segments of 8, with an upgrade, three policies, a membership change and failed transactions.

use std::fs;
use std::path::Path;

use quipu_archive::{Archive, MANIFEST_FILE};
use quipu_crypto::id::Height;
use quipu_ledger::recorded::RecordedBlock;

use crate::fixture;
use crate::harness::{Chain, directory, file, files, read};

const TIP: &str = "fdddf0ae0cf505ffce03e8693ef72336ba1240607194a27ca9f0a9bd43e1feb2";
const CONTEXT_DIGEST: &str = "5bbe76346e4bfab1d4ec647872836000bfb122c4808e2414f1b8c762db82c412";

#[test]
fn an_archive_of_format_1_opens_whole_and_is_continued() {
    let dir = tempfile::tempdir().unwrap();
    let frozen = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/format-1");
    for name in [&file(0, 7), &file(8, 10), MANIFEST_FILE] {
        fs::copy(frozen.join(name), dir.path().join(name)).unwrap();
    }
    let backend = directory(dir.path());
    let mut chain = Chain { blocks: read(&backend).unwrap(), certificate: None };
    let report = chain.verify(&backend).unwrap();
    assert_eq!((report.findings, report.certified, report.transactions), (vec![], Some(Height(10)), 10));
    let context = chain.writer(&backend, 8).unwrap().context().unwrap().clone();
    assert_eq!([report.tip.to_string(), context.digest().to_string()], [TIP, CONTEXT_DIGEST]);
    let start = Archive::open(backend.clone()).unwrap().segment(Height(8)).unwrap().start().unwrap();
    assert_eq!(start.unwrap().governance().policies().count(), 3);

    let next = fixture::next(context.tip(), fixture::transactions_of(Vec::new()));
    let signers = [(0, false, fixture::node_key(0))];
    chain.certificate = Some(fixture::certificate(next.header(), next.header().term, &signers));
    chain.blocks.push(RecordedBlock::new(next, Vec::new()).unwrap());
    chain.store(&backend, 8).unwrap();
    assert_eq!(files(&backend), [&file(0, 7), &file(8, 11), MANIFEST_FILE]);
    chain.assert_whole(&backend);
    assert_eq!(chain.verify(&backend).unwrap().findings, []);
}
