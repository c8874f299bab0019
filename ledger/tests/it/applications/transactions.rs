//! What rules see of a whole transaction: rules on `transaction`, `changes`, `paid` and `memo`.

use quipu_fixtures::linked::{SPREAD, allow, draw, intent, leg, pay, rule, rule_on, set_rules, shard, stored};
use quipu_ledger::asset::{Amount, AssetAction};
use quipu_ledger::governance::policy_key;
use quipu_ledger::operation::Condition::{Absent, Present};
use quipu_ledger::operation::Operation;
use quipu_ledger::rule_list::NamedRule;
use quipu_ledger::shard::Ring;
use quipu_ledger::step::Step;

use super::{NEVER, enforce, execute, ledger, link, predict, refused_operation};
use crate::fixture::{delete, put, require};
use crate::generated::chain::instruct;
use crate::generated::names::*;
use crate::rule_lists::{FAILED, PASS, UNDECLARED, assert_block, replay_in_full_tier};

const BOB_ACCOUNT: &str = "{'owner': 'member:bob', 'label': null}";

fn write(key: &str, value: &str) -> Operation {
    put("default", key, value)
}

/// A rule on `transaction` that is named after its prefix.
fn at_end(prefix: &str, check: &str) -> NamedRule {
    NamedRule { prefix: prefix.into(), ..rule_on("transaction", prefix, check) }
}

#[test]
fn rules_run_after_all_operations_in_the_order_of_their_writes_and_then_of_the_list() {
    let mut ledger = ledger();
    let rules = [at_end("ab", "false"), at_end("b", "false"), at_end("a", "false"), rule("each", "key != 'z'")];
    assert_eq!(ledger.approve(set_rules("default", rules)), PASS);
    enforce(&mut ledger, "notary", "transaction", "false");
    let to = |key| write(key, "1");
    let unruled = [write("c", "1"), require("default", "a", Absent)];
    for (operations, index, name) in [
        ([to("a"), to("b")], 2, "a"),
        ([to("ab"), to("ab")], 2, "ab"),
        ([to("c"), delete("default", "b")], 3, "b"),
        ([put("notary", "a", ""), to("a")], 2, "only"),
        ([to("a"), to("z")], 3, "each"),
    ] {
        assert_eq!(ledger.send(ALICE, [unruled.clone(), operations].concat()), FAILED);
        assert_eq!(ledger.chain.rule_details, [format!("rule_failed {name}")]);
        assert_eq!((refused_operation(&ledger), ledger.scan("default", b"")), (Some(index), vec![]));
    }
    let unmet = vec![to("a"), require("default", "a", Absent)];
    assert_block(&mut ledger, &[(unmet, Err("requirement_failed")), (unruled.into(), PASS)]);
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn a_rule_sees_the_final_state_and_no_single_write() {
    let mut ledger = ledger();
    let variables = ["op", "key", "old", "new", "old_raw", "new_raw"].map(|name| format!("{name} == {name}"));
    for (check, verdict) in [
        ("get('default', 'a') == 2 && sender.member == 'alice' && time > 0", PASS),
        ("get('default', 'b') == null", UNDECLARED),
        (&variables.join(" || "), FAILED),
    ] {
        enforce(&mut ledger, "default", "transaction", check);
        assert_eq!(ledger.send(ALICE, [write("a", "1"), write("a", "2")]), verdict, "{check}");
    }
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn a_rule_runs_once_for_each_signer_and_each_run_pays_anew() {
    let mut ledger = ledger();
    // The budget suffices for reading this value once.
    assert_eq!(ledger.send(ALICE, [write("large", &" ".repeat(40_000))]), PASS);
    let reading = |prefix| at_end(prefix, "raw('default', 'large') != null");
    let rules = [reading("a"), reading("ab"), at_end("b", "sender.member == 'bob'")];
    assert_eq!(ledger.approve(set_rules("default", rules)), PASS);
    let by = |signer, key| (signer, vec![write(key, ""), require("default", "large", Present)]);
    for (legs, verdict) in [
        (vec![by(ALICE, "a1"), by(BOB, "b"), by(ALICE, "a2")], PASS),
        (vec![by(ALICE, "a1"), by(BOB, "a2")], FAILED),
        (vec![by(ALICE, "ab")], FAILED),
        (vec![by(BOB, "b1"), by(ALICE, "b2")], FAILED),
    ] {
        assert_eq!(execute(&mut ledger, &legs), verdict, "{legs:?}");
    }
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn in_an_intent_a_rule_sees_the_legs_on_this_ledger_and_runs_only_at_prepare() {
    let mut ledger = ledger();
    let home = link(&mut ledger);
    let check = format!("changes('default', '').map(c, c.new).sum() == paid('cash', 'EUR', {BOB_ACCOUNT}, 'id')");
    enforce(&mut ledger, "default", "transaction", &check);
    let [unpaid, unwritten, whole] =
        [[&ledger, &home], [&home, &ledger], [&ledger, &ledger]].map(|[writing, paying]| {
            let legs = [
                leg(&ledger, BOB, [write("a", "1")]),
                leg(writing, CAROL, [write("b", "2")]),
                leg(paying, ALICE, [pay("id", "alice", "bob", 3)]),
            ];
            intent(&home, legs)
        });
    for signed in [unpaid, unwritten] {
        assert_eq!(ledger.prepare(&signed), FAILED);
        assert_eq!(ledger.chain.rule_details, ["rule_failed only default"]);
        assert_eq!(ledger.step(&Step::Refuse(signed, name("rule_failed"))), PASS);
    }
    assert_eq!(ledger.prepare(&whole), PASS);
    enforce(&mut ledger, "default", "transaction", "false");
    ledger.commit_open_intents();
    assert_eq!((ledger.scan("default", b"").len(), ledger.balance("bob")), (2, 103));
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn changes_has_each_key_once_with_its_values_before_and_after_the_transaction() {
    let mut ledger = ledger();
    assert_eq!(ledger.send(ALICE, [write("k1", "1"), write("k2", "2"), write("k9", "junk")]), PASS);
    let check = "changes('default', 'k').map(c, [c.key, c.old, c.new]) == get('spread', 'expected')";
    enforce(&mut ledger, SPREAD, "transaction", check);
    let cases = [
        (
            vec![write("j", "junk"), write("l", "junk"), put("notary", "k", ""), require("default", "k1", Present)],
            "[]",
            PASS,
        ),
        (
            vec![delete("default", "k2"), write("k1", "junk"), write("k", "0"), write("k1", "5")],
            r#"[["k", null, 0], ["k1", 1, 5], ["k2", 2, null]]"#,
            PASS,
        ),
        (vec![write("k1", "6")], r#"[["k1", 1, 6]]"#, FAILED),
        (vec![write("k1", "5")], r#"[["k1", 5, 5]]"#, PASS),
        (vec![write("k2", "1"), delete("default", "k2")], r#"[["k2", null, null]]"#, PASS),
    ];
    let cases =
        cases.map(|(writes, expected, verdict)| ([vec![put(SPREAD, "expected", expected)], writes].concat(), verdict));
    assert_block(&mut ledger, &cases);

    let unreadable = [write("k3", "junk"), write("k3", "null"), write("k9", "1"), put_bytes("default", b"k\xff", b"1")];
    for (on, check, verdict) in [
        ("transaction", "changes('default', b'k') != null", FAILED),
        ("transaction", "[0, changes('default', 'k') == [] || true] == [0, true]", PASS),
        ("transaction", "changes('No Name', '') == []", PASS),
        ("create update", "changes('notary', '') != null", FAILED),
    ] {
        enforce(&mut ledger, "default", on, check);
        assert_block(&mut ledger, &unreadable.clone().map(|last| (vec![write("k", "1"), last], verdict)));
    }
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn on_a_shard_prefixes_and_the_order_of_changes_ignore_buckets() {
    let mut ledgers = [ledger()];
    let ring = Ring::new(vec![ledgers[0].network()]);
    shard(&mut ledgers, SPREAD, &ring, &ring);
    let sorted = at_end("k", "changes('spread', 'k').map(c, c.key) == ['k1', 'k2', 'k3', 'k4']");
    assert_eq!(ledgers[0].approve(set_rules(SPREAD, [sorted])), PASS);
    let writes = ["k1", "k2", "k3", "k4", "other"].map(|key| stored(SPREAD, key, "1"));
    assert!(!writes[..4].is_sorted_by_key(Operation::key));
    let cases = [(0, PASS), (1, FAILED), (4, PASS)].map(|(first, verdict)| (writes[first..].to_vec(), verdict));
    assert_block(&mut ledgers[0], &cases);
    replay_in_full_tier(&mut ledgers);
}

#[test]
fn paid_adds_this_transactions_transfers_and_draws_with_the_id_asset_and_payee() {
    let mut ledger = ledger();
    enforce(&mut ledger, "cash", "allow", "true");
    assert_eq!(ledger.act(CAROL, allow("carol", "alice", 9, NEVER)), PASS);
    ledger.enforce("default", &format!("paid('cash', 'EUR', {BOB_ACCOUNT}, key) == new"));
    let by_alice = |id, asset, action| instruct(member("alice"), id, asset, action);
    let five = payment("alice", "bob", 5);
    let mut labelled = payment("alice", "bob", 5);
    labelled.to.label = Some(name("fees"));
    let cases = [
        (vec![write("a", "5"), pay("a", "alice", "bob", 5)], PASS),
        (vec![write("a", "5")], FAILED),
        (vec![write("a", "5"), pay("a", "alice", "bob", 5)], Err("id_used")),
        (vec![by_alice("b", "EUR", draw("carol", "bob", 5)), write("b", "5")], PASS),
        (vec![write("c", "0"), pay("c", "alice", "carol", 5), pay("cc", "alice", "bob", 5)], PASS),
        (vec![write("d", "0"), by_alice("d", "EUR", hold_action(five.clone(), NEVER))], PASS),
        (vec![write("e", "5"), by_alice("e", "USD", AssetAction::Transfer(five))], FAILED),
        (vec![write("e", "5"), by_alice("e", "EUR", AssetAction::Transfer(labelled))], FAILED),
        (vec![write("e", "500"), pay("e", "alice", "bob", 500)], Err("insufficient_funds")),
    ];
    assert_block(&mut ledger, &cases);
    let legs =
        [(ALICE, vec![pay("f", "alice", "bob", 1), write("f", "3")]), (CAROL, vec![pay("f", "carol", "bob", 2)])];
    assert_eq!(execute(&mut ledger, &legs), PASS);

    // The same bytes in an ordinary namespace pay nothing.
    let Operation::Put { key, value, .. } = pay("g", "alice", "bob", 5) else { unreachable!() };
    assert_eq!(ledger.send(ALICE, [put_bytes(SPREAD, &key, &value), write("g", "5")]), FAILED);
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn paid_is_an_error_for_wrong_operands_and_for_a_sum_of_39_digits() {
    let mut ledger = ledger();
    for (space, payee, verdict) in [
        ("cash", "{'label': 'x', 'owner': 'nobody'}", PASS),
        ("deeds", BOB_ACCOUNT, FAILED),
        ("cash", "'member:bob'", FAILED),
        ("cash", "{'owner': 'member:bob'}", FAILED),
        ("cash", "{'owner': 'member:bob', 'label': 1}", FAILED),
        ("cash", "{'owner': 'member:bob', 'name': null}", FAILED),
        ("cash", BOB_ACCOUNT, PASS),
    ] {
        ledger.enforce("default", &format!("type(paid('{space}', 'EUR', {payee}, key)) == decimal"));
        assert_eq!(ledger.send(ALICE, [write("a", "")]), verdict, "{space} {payee}");
    }
    let most = Amount::MAX.units().unsigned_abs();
    // The last sum would wrap around to less than `most`.
    let cases = [(&[most - 1, 1][..], Err("insufficient_funds")), (&[most, 1], FAILED), (&[most; 4], FAILED)];
    let cases = cases.map(|(amounts, verdict)| {
        let payments = amounts.iter().map(|units| pay("a", "alice", "bob", *units));
        ([write("a", "")].into_iter().chain(payments).collect(), verdict)
    });
    assert_block(&mut ledger, &cases);
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn changes_and_paid_charge_at_every_call() {
    let mut ledger = ledger();
    let long = format!("{:32}", 1);
    let paid = format!("paid('cash', 'EUR', {BOB_ACCOUNT}, 'id')");
    assert_eq!(ledger.send(ALICE, [write("stored", &long)]), PASS);
    for (call, operation, steps) in [
        ("changes('default', 'x')", write("a", "1"), 9),
        // 4 for the key, and 7 for the weight of its map.
        ("changes('default', '')", write("a", "1"), 20),
        ("changes('default', '')", write(&long, "1"), 20 + 2 + 2),
        ("changes('default', '')", write("stored", &long), 20 + 2 * (2 + 4)),
        (&paid, pay("other", "alice", "bob", 1), 25),
        (&paid, pay("id", "alice", "carol", 1), 25 + 16),
    ] {
        enforce(&mut ledger, SPREAD, "transaction", &format!("{call} != null && {call} != null"));
        let (run, _) = predict(&ledger, &[(ALICE, vec![put(SPREAD, "a", ""), operation])], b"", false);
        assert_eq!((run.refusal, run.steps), (None, 1 + 2 * steps), "{call}");
    }
}

#[test]
fn changes_and_paid_load_nothing_that_they_do_not_pay_for() {
    let mut ledger = ledger();
    let check =
        format!("changes('default', '') == [] || ['a', 'b'].all(id, paid('cash', 'EUR', {BOB_ACCOUNT}, id) == 0)");
    enforce(&mut ledger, SPREAD, "transaction", &check);
    let writes = vec![put(SPREAD, "a", ""), put_bytes("default", b"\xff", b"")];
    let (run, mut asked) = predict(&ledger, &[(ALICE, writes)], b"", false);
    let policy = policy_key(&namespace("cash"));
    asked.retain(|key| *key == policy || key.namespace() == "default");
    assert_eq!((run.refusal, asked), (None, vec![policy]));
}

#[test]
fn a_rule_sees_the_memo_of_a_transaction_but_not_of_a_relayer() {
    let mut ledger = ledger();
    for on in ["create update", "transaction"] {
        enforce(&mut ledger, "default", on, "memo != 'arrêt'");
        for (memo, verdict) in [("go".as_bytes(), PASS), ("arrêt".as_bytes(), FAILED), (b"\xff", FAILED)] {
            ledger.chain.memo = Some(memo.to_vec());
            assert_eq!(ledger.send(ALICE, [write("a", "")]), verdict);
            assert_eq!(execute(&mut ledger, &[(ALICE, vec![write("a", "")])]), PASS);
        }
    }
    replay_in_full_tier(&mut [ledger]);
}
