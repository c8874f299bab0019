//! The dry run with which clients declare reads and explain refusals, compared with execution.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quipu_fixtures::linked::{Ledger, random_list};
use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::operation::Operation;
use quipu_ledger::rule_list::{DryRun, DryRunInput, RULES_PREFIX, RuleList, dry_run};
use quipu_testkit::by_tier;

use super::{FAILED, PASS, UNDECLARED};
use crate::fixture::member_key;
use crate::generated::traffic::Traffic;

fn predict(ledger: &Ledger, sender: u8, operations: &[Operation], declare_reads: bool) -> DryRun {
    let chain = &ledger.chain;
    let key = member_key(sender).public();
    let member = chain.tip.membership().members.iter().find(|member| member.key == key);
    let lists = ledger.scan(SYSTEM_NAMESPACE, RULES_PREFIX.as_bytes()).into_iter().map(|(key, list)| {
        let compiled = RuleList::decode(list).unwrap().compile().unwrap();
        (RuleList::namespace_of(key).unwrap(), Arc::new(compiled))
    });
    let input = DryRunInput {
        legs: &[(member.unwrap(), operations)],
        rules: &BTreeMap::from_iter(lists),
        time: chain.next_time(),
        declare_reads,
        trace: !declare_reads,
    };
    dry_run(&input, &mut |key| chain.maps.state.get(key).map(|stored| stored.value.clone()).into())
}

#[test]
fn a_dry_run_gives_the_verdict_of_execution_and_finds_every_missing_read() {
    let mut ledger = Ledger::with_random_rules(0, 2);
    let mut traffic = Traffic::new(1);
    let mut seen = BTreeSet::new();
    for round in 0..by_tier(300, 6_000) {
        if round % 5 == 0 {
            let _ = ledger.approve(random_list(&mut traffic));
        }
        let (sender, mut operations) = ledger.random_operations(&mut traffic);
        let declares = round % 2 == 0;
        let run = predict(&ledger, sender, &operations, declares);
        if declares {
            operations.extend(run.requires(0));
        }
        let verdict = ledger.send(sender, operations);
        // The dry run checks no policy and no require.
        if [PASS, FAILED, UNDECLARED].contains(&verdict) {
            let detail = run.refusal.map(|refusal| format!("{} {}", refusal.detail.code(), refusal.rule.name));
            assert_eq!(ledger.chain.rule_details, detail.as_slice(), "round {round}");
            seen.insert((declares, verdict));
        }
    }
    assert_eq!(seen, [(false, PASS), (false, FAILED), (false, UNDECLARED), (true, PASS), (true, FAILED)].into());
}
