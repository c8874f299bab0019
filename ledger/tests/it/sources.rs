//! Chains read as a plain sequence of blocks: they are verified like a store, and can be imported into one.

use quipu_crypto::id::{Height, Incarnation};
use quipu_ledger::block::Block;
use quipu_ledger::store::Store;
use quipu_ledger::verify::{self, AuditFinding, BlockSource, FindingLocation, RawBlock, VerifyOptions, VerifyReport};

use crate::fixture::filled::{CERTIFIED, TIP};
use crate::fixture::raw::original;
use crate::fixture::*;

/// Blocks as they come from somewhere, changed on their way where `change` says so.
struct Stream {
    blocks: Vec<Block>,
    change: fn(Height, &mut RawBlock),
    read: Vec<Height>,
}

impl Stream {
    fn new(change: fn(Height, &mut RawBlock)) -> Self {
        Self { blocks: original().1.blocks.clone(), change, read: Vec::new() }
    }

    fn verify(&mut self) -> VerifyReport {
        verify::run_source(self, &original().1.genesis, VerifyOptions::default(), &mut |_| {}).unwrap()
    }
}

impl BlockSource for Stream {
    fn read(&mut self, height: Height) -> Result<Option<RawBlock>, AuditFinding> {
        self.read.push(height);
        let Some(block) = self.blocks.get(usize::try_from(height.get()).unwrap()) else {
            return Ok(None);
        };
        let header = block.header();
        let mut raw = RawBlock {
            header: block.header_bytes().to_vec(),
            hash: None,
            signature: block.signature().copied(),
            body: Some(block.body_bytes().to_vec()),
            certificate: (height == CERTIFIED).then(|| certificate(header, header.term, &by(&[0, 1]))),
        };
        (self.change)(height, &mut raw);
        Ok(Some(raw))
    }

    fn count(&self) -> u64 {
        self.blocks.len() as u64
    }
}

#[test]
fn blocks_alone_are_verified_and_each_is_asked_for_once() {
    let mut stream = Stream::new(|_, _| {});
    let report = stream.verify();
    assert_eq!(report.findings, vec![]);
    assert_eq!((report.height, report.executed, report.certified), (TIP, TIP, Some(CERTIFIED)));
    assert_eq!(report.tip, stream.blocks.last().unwrap().hash());
    let once: Vec<Height> = (0..=TIP.next().get()).map(Height).collect();
    assert_eq!(stream.read, once);
}

#[test]
fn a_stream_gives_the_same_findings_as_a_copy() {
    let first = |change: fn(Height, &mut RawBlock)| {
        let report = Stream::new(change).verify();
        let first = report.findings.first().cloned().unwrap();
        (first.kind, first.place, report.height)
    };
    let at = |height| FindingLocation::Height(Height(height));
    let flipped = first(|height, raw| {
        if height == Height(17) {
            raw.body.as_mut().unwrap()[200] ^= 1;
        }
    });
    assert_eq!(flipped, ("damaged_block", at(17), Height(16)));
    let bare = first(|height, raw| {
        if height == Height(9) {
            raw.body = None;
        }
    });
    assert_eq!(bare, ("truncated", at(9), Height(8)));
    let unsigned = first(|height, raw| {
        if height == Height(5) {
            raw.signature = None;
        }
    });
    assert_eq!(unsigned, ("not_signed", at(5), Height(4)));
    let certificate = first(|_, raw| {
        if let Some(certificate) = &mut raw.certificate {
            certificate.signatures.pop();
        }
    });
    assert_eq!(certificate, ("wrong_stored_certificate", FindingLocation::Height(CERTIFIED), TIP));
}

#[test]
fn an_imported_chain_is_the_store_of_a_node_that_has_executed_it() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let incarnation = Incarnation([9; 16]);
    let genesis = &original().1.genesis;
    let mut stream = Stream::new(|_, _| {});
    let into = (data.as_path(), incarnation);
    let report = verify::import(&mut stream, genesis, into, VerifyOptions::default(), &mut |_| {}).unwrap();
    assert!(report.ok());

    let store = Store::open(&data).unwrap();
    assert_eq!((store.tip().height, store.incarnation()), (TIP, incarnation));
    assert_eq!(store.newest_certificate().unwrap().unwrap().height, CERTIFIED);
    drop(store);
    let report = verify::run(&data, genesis, VerifyOptions::default(), &mut |_| {}).unwrap();
    assert_eq!((report.findings, report.executed), (vec![], TIP));
}
