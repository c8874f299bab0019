//! Write-once and owned keys.

use quipu_ledger::membership::Grant;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::policy::{Detail, Owner};
use quipu_ledger::result::Reason;

use super::chain::{ALICE, BOB, CAROL, Chain, STRANGER, member, name, put_bytes, refused};
use crate::fixture::{self, delete, put, require};

fn give(key: &str, owner: &Owner) -> Operation {
    put_bytes("deeds.owner", key.as_bytes(), &owner.encode())
}

#[test]
fn a_write_once_key_is_never_overwritten_or_deleted() {
    let mut chain = Chain::default();
    let twice = [put("notary", "deed", "first"), put("notary", "deed", "second")];
    let second_fails = Err((Reason::RequirementFailed { operation: 1 }, Some(Detail::AlreadyWritten)));
    assert_eq!(chain.send(ALICE, twice.clone()), second_fails);
    let block = twice.clone().map(|operation| chain.sign(ALICE, [operation]));
    assert_eq!(chain.run(block.into()), [Ok(()), refused(Detail::AlreadyWritten)]);
    assert_eq!(chain.send(BOB, [twice[1].clone()]), refused(Detail::AlreadyWritten));
    let deleted = chain.send(ALICE, [delete("notary", "deed")]);
    assert_eq!(deleted, Err((Reason::NotPermitted { operation: 0 }, Some(Detail::ReadOnly))));
    assert_eq!(chain.value("notary", b"deed"), Some(&b"first"[..]));
}

#[test]
fn only_the_owner_changes_a_key_or_hands_it_over() {
    let mut chain = Chain::default();
    assert_eq!(chain.send(ALICE, [put("deeds", "plot", "a")]), refused(Detail::NoOwner));
    assert_eq!(chain.send(ALICE, [give("plot", &member("alice")), put("deeds", "plot", "a")]), Ok(()));
    for theft in [put("deeds", "plot", "b"), delete("deeds", "plot"), give("plot", &member("bob"))] {
        let verdict = chain.send(BOB, [theft]);
        assert_eq!(verdict, Err((Reason::NotPermitted { operation: 0 }, Some(Detail::NotOwner))));
    }
    for (operation, detail) in [
        (give("plot", &member("bbo")), Detail::UnknownOwner),
        (put("deeds.owner", "plot", "bob"), Detail::Malformed),
        (delete("deeds.owner", "plot"), Detail::ReadOnly),
    ] {
        assert_eq!(chain.send(ALICE, [operation]), refused(detail));
    }

    let block = vec![
        chain.sign(ALICE, [give("plot", &member("bob"))]),
        chain.sign(ALICE, [put("deeds", "plot", "late")]),
        chain.sign(BOB, [delete("deeds", "plot")]),
        // Deleting a key does not release it.
        chain.sign(ALICE, [give("plot", &member("alice"))]),
    ];
    assert_eq!(chain.run(block), [Ok(()), refused(Detail::NotOwner), Ok(()), refused(Detail::NotOwner)]);
}

#[test]
fn ownership_goes_by_name_and_still_needs_the_grant() {
    let mut chain = Chain::default();
    let claims = [give("shared", &Owner::Organisation(name("org-1"))), give("own", &member("bob"))];
    assert_eq!(chain.send(BOB, claims), Ok(()));
    assert_eq!(chain.send(CAROL, [put("deeds", "shared", "c")]), Ok(()));
    assert_eq!(chain.send(CAROL, [put("deeds", "own", "c")]), refused(Detail::NotOwner));
    assert_eq!(chain.send(ALICE, [put("deeds", "shared", "a")]), refused(Detail::NotOwner));

    // Bob rotates his key.
    let members = &mut chain.membership.members;
    members.iter_mut().find(|member| member.name == "bob").unwrap().key = fixture::member_key(STRANGER).public();
    members.sort_by_key(|member| member.key);
    assert_eq!(chain.send(STRANGER, [put("deeds", "own", "b")]), Ok(()));

    // The companion has the grants of its namespace, whatever the membership says about the companion itself.
    chain.grant("deeds", &[Grant::Member("alice".to_owned())]);
    chain.grant("deeds.owner", &[Grant::Everyone]);
    let not_granted = Err((Reason::NotPermitted { operation: 0 }, None));
    assert_eq!(chain.send(CAROL, [put("deeds", "shared", "c")]), not_granted);
    assert_eq!(chain.send(CAROL, [give("new", &member("carol"))]), not_granted);
    assert_eq!(chain.send(CAROL, [require("deeds.owner", "own", Condition::Value(member("bob").encode()))]), Ok(()));
}

#[test]
fn a_claim_that_requires_a_free_key_does_not_take_it_from_the_own_organisation() {
    let mut chain = Chain::default();
    let organisation = Owner::Organisation(name("org-1"));
    let claim = |owner| [require("deeds.owner", "plot", Condition::Absent), give("plot", owner)];
    assert_eq!(chain.send(CAROL, claim(&organisation)), Ok(()));
    assert!(chain.send(BOB, claim(&member("bob"))).is_err());
    assert_eq!(chain.value("deeds.owner", b"plot"), Some(&*organisation.encode()));
}
