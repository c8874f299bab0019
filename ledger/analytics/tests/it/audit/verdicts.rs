//! Sound and forged chains get the verifier's verdict.

use std::collections::BTreeSet;

use quipu_analytics::audit::AuditError;
use quipu_archive::ArchiveError;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::membership::Grant;
use quipu_ledger::operation::Condition;
use quipu_ledger::policy::Policy;
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::rules::ChainTip;
use quipu_ledger::transaction::SignedTransaction;
use quipu_ledger::verify::VerifyReport;
use quipu_testkit::{by_tier, first_seed};

use super::{Stored, random_chain};
use crate::fixture::{self, delete, put, require};
use crate::generated::chain::{ExportedChain, approve_request, grant};
use crate::generated::names::{ALICE, CAROL};

fn seeds(quick: u64, full: u64) -> std::ops::Range<u64> {
    first_seed()..first_seed() + by_tier(quick, full)
}

fn pad(chain: &mut ExportedChain, blocks: usize) {
    for _ in 0..blocks {
        chain.send([(ALICE, put("default", "padding", "x"))]);
    }
}

fn tip_of(chain: &ExportedChain) -> ChainTip {
    let genesis = ChainTip::genesis(&chain.blocks[0]).unwrap();
    let later = &chain.blocks[1..];
    later.iter().fold(genesis, |tip, block| tip.check(block).unwrap())
}

#[track_caller]
fn assert_first(report: &VerifyReport, kind: &str, text: &str) {
    let first = &report.findings[0];
    assert!(first.kind == kind && first.detail.contains(text), "{first:?}");
}

#[test]
fn random_sound_chains_have_no_findings() {
    for seed in seeds(4, 60) {
        let (mut chain, mut traffic) = random_chain(1 + (seed % 3) as u8, seed, 12);
        chain.change_membership(|membership| grant(membership, "default", &[Grant::Everyone]));
        // Some of these certificates are for blocks of an earlier segment and an earlier membership.
        chain.certificate_lag = Some(1 + (seed % 7) as usize);
        traffic.fill(&mut chain, 24);
        let report = Stored::new(&mut chain).verdict();
        assert_eq!((report.findings, report.height), (vec![], Height(chain.height() as u64)), "seed {seed}");
        assert!(report.unchecked[1].contains(&format!("the last for height {}", chain.height() - 1)));
    }
}

#[test]
fn any_false_outcome_is_named_although_all_hashes_and_signatures_fit() {
    let outcomes = [
        Outcome::Applied,
        Outcome::Failed(Reason::Expired),
        Outcome::Failed(Reason::Duplicate),
        Outcome::Failed(Reason::ExpiryTooFar),
        Outcome::Failed(Reason::UnknownMember),
        Outcome::Failed(Reason::NotPermitted { operation: 0 }),
        Outcome::Failed(Reason::RequirementFailed { operation: 0 }),
        Outcome::Applied,
        Outcome::Failed(Reason::RequirementFailed { operation: 1 }),
    ];
    let mut kinds = BTreeSet::new();
    for seed in seeds(9, 300) {
        let format = 1 + (seed % 2) as u8;
        let false_outcome = outcomes[seed as usize % outcomes.len()];
        // The same seed gives the same chain, so a first run shows which transactions have another outcome.
        let (honest, _) = random_chain(format, seed, 10);
        let blocks = honest.results.iter().enumerate().skip(honest.results.len() - 6);
        let candidates = blocks.flat_map(|(index, (_, outcomes))| {
            let positions = (0..outcomes.len()).filter(move |at| outcomes[*at] != false_outcome);
            positions.map(move |position| (index + 1, position))
        });
        let candidates: Vec<_> = candidates.collect();
        let (height, position) = candidates[seed as usize % candidates.len()];

        let (mut chain, mut traffic) = random_chain(format, seed, 9 + height - honest.height());
        chain.false_outcome = Some((position, false_outcome));
        traffic.fill(&mut chain, 4);
        let report = Stored::new(&mut chain).verdict();
        let id = chain.blocks[height].transactions()[position].id();
        let named = format!("transaction {position} ({id}) of block {height} is recorded as");
        let found = report.findings.iter().find(|finding| finding.detail.contains(&named));
        assert_eq!(found.map(|found| &found.place), Some(&report.findings[0].place), "seed {seed}: {report:?}");
        kinds.insert(format!("{false_outcome:?}"));
    }
    assert_eq!(kinds.len(), 8);
}

#[test]
fn false_outcomes_under_one_header_are_listed_in_chain_order() {
    let mut chain = ExportedChain::new(2, |_| ());
    chain.commits = false;
    for _ in 0..6 {
        chain.false_outcome = Some((0, Outcome::Applied));
        chain.send([(ALICE, require("default", "key", Condition::Present))]);
    }
    let findings = Stored::new(&mut chain).verdict().findings;
    assert_eq!(findings.len(), 6);
    for (finding, height) in findings.iter().zip(2..) {
        assert!(finding.detail.contains(&format!("of block {height} is")), "{finding}");
    }
}

#[test]
fn voters_that_ignore_a_policy_are_found() {
    let mut chain = ExportedChain::with_policies(2);
    chain.send([(ALICE, put("notary", "deed", "first"))]);
    pad(&mut chain, 8);
    chain.ignores_policies = true;
    assert_eq!(chain.send([(ALICE, put("notary", "deed", "second"))]), [Outcome::Applied]);
    assert_first(&Stored::new(&mut chain).verdict(), "wrong_executed", "already_written");
}

#[test]
fn a_transaction_that_is_applied_again_in_a_later_segment_is_found() {
    for is_honest in [true, false] {
        let mut chain = ExportedChain::new(2, |_| ());
        let transaction = chain.sign(ALICE, 50_000, vec![put("default", "key", "value")]);
        chain.append(vec![transaction.clone()]);
        pad(&mut chain, 9);
        if !is_honest {
            chain.maps.recent.clear();
        }
        chain.append(vec![transaction]);
        let report = Stored::new(&mut chain).verdict();
        if is_honest {
            assert!(report.ok());
        } else {
            assert_first(&report, "wrong_executed", "recorded as applied, but executing it gives duplicate");
        }
    }
}

#[test]
fn a_policy_depends_on_whether_its_namespace_was_empty_at_that_block() {
    for is_emptied in [true, false] {
        let mut chain = ExportedChain::new(2, |membership| grant(membership, "old", &[Grant::Everyone]));
        chain.send([(CAROL, chain.upgrade(1).to_put()), (ALICE, put("old", "key", "value"))]);
        pad(&mut chain, 4);
        if is_emptied {
            chain.send([(ALICE, delete("old", "key"))]);
        }
        chain.change_membership(|membership| grant(membership, "old", &[]));
        let request = approve_request(chain.request(0, "old", Policy::WriteOnce)).to_put();
        assert_eq!(chain.send([(CAROL, request)]) == [Outcome::Applied], is_emptied);
        chain.change_membership(|membership| grant(membership, "old", &[Grant::Everyone]));
        chain.send([(ALICE, put("old", "later", "value"))]);
        assert!(Stored::new(&mut chain).verdict().ok());
    }
}

#[test]
fn a_false_outcome_after_the_last_commitment_is_found() {
    let mut chain = ExportedChain::new(2, |_| ());
    chain.false_outcome = Some((0, Outcome::Applied));
    chain.send([(ALICE, require("default", "key", Condition::Present))]);
    // Only the seal has this block, because no header commits to its own outcomes.
    pad(&mut chain, 1);
    let report = Stored::up_to(&chain, &chain.certificate(3)).verdict();
    assert_eq!((report.height, report.findings[0].height()), (Height(2), Some(Height(2))));
}

#[test]
fn a_state_that_no_transaction_explains_is_found_by_its_digest() {
    let mut chain = ExportedChain::new(2, |_| ());
    pad(&mut chain, 4);
    let mut executed = chain.results.last().unwrap().0;
    executed.state_digest = Hash::ZERO;
    chain.blocks.push(fixture::next_executed(&tip_of(&chain), executed, fixture::transactions_of(Vec::new())));
    chain.results.push((executed, Vec::new()));
    let report = Stored::up_to(&chain, &chain.certificate(6)).verdict();
    assert_first(&report, "wrong_executed", "state digest for height 5");
}

/// An archive whose last segment, blocks 8 and 9, starts with a commitment to block 4.
fn late_commitment(value: &str) -> Stored {
    let mut chain = ExportedChain::new(2, |_| ());
    chain.commits = false;
    for _ in 2..8 {
        chain.send([(ALICE, put("default", "key", value))]);
    }
    for committed in [4, 7] {
        let executed = chain.results[committed - 1].0;
        let block = fixture::next_executed(&tip_of(&chain), executed, fixture::transactions_of(Vec::new()));
        chain.blocks.push(block);
        chain.results.push((executed, Vec::new()));
    }
    Stored::up_to(&chain, &chain.certificate(9))
}

#[test]
fn the_commitments_in_a_segment_of_another_chain_are_no_findings() {
    let [stored, other] = ["ours", "theirs"].map(late_commitment);
    assert!(stored.verdict().ok());
    let name = "000000000008-000000000009.qseg";
    std::fs::copy(other.dir.path().join(name), stored.dir.path().join(name)).unwrap();
    let report = stored.verdict();
    assert_first(&report, "fork", name);
    assert_eq!(report.findings.len(), 1);
}

#[test]
fn a_forged_signature_ends_the_valid_chain() {
    let (mut chain, mut traffic) = random_chain(2, 1, 3);
    let mut bytes = chain.sign(ALICE, 30_000, vec![put("default", "key", "honest")]).bytes().to_vec();
    let at = bytes.windows(6).position(|window| window == b"honest").unwrap();
    bytes[at..at + 6].copy_from_slice(b"forged");
    chain.append(vec![SignedTransaction::decode(bytes).unwrap()]);
    let last_valid = Height(chain.height() as u64 - 1);
    traffic.fill(&mut chain, 8);
    let report = Stored::new(&mut chain).verdict();
    assert_first(&report, "wrong_transaction_signature", "transaction 0");
    assert_eq!((report.height, report.findings.len()), (last_valid, 1));
}

#[test]
fn a_block_that_breaks_a_chain_rule_ends_the_valid_chain() {
    let mut chain = ExportedChain::new(2, |_| ());
    pad(&mut chain, 6);
    let block = chain.blocks[5].clone();
    let signature = fixture::node_key(1).sign(&block.hash());
    let forged = quipu_ledger::block::Block::new(block.header().clone(), Some(signature), block.body().clone());
    chain.blocks[5] = forged.unwrap();
    let report = Stored::new(&mut chain).verdict();
    assert_eq!((report.height, report.findings[0].height()), (Height(4), Some(Height(5))));
}

#[test]
fn the_expected_block_and_the_genesis_are_compared() {
    let mut chain = ExportedChain::new(2, |_| ());
    pad(&mut chain, 6);
    let mut stored = Stored::new(&mut chain);
    let hash = chain.blocks[5].hash();
    for (height, kind) in [(5, None), (6, Some("unexpected_block")), (99, Some("cut"))] {
        stored.options.expect = Some((Height(height), hash));
        assert_eq!(stored.verdict().findings.first().map(|first| first.kind), kind);
    }
    stored.genesis = ExportedChain::new(1, |_| ()).blocks[0].clone();
    assert_first(&stored.verdict(), "wrong_genesis", "genesis file");
}

#[test]
fn an_archive_of_a_later_format_gets_no_verdict() {
    let mut chain = ExportedChain::new(2, |_| ());
    let stored = Stored::new(&mut chain);
    let manifest = stored.dir.path().join(quipu_archive::MANIFEST_FILE);
    let lines = "quipu-archive 2\n";
    let checksum = Hash::of(quipu_crypto::hash::Context::ArchiveChecksum, &[lines.as_bytes()]);
    std::fs::write(manifest, format!("{lines}checksum {checksum}\n")).unwrap();
    let job = quipu_analytics::audit::Job::new(stored.backend(), stored.genesis.clone(), stored.options.clone());
    assert!(matches!(job, Err(AuditError::Archive(ArchiveError::NewerFormat(2)))));
}
