//! Voter transitions from the genesis to the current voters: the length of the proof, and forgeries of it.

use quipu_crypto::id::{Height, Slot, Term, TransactionId};
use quipu_crypto::key::SecretKey;
use quipu_crypto::merkle;
use quipu_ledger::evidence::Misbehaviour;
use quipu_ledger::membership::{Member, Membership};
use quipu_ledger::receipt::{MembershipAnchor, Receipt, ReceiptError, VerifyPolicy, VoterSetTransition};
use quipu_ledger::{codec, rules};

use super::NEWEST;
use super::chain::*;
use super::fixture::*;
use super::lies::stored;

fn judged(chain: &Chain, receipt: &Receipt) -> Result<usize, ReceiptError> {
    let proven = receipt.verify(&chain.genesis, &VerifyPolicy::default())?;
    Ok(proven.certified.recoveries.len())
}

fn trusting(chain: &Chain, height: Height) -> VerifyPolicy {
    let trusted = chain.store.block_id(height).unwrap().unwrap();
    VerifyPolicy { trust: Some((height, trusted.hash)), not_before: None }
}

fn with_member(membership: &Membership, number: u8) -> Membership {
    let mut members = membership.members.clone();
    members.push(Member {
        key: SecretKey::from_seed([number; 32]).public(),
        name: format!("member-{number}"),
        organisation: "org-0".to_owned(),
        roles: vec!["writer".to_owned()],
    });
    members.sort_by_key(|member| member.key);
    Membership { members, ..membership.clone() }
}

/// Replaces each founder by another node, one after the other, the leader last. Who signs is a majority and no more.
fn replace_founders(chain: &mut Chain) {
    let slots = [vec![0, 1, 3], vec![0, 3, 4], vec![3, 4, 5]];
    let signers =
        [by(&[0, 1]), by(&[0, 3]), vec![(0, true, node_key(0)), (3, false, node_key(3)), (4, false, node_key(4))]];
    for (slots, signers) in slots.iter().zip(signers) {
        chain.change(with_nodes(slots), &signers);
    }
    chain.write(&opening(&chain.tip, Term(2), 4, &[4, 5]));
}

#[test]
fn new_members_cost_a_receipt_nothing_and_new_voters_little() {
    let mut chain = Chain::founded(1);
    let first = chain.put(&by(&[0, 1]));
    let length = |chain: &Chain, id: TransactionId| {
        let receipt = chain.reaching(id, NEWEST);
        judged(chain, &receipt).unwrap();
        (receipt.encode().len(), receipt.certification.steps.len())
    };
    let mut lengths = vec![length(&chain, first)];
    for changes in [1..13, 13..101] {
        for number in changes {
            chain.change(with_member(chain.tip.membership(), number), &by(&[0, 1]));
        }
        chain.put(&by(&[1, 2]));
        lengths.push(length(&chain, first));
    }
    let mut chain = Chain::founded(1);
    chain.put(&by(&[0, 1]));
    replace_founders(&mut chain);
    let last = chain.put(&by(&[4, 5]));
    lengths.push(length(&chain, last));
    println!("(bytes, steps) after 0, 12 and 100 new members, and with three new voters: {lengths:?}");
    let steps: Vec<usize> = lengths.iter().map(|(_, steps)| *steps).collect();
    assert_eq!(steps, [0, 0, 0, 2]);
    // A path grows with the length of the chain, by 32 bytes where it doubles.
    assert!(lengths[1].0 <= 2048 && lengths[2].0 <= 2048 && lengths[3].0 <= 3584, "{lengths:?}");
}

/// The keys of all founders were stolen after they had left. Nothing but a later block that the reader knows helps.
#[test]
fn former_voters_cannot_deceive_a_verifier_that_knows_a_later_block() {
    let mut honest = Chain::founded(1);
    honest.put(&by(&[0, 1]));
    replace_founders(&mut honest);
    let known = honest.tip.id().height;
    let id = honest.put(&by(&[4, 5]));
    let demands = trusting(&honest, known);
    let since = |chain: &Chain, id| chain.receipt_since(id, known);
    let told = since(&honest, id).verify(&honest.genesis, &demands);
    assert!(told.is_ok(), "{told:?}");

    let mut forged = Chain::founded(1);
    while forged.tip.id().height <= known {
        forged.idle();
    }
    let invented = forged.put(&by(&[0, 1]));
    assert_eq!(judged(&forged, &forged.receipt(invented)), Ok(0), "the genesis knows no better");
    let refused = forged.receipt(invented).verify(&honest.genesis, &demands).unwrap_err();
    assert!(matches!(refused, ReceiptError::NotShown { .. }), "{refused:?}");
    let refused = since(&forged, invented).verify(&honest.genesis, &demands).unwrap_err();
    assert!(matches!(refused, ReceiptError::NeedsTrust(_)), "{refused:?}");
    // The true beginning, and the founders' word behind it.
    let mut mixed = forged.receipt(invented);
    mixed.certification.since = since(&honest, id).certification.since;
    let refused = mixed.verify(&honest.genesis, &demands).unwrap_err();
    assert!(matches!(refused, ReceiptError::AnotherMembership { .. }), "{refused:?}");
    // They bring themselves in again.
    let mut back = Chain::founded(1);
    while back.tip.id().height <= known {
        back.idle();
    }
    back.change(with_newcomer(6), &by(&[0, 1]));
    let invented = back.put(&by(&[0, 1]));
    mixed = back.receipt(invented);
    mixed.certification.since = since(&honest, id).certification.since;
    let refused = mixed.verify(&honest.genesis, &demands).unwrap_err();
    assert!(matches!(refused, ReceiptError::Strangers { .. }), "{refused:?}");
}

/// One founder and two nodes that he invented are a majority of three, but not of those whom the reader knows.
#[test]
fn a_minority_appoints_no_voters() {
    let mut forged = Chain::founded(1);
    forged.change(with_nodes(&[0, 6, 7]), &by(&[0, 6, 7]));
    let invented = forged.put(&by(&[0, 6, 7]));
    let receipt = forged.receipt(invented);
    let refused = judged(&forged, &receipt).unwrap_err();
    assert!(refused.to_string().ends_with("1 of 3 voters are not a majority"), "{refused}");
    // The others' names, with keys of his own.
    let mut renamed = membership(3);
    for node in renamed.nodes.iter_mut().skip(1) {
        node.key = node_key(node.slot.get() + 5).public();
    }
    let signers = [0, 1, 2].map(|slot| (slot, false, node_key(if slot > 0 { slot + 5 } else { 0 })));
    let mut forged = Chain::founded(1);
    forged.change(renamed, &signers.to_vec());
    let invented = forged.put(&signers.to_vec());
    let refused = judged(&forged, &forged.receipt(invented)).unwrap_err();
    assert!(matches!(refused, ReceiptError::Strangers { .. }), "{refused}");
}

/// After a recovery, the founders vote again: they could speak for those who vote now, but not hide what was lost.
#[test]
fn no_step_leads_over_a_recovery() {
    let mut chain = Chain::founded(1);
    let early = chain.put(&by(&[0, 1]));
    // A change that was completed, and one that was not.
    chain.change(with_newcomer(3), &by(&[0, 1]));
    chain.enter_joint(chain.request(with_newcomer(4)));
    chain.recover(0);
    chain.change(with_nodes(&[0, 1, 5]), &by(&[0, 1]));
    let id = chain.put(&by(&[0, 1]));
    for id in [early, id] {
        let receipt = chain.reaching(id, NEWEST);
        let ruled = |step: &&VoterSetTransition| matches!(step, VoterSetTransition::Ruled(_));
        assert!(receipt.certification.steps.iter().filter(ruled).count() >= 2);
        assert_eq!(judged(&chain, &receipt), Ok(1), "{:?}", receipt.certification.steps);
    }
    let mut hiding = chain.receipt(id);
    hiding.certification.steps.clear();
    let refused = judged(&chain, &hiding).unwrap_err();
    assert!(matches!(refused, ReceiptError::TooFar(_)), "{refused:?}");

    // A block that the reader lacks is shown without a signature, for nothing would cover that.
    let mut signed = chain.receipt(id);
    let steps = signed.certification.steps.iter_mut();
    let shown = steps.filter_map(|step| match step {
        VoterSetTransition::Ruled(change) => change.before.as_mut(),
        VoterSetTransition::Signed(_) => None,
    });
    let mut count = 0;
    for before in shown {
        let height = quipu_ledger::block::Block::decode(before).unwrap().header().height;
        *before = chain.store.block(height).unwrap().unwrap().encode().into();
        count += 1;
    }
    let refused = judged(&chain, &signed).unwrap_err();
    assert!(count > 0 && matches!(refused, ReceiptError::NotDecided(_)), "{refused:?}");
}

/// One voter begins a change that was approved long ago, on a header that he made up: its term is so high that no later
/// one seems to be that of a recovery.
#[test]
fn an_unsigned_term_cannot_hide_a_recovery() {
    let mut chain = Chain::founded(1);
    (0..5).for_each(|_| chain.idle());
    chain.recover(0);
    chain.change(with_nodes(&[0, 1, 5]), &by(&[0, 1]));
    let id = chain.put(&by(&[0, 1]));
    let mut hiding = chain.receipt(id);
    assert_eq!(judged(&chain, &hiding), Ok(1));

    let mut forged = Chain::founded(1);
    forged.write(&opening(&forged.tip, Term(1 << 40), 1, &[1]));
    forged.enter_joint(forged.request(membership(3)));
    forged.recover(0);
    let invented = forged.put(&by(&[0]));
    let begun = forged.receipt(invented).certification.steps.remove(0);
    assert!(matches!(begun, VoterSetTransition::Ruled(_)));
    hiding.certification.steps = vec![begun];
    let refused = judged(&chain, &hiding);
    assert!(matches!(refused, Err(ReceiptError::TooFar(_))), "{refused:?}");
}

/// Those who vote after a recovery sign for later voters as others do.
#[test]
fn evidence_stays_short_after_a_recovery() {
    let mut chain = Chain::founded(1);
    chain.recover(0);
    chain.change(with_nodes(&[0, 1, 5]), &by(&[0, 1]));
    for number in 1..10 {
        chain.change(with_member(chain.tip.membership(), number), &by(&[0, 1]));
    }
    let [one, other] = [7, 8].map(|block| stored(&chain, 1, 5, block, &node_key(5)));
    let lie = Misbehaviour::in_stored(Slot(5), one, other).unwrap();
    let (evidence, _) = chain.store.evidence(lie).unwrap().unwrap();
    let ruled = evidence.steps.iter().filter(|step| matches!(step, VoterSetTransition::Ruled(_)));
    assert!(ruled.count() <= 2 && evidence.steps.len() <= 4, "{:?}", evidence.steps);
}

/// The organisations approved a change and a leader began it, but too few signed that. Those who would have come have
/// the majority that they would have had.
#[test]
fn a_node_that_never_joined_cannot_certify_blocks() {
    let begin = |chain: &mut Chain| chain.enter_joint(chain.request(with_nodes(&[0, 8, 9])));
    let mut recovered = Chain::founded(1);
    begin(&mut recovered);
    recovered.recover(0);
    let id = recovered.put(&by(&[0]));
    let begun = recovered.receipt(id).certification.steps.remove(0);
    assert!(matches!(begun, VoterSetTransition::Ruled(_)));

    let mut forged = Chain::founded(1);
    begin(&mut forged);
    let certificate = forged.certify(&by(&[8, 9]));
    forged.end_change(&certificate);
    let invented = forged.put(&by(&[8, 9]));
    let mut receipt = forged.receipt(invented);
    receipt.certification.steps = vec![begun];
    let refused = judged(&forged, &receipt).unwrap_err();
    assert!(matches!(refused, ReceiptError::Strangers { .. }), "{refused:?}");
}

/// The second half of a change stands where its certificate is of a block that should be below it.
#[test]
fn a_change_does_not_end_before_it_is_decided() {
    let mut honest = Chain::founded(1);
    let certificate = honest.begin_change(honest.request(with_newcomer(3)), &by(&[0, 1]));
    let decided = footing(&honest, certificate.height);

    let mut hasty = Chain::founded(1);
    hasty.enter_joint(hasty.request(with_newcomer(3)));
    hasty.end_change(&certificate);
    let end = hasty.tip.id().height;
    hasty.recover(3);
    let invented = hasty.put(&by(&[3]));
    let mut receipt = hasty.receipt(invented);
    let Some(VoterSetTransition::Ruled(change)) = receipt.certification.steps.get_mut(1) else {
        panic!("{:?}", receipt.certification.steps)
    };
    change.certified = Some(decided);
    assert_eq!(judged(&hasty, &receipt), Err(ReceiptError::NotDecided(end)));
}

/// The header at a height, and the way to the membership block in force there.
fn footing(chain: &Chain, height: Height) -> MembershipAnchor {
    let header = chain.store.header(height).unwrap().unwrap();
    let below = (0..height.get()).map(|below| chain.store.block_id(Height(below)).unwrap().unwrap());
    let leaves: Vec<_> = below.map(|id| rules::chain_leaf(&id.hash)).collect();
    MembershipAnchor {
        path: merkle::prove_inclusion(&leaves, header.membership.get()).unwrap().path,
        header: codec::encode(&header),
    }
}
