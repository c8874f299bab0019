//! Locks and intents at level 4: a prepared intent can always finish, and no new one can obstruct the issuer, Carol.

use quipu_fixtures::linked::{FUNDS, Ledger, Verdict, decide, finish, intent, leg, pay, swap};
use quipu_ledger::asset::{AssetAction, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::intent::Decision::Commit;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::step::Step;

use super::assert_verifiers_agree;
use crate::generated::chain::instruct;
use crate::generated::level_4::*;
use crate::generated::names::require_bytes;
use crate::generated::names::*;
use crate::policies::store_chain::instruction_id;

/// A ledger with controls, and the home of its intents.
fn controlled() -> [Ledger; 2] {
    let mut ledgers = Ledger::linked();
    ledgers[0].allow_controls();
    ledgers
}

/// Prepares an intent with one operation, to which everyone consents.
fn prepare(ledger: &mut Ledger, home: &Ledger, signer: u8, operation: Operation) -> Verdict {
    let mut legs = vec![leg(ledger, signer, [operation])];
    legs.extend([ALICE, BOB, CAROL].map(|party| leg(ledger, party, [])));
    ledger.prepare(&intent(home, legs))
}

fn execute_locally(ledger: &mut Ledger, signer: u8, operation: Operation) -> Verdict {
    ledger.step(&Step::Execute(intent(ledger, [leg(ledger, signer, [operation])])))
}

fn require(record: &RecordKey, condition: Condition) -> Operation {
    require_bytes("cash.balance", &codec::encode(record), condition)
}

fn require_account(owner: &str) -> Operation {
    require(&RecordKey::Account(account(owner), name("EUR")), Condition::Present)
}

/// Alice holds 10 for Bob.
fn hold(ledger: &Ledger, id: &str) -> Operation {
    let payment = payment("alice", "bob", 10);
    let deadline = ledger.chain.next_time().plus(600_000);
    instruct(member("alice"), id, "EUR", AssetAction::Hold { payment, deadline })
}

fn post(id: &str) -> Operation {
    let hold = name(id);
    let payment = payment("alice", "bob", 10);
    instruct(member("bob"), id, "EUR", AssetAction::Post { hold, payment })
}

fn void(owner: &str, id: &str) -> Operation {
    let hold = name(id);
    let from = account("alice");
    let to = account("bob");
    instruct(member(owner), id, "EUR", AssetAction::Void { hold, from, to })
}

#[test]
fn an_intent_that_is_prepared_at_level_3_finishes_at_level_4_despite_freezes() {
    let [mut home, mut other] = Ledger::linked();
    let signed = swap(&home, &other);
    for ledger in [&mut home, &mut other] {
        assert_eq!(ledger.prepare(&signed), Ok(()));
        ledger.allow_controls();
        assert_eq!(["alice", "bob"].map(|owner| ledger.act(CAROL, freeze(owner))), [Ok(()); 2]);
    }
    assert_eq!(home.step(&decide(&signed.intent, Commit, [&mut other])), Ok(()));
    assert_eq!(home.step(&finish(&signed.intent, Commit, None)), Ok(()));
    assert_eq!(other.step(&finish(&signed.intent, Commit, Some(&mut home))), Ok(()));
    let after = [&home, &other].map(|ledger| (ledger.balance("alice"), ledger.lock_count()));
    assert_eq!(after, [(FUNDS - 10, 0), (FUNDS + 20, 0)]);
    assert_verifiers_agree(&mut [home, other]);
}

#[test]
fn a_prepared_payment_takes_no_further_lock_and_commits_despite_freezes() {
    let [mut ledger, home] = controlled();
    // The locks are those of the id, both accounts and the hold.
    for (signer, operation, locks) in
        [(ALICE, pay("paid", "alice", "bob", 1), 3), (ALICE, hold(&ledger, "held"), 4), (BOB, post("held"), 4)]
    {
        assert_eq!(prepare(&mut ledger, &home, signer, operation), Ok(()));
        assert_eq!(ledger.lock_count(), locks);
        assert_eq!(["alice", "bob"].map(|owner| ledger.act(CAROL, freeze(owner))), [Ok(()); 2]);
        ledger.commit_open_intents();
        assert_eq!(["alice", "bob"].map(|owner| ledger.act(CAROL, unfreeze(owner))), [Ok(()); 2]);
    }
    assert_eq!(ledger.balance("bob"), FUNDS + 11);
    assert_verifiers_agree(&mut [ledger]);
}

#[test]
fn the_new_actions_wait_for_the_lock_on_each_balance_that_they_depend_on() {
    let [mut ledger, home] = controlled();
    assert_eq!(prepare(&mut ledger, &home, BOB, require_account("bob")), Ok(()));
    assert_eq!(ledger.act(CAROL, nominate("bob")), Ok(()));
    assert_eq!(ledger.act(CAROL, freeze("bob")), Ok(()));
    assert_eq!(ledger.act(CAROL, order("bob", "alice", 1)), Err("locked"));
    ledger.commit_open_intents();
    for (sender, action, owners) in [
        (CAROL, order("bob", "alice", 1), &["alice"][..]),
        (CAROL, unfreeze("bob"), &[]),
        (ALICE, refund("alice", "alice", "carol", 10), &["alice", "carol"]),
        (BOB, take_over("carol", "bob", 190), &["carol", "bob"]),
        (CAROL, close("carol"), &["carol"]),
    ] {
        for owner in owners {
            assert_eq!(prepare(&mut ledger, &home, ALICE, require_account(owner)), Ok(()));
            assert_eq!(ledger.act(sender, action.clone()), Err("locked"), "{action:?}");
            ledger.commit_open_intents();
        }
        assert_eq!(ledger.act(sender, action), Ok(()));
    }
    assert_eq!(prepare(&mut ledger, &home, ALICE, pay("late", "alice", "carol", 1)), Err("account_closed"));
    assert_verifiers_agree(&mut [ledger]);
}

#[test]
fn a_lock_on_a_new_record_stops_only_other_intents() {
    let [mut ledger, home] = controlled();
    for record in [
        RecordKey::Status(account("alice"), name("EUR")),
        RecordKey::Status(account("carol"), name("EUR")),
        RecordKey::Issuer(name("EUR")),
        RecordKey::Nominee(name("EUR")),
        RecordKey::Refunded(instruction_id("carol", "alice")),
    ] {
        for verdict in [Ok(()), Err("locked")] {
            let by_bob = intent(&home, [leg(&ledger, BOB, [require(&record, Condition::Absent)])]);
            assert_eq!(ledger.prepare(&by_bob), verdict);
        }
    }
    let actions = [
        (ALICE, refund("alice", "alice", "carol", 10)),
        (CAROL, freeze("alice")),
        (CAROL, order("alice", "bob", 1)),
        (CAROL, nominate("bob")),
        (BOB, take_over("carol", "bob", 190)),
        (CAROL, close("carol")),
    ];
    assert_eq!(actions.map(|(sender, action)| ledger.act(sender, action)), [Ok(()); 6]);
    ledger.commit_open_intents();
    assert_verifiers_agree(&mut [ledger]);
}

#[test]
fn a_frozen_account_loses_nothing_and_no_new_intent_delays_the_issuer() {
    let mut ledgers =
        [(freeze("alice"), Err("account_frozen")), (freeze_debits("alice"), Ok(()))].map(|(freezing, receiving)| {
            let [mut ledger, home] = controlled();
            assert_eq!(ledger.send(ALICE, [hold(&ledger, "first"), hold(&ledger, "second")]), Ok(()));
            assert_eq!(ledger.send(CAROL, [void("carol", "first")]), Err("not_owner"));
            assert_eq!(ledger.act(CAROL, freezing), Ok(()));

            for (signer, debit) in
                [(ALICE, pay("out", "alice", "bob", 1)), (ALICE, hold(&ledger, "third")), (BOB, post("first"))]
            {
                assert_eq!(ledger.send(signer, [debit.clone()]), Err("account_frozen"));
                assert_eq!(execute_locally(&mut ledger, signer, debit.clone()), Err("account_frozen"));
                assert_eq!(prepare(&mut ledger, &home, signer, debit), Err("no_consent"));
            }
            assert_eq!(ledger.act(ALICE, refund("alice", "alice", "carol", 1)), Err("account_frozen"));
            let credit = pay("in", "bob", "alice", 1);
            for locking in [require_account("alice"), void("bob", "first"), credit.clone()] {
                assert_eq!(prepare(&mut ledger, &home, BOB, locking), Err("no_consent"));
            }

            assert_eq!(ledger.send(CAROL, [void("carol", "first")]), Ok(()));
            assert_eq!(execute_locally(&mut ledger, CAROL, void("carol", "second")), Ok(()));
            assert_eq!(ledger.act(CAROL, order("alice", "bob", FUNDS.unsigned_abs())), Ok(()));
            assert_eq!(execute_locally(&mut ledger, BOB, credit), receiving);
            ledger
        });
    assert_verifiers_agree(&mut ledgers);
}

#[test]
fn from_level_4_an_intent_locks_a_hold_only_if_it_writes_it() {
    let [mut ledger, home] = Ledger::linked();
    assert_eq!(ledger.send(ALICE, [hold(&ledger, "held"), hold(&ledger, "other")]), Ok(()));
    let read = require(&RecordKey::Hold(instruction_id("alice", "held")), Condition::Present);
    assert_eq!(prepare(&mut ledger, &home, BOB, read.clone()), Ok(()));
    ledger.allow_controls();
    ledger.commit_open_intents();

    assert_eq!(prepare(&mut ledger, &home, BOB, read.clone()), Err("no_consent"));
    assert_eq!(execute_locally(&mut ledger, BOB, read.clone()), Ok(()));
    for (id, verdict) in [("other", Err("no_consent")), ("held", Ok(()))] {
        let legs = [leg(&ledger, ALICE, [read.clone()]), leg(&ledger, BOB, [void("bob", id)])];
        assert_eq!(ledger.prepare(&intent(&home, legs)), verdict);
    }
    // The issuer's void waits for an intent that was prepared before the freeze, or that could not finish.
    assert_eq!(ledger.act(CAROL, freeze("alice")), Ok(()));
    assert_eq!(["held", "other"].map(|id| ledger.send(CAROL, [void("carol", id)])), [Err("locked"), Ok(())]);
    ledger.commit_open_intents();
    assert_eq!(ledger.balance("alice"), FUNDS);
    assert_verifiers_agree(&mut [ledger]);
}
