//! Chains with links, intents and shards get the verifier's verdict.

use quipu_fixtures::linked::{
    Ledger, Options, SPREAD, Simulation, carrying, decide, discard, giving_up, intent, leg, next_move, pay, shard,
    stored, swap, take_turn,
};
use quipu_ledger::governance::{GovernanceAction, Level};
use quipu_ledger::intent::Decision;
use quipu_ledger::operation::Operation;
use quipu_ledger::result::Outcome;
use quipu_ledger::shard::{Bucket, Ring};
use quipu_ledger::step::Step;
use quipu_testkit::{by_tier, first_seed};

use super::Stored;
use crate::generated::names::{ALICE, CAROL, name};

#[test]
fn simulated_chains_have_no_findings() {
    let options = Options { has_shards: true, ..Options::default() };
    for seed in (first_seed()..).take(by_tier(1, 12)) {
        let ledgers = Simulation::new(seed, options).run().unwrap().ledgers;
        for mut ledger in ledgers.into_iter().take(by_tier(1, 4)) {
            let stored = Stored::new(&mut ledger.chain);
            assert_eq!(stored.verdict().findings, [], "seed {seed}");
            assert_eq!(stored.verify().intents, ledger.intent_records(), "seed {seed}");
        }
    }
}

#[test]
fn a_step_or_a_write_that_is_falsely_recorded_as_applied_is_found() {
    for code in ["locked", "intent_known", "not_prepared", "link_in_use", "not_empty"] {
        let mut ledgers = Ledger::linked();
        let [first, next] = [0, 1].map(|index: usize| ledgers[index].network());
        let next = Ring::new(vec![first, next]);
        let first = Ring::new(vec![first]);
        shard(&mut ledgers, SPREAD, &first, &next);
        let [ledger, other] = &mut ledgers;
        let planned = next.buckets_of(other.network());
        let mut keys = (0..100).map(|number| number.to_string());
        let key = keys.find(|key| planned.contains(Bucket::of(key.as_bytes()))).unwrap();
        let open = swap(other, ledger);
        let own = intent(ledger, [leg(ledger, ALICE, [stored(SPREAD, &key, "v")]), leg(other, ALICE, [])]);
        assert_eq!([ledger.prepare(&open), ledger.prepare(&own)], [Ok(()); 2]);

        let (sender, operations) = match code {
            "locked" => (ALICE, vec![pay("late", "alice", "bob", 1)]),
            "intent_known" => (CAROL, ledger.operations(&Step::Prepare(open))),
            "not_prepared" => {
                other.chain.clock = Some(own.intent.deadline);
                assert_eq!(other.step(&Step::Refuse(own.clone(), name("intent_expired"))), Ok(()));
                (CAROL, ledger.operations(&decide(&own.intent, Decision::Commit, [other])))
            }
            "link_in_use" => (CAROL, ledger.request(0, GovernanceAction::Unlink(other.network()))),
            _ => {
                let buckets = [Bucket::of(key.as_bytes())];
                (0..2).for_each(|_| take_turn([ledger, other], SPREAD, &buckets).1.unwrap());
                let (step, batch) = next_move([ledger, other], SPREAD, &buckets, 1);
                (CAROL, carrying(ledger, &step, &batch))
            }
        };
        // The records that the outcome depends on are in an earlier segment.
        (0..4).for_each(|_| drop(ledger.run([])));
        ledger.chain.false_outcome = Some((0, Outcome::Applied));
        assert_eq!(ledger.send(sender, operations), Ok(()));
        let first = &Stored::new(&mut ledger.chain).verdict().findings[0];
        assert!(first.kind == "wrong_executed" && first.detail.contains(code), "{code}: {first:?}");
    }
}

#[test]
fn a_give_up_has_no_findings_unless_a_discard_is_falsely_recorded_as_applied() {
    for lie in [None, Some("out_of_turn"), Some("not_empty")] {
        let mut ledgers = [Ledger::at_level(0, Level::APPLICATIONS)];
        let ring = Ring::new(vec![ledgers[0].network()]);
        shard(&mut ledgers, SPREAD, &ring, &ring);
        let [ledger] = &mut ledgers;
        let put = stored(SPREAD, "key", "");
        let buckets = [Bucket::of(b"key")];
        let request = ledger.request(0, GovernanceAction::GiveUp(Box::new(giving_up(ledger, SPREAD, &buckets))));
        let namespace = put.namespace().clone();
        let key = put.key().to_vec();
        let delete = [discard(ledger, SPREAD, &[], &buckets), vec![Operation::Delete { namespace, key }]].concat();
        let done = discard(ledger, SPREAD, &buckets, &[]);
        assert_eq!(ledger.send(ALICE, [put]), Ok(()));
        // The last step fails in the block of the request, and in that of the delete.
        for (first, code) in [(request, "out_of_turn"), (delete, "not_empty")] {
            (0..4).for_each(|_| drop(ledger.run([])));
            ledger.chain.false_outcome = (lie == Some(code)).then_some((1, Outcome::Applied));
            let expected = if lie == Some(code) { Ok(()) } else { Err(code) };
            assert_eq!(ledger.run([(CAROL, first), (CAROL, done.clone())]), [Ok(()), expected]);
            if lie == Some(code) {
                break;
            }
        }
        if let Some(code) = lie {
            let first = &Stored::new(&mut ledger.chain).verdict().findings[0];
            assert!(first.detail.contains(code), "{code}: {first:?}");
        } else {
            assert_eq!(ledger.send(CAROL, done), Ok(()));
            assert_eq!(Stored::new(&mut ledger.chain).verdict().findings, []);
        }
    }
}
