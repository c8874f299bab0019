//! When a ledger prepares or refuses an intent, and what its locks prevent.

use quipu_fixtures::linked::{FUNDS, Ledger, SPREAD, intent, leg, pay, signed, swap};
use quipu_ledger::asset::{AssetAction, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::governance::{GovernanceAction, SYSTEM_NAMESPACE};
use quipu_ledger::intent::{Intent, IntentError, IntentStatus, SignedIntent};
use quipu_ledger::limits::MAX_INTENT_LIFETIME_MS;
use quipu_ledger::membership::Grant;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::policy::Policy;
use quipu_ledger::shard::{BucketSet, Ring};
use quipu_ledger::step::Step;

use crate::fixture::{self, delete, put, require};
use crate::generated::chain::{grant, instruct};
use crate::generated::names::*;
use crate::generated::names::{hold_action, member, post_action, require_bytes, with_label};

/// An intent in which `signer` alone performs `operations` on `ledger`, and which `home` decides.
fn alone(ledger: &Ledger, home: &Ledger, signer: u8, operations: impl Into<Vec<Operation>>) -> SignedIntent {
    intent(home, [leg(ledger, signer, operations)])
}

/// Asserts that the intent cannot be prepared, and can be refused permanently with this code only.
#[track_caller]
fn assert_refuses(ledger: &mut Ledger, signed: &SignedIntent, code: &'static str) {
    let locks = ledger.lock_count();
    let refuse = |code| Step::Refuse(signed.clone(), name(code));
    assert_eq!(ledger.prepare(signed), Err(code));
    assert_eq!(ledger.step(&refuse("another_code")), Err("not_refused"));
    assert_eq!(ledger.step(&refuse(code)), Ok(()));
    assert_eq!(ledger.status(&signed.intent), Some(IntentStatus::Refused(name(code))));
    assert_eq!((ledger.prepare(signed), ledger.lock_count()), (Err("intent_known"), locks));
}

#[test]
fn the_id_is_the_hash_of_every_field_so_no_signature_survives_a_change() {
    let [mut home, other] = Ledger::linked();
    let original = swap(&home, &other);
    let changes: [&dyn Fn(&mut Intent); 7] = [
        &|intent| intent.nonce[0] ^= 1,
        &|intent| intent.deadline = intent.deadline.plus(1),
        &|intent| intent.home = other.network(),
        &|intent| intent.legs.reverse(),
        &|intent| intent.legs[1].network = Ledger::founded(9).network(),
        &|intent| intent.legs[1].operations = vec![pay("swap", "bob", "alice", 21)],
        &|intent| (intent.legs[0].signer, intent.legs[1].signer) = (intent.legs[1].signer, intent.legs[0].signer),
    ];
    for change in changes {
        let mut changed = original.clone();
        change(&mut changed.intent);
        assert_ne!(changed.intent.id(), original.intent.id());
        assert_eq!(home.prepare(&changed), Err("not_signed"));
    }
    assert_eq!(home.prepare(&original), Ok(()));
}

#[test]
fn a_missing_or_bad_signature_records_nothing() {
    let [mut home, other] = Ledger::linked();
    let original = swap(&home, &other);
    let id = original.intent.id();
    let carol = fixture::member_key(CAROL);
    let changes: [&dyn Fn(&mut SignedIntent); 6] = [
        &|signed| signed.signatures.truncate(1),
        &|signed| signed.signatures.reverse(),
        &|signed| signed.signatures[1] = signed.signatures[0],
        &|signed| signed.signatures[1].1 = carol.sign(&id.signed_hash()),
        &|signed| signed.signatures.push((carol.public(), carol.sign(&id.signed_hash()))),
        // A signature of the bare id lacks the context.
        &|signed| {
            let keys = [ALICE, BOB].map(fixture::member_key);
            signed.signatures = keys.iter().map(|key| (key.public(), key.sign(&id.0))).collect();
            signed.signatures.sort_by_key(|(key, _)| *key);
        },
    ];
    let before = home.chain.maps.state.clone();
    for change in changes {
        let mut changed = original.clone();
        change(&mut changed);
        assert_eq!(home.prepare(&changed), Err("not_signed"));
        assert_eq!(home.step(&Step::Refuse(changed, name("not_signed"))), Err("not_signed"));
    }
    assert!(home.chain.maps.state == before);
    assert_eq!(home.prepare(&original), Ok(()));
}

#[test]
fn an_acceptable_intent_cannot_be_refused() {
    let [mut home, other] = Ledger::linked();
    let signed = swap(&home, &other);
    for code in ["locked", "intent_expired", "not_refused"] {
        assert_eq!(home.step(&Step::Refuse(signed.clone(), name(code))), Err("not_refused"));
    }
    assert_eq!(home.prepare(&signed), Ok(()));
    assert_eq!(home.step(&Step::Refuse(signed, name("locked"))), Err("intent_known"));
}

#[test]
fn a_lock_conflict_refuses_also_within_one_block() {
    let [mut ledger, home] = Ledger::linked();
    let writer = alone(&ledger, &home, ALICE, [put("default", "key", "1")]);
    let reader = alone(&ledger, &home, BOB, [require("default", "key", Condition::Absent)]);
    let block = [&writer, &reader].map(|signed| (CAROL, ledger.operations(&Step::Prepare(signed.clone()))));
    let block = block.into_iter().chain([(BOB, vec![put("default", "key", "2")])]);
    assert_eq!(ledger.run(block), [Ok(()), Err("locked"), Err("locked")]);
    assert_refuses(&mut ledger, &reader, "locked");
    let local = alone(&ledger, &ledger, BOB, [put("default", "key", "3")]);
    assert_eq!(ledger.step(&Step::Execute(local)), Err("locked"));
}

#[test]
fn locks_stop_every_write_that_could_make_the_commit_fail() {
    let [mut ledger, home] = Ledger::linked();
    let operations = [
        pay("id", "alice", "bob", 1),
        put("deeds", "plot", "built"),
        put("notary", "deed", "first"),
        require("default", "read", Condition::Absent),
    ];
    let signed = intent(&home, [leg(&ledger, ALICE, operations), leg(&ledger, BOB, [])]);
    assert_eq!(ledger.prepare(&signed), Ok(()));
    let labelled = with_label(member("alice"), "new");
    let writes = [
        (ALICE, pay("other", "alice", "carol", 1)),
        (CAROL, pay("other", "carol", "bob", 1)),
        (ALICE, instruct(member("alice"), "id", "EUR", AssetAction::Open(labelled))),
        (ALICE, delete("deeds", "plot")),
        (ALICE, put_bytes("deeds.owner", b"plot", &member("bob").encode())),
        (BOB, put("notary", "deed", "other")),
        (BOB, put("default", "read", "now present")),
    ];
    assert_eq!(ledger.run(writes.map(|(sender, write)| (sender, vec![write]))), [Err("locked"); 7]);
    let free = [require("default", "read", Condition::Absent), put("default", "reader", "1")];
    assert_eq!(ledger.send(BOB, free), Ok(()));
    assert_eq!(ledger.balance("alice"), FUNDS, "preparing applies nothing");
}

#[test]
fn a_leg_may_lock_only_keys_that_a_signer_could_write() {
    let [mut ledger, home] = Ledger::linked();
    let balance = require_bytes(
        "cash.balance",
        &codec::encode(&RecordKey::Account(account("alice"), name("EUR"))),
        Condition::Present,
    );
    let reads = [
        (ALICE, BOB, require("audit", "report", Condition::Absent)),
        (BOB, ALICE, require("deeds.owner", "plot", Condition::Present)),
        (BOB, ALICE, require("deeds", "plot", Condition::Absent)),
        (BOB, ALICE, balance),
    ];
    for (reader, writer, read) in reads {
        let mut ledger = Ledger::new(0);
        let read = [read];
        assert_eq!(ledger.approve(home.link_action()), Ok(()));
        assert_eq!(ledger.send(reader, read.clone()), Ok(()));
        let freezing = alone(&ledger, &home, reader, read.clone());
        assert_refuses(&mut ledger, &freezing, "no_consent");
        let agreed = intent(&home, [leg(&ledger, reader, read), leg(&home, writer, [])]);
        assert_eq!(ledger.prepare(&agreed), Ok(()));
    }
    let write = alone(&ledger, &home, ALICE, [put("audit", "report", "")]);
    assert_refuses(&mut ledger, &write, "no_grant");
    let foreign = alone(&ledger, &home, STRANGER, [put("default", "key", "")]);
    assert_refuses(&mut ledger, &foreign, "unknown_signer");
}

#[test]
fn a_payee_must_sign_and_cannot_spend_by_signing() {
    let [mut ledger, home] = Ledger::linked();
    let payment = [pay("id", "alice", "bob", 1)];
    let unasked = alone(&ledger, &home, ALICE, payment.clone());
    assert_refuses(&mut ledger, &unasked, "no_consent");
    let theft = intent(&home, [leg(&ledger, BOB, payment.clone()), leg(&ledger, ALICE, [])]);
    assert_refuses(&mut ledger, &theft, "not_owner");
    let agreed = intent(&home, [leg(&ledger, ALICE, payment), leg(&ledger, BOB, [])]);
    assert_eq!(ledger.prepare(&agreed), Ok(()));
}

#[test]
fn no_leg_names_the_system_namespace() {
    let [mut ledger, home] = Ledger::linked();
    for operation in [
        put(SYSTEM_NAMESPACE, "policy/default", "\0"),
        delete(SYSTEM_NAMESPACE, "linked"),
        require(SYSTEM_NAMESPACE, "linked", Condition::Present),
        require(SYSTEM_NAMESPACE, "policy/default", Condition::Absent),
    ] {
        let remote = alone(&ledger, &home, ALICE, [operation.clone()]);
        assert_eq!(remote.intent.check(), Err(IntentError::SystemNamespace));
        assert_eq!(ledger.prepare(&remote), Err("malformed"));
        let local = alone(&ledger, &ledger, ALICE, [operation]);
        assert_eq!(ledger.step(&Step::Execute(local)), Err("malformed"));
    }
    // A policy never changes, so its guard needs no lock.
    let guard = require(SYSTEM_NAMESPACE, "policy/cash", Condition::Value(codec::encode(&Policy::Assets)));
    let guarded = alone(&ledger, &home, ALICE, [guard]);
    assert_eq!((ledger.prepare(&guarded), ledger.lock_count()), (Ok(()), 0));
}

#[test]
fn the_deadline_must_be_ahead_by_at_most_a_day() {
    let [mut ledger, home] = Ledger::linked();
    let now = ledger.chain.next_time();
    let template = alone(&ledger, &home, ALICE, [put("default", "key", "")]);
    ledger.chain.clock = Some(now);
    let until = |ms| signed(Intent { deadline: now.plus(ms), ..template.intent.clone() });
    assert_refuses(&mut ledger, &until(0), "intent_expired");
    assert_refuses(&mut ledger, &until(MAX_INTENT_LIFETIME_MS + 1), "deadline_too_far");
    assert_eq!(ledger.prepare(&until(MAX_INTENT_LIFETIME_MS)), Ok(()));
}

#[test]
fn a_ledger_prepares_only_its_own_part_and_only_with_the_links_to_end_it() {
    let [mut home, mut other] = Ledger::linked();
    let third = Ledger::new(2);
    assert_eq!(other.prepare(&swap(&home, &third)), Err("wrong_network"));
    let unknown_home = swap(&third, &other);
    let unknown_participant = swap(&home, &third);
    assert_refuses(&mut other, &unknown_home, "not_linked");
    assert_refuses(&mut home, &unknown_participant, "not_linked");

    // Writes do not check for locks in the block of the first link.
    let mut fresh = third;
    let prepare = fresh.operations(&Step::Prepare(swap(&home, &fresh)));
    let block = [(CAROL, fresh.request(0, home.link_action())), (CAROL, prepare.clone())];
    assert_eq!(fresh.run(block), [Ok(()), Err("not_linked")]);
    assert_eq!(fresh.send(CAROL, prepare), Ok(()));
}

#[test]
fn a_local_intent_swaps_at_once_without_links_and_only_once() {
    let mut ledger = Ledger::new(0);
    let legs = |units| {
        [leg(&ledger, ALICE, [pay("a", "alice", "bob", 10)]), leg(&ledger, BOB, [pay("b", "bob", "alice", units)])]
    };
    let [overdrawn, covered] = [111, 110].map(|units| intent(&ledger, legs(units)));
    assert_eq!(ledger.step(&Step::Execute(overdrawn)), Err("insufficient_funds"));
    assert_eq!(ledger.prepare(&covered), Err("malformed"));
    let block = [(); 2].map(|()| (CAROL, ledger.operations(&Step::Execute(covered.clone()))));
    assert_eq!(ledger.run(block), [Ok(()), Err("intent_known")]);
    assert_eq!([ledger.balance("alice"), ledger.balance("bob")], [2 * FUNDS, 0]);

    // Executing one half of a swap between ledgers would skip the decision.
    let [mut home, other] = Ledger::linked();
    assert_eq!(home.step(&Step::Execute(swap(&home, &other))), Err("malformed"));
}

#[test]
fn a_namespace_gets_no_policy_and_no_shards_under_a_lock() {
    let [mut ledger, home] = Ledger::linked();
    let ring = Ring::new(vec![ledger.network()]);
    let shard = GovernanceAction::Shard(namespace(SPREAD), ring, BucketSet::default());
    let prepare = ledger.operations(&Step::Prepare(alone(&ledger, &home, ALICE, [put(SPREAD, "key", "")])));
    let block = [(CAROL, ledger.request(0, shard.clone())), (CAROL, prepare)];
    assert_eq!(ledger.run(block), [Err("namespace_in_use"), Ok(())]);
    assert_eq!(ledger.approve(shard), Err("namespace_in_use"));

    let grants = [Grant::Everyone];
    ledger.chain.change_membership(|membership| grant(membership, "land.owner", &grants));
    let in_companion = alone(&ledger, &home, ALICE, [put("land.owner", "key", "")]);
    assert_eq!(ledger.prepare(&in_companion), Ok(()));
    ledger.chain.change_membership(|membership| {
        [SPREAD, "land.owner"].into_iter().for_each(|space| grant(membership, space, &[]));
    });
    let mut set = |space, policy| ledger.approve(GovernanceAction::SetPolicy(namespace(space), policy));
    assert_eq!(set(SPREAD, Policy::WriteOnce), Err("namespace_in_use"));
    assert_eq!(set("land", Policy::Owned), Err("namespace_in_use"));
    assert_eq!(set("land", Policy::WriteOnce), Ok(()));
}

/// Otherwise a payer could take back a hold, by keeping an intent in doubt until the hold's deadline.
#[test]
fn a_payer_cannot_keep_the_payee_from_posting_a_hold() {
    let [mut ledger, home] = Ledger::linked();
    let deadline = ledger.chain.next_time().plus(60_000);
    let paid = payment("alice", "bob", 10);
    let hold = hold_action(paid.clone(), deadline);
    assert_eq!(ledger.send(ALICE, [instruct(member("alice"), "held", "EUR", hold)]), Ok(()));
    let read = |record: RecordKey| require_bytes("cash.balance", &codec::encode(&record), Condition::Present);
    let id = quipu_ledger::asset::InstructionId { owner: member("alice"), id: name("held") };
    let locks_hold = alone(&ledger, &home, ALICE, [read(RecordKey::Hold(id))]);
    assert_refuses(&mut ledger, &locks_hold, "no_consent");
    let locks_account = alone(&ledger, &home, ALICE, [read(RecordKey::Account(account("alice"), name("EUR")))]);
    assert_eq!(ledger.prepare(&locks_account), Ok(()));

    assert_eq!(ledger.send(BOB, [pay("back", "bob", "alice", 1)]), Err("locked"));
    let post = post_action("held", paid);
    assert_eq!(ledger.send(BOB, [instruct(member("bob"), "post", "EUR", post)]), Ok(()));
    assert_eq!(ledger.balance("bob"), FUNDS + 10);
}
