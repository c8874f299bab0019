//! One long segment, which several threads share: the report does not depend on where its batches begin and end.

use std::num::NonZeroUsize;

use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::operation::Condition;
use quipu_ledger::result::Outcome;
use quipu_ledger::transaction::SignedTransaction;
use quipu_ledger::verify::{AuditFinding, VerifyReport};
use quipu_testkit::{by_tier, first_seed};

use super::{Stored, random_chain};
use crate::fixture::{self, put, require};
use crate::generated::chain::ExportedChain;
use crate::generated::names::ALICE;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    SenderSignature,
    ProposerSignature,
    FalseOutcome,
}

/// A chain with a transaction in each block from 2 to 17, and with `faults` at their heights.
pub(super) fn chain_with(faults: &[(u64, Fault)]) -> ExportedChain {
    let mut chain = ExportedChain::new(2, |_| ());
    for height in 2..18 {
        let has = |fault| faults.contains(&(height, fault));
        let operations = vec![require("default", "key", Condition::Present), put("default", "other", "honest")];
        let mut bytes = chain.sign(ALICE, 30_000, operations).bytes().to_vec();
        if has(Fault::SenderSignature) {
            let at = bytes.windows(6).position(|window| window == b"honest").unwrap();
            bytes[at..at + 6].copy_from_slice(b"forged");
        }
        chain.false_outcome = has(Fault::FalseOutcome).then_some((0, Outcome::Applied));
        chain.append(vec![SignedTransaction::decode(bytes).unwrap()]);
        if has(Fault::ProposerSignature) {
            let block = chain.blocks.last_mut().unwrap();
            let signature = fixture::node_key(1).sign(&block.hash());
            *block = Block::new(block.header().clone(), Some(signature), block.body().clone()).unwrap();
        }
    }
    chain
}

/// The report on `chain` as one segment, after asserting that it starts as the verifier's does, and that it is the same
/// with batches of one block, of about three, and of all.
#[track_caller]
fn report(mut chain: ExportedChain, max_findings: usize) -> VerifyReport {
    let certificate = chain.finish();
    let mut stored = Stored::in_segments_of(1024, &chain, &certificate);
    stored.verdict();
    stored.options.max_findings = max_findings;
    let three_blocks = 32 * 3 * chain.blocks[5].size();
    let [serial, shared @ ..] = [(1, 1 << 25), (4, 4096), (3, three_blocks)].map(|(threads, sort_bytes)| {
        let mut job = stored.job();
        job.sort_bytes = sort_bytes;
        job.run_locally(NonZeroUsize::new(threads).unwrap(), &|_| ()).unwrap().report
    });
    assert_eq!(shared, [serial.clone(), serial.clone()]);
    serial
}

#[test]
fn a_sound_segment_has_no_findings() {
    for seed in first_seed()..first_seed() + by_tier(1, 10) {
        assert!(report(random_chain(2 - (seed % 2) as u8, seed, 24).0, 10).ok(), "seed {seed}");
    }
}

#[test]
fn the_first_invalid_block_ends_the_chain_although_later_ones_have_been_read() {
    use Fault::{FalseOutcome, ProposerSignature, SenderSignature};
    for height in by_tier(5..9, 2..18) {
        for (first, second) in [(SenderSignature, ProposerSignature), (ProposerSignature, SenderSignature)] {
            let faults = [(height, first), (height + 1, second), (height + 2, FalseOutcome)];
            let report = report(chain_with(&faults), 10);
            let heights = Vec::from_iter(report.findings.iter().map(AuditFinding::height));
            assert_eq!((heights, report.transactions), (vec![Some(Height(height))], height - 2), "{faults:?}");
        }
    }
}

#[test]
fn each_false_outcome_is_found_and_a_limit_keeps_the_earliest() {
    let faults = Vec::from_iter((2..18).map(|height| (height, Fault::FalseOutcome)));
    for (limit, expected) in [(100, 2..18), (1, 2..3)] {
        let mut findings = report(chain_with(&faults), limit).findings;
        findings.retain(|finding| finding.detail.contains("is recorded as"));
        assert_eq!(findings.len(), expected.len(), "{findings:?}");
        for (finding, height) in findings.iter().zip(expected) {
            assert!(finding.detail.contains(&format!("of block {height} is")), "{finding}");
        }
    }
}
