//! Protocol level 6 in execution. Giving up buckets is in `linked`, and the language in `cel`.

mod allowances;
mod claims;
mod levels;
mod random;
mod transactions;

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_crypto::id::TimeMs;
use quipu_fixtures::linked::{Ledger, Verdict, intent, leg, rule_on, set_rules};
use quipu_ledger::governance::{Level, SYSTEM_NAMESPACE};
use quipu_ledger::operation::Operation;
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::rule_list::{DryRun, DryRunInput, RULES_PREFIX, RuleList, dry_run_with};
use quipu_ledger::state::StateKey;
use quipu_ledger::step::Step;

use crate::fixture::member_key;
use crate::rule_lists::PASS;

const NEVER: TimeMs = TimeMs(u64::MAX);

/// A signer and its operations.
type Leg = (u8, Vec<Operation>);

fn ledger() -> Ledger {
    Ledger::at_level(0, Level::APPLICATIONS)
}

/// Links `ledger` to a new one, which can be the home of its intents.
fn link(ledger: &mut Ledger) -> Ledger {
    let home = Ledger::founded(1);
    assert_eq!(ledger.approve(home.link_action()), PASS);
    home
}

/// Replaces the rules of `space` by one rule with the name `only`.
#[track_caller]
fn enforce(ledger: &mut Ledger, space: &str, on: &str, check: &str) {
    assert_eq!(ledger.approve(set_rules(space, [rule_on(on, "only", check)])), PASS, "{check}");
}

/// Carol relays a local intent.
fn execute(ledger: &mut Ledger, legs: &[Leg]) -> Verdict {
    let legs = Vec::from_iter(legs.iter().map(|(signer, operations)| leg(ledger, *signer, operations.clone())));
    ledger.step(&Step::Execute(intent(ledger, legs)))
}

/// The operation at which the last block's only transaction failed a requirement.
fn refused_operation(ledger: &Ledger) -> Option<usize> {
    match ledger.chain.results.last().unwrap().1[..] {
        [Outcome::Failed(Reason::RequirementFailed { operation })] => Some(operation as usize),
        _ => None,
    }
}

/// A dry run for the next block, and every key that it has asked for.
fn predict(ledger: &Ledger, legs: &[Leg], memo: &[u8], declare_reads: bool) -> (DryRun, Vec<StateKey>) {
    let chain = &ledger.chain;
    let mut asked = Vec::new();
    let member = |signer| chain.tip.membership().member(&member_key(signer).public()).unwrap();
    let lists = ledger.scan(SYSTEM_NAMESPACE, RULES_PREFIX.as_bytes());
    let lists = lists.into_iter().map(|(key, list)| {
        let compiled = RuleList::decode(list).unwrap().compile().unwrap();
        (RuleList::namespace_of(key).unwrap(), Arc::new(compiled))
    });
    let input = DryRunInput {
        legs: &Vec::from_iter(legs.iter().map(|(signer, operations)| (member(*signer), &operations[..]))),
        rules: &BTreeMap::from_iter(lists),
        time: chain.next_time(),
        declare_reads,
        trace: !declare_reads,
    };
    let run = dry_run_with(&input, chain.governance.level(), memo, &mut |key| {
        asked.push(key.clone());
        chain.maps.state.get(key).map(|stored| stored.value.clone()).into()
    });
    (run, asked)
}
