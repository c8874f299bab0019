//! Commit certificates: the quorum rule compared with naive counting for any set of signers, and every kind of forgery,
//! each of which invalidates the whole certificate.

use proptest::collection::vec;
use proptest::prelude::*;
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Height, NetworkId, Slot, Term};
use quipu_crypto::key::SecretKey;
use quipu_ledger::block::Header;
use quipu_ledger::certificate::{self, Certificate};
use quipu_ledger::membership::{Membership, Node, NodeRole};
use quipu_ledger::rules::ChainTip;

use crate::fixture::*;

/// Most slots of a membership here.
const SLOTS: u32 = 6;

/// What a slot is while a change is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Comes,
    Leaves,
    /// Votes in both majorities with one key.
    Stays,
    /// The same with a new key.
    Rekeyed,
    Learns,
}

fn part() -> impl Strategy<Value = Part> {
    prop_oneof![
        2 => Just(Part::Comes),
        2 => Just(Part::Leaves),
        4 => Just(Part::Stays),
        2 => Just(Part::Rekeyed),
        1 => Just(Part::Learns),
    ]
}

/// The key that a slot has among the outgoing voters only.
fn old_key(slot: u32) -> SecretKey {
    key(150 + u8::try_from(slot).unwrap())
}

/// The membership in which the slots have these parts, and a header of a block in it.
fn joint(parts: &[Part]) -> (Membership, Header) {
    let mut joint = membership(SLOTS);
    let all: Vec<Node> = joint.nodes.clone();
    let of = |wanted: &dyn Fn(Part) -> bool| -> Vec<Node> {
        let chosen = all.iter().zip(parts).filter(|(_, part)| wanted(**part));
        chosen.map(|(node, _)| node.clone()).collect()
    };
    joint.outgoing = of(&|part| matches!(part, Part::Leaves | Part::Stays | Part::Rekeyed));
    joint.nodes = of(&|part| part != Part::Leaves);
    let part_of = |slot: Slot| parts[usize::try_from(slot.get()).unwrap()];
    for node in &mut joint.outgoing {
        if part_of(node.slot) == Part::Rekeyed {
            node.key = old_key(node.slot.get()).public();
        }
    }
    for node in &mut joint.nodes {
        if part_of(node.slot) == Part::Learns {
            node.role = NodeRole::Learner;
        }
    }
    let tip = ChainTip::genesis(&genesis(1, membership(3))).unwrap();
    let tip = tip.check(&opening(&tip, Term(2), 0, &[0, 1])).unwrap();
    (joint, tip.header().clone())
}

/// Ways to make a certificate that proves nothing.
#[derive(Clone, Copy, Debug)]
enum Forgery {
    AnotherNetwork,
    AnotherView,
    AnotherMembership,
    SignerTwice,
    Disorder,
    UnknownSigner,
    StrangersKey,
    /// Scenario H-2: one signature was made in an earlier term.
    OneOfAnotherTerm,
}

const FORGERIES: [Forgery; 8] = [
    Forgery::AnotherNetwork,
    Forgery::AnotherView,
    Forgery::AnotherMembership,
    Forgery::SignerTwice,
    Forgery::Disorder,
    Forgery::UnknownSigner,
    Forgery::StrangersKey,
    Forgery::OneOfAnotherTerm,
];

fn forge(how: Forgery, header: &Header, signers: &[(u32, bool, SecretKey)]) -> Certificate {
    let good = certificate(header, Term(2), signers);
    let mut forged = good.clone();
    let mut other = header.clone();
    match how {
        Forgery::AnotherNetwork => {
            other.network = NetworkId(Hash::of(Context::Network, &[b"another"]));
            forged.signatures = certificate(&other, Term(2), signers).signatures;
        }
        Forgery::AnotherView => forged = certificate(header, Term(3), signers),
        Forgery::AnotherMembership => {
            other.membership = Height(7);
            forged = certificate(&other, Term(2), signers);
            forged.hash = good.hash;
        }
        Forgery::SignerTwice => forged.signatures.insert(0, good.signatures[0]),
        Forgery::Disorder => forged.signatures.reverse(),
        Forgery::UnknownSigner => {
            let unknown = certificate(header, Term(2), &[(SLOTS + 1, false, key(99))]);
            forged.signatures.extend(unknown.signatures);
        }
        Forgery::StrangersKey => {
            let (slot, outgoing, _) = signers[0];
            let strangers = certificate(header, Term(2), &[(slot, outgoing, key(99))]);
            forged.signatures[0] = strangers.signatures[0];
        }
        Forgery::OneOfAnotherTerm => {
            forged.signatures[0] = certificate(header, Term(1), &signers[..1]).signatures[0];
        }
    }
    forged
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_certificate_needs_a_majority_of_those_who_come_and_of_those_who_leave(
        parts in vec(part(), usize::try_from(SLOTS).unwrap()),
        signs in vec((any::<bool>(), any::<bool>()), usize::try_from(SLOTS).unwrap()),
    ) {
        let (members, header) = joint(&parts);
        let mut signers: Vec<(u32, bool, SecretKey)> = Vec::new();
        let mut coming = 0;
        let mut leaving = 0;
        for ((slot, part), (new, old)) in (0..).zip(&parts).zip(&signs) {
            let (new, old) = match part {
                Part::Comes | Part::Stays => (*new, false),
                Part::Leaves => (false, *old),
                Part::Rekeyed => (*new, *old),
                Part::Learns => (false, false),
            };
            coming += usize::from(new);
            leaving += usize::from(old || (new && *part == Part::Stays));
            if new {
                signers.push((slot, false, node_key(slot)));
            }
            if old {
                let key = if *part == Part::Rekeyed { old_key(slot) } else { node_key(slot) };
                signers.push((slot, true, key));
            }
        }
        let enough = coming > members.voters().count() / 2
            && (members.outgoing.is_empty() || leaving > members.outgoing.len() / 2);
        let good = certificate(&header, Term(2), &signers);
        prop_assert_eq!(certificate::verify(&good, &header, &members).is_ok(), enough);
        prop_assert_eq!(certificate::verify_with_voter_set(&good, &header, &members.electorate(), true).is_ok(), enough);
    }

    #[test]
    fn whatever_is_forged_in_it_spoils_a_certificate(
        learners in 0..3_usize,
        how in prop::sample::select(FORGERIES.to_vec()),
    ) {
        let mut parts = vec![Part::Stays; usize::try_from(SLOTS).unwrap()];
        parts[..learners].fill(Part::Learns);
        let (members, header) = joint(&parts);
        let signers = by(&Vec::from_iter(members.voters().map(|node| node.slot.get())));
        certificate::verify(&certificate(&header, Term(2), &signers), &header, &members).unwrap();
        prop_assert!(certificate::verify(&forge(how, &header, &signers), &header, &members).is_err());
        // A learner's signature, however good, does not belong there either.
        if learners > 0 {
            let with_learner = [vec![(0, false, node_key(0))], signers].concat();
            let of_learner = certificate(&header, Term(2), &with_learner);
            prop_assert!(certificate::verify(&of_learner, &header, &members).is_err());
        }
    }
}

#[test]
fn a_stored_block_is_checked_again_without_the_earlier_block_that_its_certificate_is_of() {
    let tip = ChainTip::genesis(&genesis(1, membership(3))).unwrap();
    let first = tip.check(&opening(&tip, Term(1), 0, &[0, 2])).unwrap();
    let second = first.check(&next(&first, transactions_of(Vec::new()))).unwrap();
    let mut body = transactions_of(Vec::new());
    body.certificate = Some(certificate(first.header(), Term(1), &by(&[0, 2])));
    let block = next(&second, body);
    assert_eq!(second.check(&block).unwrap_err().code(), "certificate_of_stranger");
    second.check_stored(&block).unwrap();
    let mut late = block.header().clone();
    late.height = Height(9);
    let wrong = quipu_ledger::rules::seal(late, block.body().clone(), &node_key(0)).unwrap();
    assert_eq!(second.check_stored(&wrong).unwrap_err().code(), "wrong_height");
}
