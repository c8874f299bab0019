//! The decision on an intent, and how each ledger carries it out.

use std::collections::BTreeMap;

use quipu_crypto::id::TimeMs;
use quipu_fixtures::linked::{FUNDS, Ledger, decide, finish, intent, leg, pay, signed, swap};
use quipu_ledger::codec;
use quipu_ledger::governance::GovernanceAction;
use quipu_ledger::intent::Decision::{Abort, Commit};
use quipu_ledger::intent::{
    Decision, DecisionRecord, IntentAudit, IntentError, IntentStatus, SignedIntent, StatusRecord,
};
use quipu_ledger::limits::{MAX_INTENT_BYTES, MAX_INTENT_OPERATIONS, MAX_KEY_BYTES, MAX_LEGS};
use quipu_ledger::operation::Condition;
use quipu_ledger::step::{Authority, Step};

use crate::fixture::{put, require};
use crate::generated::chain::{grant, instruct};
use crate::generated::names::*;
use crate::generated::names::{hold_action, post_action, void_action};

/// The home ledger and another one, which have both prepared a swap.
fn prepared() -> (Ledger, Ledger, SignedIntent) {
    let [mut home, mut other] = Ledger::linked();
    let signed = swap(&home, &other);
    assert_eq!([home.prepare(&signed), other.prepare(&signed)], [Ok(()); 2]);
    (home, other, signed)
}

/// Prepares an intent whose legs are all on `ledger`, and decides to commit it. Returns the step that finishes it.
#[track_caller]
fn decided(ledger: &mut Ledger, home: &mut Ledger, signed: &SignedIntent) -> Step {
    assert_eq!(ledger.prepare(signed), Ok(()));
    assert_eq!(home.step(&decide(&signed.intent, Commit, [ledger])), Ok(()));
    finish(&signed.intent, Commit, Some(home))
}

fn audit(ledgers: [&Ledger; 2]) -> IntentAudit {
    let records = ledgers.map(Ledger::intent_records);
    IntentAudit::of(&BTreeMap::from_iter(ledgers.map(Ledger::network).into_iter().zip(&records)))
}

#[test]
fn a_swap_commits_on_both_ledgers_and_no_replay_changes_that() {
    let (mut home, mut other, signed) = prepared();
    let intent = &signed.intent;
    let decision = decide(&signed.intent, Commit, [&mut other]);
    assert_eq!(home.step(&decision), Ok(()));
    let own = finish(intent, Commit, None);
    let remote = finish(intent, Commit, Some(&mut home));
    assert_eq!(home.step(&own), Ok(()));
    assert_eq!(audit([&home, &other]).open[0].prepared, [other.network()]);
    assert_eq!(other.step(&remote), Ok(()));

    for (ledger, step) in [(&mut home, own), (&mut other, remote)] {
        assert_eq!(ledger.prepare(&signed), Err("intent_known"));
        ledger.chain.clock = Some(intent.deadline);
        assert_eq!(ledger.step(&Step::Refuse(signed.clone(), name("intent_expired"))), Err("intent_known"));
        assert_eq!(ledger.step(&step), Err("not_prepared"));
        assert_eq!((ledger.lock_count(), ledger.open_intents()), (0, vec![]));
    }
    assert_eq!(home.step(&decide(intent, Abort, [])), Err("already_decided"));
    assert_eq!([home.balance("alice"), other.balance("alice")], [FUNDS - 10, FUNDS + 20]);
    assert_eq!(audit([&home, &other]).committed, 1);
}

#[test]
fn a_commit_is_decided_only_on_home_before_the_deadline_and_if_every_ledger_has_prepared() {
    let [mut home, mut second, mut third] = Ledger::linked();
    let legs = [&home, &second, &third].map(|ledger| leg(ledger, ALICE, [put("default", "key", "")]));
    let signed = intent(&home, legs);
    let commit = |second: &mut Ledger, third: &mut Ledger| decide(&signed.intent, Commit, [second, third]);
    assert_eq!([second.prepare(&signed), third.prepare(&signed)], [Ok(()); 2]);
    let step = commit(&mut second, &mut third);
    assert_eq!((home.step(&step), second.step(&step)), (Err("not_prepared"), Err("wrong_network")));
    assert_eq!(home.prepare(&signed), Ok(()));
    assert_eq!(home.step(&decide(&signed.intent, Commit, [&mut second])), Err("malformed"));
    let mut twice = step.clone();
    if let Step::Decide { proofs, .. } = &mut twice {
        proofs[1] = proofs[0].clone();
    }
    assert_eq!(home.step(&twice), Err("malformed"));
    home.chain.clock = Some(signed.intent.deadline);
    assert_eq!(home.step(&step), Err("intent_expired"));
}

#[test]
fn a_refusal_allows_an_abort_and_prevents_a_commit() {
    let [mut home, mut other] = Ledger::linked();
    let signed = swap(&home, &other);
    assert_eq!(home.prepare(&signed), Ok(()));
    assert_eq!(home.step(&decide(&signed.intent, Commit, [&mut other])), Err("not_proven"));
    assert_eq!(home.step(&decide(&signed.intent, Abort, [&mut other])), Err("not_proven"));
    assert_eq!(other.send(BOB, [pay("all", "bob", "carol", 100)]), Ok(()));
    assert_eq!(other.step(&Step::Refuse(signed.clone(), name("insufficient_funds"))), Ok(()));
    assert_eq!(home.step(&decide(&signed.intent, Commit, [&mut other])), Err("not_prepared"));
    assert_eq!(home.step(&decide(&signed.intent, Abort, [&mut other])), Ok(()));
    assert_eq!(home.step(&finish(&signed.intent, Commit, None)), Err("not_proven"));
    assert_eq!(home.step(&finish(&signed.intent, Abort, None)), Ok(()));
    assert_eq!((home.balance("alice"), home.lock_count()), (FUNDS, 0));
    assert_eq!(audit([&home, &other]).aborted, 1);
}

#[test]
fn home_aborts_from_its_deadline_on_whatever_its_links_are() {
    let mut home = Ledger::new(0);
    let mut other = Ledger::new(1);
    assert_eq!(other.approve(home.link_action()), Ok(()));
    let signed = intent(&home, [leg(&other, ALICE, [put("default", "key", "")])]);
    assert_eq!(other.prepare(&signed), Ok(()));
    let abort = decide(&signed.intent, Abort, []);
    let deadline = signed.intent.deadline;
    home.chain.clock = Some(TimeMs(deadline.get() - 1));
    assert_eq!(home.step(&abort), Err("not_refused"));
    home.chain.clock = Some(deadline);
    assert_eq!(home.step(&abort), Ok(()));
    assert_eq!(other.step(&finish(&signed.intent, Abort, Some(&mut home))), Ok(()));
    assert_eq!((other.value("default", b"key"), other.lock_count()), (None, 0));
}

#[test]
fn a_participant_never_decides_by_a_timeout() {
    let (mut home, mut other, SignedIntent { intent, .. }) = prepared();
    other.chain.clock = Some(intent.deadline.plus(1_000_000_000));
    assert_eq!(other.step(&decide(&intent, Abort, [])), Err("wrong_network"));
    assert_eq!(other.step(&finish(&intent, Abort, None)), Err("malformed"));
    // This proves that home has no decision yet.
    assert_eq!(other.step(&finish(&intent, Abort, Some(&mut home))), Err("not_proven"));
    assert_eq!(other.send(BOB, [pay("late", "bob", "alice", 1)]), Err("locked"));

    assert_eq!(home.step(&decide(&intent, Abort, [&mut other])), Err("not_refused"));
    assert_eq!(home.step(&decide(&intent, Commit, [&mut other])), Ok(()));
    assert_eq!(other.step(&finish(&intent, Commit, Some(&mut home))), Ok(()));
}

#[test]
fn messages_between_ledgers_are_state_proofs_of_exactly_their_record() {
    let [mut home, mut ledger, mut third] = Ledger::linked();
    let [first, second] = ["a", "b"].map(|key| intent(&home, [leg(&ledger, ALICE, [put("default", key, "")])]));
    let genuine = decided(&mut ledger, &mut home, &first);
    decided(&mut ledger, &mut home, &second);
    let id = first.intent.id();
    let key = DecisionRecord::key(first.intent.id());
    let proof = home.proof(&key).into_vec();
    let mut false_proofs = vec![
        home.proof(&DecisionRecord::key(second.intent.id())).into_vec(),
        ledger.proof(&StatusRecord::key(id)).into_vec(),
        third.proof(&key).into_vec(),
        home.record(&key).unwrap().to_vec(),
        [&proof[..], &[0]].concat(),
    ];
    for index in quipu_testkit::sample(0..proof.len(), 13) {
        let mut changed = proof.clone();
        changed[index] ^= 1;
        false_proofs.push(changed);
    }
    for proofs in false_proofs.chunks(100) {
        let step = |proof: &Vec<u8>| Step::Finish {
            intent: first.intent.clone(),
            decision: Commit,
            authority: Authority::Proof(proof.clone().into()),
        };
        let block = Vec::from_iter(proofs.iter().map(|proof| (CAROL, ledger.operations(&step(proof)))));
        assert_eq!(ledger.run(block), vec![Err("not_proven"); proofs.len()]);
    }
    assert_eq!(ledger.step(&genuine), Ok(()));
}

#[test]
fn a_commit_carries_exactly_the_legs_as_ordinary_operations() {
    let [mut home, mut ledger] = Ledger::linked();
    let writes = [put("default", "key", "first"), put("default", "key", "second")];
    let signed = intent(&home, [leg(&ledger, ALICE, writes.clone())]);
    let step = decided(&mut ledger, &mut home, &signed);
    let operations = ledger.operations(&step);
    let (system, carried) = operations.split_at(operations.len() - 2);
    assert_eq!(carried, writes);
    let [first, second] = writes;
    for other in [
        vec![],
        vec![first.clone()],
        vec![second.clone(), first.clone()],
        vec![first.clone(), put("default", "key", "third")],
        vec![first, second, put("audit", "key", "")],
    ] {
        assert_eq!(ledger.send(CAROL, [system, &other].concat()), Err("malformed"));
    }
    assert_eq!(ledger.send(STRANGER, operations.clone()), Err("unknown_member"));
    let block = [
        (CAROL, operations),
        (BOB, vec![require("default", "key", Condition::Value(b"second".to_vec())), put("default", "key", "free")]),
    ];
    assert_eq!(ledger.run(block), [Ok(()); 2]);
}

#[test]
fn a_commit_applies_after_its_signer_has_lost_all_rights() {
    let [mut home, mut ledger] = Ledger::linked();
    let writes = [put("default", "key", "1"), put("deeds", "plot", "2"), pay("id", "alice", "bob", 5)];
    let signed = intent(&home, [leg(&ledger, ALICE, writes), leg(&ledger, BOB, [])]);
    let step = decided(&mut ledger, &mut home, &signed);
    ledger.chain.change_membership(|membership| {
        membership.members.retain(|member| member.name != "alice");
        membership.namespaces.retain(|rights| rights.name.as_str() != "default");
        grant(membership, "cash", &[]);
    });
    assert_eq!(ledger.step(&step), Ok(()));
    let values = [ledger.value("default", b"key"), ledger.value("deeds", b"plot")];
    assert_eq!((values, ledger.balance("bob")), ([Some(&b"1"[..]), Some(b"2")], FUNDS + 5));
}

#[test]
fn a_commit_applies_after_the_deadline_of_a_hold() {
    let [mut home, mut ledger] = Ledger::linked();
    let soon = ledger.chain.next_time().plus(2000);
    let later = soon.plus(60_000);
    let paid = || payment("alice", "bob", 10);
    let hold = |id, deadline| instruct(member("alice"), id, "EUR", hold_action(paid(), deadline));
    assert_eq!(ledger.send(ALICE, [hold("posted", later), hold("voided", soon)]), Ok(()));
    let post = post_action("posted", paid());
    let void = void_action("voided", account("alice"), account("bob"));
    let legs = [
        leg(&ledger, ALICE, [hold("new", later), instruct(member("alice"), "void", "EUR", void)]),
        leg(&ledger, BOB, [instruct(member("bob"), "post", "EUR", post)]),
    ];
    ledger.chain.clock = Some(soon);
    let signed = intent(&home, legs);
    let step = decided(&mut ledger, &mut home, &signed);
    ledger.chain.clock = Some(later);
    assert_eq!(ledger.step(&step), Ok(()));
    assert_eq!([ledger.balance("alice"), ledger.balance("bob")], [FUNDS - 20, FUNDS + 10]);
}

#[test]
fn administrators_can_end_an_intent_whose_home_is_lost_and_the_audit_shows_a_split() {
    let (mut home, mut other, SignedIntent { intent, .. }) = prepared();
    let by_request = |decision: Decision, sequence| Step::Finish {
        intent: intent.clone(),
        decision,
        authority: Authority::Request(sequence),
    };
    let commit = decide(&intent, Commit, [&mut other]);
    let next = other.chain.next_sequence();
    assert_eq!(other.step(&by_request(Abort, next)), Err("not_proven"));
    assert_eq!(other.approve(GovernanceAction::EndIntent(swap(&home, &other).intent.id(), Abort)), Ok(()));
    assert_eq!(other.approve(GovernanceAction::EndIntent(intent.id(), Abort)), Ok(()));
    for step in [by_request(Abort, 0), by_request(Abort, next), by_request(Commit, next + 1)] {
        assert_eq!(other.step(&step), Err("not_proven"));
    }
    assert_eq!(other.step(&by_request(Abort, next + 1)), Ok(()));
    assert_eq!((other.status(&intent), other.lock_count()), (Some(IntentStatus::RolledBack), 0));

    // The home ledger cannot overrule itself, and may still commit.
    assert_eq!(home.approve(GovernanceAction::EndIntent(intent.id(), Abort)), Ok(()));
    assert_eq!(home.step(&by_request(Abort, next)), Err("malformed"));
    assert_eq!(home.step(&commit), Ok(()));
    assert_eq!(audit([&home, &other]).conflicts, [(intent.id(), home.network(), other.network())]);
}

#[test]
fn the_largest_intent_fits_all_its_transactions() {
    let [mut home, mut ledger] = Ledger::linked();
    let payment = payment("alice", "bob", 1);
    let deadline = ledger.chain.next_time().plus(600_000);
    // A hold locks four keys, which is the most.
    let hold =
        |number: usize| instruct(member("alice"), &number.to_string(), "EUR", hold_action(payment.clone(), deadline));
    let holds = Vec::from_iter((0..100).map(hold));
    let long_keys = (0..MAX_INTENT_OPERATIONS - 100)
        .map(|number| put("default", &format!("{number:0width$}", width = MAX_KEY_BYTES * 3 / 4), ""));
    let mut legs = vec![leg(&ledger, ALICE, holds), leg(&ledger, BOB, Vec::from_iter(long_keys))];
    legs.resize(MAX_LEGS, leg(&ledger, CAROL, []));
    let mut largest = intent(&home, legs).intent;
    let mut pad = |bytes: usize| {
        largest.legs[1].operations[0] = put("default", &"k".repeat(MAX_KEY_BYTES), &"v".repeat(bytes));
        largest.clone()
    };
    let padding = 200 + MAX_INTENT_BYTES - codec::encode(&pad(200)).len();
    let too_large = signed(pad(padding + 1));
    assert_eq!(too_large.intent.check(), Err(IntentError::TooLarge(MAX_INTENT_BYTES + 1)));
    assert_eq!(ledger.prepare(&too_large), Err("malformed"));
    let step = decided(&mut ledger, &mut home, &signed(pad(padding)));
    assert_eq!((ledger.step(&step), ledger.balance("alice"), ledger.lock_count()), (Ok(()), 0, 0));
}
