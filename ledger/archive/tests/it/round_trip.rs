//! What is written to an archive is read back, and passes the verifier.

use quipu_archive::{Archive, ArchiveReader, MANIFEST_FILE, SegmentReader};
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::Height;
use quipu_crypto::merkle;
use quipu_ledger::membership::Grant;
use quipu_ledger::policy::Policy;
use quipu_ledger::recorded::{ChainContext, RecordedBlock};

use crate::fixture::put;
use crate::generated::chain::{ExportedChain, grant};
use crate::generated::names::ALICE;
use crate::harness::{Chain, digests, directory, file, files, refusal};
use crate::memory::Memory;
use crate::parts::{Following, Parts};

#[test]
fn a_chain_is_read_back_and_verified_in_every_format() {
    for (format, lag, length) in [(1, 1, 1), (1, 3, 8), (2, 1, 4), (2, 5, 2), (2, 2, 1024), (3, 3, 4)] {
        let chain = Chain::busy(format, lag);
        let dir = tempfile::tempdir().unwrap();
        let backend = directory(&dir.path().join("new/archive"));
        let writer = chain.store(&backend, length).unwrap();
        assert_eq!(writer.stored(), Some(chain.last()));
        chain.assert_whole(&backend);
        let report = chain.verify(&backend).unwrap();
        assert_eq!(report.findings, []);
        assert_eq!((report.height, report.certified), (chain.last(), Some(chain.last())));
        assert_eq!(report.on_trust, 0);
    }
}

#[test]
fn a_network_without_certificates_is_archived_but_not_reported_as_certified() {
    let chain = Chain::plain(9, false);
    let backend = Memory::of(&chain, 4).backend();
    chain.assert_whole(&backend);
    let report = chain.verify(&backend).unwrap();
    assert_eq!((report.findings, report.height, report.certified), (vec![], Height(9), None));
}

#[test]
fn a_block_is_stored_only_when_a_certified_header_commits_to_its_outcomes() {
    let mut generated = ExportedChain::new(2, |_| ());
    generated.certificate_lag = Some(2);
    for _ in 2..=9 {
        generated.send([(ALICE, put("default", "key", "value"))]);
    }
    let chain = Chain::finish(generated);
    let backend = Memory::default().backend();
    // Block 9 certifies block 7, which commits to the outcomes of block 6.
    let mut writer = chain.run(&backend, 4, 10).unwrap();
    assert_eq!(writer.stored(), Some(Height(6)));
    assert_eq!(files(&backend), [&file(0, 3), &file(4, 6), MANIFEST_FILE]);
    chain.feed(&mut writer, 11).unwrap();
    assert_eq!(files(&backend), [&file(0, 3), &file(4, 7), &file(8, 10), MANIFEST_FILE]);
    assert_eq!(writer.totals().segments, 4);
    chain.assert_whole(&backend);
}

#[test]
fn a_seal_follows_a_membership_change() {
    let mut generated = ExportedChain::new(2, |_| ());
    for _ in 2..=3 {
        generated.send([(ALICE, put("default", "key", "value"))]);
    }
    generated.commits = false;
    generated.change_membership(|membership| grant(membership, "later", &[Grant::Everyone]));
    let chain = Chain::finish(generated);
    let memory = Memory::of(&chain, 4);
    let following = Parts::split(&memory.get(&file(0, 3))).index.following;
    assert!(matches!(following[..], [Following::Membership(_), Following::Membership(_), Following::Header(..)]));
    assert_eq!(chain.verify(&memory.backend()).unwrap().findings, []);
}

#[test]
fn outcomes_that_differ_from_the_headers_are_refused() {
    let mut chain = Chain::small("x");
    let backend = Memory::default().backend();
    let block = chain.blocks[6].block().clone();
    let mut outcomes = chain.blocks[6].outcomes().to_vec();
    outcomes.reverse();
    chain.blocks[6] = RecordedBlock::new(block, outcomes).unwrap();
    assert_eq!(refusal(chain.store(&backend, 4)).kind, "wrong_executed");
    assert_eq!(chain.assert_prefix(&backend), 4);
}

#[test]
fn identities_are_subtrees_of_the_chain_root() {
    let chain = Chain::busy(2, 1);
    let archive = Archive::open(Memory::of(&chain, 4).backend()).unwrap();
    let identities = [0, 4, 8, 12, 16].map(|height| archive.segment(Height(height)).unwrap().identity());
    for count in 1..=identities.len() {
        let root = merkle::bind(Context::ChainRoot, 4 * count as u64, merkle::root(&identities[..count]));
        assert_eq!(root, chain.blocks[4 * count].block().header().chain_root);
    }
}

#[test]
fn a_segment_is_read_alone_and_a_block_by_its_height() {
    let chain = Chain::small("x");
    let memory = Memory::of(&chain, 4);
    let archive = Archive::open(memory.backend()).unwrap();
    for (at, expected) in chain.blocks.iter().enumerate() {
        let block = archive.segment(expected.height()).unwrap().block(expected.height()).unwrap();
        assert_eq!(digests(&[block]), digests(&chain.blocks[at..=at]));
        let mut reader = ArchiveReader::new(&archive, expected.height()).unwrap();
        let rest = Vec::from_iter(std::iter::from_fn(|| reader.next_block().unwrap()));
        assert_eq!(digests(&rest), digests(&chain.blocks[at..]));
    }
    assert!(archive.find_segment(chain.last().next()).unwrap().is_none());
    assert!(archive.find_segment(Height::MAX).unwrap().is_none());

    let alone = memory.with(&file(0, 3), None).with(&file(4, 7), None);
    let segment = Archive::open(alone.backend()).unwrap().segment(Height(8)).unwrap();
    assert_eq!(segment.transactions(), 2);
    let end = SegmentReader::new(segment).unwrap().finish().unwrap();
    let policies = Vec::from_iter(end.governance().policies().map(|(name, policy)| (name.as_str(), policy)));
    assert_eq!(policies, [("cash", Policy::Assets), ("deeds", Policy::Owned), ("notary", Policy::WriteOnce)]);
    let after = |context: Option<ChainContext>, block| ChainContext::after(context.as_ref(), block).ok();
    let derived: Option<Hash> = chain.blocks.iter().fold(None, after).map(|context| context.digest());
    assert_eq!(Some(end.digest()), derived);
}
