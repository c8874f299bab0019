//! The steps of rules that need a ledger. No chain records steps, so each transaction is sent twice: once with a step
//! too many, and once with exactly its budget. The dry run, execution and `verify.py` then agree only if they count alike.

use std::sync::Arc;

use quipu_fixtures::linked::{Ledger, SPREAD, pay, set_rules, shard, stored};
use quipu_ledger::asset::{Amount, AssetAction, Grant};
use quipu_ledger::governance::Level;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::policy::Owner;
use quipu_ledger::result::Outcome;
use quipu_ledger::rule_list::{DryRunInput, RuleList, dry_run_with};
use quipu_ledger::shard::Ring;
use quipu_ledger::state::StateKey;
use quipu_ledger::transaction::SignedTransaction;

use super::rule_on;
use crate::fixture::{body_of, delete, member_key, put, require};
use crate::generated::chain::instruct;
use crate::generated::level_4::refund;
use crate::generated::names::*;
use crate::payments::assert_verifiers_agree;

/// Gives `space` a rule for each `on` and check, and sends Alice's `operations` on both sides of their budget.
#[track_caller]
pub fn send_at_budget(ledger: &mut Ledger, space: &str, checks: &[(u8, &str)], operations: &[Operation]) {
    let rules = (0..).zip(checks).map(|(number, (on, check))| rule_on(*on, &format!("rule-{number}"), check));
    let rules = Vec::from_iter(rules);
    let operations = [operations, &[put("notary", &ledger.chain.height().to_string(), "")]].concat();
    // The rule of `notary` takes 32 steps for each byte of its text, and one for each byte of the memo.
    let lists = |bytes| {
        let check = format!("'{}'.matches('b{{256}}') == memo.matches('b{{8}}')", "a".repeat(bytes));
        [(space, rules.clone()), ("notary", vec![rule_on(1, "use-up", &check)])]
    };
    let compiled = lists(0).map(|(space, rules)| (namespace(space), Arc::new(RuleList(rules).compile().unwrap())));
    let members = &ledger.chain.tip.membership().members;
    let input = DryRunInput {
        legs: &[(members.iter().find(|member| member.name == "alice").unwrap(), &operations)],
        rules: &compiled.into(),
        time: ledger.chain.next_time(),
        declare_reads: false,
        trace: false,
    };
    let mut lookup = |key: &StateKey| ledger.chain.maps.state.get(key).map(|it| it.value.to_vec()).into();
    let run = dry_run_with(&input, Level::APPLICATIONS, b"", &mut lookup);
    assert_eq!(run.refusal, None);
    let spare = (run.budget - run.steps) as usize;
    for (space, rules) in lists(spare / 32) {
        assert_eq!(ledger.approve(set_rules(space, rules)), Ok(()));
    }
    let key = member_key(ALICE);
    let expires_at = ledger.chain.next_time().plus(30_000);
    let transactions = [1, 0].map(|excess| {
        let mut body = body_of(&key, ledger.network(), expires_at, operations.clone());
        body.memo = vec![b'a'; spare % 32 + excess];
        SignedTransaction::sign(body, &key).unwrap()
    });
    let outcomes = ledger.chain.append(transactions.into());
    assert!(matches!(outcomes[..], [Outcome::Failed(_), Outcome::Applied]), "{outcomes:?}");
}

fn send_writes(ledger: &mut Ledger) {
    let long = "a/key-of-more-than-16-bytes";
    let value = r#"{"n": 1, "note": "more than 32 bytes, with [marks]"}"#;
    let before = [long, "a/gone", "a/read", "b"].map(|key| put("default", key, value));
    assert_eq!(ledger.send(ALICE, before), Ok(()));
    let writes = [
        put("default", long, "0"),
        put("default", long, value),
        delete("default", "a/gone"),
        delete("default", "a/absent"),
        require("default", "a/read", Condition::Present),
        put("default", "b", "a value that is not JSON"),
        put_bytes("default", b"c\xff", value.as_bytes()),
        stored(SPREAD, "x", value),
        stored(SPREAD, "y", "2"),
        stored(SPREAD, "z", "3"),
    ];
    let checks = [
        (32, "changes('default', 'a/').map(c, c.old == c.new) == [true, false, true]"),
        (32, "changes('default', b'a/k')[0].new == get('default', changes('default', 'a/k')[0].key)"),
        (32, "get('default', 'a/read').n == 1 && raw('default', 'a/read') != null"),
        (32, "get('default', 'a/read').n == 1 && get('default', 'a/gone') == null"),
        (32, "changes('spread', '').map(c, c.key) == ['x', 'y', 'z'] && changes('No such!', '') == []"),
        (32, "changes('default', '') == 0 || changes('default', 'c') == 0 || changes('default', 0) == 0 || true"),
        (32, "op == 0 || key == 0 || old == 0 || new == 0 || old_raw == 0 || new_raw == 0 || true"),
        (7, "changes('default', 'a/') == 0 || true"),
    ];
    send_at_budget(ledger, "default", &checks, &writes);
}

fn send_claims(ledger: &mut Ledger) {
    let owner = |name| put_bytes("deeds.owner", b"field", &member(name).encode());
    let checks = [
        (8, "op == 'claim' && old == null && old_raw == null && new == {'owner': 'member:alice'}"),
        (16, "op == 'hand-over' && old == {'owner': 'member:alice'} && old_raw == raw('deeds.owner', key)"),
        (24, "get('deeds.owner', key) == 0 || size(new_raw) > 0"),
        (32, "changes('deeds.owner', '') == 0 || size(changes('deeds', '')) == 1"),
    ];
    send_at_budget(ledger, "deeds", &checks, &[owner("alice"), put("deeds", "field", "1"), owner("bob")]);
}

fn send_payments(ledger: &mut Ledger) {
    let limit = Amount::MAX;
    let deadline = ledger.chain.next_time().plus(u64::MAX / 2);
    let held = hold_action(payment("bob", "alice", 5), deadline);
    assert_eq!(ledger.send(BOB, [instruct(member("bob"), "order", "EUR", held)]), Ok(()));
    let firm = Owner::Organisation(name("org-0"));
    let allow = |grant| AssetAction::Allow { account: account("alice"), spender: firm.clone(), grant };
    let own = |id, action| instruct(member("alice"), id, "EUR", action);
    let instructions = [
        own("grant", allow(Some(Grant { limit, deadline }))),
        pay("sale", "alice", "bob", 3),
        instruct(firm.clone(), "sale", "EUR", AssetAction::Draw(payment("alice", "bob", 4))),
        own("post", post_action("order", payment("bob", "alice", 5))),
        own("refund", refund("alice", "alice", "carol", 1)),
        own("revoke", allow(None)),
    ];
    let checks = [
        (65, "[new] != [] && paid('cash', 'EUR', {'owner': 'member:bob', 'label': null}, 'sale') == 7"),
        (64, "op == 'allow' && new.deadline == 0x7fffffffffffffff && new.spender == 'organisation:org-0'"),
        (1, "new.hold == 'order' || new.original == 'alice' || new.spender == 'organisation:org-0' || new.amount == 3"),
        (1, "paid('cash', 'EUR', new.to, key) == (key == 'sale' ? 7 : 0) && paid('cash', 'USD', new.to, key) == 0"),
        (1, "paid('default', 'EUR', new.to, key) == 1 || paid('cash', 'EUR', sender, key) == 1 || true"),
        (32, "changes('cash', '') == 0 || changes('cash.balance', '') == []"),
    ];
    send_at_budget(ledger, "cash", &checks, &instructions);
}

#[test]
fn rules_of_level_6_take_the_same_steps_in_python() {
    let mut ledgers = [Ledger::at_level(0, Level::APPLICATIONS)];
    let ring = Ring::new(vec![ledgers[0].network()]);
    shard(&mut ledgers, SPREAD, &ring, &ring);
    for send in [send_writes, send_claims, send_payments] {
        send(&mut ledgers[0]);
    }
    assert_verifiers_agree(&mut ledgers);
}
