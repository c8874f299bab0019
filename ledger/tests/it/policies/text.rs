//! The text forms of owners and accounts, and the words for the instructions in a transaction.

use proptest::prelude::*;
use quipu_ledger::asset::{self, Account, AssetAction, AssetDefinition, Payment};
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::policy::{Name, Owner, OwnerError};

use super::chain::{account, member, name, namespace, payment};
use crate::fixture;
use crate::generated::chain::instruct;
use crate::generated::names::{issued_by, post_action, with_label};

/// Has the member `alice`, and three organisations: `org-0` has no namesake, `org-1` has a member of its own name, and
/// a member of `org-1` is named `org-2`.
fn membership() -> Membership {
    let mut membership = fixture::membership(1);
    for (old, new) in [("bob", "org-1"), ("carol", "org-2")] {
        let renamed = membership.members.iter_mut().find(|member| member.name == old).unwrap();
        renamed.name = new.to_owned();
        renamed.organisation = "org-1".to_owned();
    }
    membership
}

#[test]
fn the_membership_decides_what_a_bare_name_means() {
    let organisation = |text| Ok(Owner::Organisation(name(text)));
    for (text, expected) in [
        ("alice", Ok(member("alice"))),
        ("revoked", Ok(member("revoked"))),
        ("org-0", organisation("org-0")),
        ("org-1", Ok(member("org-1"))),
        ("org-2", Err(OwnerError::Ambiguous(name("org-2")))),
        ("member:org-2", Ok(member("org-2"))),
        ("organisation:org-1", organisation("org-1")),
        ("role:writer", Err(OwnerError::Prefix)),
        ("member:", Err(OwnerError::Length)),
        (&"a".repeat(65), Err(OwnerError::Length)),
    ] {
        let parsed = Owner::parse(text, &membership());
        assert_eq!(parsed, expected, "{text}");
        assert!(parsed.iter().all(|owner| owner.to_text(&membership()) == text), "{text}");
    }
}

const TEXT: &str = "(member:|organisation:)?(alice|org-[0-2]|(?s:.{0,8}))(/(?s:[/:.a]{0,4}|.{0,70}))?";

fn any_name() -> impl Strategy<Value = Name> {
    TEXT.prop_filter_map("not a name", |text| Name::new(text).ok())
}

fn any_owner() -> impl Strategy<Value = Owner> {
    prop_oneof![any_name().prop_map(Owner::Member), any_name().prop_map(Owner::Organisation)]
}

fn euro() -> AssetDefinition {
    issued_by(account("mint"))
}

fn words(operations: &[Operation]) -> String {
    let found = asset::instructions_in(operations);
    assert_eq!(found.len(), 1);
    found[0].to_string()
}

#[test]
fn a_payment_is_explained_only_with_both_guards() {
    let action = AssetAction::Transfer(payment("alice", "bob", 1250));
    let pay = instruct(member("alice"), "invoice-17", "EUR", action);
    let guards = asset::guards(&namespace("cash"), &name("EUR"), &euro()).unwrap();
    assert_eq!(
        words(&[std::slice::from_ref(&pay), &guards[..]].concat()),
        "payment of 12.50 EUR from alice to bob (id invoice-17, namespace cash, issuer mint)"
    );
    for index in 0..2 {
        let Operation::Require { namespace, key, condition: Condition::Value(value) } = guards[index].clone() else {
            panic!("a guard requires a value");
        };
        let require = |condition| Operation::Require { namespace: namespace.clone(), key: key.clone(), condition };
        let weaker = [Condition::Present, Condition::Value(vec![1])].map(require);
        let written = Operation::Put { namespace, key, value };
        for substitute in weaker.into_iter().chain([written]) {
            assert_eq!(
                words(&[pay.clone(), guards[1 - index].clone(), substitute]),
                "payment of 1250 of the smallest unit of EUR from alice to bob (id invoice-17, namespace cash; the \
                 transaction does not show that this namespace enforces assets)"
            );
        }
    }
}

#[test]
fn any_name_that_could_imitate_other_words_is_quoted_and_escaped() {
    let text = "a\n\u{1b}[2J\u{202e}";
    let payer = with_label(member(text), text);
    let definition = AssetDefinition { issuer: payer.clone(), ..euro() };
    let payment = Payment { from: payer, ..payment(text, text, 1) };
    let post = instruct(member(text), text, text, post_action(text, payment));
    let guards = asset::guards(&namespace("cash"), &name(text), &definition).unwrap();
    assert_eq!(
        words(&[&[post], &guards[..]].concat()).replace(r"a\u{a}\u{1b}[2J\u{202e}", "X"),
        r#"payment of 0.01 "X" from "X/X" to "X" out of the hold "X" (id "X", namespace cash, issuer "X/X")"#
    );
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_written_owner_or_account_reads_back(owner in any_owner(), label in prop::option::of(any_name())) {
        let membership = membership();
        prop_assert_eq!(Owner::parse(&owner.to_text(&membership), &membership), Ok(owner.clone()));
        // The tools create no member or organisation with a slash in its name.
        if !owner.name().as_str().contains('/') {
            let account = Account { owner, label };
            prop_assert_eq!(Account::parse(&account.to_text(&membership), &membership), Ok(account));
        }
    }

    #[test]
    fn any_text_is_refused_or_has_a_shortest_form(text in TEXT) {
        let membership = membership();
        if let Ok(account) = Account::parse(&text, &membership) {
            let shortest = account.to_text(&membership);
            prop_assert!(text.ends_with(&shortest));
            prop_assert_eq!(Account::parse(&shortest, &membership), Ok(account));
        }
    }
}
