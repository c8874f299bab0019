//! Runs of the [simulation](quipu_fixtures::linked::Simulation). `QUIPU_SEEDS` sets the number of seeds, and `QUIPU_FIRST_SEED`
//! the first one.

use quipu_fixtures::linked::{Coverage, Options, Simulation, Split};
use quipu_testkit::{by_tier, first_seed, number};

use crate::policies::spec::{assert_same_replay, has_python};

/// How many further seeds may run until every required event has happened.
const SPARE_SEEDS: u64 = 30;

fn run_seeds(options: Options, required: &[&str]) {
    let count = number("QUIPU_SEEDS", by_tier(2, 60));
    let mut coverage = Coverage::new();
    for (seed, done) in (first_seed()..).zip(1..=count + SPARE_SEEDS) {
        eprintln!("QUIPU_FIRST_SEED={seed}");
        for (event, times) in Simulation::new(seed, options).run().unwrap().coverage {
            *coverage.entry(event).or_default() += times;
        }
        if done >= count && required.iter().all(|event| coverage.contains_key(*event)) {
            eprintln!("{done} seeds: {coverage:#?}");
            return;
        }
    }
    panic!("not all of {required:?} have happened: {coverage:#?}");
}

#[test]
fn intents_end_atomically_under_crashes_forgeries_and_partitions() {
    let required = [
        "commit",
        "roll_back",
        "execute",
        "refuse: locked",
        "expiry",
        "advance",
        "cut off",
        "write failed: locked",
        "crash before prepare",
        "crash before decide",
        "crash before finish",
        "replay failed",
        "forged: changed operations",
        "forged: unsigned intent",
        "forged: wrong decision",
        "forged: other intent",
        "forged: other proof",
        "forged: unlinked ledger",
        "forged: former voters",
    ];
    run_seeds(Options::default(), &required);
}

const SHARDED: Options = Options { has_shards: true, decides_by_timeout: false };

#[test]
fn moves_keep_every_write_and_one_server_for_each_bucket() {
    let required = [
        "commit",
        "close",
        "write failed: wrong_shard",
        "move failed: out_of_turn",
        "forged: changed batch",
        "forged: early close",
        "forged: false shard record",
        "forged: other buckets",
    ];
    run_seeds(SHARDED, &required);
}

#[test]
fn a_participant_that_decides_by_a_timeout_is_caught() {
    let options = Options { decides_by_timeout: true, ..Options::default() };
    let seed = (1..=SPARE_SEEDS).find(|seed| Simulation::new(*seed, options).run().err() == Some(Split));
    eprintln!("caught by seed {}", seed.expect("the mutant has survived"));
}

/// Seed 5 has a proof from another network whose voters have the same keys, after a change of its membership.
#[test]
fn the_independent_verifier_replays_simulated_chains_to_the_same_state_and_details() {
    if has_python() {
        for seed in [5].into_iter().chain(first_seed()..).take(by_tier(1, 7)) {
            let simulation = Simulation::new(seed, SHARDED).run().unwrap();
            assert_same_replay(&Vec::from_iter(simulation.ledgers.iter().map(|ledger| &ledger.chain)));
        }
    }
}
