//! The verifier releases a block only when a certified header commits to its outcomes.

use proptest::prelude::*;
use quipu_crypto::id::Height;
use quipu_ledger::block::{Block, Items};
use quipu_ledger::governance::Level;
use quipu_ledger::membership::{Grant, MembershipRecord};
use quipu_ledger::recorded::{ChainContext, RecordedBlock};
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::rules;
use quipu_ledger::transaction::SignedTransaction;
use quipu_mirror::{Verifier, VerifyError};

use crate::fixture::{self, put};
use crate::generated::chain::{ExportedChain, UNKNOWN_LEVEL, grant};
use crate::generated::names::{ALICE, CAROL};

fn write(chain: &mut ExportedChain, value: &str) {
    chain.send([(ALICE, put("default", "key", value))]);
}

/// A chain with late commitments, a membership change and a forced recovery. Certificates are `lag` blocks behind.
fn eventful(lag: usize) -> ExportedChain {
    let mut chain = ExportedChain::new(2, |_| ());
    chain.certificate_lag = Some(lag);
    for number in 0..10 {
        chain.commits = number % 3 == 0;
        write(&mut chain, "value");
        match number {
            4 => chain.change_membership(|membership| grant(membership, "later", &[Grant::Everyone])),
            7 => chain.recover(),
            _ => {}
        }
    }
    chain.finish();
    chain
}

/// A verifier that resumes from the stored context after `blocks`.
fn after(blocks: &[RecordedBlock]) -> Verifier {
    let next = |context: Option<_>, block| Some(ChainContext::after(context.as_ref(), block).unwrap());
    Verifier::new(ChainContext::decode(&blocks.iter().fold(None, next).unwrap().encode()).unwrap())
}

fn released(verifier: &mut Verifier) -> usize {
    while verifier.release().is_some() {}
    verifier.verified().height().get() as usize
}

fn feed(verifier: &mut Verifier, blocks: &[RecordedBlock]) -> Result<(), VerifyError> {
    blocks.iter().try_for_each(|block| {
        released(verifier);
        verifier.push(block.clone())
    })
}

fn verifier_of(chain: &ExportedChain) -> Verifier {
    let blocks = chain.recorded();
    let mut verifier = after(&blocks[..1]);
    feed(&mut verifier, &blocks[1..]).unwrap();
    verifier
}

fn applied(block: Block) -> RecordedBlock {
    let outcomes = vec![Outcome::Applied; block.transactions().len()];
    RecordedBlock::new(block, outcomes).unwrap()
}

#[track_caller]
fn assert_invalid(result: &Result<(), VerifyError>) {
    assert!(matches!(result, Err(VerifyError::Invalid(..))), "{result:?}");
}

#[test]
fn a_block_needs_a_commitment_and_a_certificate_of_that_commitment() {
    let mut chain = ExportedChain::new(2, |_| ());
    write(&mut chain, "value");
    let last = chain.finish();
    let mut verifier = verifier_of(&chain);
    assert_eq!(released(&mut verifier), 0);
    verifier.certify(&chain.certificate(2)).unwrap();
    assert_eq!(released(&mut verifier), 1);
    let header = chain.tip.header();
    assert_invalid(&verifier.certify(&fixture::certificate(header, header.term, &[(0, false, fixture::key(99))])));
    assert_eq!(released(&mut verifier), 1);
    verifier.certify(&last).unwrap();
    assert_eq!(released(&mut verifier), 3);
}

#[test]
fn after_any_resume_true_outcomes_pass_and_a_false_one_is_never_released() {
    for chain in [eventful(1), eventful(3)] {
        let blocks = chain.recorded();
        for start in 1..blocks.len() {
            let mut verifier = after(&blocks[..start]);
            feed(&mut verifier, &blocks[start..]).unwrap();
            verifier.certify(&chain.certificate(chain.height())).unwrap();
            assert_eq!(released(&mut verifier), chain.height());
            for height in (start..blocks.len()).filter(|height| !blocks[*height].outcomes().is_empty()) {
                let mut forged = blocks.clone();
                let mut verifier = after(&blocks[..start]);
                let outcomes = vec![Outcome::Failed(Reason::Expired)];
                forged[height] = RecordedBlock::new(chain.blocks[height].clone(), outcomes).unwrap();
                assert_invalid(&feed(&mut verifier, &forged[start..]));
                assert!(released(&mut verifier) < height, "{start}, {height}");
            }
        }
    }
}

#[test]
fn a_fork_is_another_chain_only_if_it_replaces_a_released_block() {
    let [ours, theirs] = ["ours", "theirs"].map(|value| {
        let mut chain = ExportedChain::new(2, |_| ());
        write(&mut chain, value);
        chain.finish();
        chain.recorded()
    });
    assert_eq!(after(&ours[..3]).push(theirs[3].clone()), Err(VerifyError::OtherChain(Height(2))));
    assert_invalid(&feed(&mut after(&ours[..2]), &[ours[2].clone(), theirs[3].clone()]));
}

#[test]
fn a_membership_change_ends_only_with_a_certificate_of_its_joint_block() {
    let mut chain = ExportedChain::new(2, |_| ());
    chain.change_membership(|membership| grant(membership, "later", &[Grant::Everyone]));
    let blocks = chain.recorded();
    for claimed in 1..=3 {
        let mut verifier = after(&blocks[..2]);
        verifier.push(blocks[2].clone()).unwrap();
        let mut body = chain.blocks[3].body().clone();
        if let Items::Membership(record) = &mut body.items
            && let MembershipRecord::Final { certificate, .. } = record.as_mut()
        {
            certificate.height = Height(claimed);
            certificate.signatures = Vec::new();
        }
        assert_invalid(&verifier.push(applied(fixture::next(verifier.tip().tip(), body))));
    }
}

#[test]
fn without_certificates_the_signatures_and_the_commitment_still_count() {
    let mut chain = ExportedChain::new(2, |membership| membership.parameters.certificates = false);
    write(&mut chain, "value");
    assert_eq!(released(&mut verifier_of(&chain)), 1);
    chain.finish();
    let mut verifier = verifier_of(&chain);
    assert_eq!(released(&mut verifier), 3);

    let mut bytes = chain.sign(ALICE, 1000, vec![put("default", "key", "forged")]).bytes().to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    let body = fixture::transactions_of(vec![SignedTransaction::decode(bytes).unwrap()]);
    assert_invalid(&verifier.push(applied(fixture::next(&chain.tip, body))));
    let empty = fixture::next(&chain.tip, fixture::transactions_of(Vec::new()));
    let forged = rules::seal(empty.header().clone(), empty.body().clone(), &fixture::key(99));
    assert_invalid(&verifier.push(applied(forged.unwrap())));
}

#[test]
fn an_unknown_level_is_not_reported_as_damage() {
    let mut chain = ExportedChain::new(2, |_| ());
    let upgrade = chain.sign(CAROL, 1000, vec![chain.upgrade(UNKNOWN_LEVEL).to_put()]);
    let block = fixture::next(&chain.tip, fixture::transactions_of(vec![upgrade]));
    assert_eq!(verifier_of(&chain).push(applied(block)), Err(VerifyError::UpgradeNeeded(Level(UNKNOWN_LEVEL))));
}

#[test]
fn a_leader_without_a_quorum_cannot_fill_the_memory() {
    let mut chain = ExportedChain::new(2, |_| ());
    let large = chain.sign(ALICE, 1000, vec![put("default", "key", &"x".repeat(250_000))]);
    let mut verifier = verifier_of(&chain);
    let refused = (0..300).try_for_each(|_| {
        let body = fixture::transactions_of(vec![large.clone(); 4]);
        verifier.push(applied(fixture::next(verifier.tip().tip(), body)))
    });
    assert_eq!(refused, Err(VerifyError::NotCertified(Height(1))));
}

#[test]
fn a_block_with_any_changed_byte_is_never_released() {
    let blocks = eventful(1).recorded();
    proptest!(|(height in 1..blocks.len(), index: prop::sample::Index, mask in 1..=u8::MAX)| {
        let mut bytes = blocks[height].block().encode();
        *index.get_mut(&mut bytes) ^= mask;
        if let Ok(block) = Block::decode(&bytes) {
            prop_assert!(after(&blocks[..height]).push(applied(block)).is_err());
        }
    });
}
