//! The values that rules read: how a transaction declares them, what they cost, and what a failed read does.

use quipu_fixtures::linked::{SPREAD, rule, set_rules};
use quipu_ledger::execute::{
    ExecuteError, GovernedView, ReplayKey, RuleCache, Sequential, StateView, execute_governed,
};
use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::operation::Condition::{self, Absent, Present};
use quipu_ledger::policy::Detail;
use quipu_ledger::rule_list::NamedRule;
use quipu_ledger::state::{DigestMode, PriorValue, StateKey};

use super::{FAILED, PASS, UNDECLARED, assert_block, ledger, replay_in_full_tier};
use crate::fixture::{delete, put, require};
use crate::generated::maps::Maps;
use crate::generated::names::*;
use crate::generated::threads::Threads;

#[test]
fn a_rule_reads_only_named_keys_as_the_earlier_operations_left_them() {
    let mut ledger = ledger();
    assert_eq!(ledger.send(ALICE, [put(SPREAD, "k", "1")]), PASS);
    ledger.enforce("default", "get(new[0], new[1]) == new[2]");
    let expect = |space, key, json| put("default", "own", &format!(r#"["{space}", "{key}", {json}]"#));
    let cases = [
        (vec![expect("default", "own", "null")], PASS),
        (vec![expect(SPREAD, "k", "1"), require(SPREAD, "k", Present)], PASS),
        // Another transaction of the block does not declare a read.
        (vec![expect(SPREAD, "k", "1")], UNDECLARED),
        (vec![expect(SPREAD, "k", "1"), require("audit", "k", Absent)], UNDECLARED),
        (vec![expect(SPREAD, "k", "1"), put(SPREAD, "k", "2")], PASS),
        (vec![put(SPREAD, "k", "3"), expect(SPREAD, "k", "2")], FAILED),
        (vec![expect(SPREAD, "k", "2"), delete(SPREAD, "k"), expect(SPREAD, "k", "null")], PASS),
        (vec![require(SPREAD, "k", Absent), expect(SPREAD, "k", "null")], PASS),
        (vec![expect(SPREAD, "", "null")], UNDECLARED),
        (vec![expect("No name", "k", "null")], UNDECLARED),
        // Execution reads these keys, but no operation names them.
        (vec![expect(SYSTEM_NAMESPACE, "rules/default", "0")], UNDECLARED),
        (vec![put("deeds", "plot", ""), expect("deeds.owner", "plot", "0")], UNDECLARED),
    ];
    assert_block(&mut ledger, &cases);

    for (check, verdict) in [
        ("get('audit', 'k') == 1 || true", UNDECLARED),
        ("[0, 1].exists(x, x == 1 || raw('audit', b'k') == null)", UNDECLARED),
        ("true || get('audit', 'k') == 1", PASS),
        ("get('audit', 1) == 1 || get(b'audit', 'k') == 1 || true", PASS),
        (r"raw('quipu.system', b'policy/cash') == b'\x02'", PASS),
    ] {
        ledger.enforce("default", check);
        let operations = [delete("default", "own"), require(SYSTEM_NAMESPACE, "policy/cash", Present)];
        assert_eq!(ledger.send(ALICE, operations), verdict, "{check}");
    }
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn a_transaction_may_use_its_whole_budget_and_not_one_step_more() {
    let mut ledger = ledger();
    let rules = [
        // 5 steps and the old value. No operator ignores an exhausted budget.
        ("", 4, "old_raw != null || true"),
        // 13 steps. The old value is already paid for.
        ("again", 4, "old_raw != null && raw('default', key) != null"),
        // 9 steps, and 2 + 5 for a new value of 47 bytes.
        ("new", 3, "new != null && new_raw != null"),
        // 8 steps, and the value of `k` for each operation.
        ("reader", 3, "raw('default', 'k') != null"),
    ];
    let rules = rules.map(|(prefix, on, check)| NamedRule {
        prefix: prefix.into(),
        on,
        ..rule(&format!("on-{prefix}"), check)
    });
    assert_eq!(ledger.approve(set_rules("default", rules)), PASS);
    let unruled = vec![put(SPREAD, "xy", "123"), require(SPREAD, "xy", Condition::Value(b"123".to_vec()))];
    // Each transaction ends with the delete of `key`. The number is the most that the key's value may cost.
    for (earlier, key, steps) in [
        (vec![], "k", 1_004 - 5),
        (unruled, "k", 1_032 - 5),
        (vec![], "again", 1_020 - 18),
        (vec![put("default", "new", &format!("{:47}", 1))], "k", 1_204 - 21),
        (vec![put("default", "reader", ""); 2], "k", (1_052 - 21) / 3),
    ] {
        let operations = [earlier, vec![delete("default", key)]].concat();
        for (length, verdict) in [(steps * 16 + 15, PASS), (steps * 16 + 16, FAILED)] {
            // The cost is the same for a value from this block and for one from the store.
            let write = (ALICE, vec![put("default", key, &format!("{:length$}", 1))]);
            assert_eq!(
                ledger.run([write.clone(), (ALICE, operations.clone()), write]),
                [PASS, verdict, PASS],
                "{operations:?}"
            );
            assert_eq!(ledger.send(ALICE, operations.clone()), verdict, "{operations:?}");
        }
    }
    ledger.store();
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn a_value_costs_more_as_json_but_only_once() {
    let mut ledger = ledger();
    // The delete has 1,004 steps. This check takes 16, and a value of 455 bytes, valid or not, 28 + 56 + 2 x 452.
    let as_json = "old_raw != null && (old == 0 || get('default', key) == 0 || true)";
    for (check, length, verdict) in [(as_json, 455, PASS), (as_json, 456, FAILED), ("old_raw != null", 8_000, PASS)] {
        assert_eq!(ledger.approve(set_rules("default", [NamedRule { on: 4, ..rule("only", check) }])), PASS);
        let value = format!("{:length$}", ",:[{\\".repeat(90) + "\",,]}");
        assert_block(
            &mut ledger,
            &[(vec![put("default", "k", &value)], PASS), (vec![delete("default", "k")], verdict)],
        );
    }
    replay_in_full_tier(&mut [ledger]);
}

/// A state that gives `answer` in place of the whole value of `key`.
struct Faulty<'m> {
    maps: &'m Maps,
    cache: Option<&'m RuleCache>,
    key: StateKey,
    answer: Result<Option<Vec<u8>>, ()>,
}

impl StateView for Faulty<'_> {
    type Error = ();

    fn values(&self, keys: &[StateKey], mode: DigestMode) -> Result<Vec<Option<PriorValue>>, ()> {
        self.maps.values(keys, mode).map_err(drop)
    }

    fn seen(&self, ids: &[ReplayKey]) -> Result<Vec<bool>, ()> {
        self.maps.seen(ids).map_err(drop)
    }
}

impl GovernedView for Faulty<'_> {
    fn whole_values(&self, keys: &[StateKey]) -> Result<Vec<Option<Vec<u8>>>, ()> {
        let entries = keys.iter().zip(self.maps.whole_values(keys).unwrap());
        entries.map(|(key, value)| if *key == self.key { self.answer.clone() } else { Ok(value) }).collect()
    }

    fn rule_cache(&self) -> Option<&RuleCache> {
        self.cache
    }

    fn has_prefix(&self, prefix: &StateKey) -> Result<bool, ()> {
        self.maps.has_prefix(prefix).map_err(drop)
    }
}

#[test]
fn a_failed_or_false_read_stops_the_block_and_unused_values_are_not_read() {
    let mut ledger = ledger();
    let keys = ["old", "read", "unused"];
    assert_eq!(ledger.send(ALICE, keys.map(|key| put("default", key, "1"))), PASS);
    ledger.enforce("default", "old == 0 || get('default', 'read') == 0 || true");
    let mut operations = Vec::from(keys.map(|key| require("default", key, Present)));
    operations.push(delete("default", "old"));
    let chain = &mut ledger.chain;
    let transactions = [operations, vec![delete("default", "old")]].map(|each| chain.sign(ALICE, 30_000, each));
    chain.end_with(transactions.into());
    let block = chain.blocks.last().unwrap();
    let membership = chain.tip.membership();

    for (space, name) in keys.map(|key| ("default", key)).into_iter().chain([(SYSTEM_NAMESPACE, "rules/default")]) {
        let key = StateKey::new(&namespace(space), name.as_bytes());
        // One zero byte is an empty rule list. The longer value would exhaust the budget.
        for answer in [Err(()), Ok(None), Ok(Some(vec![0])), Ok(Some(vec![0; 100_000]))] {
            let expected = match answer {
                _ if name == "unused" => Ok(vec![(1, Detail::UndeclaredRead)]),
                Err(()) => Err(ExecuteError::View(())),
                Ok(_) => Err(ExecuteError::CorruptValue(key.clone())),
            };
            let view = Faulty { maps: &chain.maps, cache: None, key: key.clone(), answer };
            for result in [
                execute_governed(&Sequential, &view, block, membership, &chain.governance),
                execute_governed(&Threads(3), &view, block, membership, &chain.governance),
            ] {
                assert_eq!(result.map(|governed| governed.details), expected, "{name}");
            }
        }
    }
}

#[test]
fn with_a_cache_a_value_that_exceeds_the_budget_is_read_only_once() {
    let mut ledger = ledger();
    let large = " ".repeat(100_000);
    assert_eq!(ledger.send(ALICE, [put("default", "large", &large)]), PASS);
    ledger.enforce("default", "old_raw != null");
    assert_eq!(ledger.send(ALICE, [delete("default", "large")]), FAILED);
    let chain = &mut ledger.chain;
    let cache = RuleCache::default();
    let again = chain.sign(ALICE, 30_000, vec![delete("default", "large")]);
    chain.end_with(vec![again]);
    for answer in [Ok(Some(large.into_bytes())), Err(())] {
        let key = StateKey::new(&namespace("default"), b"large");
        let view = Faulty { maps: &chain.maps, cache: Some(&cache), key, answer };
        let block = chain.blocks.last().unwrap();
        let membership = chain.tip.membership();
        let governed = execute_governed(&Sequential, &view, block, membership, &chain.governance);
        assert_eq!(governed.unwrap().details, [(0, Detail::RuleFailed)]);
    }
}
