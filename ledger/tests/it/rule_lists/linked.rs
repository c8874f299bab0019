//! Rules in intents and in sharded namespaces.

use quipu_fixtures::linked::{Ledger, SPREAD, Verdict, decide, declare, finish, intent, leg, rule, set_rules};
use quipu_ledger::governance::Level;
use quipu_ledger::intent::Decision::Commit;
use quipu_ledger::intent::SignedIntent;
use quipu_ledger::operation::Condition::{Absent, Present};
use quipu_ledger::rule_list::NamedRule;
use quipu_ledger::shard::MoveKind::{Close, Freeze, Receive, Ship};
use quipu_ledger::step::Step;

use super::{FAILED, PASS, UNDECLARED, replay_in_full_tier};
use crate::fixture::{delete, put, require};
use crate::generated::names::*;
use crate::linked::moves::Move;

/// A ledger at level 5, and the home of its intents, which stays at level 3.
fn linked() -> [Ledger; 2] {
    let mut ledgers = Ledger::linked();
    ledgers[0].upgrade(Level::RULES);
    ledgers
}

/// Asserts the verdict of a prepare, and that a refuse is applied only with the code of that verdict.
#[track_caller]
fn assert_vote(ledger: &mut Ledger, signed: &SignedIntent, verdict: Verdict) {
    let refuse = |code| Step::Refuse(signed.clone(), name(code));
    for code in ["rule_failed", "undeclared_read"].into_iter().filter(|code| verdict != Err(code)) {
        assert_eq!(ledger.step(&refuse(code)), Err("not_refused"));
    }
    assert_eq!(ledger.prepare(signed), verdict);
    if let Err(code) = verdict {
        let details = ledger.chain.rule_details.clone();
        assert_eq!(ledger.step(&refuse(code)), PASS);
        assert_eq!(ledger.chain.rule_details, details);
    }
}

#[test]
fn rules_check_each_leg_with_its_signer_at_prepare_and_never_at_finish() {
    let [mut ledger, mut home] = linked();
    ledger.enforce("default", "key == sender.member && get('audit', 'stop') == null");
    let write = |key| put("default", key, "");
    let read = || require("audit", "stop", Absent);
    let by_alice = leg(&ledger, ALICE, [write("alice")]);
    // Carol relays the steps, and only Bob may write in `audit`.
    for (second, verdict, detail) in [
        (leg(&home, BOB, [read()]), UNDECLARED, Some("undeclared_read only default")),
        (leg(&ledger, BOB, [read(), write("carol")]), FAILED, Some("rule_failed only default")),
        (leg(&ledger, ALICE, [read()]), Err("no_consent"), None),
        (leg(&ledger, BOB, [write("bob"), read()]), PASS, None),
    ] {
        assert_vote(&mut ledger, &intent(&home, [by_alice.clone(), second]), verdict);
        assert_eq!(ledger.chain.rule_details, detail.as_slice());
    }
    let block = [put("audit", "stop", "1"), write("alice")].map(|write| (BOB, vec![write]));
    assert_eq!(ledger.run(block), [Err("locked"); 2]);

    ledger.enforce("default", "false");
    let open = ledger.open_intents().remove(0).intent;
    assert_eq!(home.step(&decide(&open, Commit, [&mut ledger])), PASS);
    assert_eq!(ledger.step(&finish(&open, Commit, Some(&mut home))), PASS);
    assert_eq!((ledger.scan("default", b"").len(), ledger.lock_count()), (2, 0));

    // An execute repeats its legs' writes as effects. A second check of those would see Carol, or an update.
    ledger.enforce(SPREAD, "op == 'create' && sender.member == 'alice' && get('audit', 'stop') == null");
    for verdict in [PASS, FAILED] {
        let local = intent(&ledger, [leg(&ledger, ALICE, [put(SPREAD, "key", ""), read()])]);
        assert_eq!(ledger.step(&Step::Execute(local)), verdict);
    }
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn the_legs_here_share_one_budget_that_counts_only_their_bytes() {
    let [mut ledger, home] = linked();
    // The two deletes have 1,008 steps. Each takes 4, and 1 for every 16 bytes of its value.
    let values =
        [("a", 8_000), ("b", 8_015), ("c", 8_016)].map(|(key, length)| put("default", key, &" ".repeat(length)));
    assert_eq!(ledger.send(ALICE, values), PASS);
    ledger.enforce("default", "old_raw != null");
    for (key, verdict) in [("c", FAILED), ("b", PASS)] {
        let mut legs = vec![leg(&ledger, ALICE, [delete("default", "a")]), leg(&ledger, BOB, [delete("default", key)])];
        if verdict == FAILED {
            assert_eq!(ledger.step(&Step::Execute(intent(&ledger, legs.clone()))), FAILED);
        }
        legs.push(leg(&home, BOB, [put("default", "elsewhere", "")]));
        assert_vote(&mut ledger, &intent(&home, legs), verdict);
    }
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn rules_see_keys_without_their_bucket_and_do_not_check_moves() {
    let mut moving = Move::new(SPREAD);
    let [order, item, orphan] = ["order", "order/1", "none/1"].map(|key| moving.put(key, "1"));
    let reads = [declare(&order, Present), declare(&moving.put("none", ""), Absent)];
    let reference = NamedRule { prefix: b"{".to_vec(), ..rule("order", "get('spread', key.split('/')[0]) == new") };
    // The rule would refuse both the delete and the put that move this key.
    assert_eq!(moving.source.send(ALICE, [order]), PASS);
    for ledger in [&mut moving.source, &mut moving.target] {
        ledger.upgrade(Level::RULES);
        assert_eq!(ledger.approve(set_rules(SPREAD, [reference.clone()])), PASS);
    }
    let block =
        [vec![item.clone()], vec![item, reads[0].clone()], vec![orphan, reads[1].clone()]].map(|each| (ALICE, each));
    let served = [UNDECLARED, PASS, FAILED];
    let elsewhere = [Err("wrong_shard"); 3];
    assert_eq!(moving.source.send(ALICE, [put(SPREAD, "{{{", "")]), Err("not_routed"));
    assert_eq!([moving.source.run(block.clone()), moving.target.run(block.clone())], [served, elsewhere]);
    moving.turns(&[Freeze, Receive, Ship, Receive, Ship, Receive, Close]);
    assert_eq!([moving.source.run(block.clone()), moving.target.run(block)], [elsewhere, served]);

    // A key that has moved away looks absent to a rule, but the require that declares it fails.
    moving.source.enforce("default", "raw('spread', key) == null");
    let operations = [put_bytes("default", &reads[0].key()[2..], b""), declare(&reads[0], Absent)];
    assert_eq!(moving.source.send(ALICE, operations), Err("wrong_shard"));
    replay_in_full_tier(&mut [moving.source, moving.target]);
}
