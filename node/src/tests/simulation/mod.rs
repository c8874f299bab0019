//! Seeded simulations of whole nodes: the real event loop, replica and validator, with real keys, blocks, admission and
//! execution, on simulated disks and links. No seed may violate an invariant, and runs must be deterministic.
//!
//! `QUIPU_SEEDS` sets the number of seeds and `QUIPU_FIRST_SEED` the first one. A failure prints its seed and trace.

#[path = "../../../../consensus/tests/it/network/cli.rs"]
mod cli;
mod clients;
mod derived;
mod frame;
mod host;
mod image;
mod mutants;
mod network;
mod operator;
mod record;
#[path = "../../../../consensus/tests/it/network/runner.rs"]
mod runner;
mod signatures;
mod wall_clock;
mod worker;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};

use mutants::Mutant;
use network::{BFT, Outcome, PAXOS, Plan, RAFT, simulate_for};
use quipu_consensus::simulator::any_engine_host::EngineChoice;
use quipu_consensus::simulator::coverage::CoverageMark;
use quipu_consensus::simulator::faults::Fault;
use quipu_consensus::simulator::run::RunOptions;
use quipu_testkit::{by_tier, first_seed, number};
use runner::{Totals, has_topologies, run_seeds};

/// Raft seeds of the full tier. With at least this many, every fault must have struck.
const SEEDS: u64 = 200;
/// Seeds of the full tier with Paxos, and again with mixed engines and with BFT.
const PAXOS_SEEDS: u64 = 100;

/// Coverage marks that this simulation cannot reach: no single block fills the window, conflicting blocks need a
/// Byzantine node, and a removed voter stays as a learner.
const IMPOSSIBLE_SIGHTS: &[CoverageMark] =
    &[CoverageMark::Evidence, CoverageMark::LargeBlock, CoverageMark::Left, CoverageMark::LeaderLeft];

/// How long a run is, simulated ms.
const RUN_MS: u64 = 24_000;

/// The run of a seed, as in `cargo xtask simulate`. With Paxos, half of the seeds have partial topologies.
fn plan(engines: EngineChoice, seed: u64) -> Plan {
    let has_topologies = ![RAFT, BFT].contains(&engines) && has_topologies(seed, 2);
    Plan { seed, ms: RUN_MS, engines, has_topologies, mutant: None }
}

fn simulate(engines: EngineChoice, seed: u64, trace: bool) -> Outcome {
    simulate_for(plan(engines, seed), |options| RunOptions { trace, ..options })
}

/// The program of `cargo xtask simulate --participant replica`, which passes its arguments one to a line. It is a test
/// because only the crate's own tests can reach the event loop.
#[test]
#[ignore = "cargo xtask simulate runs it"]
fn search() {
    let Ok(arguments) = std::env::var("QUIPU_SIMULATE") else { return };
    let exit = cli::hunt("replica", arguments.lines().map(str::to_owned), &|wish| {
        let plan =
            Plan { seed: wish.seed, ms: wish.ms, engines: wish.engines, has_topologies: wish.topologies, mutant: None };
        let chosen = |options: RunOptions| RunOptions {
            frail_disks: wish.frail_disks,
            trace: wish.trace,
            changes: options.changes || wish.changes,
            ..options
        };
        simulate_for(plan, chosen).report
    });
    assert_eq!(exit, ExitCode::SUCCESS);
}

/// Runs `count` seeds, and fails with the trace of the first that breaks an invariant. `name` is the value of
/// `--engine`.
fn check_seeds(name: &str, engines: EngineChoice, count: u64) -> Totals {
    let refusals = AtomicU64::new(0);
    let compared = AtomicU64::new(0);
    let run = |seed| {
        let outcome = simulate(engines, seed, false);
        refusals.fetch_add(outcome.refusals, Ordering::Relaxed);
        compared.fetch_add(outcome.compared, Ordering::Relaxed);
        outcome.report
    };
    let totals = run_seeds(first_seed(), number("QUIPU_SEEDS", count), &run, |_| true);
    let refusals = refusals.into_inner();
    let compared = compared.into_inner();
    println!("{totals}\n{refusals} refusals, {compared} executions compared");
    if let Some((seed, _)) = totals.violations.first() {
        let trace = simulate(engines, *seed, true).report.run.trace;
        let skip = trace.len().saturating_sub(number("QUIPU_LINES", 60) as usize);
        println!("{}", trace.get(skip..).unwrap_or_default().join("\n"));
        let broken: Vec<u64> = totals.violations.iter().map(|(seed, _)| *seed).collect();
        panic!(
            "seeds {broken:?} break an invariant; the end of the first one's trace is above, and the whole: cargo \
             xtask simulate --participant replica --engine {name} --seconds {} --trace {seed}",
            RUN_MS / 1000
        );
    }
    totals
}

/// Regression: these seeds also cover a leader that was blamed for blocks of a term that had ended.
#[test]
fn no_seed_breaks_an_invariant() {
    let totals = check_seeds("raft", RAFT, by_tier(5, SEEDS));
    let absent = totals.coverage.absent(&[], IMPOSSIBLE_SIGHTS);
    assert!(totals.seeds < SEEDS || absent.is_empty(), "never met: {absent:#?}");
}

#[test]
fn no_seed_breaks_an_invariant_with_paxos() {
    let totals = check_seeds("paxos", PAXOS, by_tier(2, PAXOS_SEEDS));
    let paxos = totals.paxos;
    let checked = [totals.checked_l6, totals.checked_l7];
    let counts = [paxos.adoptions, paxos.catch_ups, paxos.takeovers];
    let has_met_all = !counts.contains(&0) && !checked.contains(&0);
    assert!(totals.seeds < PAXOS_SEEDS || has_met_all, "{paxos:?}, L6 and L7: {checked:?}");
}

#[test]
fn no_seed_breaks_an_invariant_with_mixed_engines() {
    check_seeds("mixed", EngineChoice::Mixed, by_tier(2, PAXOS_SEEDS));
}

#[test]
fn no_seed_breaks_an_invariant_with_bft() {
    let totals = check_seeds("bft", BFT, by_tier(2, PAXOS_SEEDS));
    // A BFT node cannot notice these two faults, so a node that has them counts as dishonest.
    let absent = totals.coverage.absent(&[Fault::Wipe, Fault::OldCopy], IMPOSSIBLE_SIGHTS);
    assert!(totals.seeds < PAXOS_SEEDS || absent.is_empty(), "never met: {absent:#?}");
}

/// Each mutant with its engine, a seed that catches it, and the invariant that it breaks there. If a change moves a
/// seed, the test names the new one.
const MUTANTS: [(Mutant, EngineChoice, u64, &str); 6] = [
    (Mutant::SendBeforeBarrier, RAFT, 3, "I20"),
    (Mutant::LockOneWriteLate, BFT, 2, "I20"),
    (Mutant::ExecutesBeforeLock, BFT, 1, "P6"),
    (Mutant::ReadCountsEarlierRound, BFT, 2, "I18"),
    (Mutant::LockAboveLogIsNoLoss, BFT, 19, "S4"),
    (Mutant::SignsWithoutSignedBlock, BFT, 4, "S2"),
];

#[test]
fn seeds_pass_the_product_and_catch_their_mutants() {
    let mut passed = Vec::new();
    let mut moved = Vec::new();
    for (mutant, engines, seed, invariant) in MUTANTS {
        let frail_disks = mutant.needs_lost_writes();
        let violation = |seed, mutant| {
            let plan = Plan { ms: 15_000, mutant, ..plan(engines, seed) };
            simulate_for(plan, |options| RunOptions { frail_disks, ..options }).report.run.violation
        };
        if !passed.contains(&(engines, seed, frail_disks)) {
            assert_eq!(violation(seed, None), None, "{engines:?}, seed {seed}, 15 seconds, frail disks: {frail_disks}");
            passed.push((engines, seed, frail_disks));
        }
        let catches = |seed: &u64| violation(*seed, Some(mutant)).is_some_and(|found| found.invariant == invariant);
        if !catches(&seed) {
            moved.push((mutant, (1..100).find(catches)));
        }
    }
    assert!(moved.is_empty(), "these mutants need other seeds: {moved:?}");
}

/// Seeds that found bugs. The first three: a follower stopped catching up. The next two: a leader resent the same
/// blocks endlessly. Then a stale read, and twice the election of a node with a wrong clock. Then twice a
/// clock that jumped and moved the chain's time, and a corrected clock that delayed an election.
///
/// A seed keeps its mix of faults when the nodes change, but not its exact run.
const ONCE_BROKEN: [u64; 11] =
    [800_026, 800_101, 800_137, 800_331, 801_119, 1_001_075, 1_001_305, 1_005_732, 6, 24, 52];

#[test]
fn seeds_that_once_broke_an_invariant_hold() {
    for seed in ONCE_BROKEN.into_iter().step_by(by_tier(4, 1)) {
        assert_eq!(simulate(RAFT, seed, false).report.run.violation, None, "seed {seed}");
    }
}

/// Seeds at which a check was wrong. In the first, a leader proposed a block and stepped down in one step. In the
/// last, a candidate did so. In the third, a leader became a learner after an executor had stalled. In the others, a
/// sole voter had a wrong clock, or both of its clocks jumped while it was paused.
#[test]
fn seeds_that_a_check_once_misjudged_hold() {
    let seeds = [
        (PAXOS, 3_181_029),
        (EngineChoice::Mixed, 51_200_342),
        (EngineChoice::Mixed, 3_152_038),
        (PAXOS, 3_011_054),
        (EngineChoice::Mixed, 5_000_712),
        (EngineChoice::Mixed, 51_400_062),
        (EngineChoice::Mixed, 54_100_752),
        (PAXOS, 12_400_512),
        (PAXOS, 13_400_045),
    ];
    for (engines, seed) in seeds.into_iter().take(by_tier(2, 9)) {
        assert_eq!(simulate(engines, seed, false).report.run.violation, None, "seed {seed}");
    }
}

#[test]
fn one_seed_is_one_run() {
    // Over the content of every event and effect.
    let run = |seed, trace| {
        let chosen = |options| RunOptions { trace, thorough: true, ..options };
        let engines = [RAFT, BFT, EngineChoice::Mixed][seed as usize % 3];
        simulate_for(Plan { has_topologies: engines == EngineChoice::Mixed, ..plan(engines, seed) }, chosen)
            .report
            .run
            .hash
    };
    let mut hashes = BTreeSet::new();
    for seed in 1..=by_tier(2, 10) {
        let hash = run(seed, false);
        assert_eq!(hash, run(seed, true), "seed {seed}");
        assert!(hashes.insert(hash), "seed {seed} repeats another seed's run");
    }
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: searches many seeds"]
    fn each_engine_goes_through_an_upgrade_and_a_nodes_new_key() {
        for engines in [RAFT, PAXOS, BFT] {
            let has_both = (2..40).step_by(2).any(|seed| {
                let outcome = simulate_for(plan(engines, seed), |options| RunOptions { changes: true, ..options });
                assert_eq!(outcome.report.run.violation, None, "{engines:?}, seed {seed} with --changes 1");
                outcome.is_upgraded && outcome.refused_upgrades > 0 && outcome.new_keys > 0
            });
            assert!(has_both, "{engines:?}");
        }
    }
}
