//! Properties of random traffic. A [`Ledger`] executes each block serially and in parallel, and compares the effects.

use std::collections::{BTreeMap, BTreeSet};

use quipu_fixtures::linked::{Ledger, SPREAD, random_level_6_list};
use quipu_ledger::asset::{AssetAction, RecordKey, instructions_in};
use quipu_ledger::codec;
use quipu_ledger::result::Outcome;
use quipu_testkit::by_tier;

use super::{execute, predict, refused_operation};
use crate::generated::traffic::Traffic;
use crate::linked::copies::assert_copies_continue;
use crate::payments::assert_verifiers_agree;
use crate::rule_lists::{FAILED, PASS, UNDECLARED};

/// Follows the applied instructions, and asserts that each draw is covered and that the records have the rest. Returns
/// the number of draws.
fn assert_draws_are_covered(ledger: &Ledger) -> usize {
    let mut allowances = BTreeMap::new();
    let mut draws = 0;
    for recorded in ledger.chain.recorded() {
        let applied = recorded.transactions().filter(|(.., outcome)| *outcome == Outcome::Applied);
        for found in applied.flat_map(|(_, transaction, _)| instructions_in(&transaction.body().operations)) {
            let key = |account, spender| codec::encode(&(7_u8, account, &found.instruction.asset, spender));
            match &found.instruction.action {
                AssetAction::Allow { account, spender, grant } => {
                    assert_eq!(account.owner, found.id.owner);
                    allowances.remove(&key(account, spender));
                    allowances.extend(grant.map(|grant| (key(account, spender), (grant, 0))));
                }
                AssetAction::Draw(payment) => {
                    let (grant, drawn) = allowances.get_mut(&key(&payment.from, &found.id.owner)).unwrap();
                    *drawn += payment.amount.units();
                    draws += 1;
                    assert!(
                        *drawn <= grant.limit.units() && recorded.block().header().time < grant.deadline,
                        "{found}"
                    );
                }
                _ => (),
            }
        }
    }
    assert_eq!(ledger.scan("cash.balance", RecordKey::ALLOWANCES).len(), allowances.len());
    for (key, (grant, drawn)) in allowances {
        let record = codec::encode(&((grant.limit.units() - drawn).unsigned_abs(), grant.deadline));
        assert_eq!(ledger.value("cash.balance", &key), Some(&record[..]));
    }
    draws
}

#[test]
fn parallel_execution_equals_serial_and_draws_never_exceed_an_allowance() {
    let mut details = BTreeSet::new();
    let mut draws = 0;
    for seed in 0..by_tier(3, 40) {
        let ledger = Ledger::with_random_applications(seed, by_tier(6, 20));
        draws += assert_draws_are_covered(&ledger);
        details.extend(ledger.chain.details.into_values());
    }
    assert!(draws >= 20, "{draws}");
    for detail in ["no_allowance", "exceeds_allowance", "allowances_off", "rule_failed", "undeclared_read", "locked"] {
        assert!(details.contains(detail), "no transaction fails with {detail}");
    }
}

#[test]
fn the_store_and_the_verifiers_replay_random_chains_across_the_upgrade() {
    for seed in 0..by_tier(2, 20) {
        let mut ledger = Ledger::with_random_applications(seed, by_tier(4, 12));
        assert_copies_continue(&mut ledger, |_| (), |_, _| ());
        assert_verifiers_agree(&mut [ledger]);
    }
}

#[test]
fn a_dry_run_gives_the_verdict_of_a_transaction_or_an_intent_and_finds_every_missing_read() {
    let mut ledger = Ledger::with_random_applications(0, 1);
    let mut traffic = Traffic::new(1);
    let mut seen = BTreeSet::new();
    let mut refusing = 0;
    for round in 0..by_tier(500, 6_000) {
        if round % 5 == 0 {
            let space = traffic.pick(&["cash", "deeds", "default", SPREAD]);
            let _ = ledger.approve(random_level_6_list(space, &mut traffic));
        }
        ledger.choose_memo(&mut traffic);
        let is_intent = round % 3 == 0;
        let declares = round % 2 == 0;
        let mut legs =
            Vec::from_iter((0..=u8::from(is_intent)).map(|_| ledger.random_level_6_operations(&mut traffic)));
        let memo = ledger.chain.memo.clone().filter(|_| !is_intent).unwrap_or_default();
        let (run, _) = predict(&ledger, &legs, &memo, declares);
        for (index, (_, operations)) in legs.iter_mut().enumerate().filter(|_| declares) {
            operations.extend(run.requires(index));
        }
        let verdict = if is_intent { execute(&mut ledger, &legs) } else { ledger.run(legs)[0] };
        // The dry run checks no policy and no require.
        if ![PASS, FAILED, UNDECLARED].contains(&verdict) {
            continue;
        }
        seen.insert((declares, verdict));
        assert_eq!(run.refusal.is_some(), verdict.is_err(), "round {round}");
        if let Some(refusal) = run.refusal {
            let text = format!("{} {} {}", refusal.detail.code(), refusal.rule.name, refusal.namespace);
            assert!(text.starts_with(&ledger.chain.rule_details[0]), "round {round}: {text}");
            assert!(is_intent || refused_operation(&ledger) == Some(refusal.operation), "round {round}");
            refusing |= refusal.rule.on;
        }
    }
    assert_eq!(seen, [(false, PASS), (false, FAILED), (false, UNDECLARED), (true, PASS), (true, FAILED)].into());
    assert_eq!(refusing, 127, "rules with every value of `on` have refused");
}
