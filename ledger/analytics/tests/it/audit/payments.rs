//! Chains with the actions of level 4 get the verifier's verdict.

use quipu_fixtures::linked::Ledger;
use quipu_ledger::governance::{GovernanceAction, Level};
use quipu_ledger::result::Outcome;
use quipu_testkit::by_tier;

use super::Stored;
use crate::generated::level_4::{close, freeze, nominate, refund, take_over};
use crate::generated::names::{ALICE, BOB, CAROL, namespace};

/// The ledger's own tests show that these seeds reach every action and every new detail.
#[test]
fn random_chains_across_the_upgrade_have_no_findings() {
    for seed in 0..by_tier(2, 20) {
        let mut chain = Ledger::with_random_payments(seed, 16).chain;
        let certificate = chain.finish();
        assert_eq!(Stored::in_segments_of(16, &chain, &certificate).verdict().findings, [], "seed {seed}");
    }
}

#[test]
fn a_new_action_that_is_falsely_recorded_as_applied_is_found() {
    for (sender, action, code) in [
        (CAROL, freeze("bob"), "no_controls"),
        (BOB, close("bob"), "account_frozen"),
        (ALICE, refund("alice", "alice", "carol", 41), "exceeds_payment"),
        (ALICE, take_over("carol", "alice", 200), "issuer_mismatch"),
    ] {
        let mut ledger = Ledger::at_level(0, Level::PAYMENTS);
        if code != "no_controls" {
            assert_eq!(ledger.approve(GovernanceAction::AllowControls(namespace("cash"))), Ok(()));
            assert_eq!(ledger.act(CAROL, freeze("bob")), Ok(()));
        }
        assert_eq!(ledger.act(CAROL, nominate("alice")), Ok(()));
        for _ in 0..4 {
            assert_eq!(ledger.act(ALICE, refund("alice", "alice", "carol", 15)), Ok(()));
        }
        ledger.chain.false_outcome = Some((0, Outcome::Applied));
        assert_eq!(ledger.act(sender, action), Ok(()));
        let first = &Stored::new(&mut ledger.chain).verdict().findings[0];
        assert!(first.kind == "wrong_executed" && first.detail.contains(code), "{code}: {first:?}");
    }
}
