//! Forged receipts. The attacker has the whole chain, keys of its own, the key of one voter, requests that were
//! approved but never applied, and every signature that honest nodes have made.

use quipu_crypto::id::{Height, Slot};
use quipu_crypto::merkle::InclusionProof;
use quipu_ledger::certificate::CertificateError;
use quipu_ledger::codec;
use quipu_ledger::membership::MembershipRecord;
use quipu_ledger::quorum::QuorumError;
use quipu_ledger::receipt::{
    MembershipAnchor, Receipt, ReceiptError, TrustedCheckpoint, VerifyPolicy, VoterSetProof, VoterSetTransition,
};
use quipu_ledger::result::{Outcome, Reason, TransactionResult};

use super::chain::*;
use super::fixture::*;

fn judged(chain: &Chain, receipt: &Receipt) -> Result<(), ReceiptError> {
    receipt.verify(&chain.genesis, &VerifyPolicy::default()).map(|_| ())
}

#[test]
fn an_outsider_signs_in_vain() {
    // He certifies with keys of his own what the network never wrote.
    let mut forged = Chain::founded(1);
    let own = vec![(0, false, outsider_key(0)), (1, false, outsider_key(1))];
    let id = forged.put(&own);
    let refused = judged(&forged, &forged.receipt(id)).unwrap_err();
    let fault = CertificateError::Quorum(QuorumError::WrongSignature(Slot(0)));
    assert!(matches!(refused, ReceiptError::Certificate { fault: found, .. } if found == fault));

    // He brings his own nodes in, and approves that himself.
    let mut forged = Chain::founded(1);
    let mut request = forged.request(taken_over());
    let hash = request.request.hash();
    for (approval, number) in request.approvals.iter_mut().zip(10..) {
        approval.1 = outsider_key(number).sign(&hash);
    }
    let both = [0, 1].map(|slot| [(slot, false, outsider_key(slot)), (slot, true, outsider_key(slot))]);
    let certificate = forged.begin_change(request, &both.concat());
    forged.end_change(&certificate);
    let id = forged.put(&own);
    assert!(matches!(judged(&forged, &forged.receipt(id)), Err(ReceiptError::Certificate { .. })));

    // The organisations did approve it, but the former voters never signed.
    let mut forged = Chain::founded(1);
    let request = forged.request(taken_over());
    let certificate = forged.begin_change(request, &own);
    forged.end_change(&certificate);
    let id = forged.put(&own);
    let refused = judged(&forged, &forged.receipt(id));
    assert!(matches!(refused, Err(ReceiptError::Strangers { .. })), "{refused:?}");
}

/// Needs no key but his own: under a true block that stands on block 0, he writes another block 0 with his voters.
#[test]
fn a_receipt_cannot_replace_the_voters_of_block_0() {
    let mut honest = Chain::founded(1);
    honest.put(&by(&[0, 1]));
    let trusted = honest.tip.header();
    let own = taken_over();
    let mut forged = Chain::founded(1);
    let id = forged.put(&vec![(0, false, outsider_key(0)), (1, false, outsider_key(1))]);
    let mut receipt = forged.receipt(id);
    receipt.certification.certified.footing.path.clear();
    let roll = VoterSetProof {
        header: Some(codec::encode(genesis(1, own.clone()).header()).into()),
        electorate: own.electorate(),
        record: MembershipRecord::Genesis(own).leaf(),
    };
    let footing = MembershipAnchor { header: codec::encode(trusted), path: Vec::new() };
    receipt.certification.since = Some(TrustedCheckpoint { footing, roll: Some(roll) });
    let demands = VerifyPolicy { trust: Some((trusted.height, trusted.hash())), not_before: None };
    let refused = receipt.verify(&honest.genesis, &demands);
    assert_eq!(refused, Err(ReceiptError::WrongVoters(Height::ZERO)));
}

/// The organisations approved two changes of one membership; one was carried out. A voter and a node that only the
/// other one would have brought are a majority there, and the certificate of the first change has a majority in both.
#[test]
fn a_certificate_of_one_change_decides_no_other() {
    let mut honest = Chain::founded(1);
    let carried_out = honest.request(with_newcomer(3));
    let never = honest.request(with_newcomer(9));
    let certificate = honest.begin_change(carried_out, &by(&[0, 1]));
    honest.end_change(&certificate);
    let id = honest.put(&by(&[0, 3]));
    let signed = honest.receipt(id).certification.steps;

    let mut forged = Chain::founded(1);
    forged.begin_change(never, &by(&[0]));
    forged.end_change(&certificate);
    let invented = forged.put(&by(&[0, 9]));
    let mut receipt = forged.receipt(invented);
    let refused = judged(&forged, &receipt);
    assert!(matches!(refused, Err(ReceiptError::Certificate { .. })), "{refused:?}");
    // What the founders did sign leads to others.
    receipt.certification.steps = signed.clone();
    let refused = judged(&forged, &receipt);
    assert!(matches!(refused, Err(ReceiptError::Strangers { .. })), "{refused:?}");
    // Their signatures, beside the voters whom the forger would have.
    let Some(VoterSetTransition::Signed(step)) = receipt.certification.steps.first_mut() else { panic!("{signed:?}") };
    step.roll.clone_from(&receipt.certification.certified.roll);
    let refused = judged(&forged, &receipt);
    assert!(matches!(refused, Err(ReceiptError::AnotherMembership { .. })), "{refused:?}");
}

/// Two of five voters have stored a block that was never committed. Two were a majority before the last change, so the
/// forger writes the end of the change before that one again, at the height of the last.
#[test]
fn signatures_count_under_no_membership_but_the_one_that_they_were_given_under() {
    let mut honest = Chain::founded(1);
    honest.change(with_newcomer(3), &by(&[0, 1]));
    let earlier = honest.put(&by(&[0, 1]));
    honest.change(with_nodes(&[0, 1, 3, 4, 5]), &by(&[0, 1, 3]));
    let in_force = honest.tip.id().height;
    let id = honest.put(&by(&[0, 1]));
    let mut receipt = honest.receipt(id);
    let refused = judged(&honest, &receipt).unwrap_err();
    let fault = CertificateError::Quorum(QuorumError::NoMajority { have: 2, of: 5 });
    assert!(matches!(refused, ReceiptError::Certificate { fault: found, .. } if found == fault));
    // The voters before the last change, who stand in the chain.
    receipt.certification.certified.roll = honest.receipt(earlier).certification.certified.roll;
    let refused = judged(&honest, &receipt);
    assert!(matches!(refused, Err(ReceiptError::AnotherMembership { .. })), "{refused:?}");

    let mut forged = Chain::founded(1);
    let request = forged.request(with_newcomer(3));
    let certificate = forged.begin_change(request, &by(&[0, 1]));
    while forged.tip.id().height.next() < in_force {
        forged.idle();
    }
    forged.end_change(&certificate);
    let any = forged.put(&by(&[0, 1]));
    receipt.certification.certified.roll = forged.receipt(any).certification.certified.roll;
    let refused = judged(&honest, &receipt);
    assert!(matches!(refused, Err(ReceiptError::NotBelow { .. })), "{refused:?}");
}

/// The same organisations have two networks, with the same keys in both.
#[test]
fn a_receipt_of_one_network_proves_nothing_in_another() {
    let mut here = Chain::founded(1);
    let mut there = Chain::founded(2);
    let id = there.put(&by(&[0, 1]));
    assert_eq!(judged(&here, &there.receipt(id)), Err(ReceiptError::WrongNetwork));
    // A transaction of this one, in a block of the other.
    let ours = here.transaction(vec![put("default", "greeting", "hello")]);
    let id = ours.id();
    there.settle(vec![ours], &by(&[0, 1]));
    assert_eq!(judged(&here, &there.receipt(id)), Err(ReceiptError::WrongNetwork));
}

/// A leader puts an applied transaction into a block again, after its time. What came of that is certified, too.
#[test]
fn the_failure_of_a_repeated_transaction_does_not_pass_for_its_last_word() {
    let mut chain = Chain::founded(1);
    let again = chain.transaction(vec![put("default", "greeting", "hello")]);
    chain.settle(vec![again.clone()], &by(&[0, 1]));
    (0..50).for_each(|_| chain.idle());
    let other = chain.transaction(vec![put("default", "greeting", "good-bye")]);
    chain.settle(vec![again.clone(), other.clone()], &by(&[0, 1]));

    let verify = |receipt: &Receipt| receipt.verify(&chain.genesis, &VerifyPolicy::default()).unwrap();
    assert_eq!(verify(&chain.receipt(again.id())).outcome, Outcome::Applied);
    let mut receipt = chain.receipt(other.id());
    let beside = TransactionResult { id: other.id(), outcome: receipt.outcome };
    receipt.transaction = again.bytes().to_vec();
    receipt.outcome = Outcome::Failed(Reason::Expired);
    receipt.place = InclusionProof { index: 0, count: 2, path: vec![beside.leaf()] };
    let said = verify(&receipt).to_string();
    assert!(said.contains("It may also appear earlier in the chain, with a different outcome"), "{said}");
}
