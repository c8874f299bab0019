//! Execution as a pure function: random chains against the naive model, and each rule by itself.

use fixture::{delete, put, require};
use model::Model;
use proptest::prelude::*;
use quipu_crypto::id::TimeMs;
use quipu_ledger::block::Block;
use quipu_ledger::execute::{ExecutionProgress, execute, execute_with, replay_boundary};
use quipu_ledger::limits::REPLAY_PURGE_STEP_MS;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::rules::ChainTip;
use quipu_ledger::transaction::SignedTransaction;

use crate::generated::maps::Maps;
use crate::generated::names::version_at;
use crate::generated::threads::Threads;
use crate::{fixture, model};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn random_chains_come_out_as_in_the_naive_model(plans in model::plans(1..14), format in 1_u8..=2) {
        let (membership, blocks) = model::chain_in(format, fixture::membership(1), &plans);
        let mut model = Model::new(&blocks[0]);
        let mut maps = Maps::default();
        let mut progress = ExecutionProgress::genesis();
        for block in &blocks[1..] {
            let effects = execute(&maps, block, &membership).unwrap();
            prop_assert_eq!(&effects.results, &model.execute(block, &membership));
            maps.take(block, &effects);
            progress = progress.after(&effects, maps.root());
            prop_assert_eq!(progress.executed, model.last());
            let state: Vec<_> = maps.state.iter().map(|(key, stored)| {
                ((key.namespace().to_owned(), key.key().to_vec()), (stored.version, stored.value.clone()))
            }).collect();
            prop_assert_eq!(state, model.state.clone().into_iter().collect::<Vec<_>>());
            let recent: Vec<_> = maps.recent.iter().map(|entry| (entry.expires_at, entry.id)).collect();
            prop_assert_eq!(recent, model.recent());
        }
    }
}

/// The keys fill several batches of the state hash. Many agree in their first 16 bytes, or differ only in trailing
/// zeros. The second block overwrites them.
#[test]
fn decoded_blocks_with_many_similar_keys_come_out_as_in_the_naive_model() {
    let (membership, blocks) = model::chain_in(2, fixture::membership(1), &[]);
    let mut model = Model::new(&blocks[0]);
    let mut maps = Maps::default();
    let mut progress = ExecutionProgress::genesis();
    let mut tip = ChainTip::genesis(&blocks[0]).unwrap();
    let write = |number: usize| {
        let key = format!("{}z{}", "k".repeat(number % 23), "\0".repeat(number % 3));
        put(["default", "audit"][number % 2], &key, &"v".repeat(number * 7))
    };
    for round in 1..=2 {
        let transaction = |first| by(&tip, 1, NOW.plus(round), (first..200).step_by(50).map(write).collect());
        let block = fixture::next(&tip, fixture::transactions_of((0..50).map(transaction).collect()));
        assert_eq!(Block::decode(&block.encode()).unwrap(), block);
        let effects = execute(&maps, &block, &membership).unwrap();
        assert_eq!(execute_with(&Threads(3), &maps, &block, &membership).unwrap(), effects);
        assert_eq!(effects.changes.len(), 23 * 3 * 2);
        assert_eq!(effects.results, model.execute(&block, &membership));
        maps.take(&block, &effects);
        progress = progress.after(&effects, maps.root());
        assert_eq!(progress.executed, model.last());
        tip = tip.extend(&block).unwrap();
    }
}

/// A chain of one block of transactions at `START + 2000`, and what came of each.
fn outcomes(make: impl FnOnce(&ChainTip) -> Vec<SignedTransaction>) -> Vec<Outcome> {
    let membership = fixture::membership(1);
    let tip = ChainTip::genesis(&fixture::genesis(7, membership.clone())).unwrap();
    let tip = tip.check(&fixture::opening(&tip, quipu_crypto::id::Term(1), 0, &[0])).unwrap();
    let block = fixture::next(&tip, fixture::transactions_of(make(&tip)));
    let effects = execute(&Maps::default(), &block, &membership).unwrap();
    effects.results.iter().map(|result| result.outcome).collect()
}

const NOW: TimeMs = TimeMs(fixture::START.0 + 2000);

fn by(tip: &ChainTip, sender: u8, expires_at: TimeMs, operations: Vec<Operation>) -> SignedTransaction {
    fixture::transaction(tip.network(), sender, 0, expires_at, operations)
}

#[test]
fn expiry_is_the_first_check_and_its_bounds_are_exact() {
    let write = || vec![put("default", "a", "1")];
    let found = outcomes(|tip| {
        vec![
            by(tip, 3, NOW, write()),
            by(tip, 0, NOW.plus(1), write()),
            by(tip, 0, NOW.plus(60_000), write()),
            by(tip, 3, NOW.plus(60_001), write()),
            by(tip, 3, NOW.plus(60_000), write()),
        ]
    });
    let expected = [
        Outcome::Failed(Reason::Expired),
        Outcome::Applied,
        Outcome::Applied,
        Outcome::Failed(Reason::ExpiryTooFar),
        Outcome::Failed(Reason::UnknownMember),
    ];
    assert_eq!(found, expected);
}

#[test]
fn a_transaction_counts_once_even_where_it_failed() {
    let found = outcomes(|tip| {
        let stranger = by(tip, 3, NOW.plus(5), vec![put("default", "a", "1")]);
        let late = by(tip, 0, NOW, vec![put("default", "a", "1")]);
        vec![stranger.clone(), late.clone(), stranger, late]
    });
    let expected = [
        Outcome::Failed(Reason::UnknownMember),
        Outcome::Failed(Reason::Expired),
        Outcome::Failed(Reason::Duplicate),
        Outcome::Failed(Reason::Expired),
    ];
    assert_eq!(found, expected);
}

#[test]
fn rights_come_before_requirements_and_reading_needs_a_namespace() {
    let fails = || require("default", "a", Condition::Present);
    let found = outcomes(|tip| {
        vec![
            by(tip, 0, NOW.plus(1), vec![fails(), put("audit", "a", "1")]),
            by(tip, 0, NOW.plus(2), vec![require("nowhere", "a", Condition::Absent)]),
            by(tip, 0, NOW.plus(3), vec![require("audit", "a", Condition::Absent)]),
            by(tip, 0, NOW.plus(4), vec![put("default", "a", "1"), delete("nowhere", "a")]),
            by(tip, 0, NOW.plus(5), vec![put("default", "b", "1"), fails()]),
        ]
    });
    let expected = [
        Outcome::Failed(Reason::NotPermitted { operation: 1 }),
        Outcome::Failed(Reason::NotPermitted { operation: 0 }),
        Outcome::Applied,
        Outcome::Failed(Reason::NotPermitted { operation: 1 }),
        Outcome::Failed(Reason::RequirementFailed { operation: 1 }),
    ];
    assert_eq!(found, expected);
}

#[test]
fn a_transaction_sees_its_own_writes_and_those_before_it() {
    let first = version_at(2, 0);
    let found = outcomes(|tip| {
        let own = vec![
            require("default", "a", Condition::Absent),
            put("default", "a", "1"),
            require("default", "a", Condition::Version(first)),
            put("default", "a", "2"),
            require("default", "a", Condition::Value(b"2".to_vec())),
        ];
        let undone = vec![
            delete("default", "a"),
            require("default", "a", Condition::Absent),
            require("default", "a", Condition::Present),
        ];
        let next = vec![require("default", "a", Condition::Version(first)), delete("default", "a")];
        let last = vec![require("default", "a", Condition::Absent)];
        [own, undone, next, last]
            .into_iter()
            .zip(1..)
            .map(|(operations, delay)| by(tip, 0, NOW.plus(delay), operations))
            .collect()
    });
    let expected = [
        Outcome::Applied,
        Outcome::Failed(Reason::RequirementFailed { operation: 2 }),
        Outcome::Applied,
        Outcome::Applied,
    ];
    assert_eq!(found, expected);
}

#[test]
fn the_replay_boundary_is_the_last_whole_step() {
    let step = REPLAY_PURGE_STEP_MS;
    for (time, boundary) in [(0, 0), (step - 1, 0), (step, step), (step + 1, step), (2 * step - 1, step)] {
        assert_eq!(replay_boundary(TimeMs(time)), TimeMs(boundary), "{time}");
    }
}
