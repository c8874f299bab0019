//! Chains with application rules get the verifier's verdict.

use quipu_fixtures::linked::{Ledger, intent, leg};
use quipu_ledger::governance::Level;
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::step::Step;
use quipu_testkit::by_tier;

use super::Stored;
use crate::fixture::put;
use crate::generated::chain::ExportedChain;
use crate::generated::names::{ALICE, CAROL};

/// The ledger's own tests replay the same chains with `verify.py`.
#[test]
fn random_chains_that_change_their_rules_have_no_findings() {
    for seed in 0..by_tier(2, 40) {
        let mut chain = Ledger::with_random_rules(seed, by_tier(6, 20)).chain;
        assert_eq!(Stored::new(&mut chain).verdict().findings, [], "seed {seed}");
    }
}

#[test]
fn a_false_verdict_of_a_rule_is_found() {
    let refused = Outcome::Failed(Reason::RequirementFailed { operation: 0 });
    for (seed, number, is_leg, false_outcome, truth) in [
        (0, 8, false, Outcome::Applied, "(rule_failed:"),
        (1, 8, true, Outcome::Applied, "(rule_failed:"),
        (2, 7, true, refused, "gives applied"),
    ] {
        let mut ledger = Ledger::with_random_rules(seed, 1);
        let mut transaction = (ALICE, ledger.limit_and_write(number).to_vec());
        if is_leg {
            let step = Step::Execute(intent(&ledger, [leg(&ledger, ALICE, transaction.1)]));
            transaction = (CAROL, ledger.operations(&step));
        }
        // The list is in an earlier segment.
        (0..4).for_each(|_| drop(ledger.run([])));
        ledger.chain.false_outcome = Some((0, false_outcome));
        ledger.run([transaction]);
        let place = format!("of block {} is recorded", ledger.chain.height());
        let first = &Stored::new(&mut ledger.chain).verdict().findings[0];
        assert!(first.detail.contains(&place) && first.detail.contains(truth), "seed {seed}: {first:?}");
    }
}

/// A chain whose block 5 reads a value from level 0, by a rule from block 4 if `has_rules` is set.
fn counting(has_rules: bool) -> ExportedChain {
    let mut ledger = Ledger::founded(0);
    assert_eq!(ledger.send(ALICE, [put("default", "count", "1")]), Ok(()));
    ledger.upgrade(Level::RULES);
    if has_rules {
        ledger.enforce("default", "new == old + 1");
    } else {
        ledger.run([]);
    }
    assert_eq!(ledger.send(ALICE, [put("default", "count", "2")]), Ok(()));
    ledger.chain
}

/// The audit learns from the last segment whether its shuffle must carry whole values.
#[test]
fn rules_are_replayed_if_the_last_segment_sets_them_is_damaged_or_has_none() {
    assert_eq!(Stored::new(&mut counting(true)).verdict().findings, []);

    let [stored, fork] = [true, false].map(|has_rules| {
        let mut chain = counting(has_rules);
        (6..9).for_each(|_| drop(chain.send([(ALICE, put("spread", "padding", ""))])));
        Stored::new(&mut chain)
    });
    let name = "000000000008-000000000009.qseg";
    for bytes in [std::fs::read(fork.dir.path().join(name)).unwrap(), b"damaged".to_vec()] {
        std::fs::write(stored.dir.path().join(name), bytes).unwrap();
        assert_eq!(stored.verdict().findings.len(), 1);
    }
}
