//! The request that sets a rule list: its level, its checks, and when it takes effect.

use quipu_fixtures::linked::{Ledger, Verdict, rule, set_rules};
use quipu_ledger::codec;
use quipu_ledger::governance::{Approved, GovernanceRequest, Level, SYSTEM_NAMESPACE};
use quipu_ledger::operation::Operation;
use quipu_ledger::rule_list::{NamedRule, RuleList};

use super::{FAILED, PASS, ledger, replay_in_full_tier};
use crate::fixture::{delete, put};
use crate::generated::names::*;

const MALFORMED: Verdict = Err("malformed");

#[test]
fn below_level_5_the_request_fails_like_an_unknown_action() {
    let mut ledgers = [0, 1, 2, 3, 4].map(|level| {
        let mut ledger = Ledger::founded(0);
        if level > 0 {
            ledger.upgrade(Level(level));
        }
        // Decoding any of these would give another result. So would treating the last as a system transaction.
        let requests = [(1, "default"), (0, "x.owner"), (0, "default")];
        let requests =
            requests.map(|(skipped, space)| ledger.request(skipped, set_rules(space, [rule("no", "false")])));
        let alone = requests[2][..1].to_vec();
        let with_unlisted = [alone.clone(), vec![put("unlisted", "key", "")]].concat();
        let verdicts = ledger.run(requests.into_iter().chain([alone, with_unlisted]).map(|request| (CAROL, request)));
        let unknown = if level == 0 { Err("not_permitted") } else { MALFORMED };
        assert_eq!(verdicts, [unknown, unknown, unknown, unknown, Err("not_permitted")]);
        assert_eq!(ledger.send(ALICE, [put("default", "key", "")]), PASS);
        ledger
    });
    replay_in_full_tier(&mut ledgers);
}

#[test]
fn the_last_list_of_a_block_replaces_the_rules_from_the_next_block() {
    let mut ledger = Ledger::at_level(0, Level::PAYMENTS);
    let set =
        |ledger: &Ledger, skipped, check| (CAROL, ledger.request(skipped, set_rules("default", [rule("only", check)])));
    let write = |value| (ALICE, vec![put("default", "key", value)]);
    let upgrade = (CAROL, vec![ledger.chain.upgrade(5).to_put()]);
    assert_eq!(ledger.run([upgrade, set(&ledger, 0, "false")]), [PASS, MALFORMED]);
    assert_eq!(ledger.run([set(&ledger, 0, "new == 1"), write("0")]), [PASS; 2]);
    let block =
        [set(&ledger, 0, "new == 2"), set(&ledger, 1, "new == 3"), set(&ledger, 2, "new =="), write("1"), write("3")];
    assert_eq!(ledger.run(block), [PASS, PASS, MALFORMED, PASS, FAILED]);
    assert_eq!(ledger.run(["1", "2", "3"].map(write)), [FAILED, FAILED, PASS]);
    assert_eq!(ledger.approve(set_rules("default", [])), PASS);
    assert_eq!(ledger.run([write("not JSON")]), [PASS]);
    // A store caches compiled lists, and must reach the same results.
    ledger.store();
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn only_an_approved_request_changes_the_rules() {
    let mut ledger = ledger();
    ledger.enforce("default", "false");
    let request = ledger.request(0, set_rules("default", []));
    let Operation::Put { value, .. } = &request[0] else { panic!("{request:?}") };
    let mut unapproved = Approved::<GovernanceRequest>::decode(value).unwrap();
    unapproved.approvals.pop();
    let other = ledger.request(0, set_rules("default", [rule("other", "true")]));
    let named = |space: &str| ledger.request(0, set_rules(space, []));
    let cases = [
        (unapproved.operations(), Err("not_approved")),
        (ledger.request(1, set_rules("default", [])), Err("wrong_sequence")),
        (request[..1].to_vec(), MALFORMED),
        (request[1..].to_vec(), MALFORMED),
        (vec![request[0].clone(), other[1].clone()], MALFORMED),
        (vec![delete(SYSTEM_NAMESPACE, "rules/default")], Err("read_only")),
        (named(SYSTEM_NAMESPACE), Err("reserved_name")),
        (named("cash.balance"), Err("reserved_name")),
        (ledger.request(0, set_rules("x.owner", [rule("", "")])), Err("reserved_name")),
        (named(&"n".repeat(57)), Err("reserved_name")),
        (named(&"n".repeat(56)), PASS),
        (vec![put("default", "key", "")], FAILED),
    ];
    for (operations, verdict) in cases {
        assert_eq!(ledger.send(CAROL, operations.clone()), verdict, "{operations:?}");
    }
    replay_in_full_tier(&mut [ledger]);
}

/// A list for each limit, which it exceeds by `excess`.
fn lists_at_the_limits(excess: usize) -> Vec<Vec<NamedRule>> {
    let long = |bytes: usize| "é".repeat(bytes / 2) + &"a".repeat(excess);
    let several = |count, check: &str| Vec::from_iter((0..count).map(|number: usize| rule(&number.to_string(), check)));
    let nested = |depth: usize| format!("{}true{}", "(".repeat(depth), ")".repeat(depth));
    let mut largest = several(8, &format!("{:4080}", "true"));
    largest[0].message = "m".repeat(32_768 + excess - codec::encode(&RuleList(largest.clone())).len());
    assert_eq!(codec::encode(&RuleList(largest.clone())).len(), 32_768 + excess);
    let plain = || rule("a", "true");
    let rules = [
        rule(&"n".repeat(64 + excess), "true"),
        rule(&"n".repeat(1 - excess), "true"),
        NamedRule { prefix: vec![0xff; 1024 + excess], ..plain() },
        NamedRule { on: 7 + excess as u8, ..plain() },
        NamedRule { on: 1 - excess as u8, ..plain() },
        NamedRule { message: long(256), ..plain() },
        rule("a", &format!("true//{}", long(4090))),
        rule("a", &nested(63 + excess)),
        rule("a", &format!("'true'.matches('{}')", nested(32 + excess))),
        rule("a", &format!("''.matches('a{{0,{}}}')", 256 + excess)),
        rule("a", &format!("''.matches('{}')", "^".repeat(1024 + excess))),
    ];
    let lists = rules.into_iter().map(|rule| vec![rule]);
    lists.chain([several(64 + excess, "true"), largest]).collect()
}

#[test]
fn a_list_is_valid_at_each_limit_and_malformed_above_it() {
    let mut ledger = ledger();
    for (excess, verdict) in [(0, PASS), (1, MALFORMED)] {
        for (index, rules) in lists_at_the_limits(excess).into_iter().enumerate() {
            let request = ledger.request(0, set_rules("default", rules));
            let block = [(CAROL, request), (ALICE, vec![put("default", "key", "")])];
            assert_eq!(ledger.run(block), [verdict, PASS], "list {index}");
        }
    }
    for second in [
        rule("az-09_", "true"),
        rule("A", "true"),
        rule("a b", "true"),
        rule("a\n", "true"),
        rule("a", ""),
        rule("a", "true || unknown"),
        rule("a", "key.matches(key)"),
    ] {
        let rules = [rule("az-09_", "true"), second];
        assert_eq!(ledger.approve(set_rules("default", rules.clone())), MALFORMED, "{rules:?}");
    }
    assert_eq!(ledger.approve(set_rules("default", [rule("az-09_", "true")])), PASS);
    replay_in_full_tier(&mut [ledger]);
}
