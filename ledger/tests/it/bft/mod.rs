//! Chain format 3. Most tests have five voters, because with four a BFT quorum is also the smallest majority.

mod vectors;

use std::sync::Arc;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Term};
use quipu_fixtures::linked::{Ledger, pay};
use quipu_ledger::block::{BFT_HEADER_VERSION, Block, Body, Header};
use quipu_ledger::certificate::{self, Certificate, CertificateError, CommitStatement};
use quipu_ledger::membership::Membership;
use quipu_ledger::quorum::{QuorumError, QuorumRule};
use quipu_ledger::rules::{Ancestors, BlockValidationError, ChainTip};

use crate::fixture::*;
use crate::generated::names::ALICE;
use crate::linked::copies::assert_copies_continue;
use crate::policies::spec::{has_python, verify};
use crate::python;

fn carrying(tip: &ChainTip, certificate: Certificate) -> Block {
    let items = transactions_of(Vec::new()).items;
    let certificate = Some(certificate);
    next(tip, Body { items, certificate })
}

#[test]
fn a_quorum_is_the_smallest_number_of_which_any_two_share_an_honest_voter() {
    let rule = QuorumRule::Byzantine;
    for voters in 1..=64 {
        let size = rule.size(voters);
        let liars = rule.tolerated(voters);
        assert!((3 * liars + 1..=3 * liars + 3).contains(&voters));
        assert_eq!((1..).find(|size| 2 * size > voters + liars), Some(size));
        assert!(size <= voters - liars, "the honest voters of {voters} are a quorum");
    }
    assert_eq!(rule.size(0), 1);
}

#[test]
fn openings_and_certificates_need_two_thirds_in_both_verifiers() {
    for (voters, size) in [(1, 1), (4, 3), (5, 4), (6, 4), (7, 5)] {
        let genesis = genesis_in(BFT_HEADER_VERSION, 1, membership(voters));
        let start = ChainTip::genesis(&genesis).unwrap();
        let slots = Vec::from_iter(0..voters);
        for (votes, signatures, invalid) in [(size, size, None), (size - 1, size, Some(1)), (size, size - 1, Some(2))] {
            let first = opening(&start, Term(1), 0, &slots[..votes]);
            let tip = start.extend(&first).unwrap();
            let second = carrying(&tip, certificate(tip.header(), Term(1), &by(&slots[..signatures])));
            let refused = [start.check(&first).is_err(), tip.check(&second).is_err()];
            assert_eq!(refused, [invalid == Some(1), invalid == Some(2)], "{voters} voters");
            if python::is_there() {
                let found = python::first_false_block(&[genesis.clone(), first, second]);
                assert_eq!(found, invalid.map(Height), "{voters} voters");
            }
        }
    }
}

#[test]
fn a_joint_membership_needs_two_thirds_of_each_set() {
    let joint = membership(5).joined_with(&with_nodes(&[0, 1, 2, 5, 6]));
    let tip = Ledger::founded(Ledger::FIRST_BFT).chain.tip;
    let too_few = Err(CertificateError::Quorum(QuorumError::NoMajority { have: 3, of: 5 }));
    for (slots, verdict) in [([0, 1, 2, 3, 5], Ok(())), ([0, 1, 2, 3, 4], too_few), ([0, 1, 2, 5, 6], too_few)] {
        let signers = slots.map(|slot| (slot, matches!(slot, 3 | 4), node_key(slot)));
        let signed = certificate(tip.header(), Term(1), &signers);
        assert_eq!(certificate::verify(&signed, tip.header(), &joint), verdict);
    }
}

struct AllVerified;

impl Ancestors for AllVerified {
    fn header(&self, _: Height) -> Option<(Hash, Header)> {
        None
    }

    fn membership(&self, _: Height) -> Option<Arc<Membership>> {
        None
    }

    fn is_verified(&self, _: &Certificate) -> bool {
        true
    }
}

#[test]
fn only_the_signatures_of_a_verified_certificate_are_skipped() {
    let tip = Ledger::founded(Ledger::FIRST_BFT).chain.tip;
    for (view, slots, is_valid) in [(1, &[0, 1, 2, 3][..], true), (1, &[0, 1, 2], false), (2, &[0, 1, 2, 3], false)] {
        let prepared = certificate_over(tip.header(), Term(view), &by(slots), CommitStatement::bft_prepare_digest);
        let block = carrying(&tip, prepared);
        assert_eq!(tip.check(&block).unwrap_err().code(), "wrong_certificate");
        assert_eq!(tip.check_with_ancestors(&block, &AllVerified).is_ok(), is_valid);
    }
}

#[test]
fn a_genesis_needs_certificates_and_its_engine() {
    let mut uncertified = membership(5);
    uncertified.parameters.certificates = false;
    let refused = ChainTip::genesis(&genesis_in(BFT_HEADER_VERSION, 1, uncertified));
    assert_eq!(refused.unwrap_err(), BlockValidationError::CertificatesRequired);
    if !has_python() {
        return;
    }
    for (from, to, fault) in [
        ("certificates = true", "certificates = false", "certificates must stay on"),
        ("engine = \"bft\"", "", "must have engine"),
        ("format = 3", "format = 2", "no engine otherwise"),
    ] {
        let mut chain = Ledger::founded(Ledger::FIRST_BFT).chain;
        chain.genesis_file = chain.genesis_file.replace(from, to);
        let printed = verify(&chain, 1);
        assert!(printed.contains(fault), "{printed}");
    }
}

#[test]
fn stores_exports_and_snapshots_verify_if_blocks_repeat_a_certificate() {
    let mut ledger = Ledger::new(Ledger::FIRST_BFT);
    ledger.replace_voter();
    for lag in 1..=3 {
        ledger.chain.certificate_lag = Some(lag);
        assert_eq!(ledger.send(ALICE, [put("default", "key", "value")]), Ok(()));
    }
    let signatures = ledger.chain.certificate(ledger.chain.height()).signatures;
    let lock = quipu_ledger::codec::encode(&(1_u8, ledger.chain.tip.id(), signatures));
    ledger.store().write_log_with_lock(&[], Some(&lock), false).unwrap();
    let extend = |ledger: &mut Ledger| assert_eq!(ledger.send(ALICE, [pay("late", "alice", "bob", 1)]), Ok(()));
    assert_copies_continue(&mut ledger, extend, |_, _| ());
}
