//! Seeded simulations of the engine: no seed violates an invariant, every fault is covered, and runs are deterministic.
//!
//! `QUIPU_SEEDS` sets the number of seeds and `QUIPU_FIRST_SEED` the first one. `cargo xtask simulate` runs the same
//! seeds for any length, and shows the trace of a seed.

use quipu_consensus::raft::RaftRules;
use quipu_consensus::simulator::coverage::CoverageMark;
use quipu_consensus::simulator::run::RunOptions;
use quipu_testkit::{by_tier, first_seed, number};

use crate::network::runner::run_seeds;
use crate::network::{RUN_MS, lasting, simulate, simulate_for};

/// Seeds of the full tier. With at least this many, every fault must have struck a node in every role.
const SEEDS: u64 = 2_000;

/// What no run of honest engines can show: two blocks in one place take a liar.
const IMPOSSIBLE: &[CoverageMark] = &[CoverageMark::Evidence];

/// Seeds that broke an invariant when they were found. What a seed draws has changed with the simulator since, so most
/// would hold without the mending, too; those that would not are in `mutants.rs`, with the planted bug.
const ONCE_BROKEN: &[(u64, &str)] = &[
    (
        169,
        "an old copy left recovery by what its peers remembered, which a crash had taken from them (I3)",
    ),
    (471, "the same, in a network of three (I3)"),
    (
        100_785,
        "a node that restarts while it recovers counts past the start that its peers remember (I3)",
    ),
    (102_882, "the same (I3)"),
    (
        303_299,
        "a refusal in the leader's term echoed its contact of an earlier one, and confirmed a read (I18)",
    ),
    (
        1131,
        "a memory of a block below the own commit held a sound node in recovery (L1)",
    ),
    (
        30,
        "a follower without room acknowledged what was before the blocks, and was sent them again at once (L4)",
    ),
    (
        5_029_733,
        "the oracle held an old copy to a candidacy that died with its process, and of which nobody knew (I8)",
    ),
];

fn seeds() -> u64 {
    number("QUIPU_SEEDS", by_tier(100, SEEDS))
}

#[test]
fn no_seed_breaks_an_invariant() {
    let (first, count) = (first_seed(), seeds());
    let totals = run_seeds(first, count, &|seed| simulate(RaftRules, seed, false), |_| true);
    println!("{totals}");
    if let Some((seed, _)) = totals.violations.first() {
        let trace = simulate(RaftRules, *seed, true).trace;
        let skip = trace.len().saturating_sub(60);
        println!("{}", trace.get(skip..).unwrap_or_default().join("\n"));
        panic!(
            "an invariant is broken; see the whole: cargo xtask simulate --seconds {} --trace {seed}",
            RUN_MS / 1000
        );
    }
    let missing = totals.coverage.missing(IMPOSSIBLE);
    assert!(count < SEEDS || missing.is_empty(), "never met: {missing:#?}");
}

#[test]
fn seeds_that_once_broke_an_invariant_break_none() {
    for (seed, what) in ONCE_BROKEN {
        assert_eq!(simulate(RaftRules, *seed, false).violation, None, "seed {seed}: {what}");
    }
}

/// Chains that part often; and ills that stay, for no network is ever wholly sound: what heals all of it would end bugs
/// that only cost time.
#[test]
fn neither_parted_chains_nor_lasting_ills_stop_a_network() {
    for ailing in [false, true] {
        let options = RunOptions {
            ailing,
            parted: !ailing,
            ..lasting(RUN_MS)
        };
        let (first, count) = (first_seed(), seeds().div_ceil(20));
        let totals = run_seeds(first, count, &|seed| simulate_for(RaftRules, seed, options), |_| true);
        let option = if ailing { "--ailing" } else { "--parted" };
        assert_eq!(
            totals.violations,
            [],
            "see one: cargo xtask simulate {option} 1 --trace SEED"
        );
    }
}

/// What a node signed is a promise like its votes: a disk that has forgotten it must not lead to another one.
#[test]
fn certificates_hold_where_disks_forget() {
    let options = RunOptions {
        frail_disks: true,
        certificates: true,
        ..lasting(RUN_MS)
    };
    let (first, count) = (first_seed(), seeds() / 10);
    let totals = run_seeds(first, count, &|seed| simulate_for(RaftRules, seed, options), |_| true);
    if let Some((seed, violation)) = totals.violations.first() {
        let trace = simulate_for(RaftRules, *seed, RunOptions { trace: true, ..options }).trace;
        let skip = trace.len().saturating_sub(60);
        println!("{}", trace.get(skip..).unwrap_or_default().join("\n"));
        panic!(
            "{violation:?}; again: QUIPU_FIRST_SEED={seed} QUIPU_SEEDS=10 cargo test --release --package \
             quipu-consensus --test it simulation::certificates -- --nocapture"
        );
    }
    assert!(
        totals.coverage.seen(CoverageMark::Certified) > 0,
        "nothing was certified"
    );
}

#[test]
fn one_seed_is_one_run() {
    let run = |seed, trace| {
        let options = RunOptions {
            trace,
            thorough: true,
            ..lasting(20_000)
        };
        simulate_for(RaftRules, seed, options).hash
    };
    for seed in 1..=by_tier(4, 20) {
        assert_eq!(run(seed, false), run(seed, true), "seed {seed}");
    }
    assert_ne!(run(1, false), run(17, false));
}
