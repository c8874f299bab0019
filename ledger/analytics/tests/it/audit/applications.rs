//! Chains of level 6 get the verifier's verdict.

use quipu_crypto::id::TimeMs;
use quipu_fixtures::linked::{Ledger, allow, assign, draw, rule_on, set_rules};
use quipu_ledger::governance::Level;
use quipu_ledger::result::Outcome;
use quipu_testkit::by_tier;

use super::Stored;
use crate::fixture::put;
use crate::generated::chain::instruct;
use crate::generated::names::{ALICE, member};

/// The ledger's own tests replay the same chains with `verify.py`.
#[test]
fn random_chains_have_no_findings() {
    for seed in 0..by_tier(2, 20) {
        let mut chain = Ledger::with_random_applications(seed, by_tier(4, 12)).chain;
        assert_eq!(Stored::new(&mut chain).verdict().findings, [], "seed {seed}");
    }
}

#[test]
fn a_forged_draw_claim_or_transaction_is_found() {
    let by_alice = |id, action| instruct(member("alice"), id, "EUR", action);
    let grant = |id, limit| by_alice(id, allow("alice", "alice", limit, TimeMs(u64::MAX)));
    let take = |id, from, units| by_alice(id, draw(from, "carol", units));
    for (forged, truth) in [
        (take("forged", "alice", 3), "(exceeds_allowance:"),
        (take("forged", "bob", 1), "(no_allowance:"),
        (assign("park", "alice"), "(rule_failed:"),
        (put("default", "count", "1"), "(rule_failed:"),
    ] {
        let mut ledger = Ledger::at_level(0, Level::APPLICATIONS);
        for (space, on, check) in [
            ("cash", "allow", "true"),
            ("deeds", "claim", "false"),
            ("default", "transaction", "changes('default', '').all(c, c.old != c.new)"),
        ] {
            assert_eq!(ledger.approve(set_rules(space, [rule_on(on, "only", check)])), Ok(()));
        }
        // The audit must apply the changes of one transaction in their order, which leaves 2.
        let honest = [
            grant("a", 9),
            take("b", "alice", 1),
            grant("c", 0),
            grant("d", 5),
            take("e", "alice", 3),
            put("default", "count", "1"),
        ];
        assert_eq!(ledger.send(ALICE, honest), Ok(()));
        (0..4).for_each(|_| drop(ledger.run([])));
        ledger.chain.false_outcome = Some((0, Outcome::Applied));
        assert_eq!(ledger.send(ALICE, [forged]), Ok(()));
        let place = format!("of block {} is recorded", ledger.chain.height());
        let first = &Stored::new(&mut ledger.chain).verdict().findings[0];
        assert!(first.detail.contains(&place) && first.detail.contains(truth), "{first:?}");
    }
}
