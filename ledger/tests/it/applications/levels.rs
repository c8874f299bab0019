//! What level 5 still refuses, and what the upgrade changes for an old list.

use quipu_fixtures::linked::{Ledger, allow, draw, rule, rule_on, set_rules, swap};
use quipu_ledger::governance::Level;
use quipu_ledger::rule_list::NamedRule;

use super::{NEVER, ledger, link};
use crate::fixture::{delete, put};
use crate::generated::chain::instruct;
use crate::generated::level_4::refund;
use crate::generated::names::*;
use crate::rule_lists::{FAILED, PASS, replay_in_full_tier};

#[test]
fn a_list_with_anything_new_is_malformed_until_the_block_after_the_upgrade() {
    let checks = [
        "memo == ''",
        "[memo].all(memo, true)",
        "sha256(key) == ''",
        "[].sum() == 0",
        "[].distinct() == []",
        "key.lowerAscii() == ''",
        "key.upperAscii() == ''",
        "changes('a', '') == []",
        "paid('a', 'b', {}, 'c') == 0",
        "key.matches('(?:a){0}')",
        "key.matches('a{256}b{256}c')",
    ];
    let new = checks.map(|check| rule("a", &format!("true || {check}")));
    let triggers = ["claim", "create hand-over", "transaction", "allow"].map(|on| rule_on(on, "a", "true"));
    let old = ["[1].all(memo, memo == 1)", "new.memo.sum == 'sha256(memo)'", "key.matches('a{256}b{256}')"];
    let old = old.map(|check| rule("a", check));
    let mut ledger = Ledger::at_level(0, Level::RULES);
    let request = |ledger: &Ledger, rule: &NamedRule| (CAROL, ledger.request(0, set_rules("default", [rule.clone()])));
    for rule in &old {
        assert_eq!(ledger.run([request(&ledger, rule)]), [PASS], "{rule:?}");
    }
    let mut block = vec![(CAROL, vec![ledger.chain.upgrade(6).to_put()])];
    block.extend(new.iter().chain(&triggers).map(|rule| request(&ledger, rule)));
    assert_eq!(ledger.run(block)[1..], [Err("malformed"); 15]);
    for rule in new.iter().chain(&triggers).chain(&old) {
        assert_eq!(ledger.run([request(&ledger, rule)]), [PASS], "{rule:?}");
    }
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn a_rule_on_transaction_stands_alone_and_one_on_allow_has_no_prefix() {
    let mut ledger = ledger();
    let valid = [(32, "p"), (31, "p"), (95, "")].map(|case| (case, PASS));
    let invalid = [(0, ""), (33, ""), (96, ""), (65, "p"), (128, "")].map(|case| (case, Err("malformed")));
    for ((on, prefix), verdict) in valid.into_iter().chain(invalid) {
        let rule = NamedRule { on, prefix: prefix.into(), ..rule("a", "true") };
        assert_eq!(ledger.approve(set_rules("cash", [rule])), verdict, "{on}");
    }
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn allowances_are_malformed_below_level_6() {
    let mut ledgers = [1, 3, 4, 5].map(|level| {
        let mut ledger = Ledger::at_level(0, Level(level));
        if level > 1 {
            // A draw that decoded would meet these locks.
            let home = link(&mut ledger);
            assert_eq!(ledger.prepare(&swap(&home, &ledger)), PASS);
        }
        for action in [allow("alice", "bob", 1, NEVER), allow("alice", "bob", 0, NEVER), draw("bob", "alice", 1)] {
            let put = ledger.instruction(ALICE, action);
            assert_eq!(ledger.run([ALICE, BOB].map(|by| (by, vec![put.clone()]))), [Err("malformed"); 2]);
        }
        ledger
    });
    replay_in_full_tier(&mut ledgers);
}

#[test]
fn the_upgrade_raises_the_budget_and_lowers_the_cost_of_patterns() {
    let mut ledger = Ledger::at_level(0, Level::RULES);
    // A delete adds 4 steps to the budget. It takes 4, and 1 for every 16 bytes of its value.
    let values = [("a", 16_015), ("b", 16_016), ("c", 64_015), ("d", 64_016)];
    assert_eq!(ledger.send(ALICE, values.map(|(key, length)| put("default", key, &" ".repeat(length)))), PASS);
    ledger.enforce("default", "old_raw != null");
    // On 100 bytes, the old size of 700 exceeds both budgets, and the new size of 100 neither.
    ledger.enforce("notary", "key.matches('[abcdef]{100}')");
    let mut block = Vec::from(values.map(|(key, _)| (ALICE, vec![delete("default", key)])));
    block.push((ALICE, vec![put("notary", &"a".repeat(100), "")]));
    let upgrade = vec![(CAROL, vec![ledger.chain.upgrade(6).to_put()])];
    assert_eq!(ledger.run([upgrade, block.clone()].concat())[1..], [PASS, FAILED, FAILED, FAILED, FAILED]);
    assert_eq!(ledger.run(block.split_off(1)), [PASS, PASS, FAILED, PASS]);
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn from_level_6_a_post_names_its_hold_and_a_refund_its_payment() {
    let mut ledger = Ledger::at_level(0, Level::RULES);
    let hold = |id| instruct(member("alice"), id, "EUR", hold_action(payment("alice", "bob", 5), NEVER));
    assert_eq!(ledger.send(ALICE, ["delivered", "pending"].map(hold)), PASS);
    ledger.enforce(
        "cash",
        "size(new) == 6 && (new.action == 'post' ? new.hold == 'delivered' : new.original == 'alice')",
    );
    let verdicts = |ledger: &mut Ledger| {
        let post = |id| (BOB, post_action(id, payment("alice", "bob", 5)));
        let back = |sender, owner| (sender, refund(owner, owner, "carol", 1));
        [post("delivered"), post("pending"), back(ALICE, "alice"), back(BOB, "bob")]
            .map(|(sender, action)| ledger.act(sender, action))
    };
    assert_eq!(verdicts(&mut ledger), [FAILED; 4]);
    ledger.upgrade(Level::APPLICATIONS);
    assert_eq!(verdicts(&mut ledger), [PASS, FAILED, PASS, FAILED]);
    replay_in_full_tier(&mut [ledger]);
}
