//! What level 4 leaves unchanged below it, and chains that are upgraded to it.

use std::collections::BTreeSet;

use quipu_fixtures::linked::{Ledger, intent, leg, pay, swap};
use quipu_ledger::asset::{self, Instruction};
use quipu_ledger::codec;
use quipu_ledger::governance::{GovernanceAction, Level};
use quipu_ledger::state::StateKey;
use quipu_ledger::step::Step;
use quipu_testkit::by_tier;

use super::assert_verifiers_agree;
use crate::generated::chain::instruct;
use crate::generated::level_4::*;
use crate::generated::names::*;

#[test]
fn the_new_actions_are_malformed_below_level_4_and_in_every_leg() {
    let home = Ledger::founded(1);
    let mut ledgers = [1, 2, 3, 4].map(|level| {
        let mut ledger = Ledger::at_level(0, Level(level));
        if level >= 2 {
            // An action that decoded would meet these locks on Alice's and Bob's accounts.
            assert_eq!(ledger.approve(home.link_action()), Ok(()));
            assert_eq!(ledger.prepare(&swap(&home, &ledger)), Ok(()));
        }
        for (sender, action) in [
            (CAROL, freeze("alice")),
            (CAROL, order("alice", "bob", 1)),
            (ALICE, close("alice")),
            (ALICE, refund("alice", "alice", "carol", 1)),
            (CAROL, nominate("bob")),
            (BOB, take_over("carol", "bob", 200)),
        ] {
            let put = ledger.instruction(sender, action);
            if level < 4 {
                assert_eq!(ledger.run([ALICE, BOB, CAROL].map(|by| (by, vec![put.clone()]))), [Err("malformed"); 3]);
            }
            if level >= 2 {
                let [remote, local] = [&home, &ledger].map(|home| intent(home, [leg(&ledger, sender, [put.clone()])]));
                let locked =
                    remote.intent.locked_keys(ledger.network(), &|space| ledger.chain.governance.policy(space));
                assert_eq!(Vec::from_iter(locked), [StateKey::new(put.namespace(), put.key())]);
                assert_eq!(ledger.step(&Step::Execute(local)), Err("malformed"));
                assert_eq!(ledger.prepare(&remote), Err("malformed"));
                assert_eq!(ledger.step(&Step::Refuse(remote, name("malformed"))), Ok(()));
            }
        }
        // A request that decoded would fail with `wrong_sequence` at first.
        for (skipped, decoded) in [(1, Err("wrong_sequence")), (0, Ok(()))] {
            let request = ledger.request(skipped, GovernanceAction::AllowControls(namespace("cash")));
            assert_eq!(ledger.send(CAROL, &request[..1]), Err("malformed"));
            assert_eq!(ledger.send(CAROL, request), if level < 4 { Err("malformed") } else { decoded });
        }
        ledger
    });
    assert_verifiers_agree(&mut ledgers);
}

#[test]
fn an_upgrade_counts_from_the_next_block_and_controls_from_the_next_transaction() {
    let mut ledger = Ledger::new(0);
    let freezing = (CAROL, vec![ledger.instruction(CAROL, freeze("alice"))]);
    let allowing = (CAROL, ledger.request(0, GovernanceAction::AllowControls(namespace("cash"))));
    let upgrade = (CAROL, vec![ledger.chain.upgrade(4).to_put()]);
    assert_eq!(ledger.run([upgrade, allowing.clone(), freezing.clone()]), [Ok(()), Err("malformed"), Err("malformed")]);
    let paying = (ALICE, vec![pay("late", "alice", "bob", 1)]);
    assert_eq!(
        ledger.run([freezing.clone(), allowing, freezing, paying]),
        [Err("no_controls"), Ok(()), Ok(()), Err("account_frozen")]
    );
    assert_verifiers_agree(&mut [ledger]);
}

#[test]
fn refunds_in_the_block_of_their_payment_never_exceed_it() {
    let mut ledger = Ledger::at_level(0, Level::PAYMENTS);
    let back = |id, units| instruct(member("bob"), id, "EUR", refund("paid", "bob", "alice", units));
    let exceeds = Err("exceeds_payment");
    let block = [
        (BOB, vec![back("a", 1)]),
        (ALICE, vec![pay("paid", "alice", "bob", 10)]),
        (BOB, vec![back("b", 6), back("c", 5)]),
        (BOB, vec![back("d", 6)]),
        (BOB, vec![back("e", 5)]),
        (BOB, vec![back("f", 4)]),
        (BOB, vec![back("g", 1)]),
    ];
    assert_eq!(ledger.run(block), [Err("unknown_payment"), Ok(()), exceeds, Ok(()), exceeds, Ok(()), exceeds]);
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: searches many seeds"]
    fn the_verifiers_replay_random_chains_across_the_upgrade() {
        let mut ledgers = Vec::from_iter((0..by_tier(2, 20)).map(|seed| Ledger::with_random_payments(seed, 16)));
        assert_verifiers_agree(&mut ledgers);

        let details = BTreeSet::from_iter(ledgers.iter().flat_map(|ledger| ledger.chain.details.values().copied()));
        for detail in NEW_DETAILS.into_iter().chain(["not_assets", "locked", "no_consent"]) {
            assert!(details.contains(detail), "no transaction fails with {detail}");
        }
        let applied = ledgers.iter().flat_map(|ledger| ledger.scan("cash", b""));
        let variants = applied.map(|(_, value)| codec::encode(&asset::decode::<Instruction>(value).unwrap().action)[0]);
        assert_eq!(BTreeSet::from_iter(variants), BTreeSet::from_iter(0..12), "every action is applied");
    }
}
