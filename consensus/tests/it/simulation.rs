//! Seeded simulations of both engines: no seed violates an invariant, every fault is covered, and runs are
//! deterministic.
//!
//! `QUIPU_SEEDS` sets the number of seeds and `QUIPU_FIRST_SEED` the first one. `cargo xtask simulate` runs the same
//! seeds for any length, and shows the trace of a seed.

use quipu_consensus::engine::EngineKind;
use quipu_consensus::paxos::PaxosRules;
use quipu_consensus::raft::RaftRules;
use quipu_consensus::simulator::any_engine_host::EngineChoice;
use quipu_consensus::simulator::coverage::CoverageMark;
use quipu_consensus::simulator::run::RunOptions;
use quipu_consensus::simulator::topology::TopologyShape;
use quipu_testkit::{by_tier, first_seed, number};

use crate::network::runner::{Totals, has_topologies, run_seeds};
use crate::network::{RUN_MS, TOPOLOGIES, lasting, simulate, simulate_engines, simulate_for};

const RAFT: EngineChoice = EngineChoice::All(EngineKind::Raft);
const PAXOS: EngineChoice = EngineChoice::All(EngineKind::Paxos);

/// Raft seeds of the full tier. With at least this many, every fault must have struck a node in every role.
const SEEDS: u64 = 2_000;

/// What no run of honest engines can show: two blocks in one place take a liar.
const IMPOSSIBLE: &[CoverageMark] = &[CoverageMark::Evidence];

/// Seeds that broke an invariant when they were found. What a seed draws has changed with the simulator since, so most
/// would hold without the mending, too; those that would not are in `mutants.rs`, with the planted bug.
const ONCE_BROKEN: &[(u64, &str)] = &[
    (169, "an old copy left recovery by what its peers remembered, which a crash had taken from them (I3)"),
    (471, "the same, in a network of three (I3)"),
    (100_785, "a node that restarts while it recovers counts past the start that its peers remember (I3)"),
    (102_882, "the same (I3)"),
    (303_299, "a refusal in the leader's term echoed its contact of an earlier one, and confirmed a read (I18)"),
    (1131, "a memory of a block below the own commit held a sound node in recovery (L1)"),
    (30, "a follower without room acknowledged what was before the blocks, and was sent them again at once (L4)"),
    (
        5_029_733,
        "the oracle held an old copy to a candidacy that died with its process, and that no other node saw (I8)",
    ),
];

fn seeds() -> u64 {
    number("QUIPU_SEEDS", by_tier(10, SEEDS))
}

#[test]
fn no_seed_breaks_an_invariant() {
    let first = first_seed();
    let count = seeds();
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

/// Runs half as many seeds as with Raft, as `cargo xtask simulate --engine NAME` does with all faults.
fn check_engines(name: &str, engines: EngineChoice) {
    let seconds = by_tier(30, 60);
    let run = |seed| {
        let options = RunOptions {
            frail_disks: seed % 5 == 3,
            spare_nodes: if seed % 7 == 3 { 2 } else { 0 },
            ailing: seed % 11 == 3,
            parted: seed % 13 == 3,
            ..lasting(seconds * 1000)
        };
        let topologies = has_topologies(seed, 2).then_some(TOPOLOGIES);
        simulate_engines(PaxosRules, engines, topologies, seed, options)
    };
    let totals = run_seeds(first_seed(), seeds().div_ceil(2), &run, |_| true);
    println!("{totals}");
    assert_eq!(
        totals.violations,
        [],
        "see one: cargo xtask simulate --engine {name} --seconds {seconds} --frail-disks 5 --changes 7 --ailing 11 \
         --parted 13 --trace SEED"
    );
    let absent = totals.coverage.absent(&[], IMPOSSIBLE);
    assert!(seeds() < SEEDS || absent.is_empty(), "never met: {absent:#?}");
}

#[test]
fn no_seed_breaks_an_invariant_with_paxos() {
    check_engines("paxos", PAXOS);
}

#[test]
fn no_seed_breaks_an_invariant_with_mixed_engines() {
    check_engines("mixed", EngineChoice::Mixed);
}

/// Runs networks of five voters in one shape, without a fault phase, and demands L6 of any engine.
fn run_shape(engines: EngineChoice, shape: TopologyShape) -> Totals {
    let mut topologies = TOPOLOGIES;
    topologies.shape = Some(shape);
    topologies.holds_raft_to_l6 = true;
    let options = RunOptions { fault_ms: 0, watch_ms: 3_000, ..lasting(0) };
    let run = |number| simulate_engines(PaxosRules, engines, Some(topologies), number * 32 + 9, options);
    run_seeds(0, by_tier(4, 40), &run, |_| true)
}

#[test]
fn only_paxos_commits_in_a_constrained_election() {
    let raft = run_shape(RAFT, TopologyShape::Constrained);
    let mut broken: Vec<&str> = raft.violations.iter().map(|(_, found)| found.invariant).collect();
    broken.dedup();
    assert_eq!(broken, ["L6"]);

    let paxos = run_shape(PAXOS, TopologyShape::Constrained);
    assert_eq!(paxos.violations, []);
    assert_eq!(paxos.checked_l6, paxos.seeds);
    assert!(paxos.paxos.adoptions > 0, "{paxos}");
}

#[test]
fn paxos_moves_leadership_to_the_bridge() {
    let totals = run_shape(PAXOS, TopologyShape::Bridge);
    assert_eq!(totals.violations, []);
    assert_eq!(totals.checked_l7, totals.seeds);
    assert!(totals.paxos.takeovers > 0 && totals.paxos.catch_ups > 0, "{totals}");
}

/// Regression: a node that heard the leader but could not answer it got no blocks, and did not catch up either (L7).
#[test]
fn a_node_catches_up_if_its_link_to_the_leader_is_one_way() {
    let totals = run_shape(PAXOS, TopologyShape::Line);
    assert_eq!(totals.violations, []);
    assert_eq!(totals.checked_l7, totals.seeds);
}

/// A node has lost acknowledged blocks. Its `Hello` to the leader is lost too, and a peer relays the handshake.
#[test]
fn a_node_recovers_after_a_relayed_handshake_with_the_leader() {
    let report = simulate_engines(PaxosRules, PAXOS, None, 33_500_105, lasting(60_000));
    assert_eq!(report.run.violation, None);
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
        let options = RunOptions { ailing, parted: !ailing, ..lasting(RUN_MS) };
        let first = first_seed();
        let count = seeds().div_ceil(20);
        let totals = run_seeds(first, count, &|seed| simulate_for(RaftRules, seed, options), |_| true);
        let option = if ailing { "--ailing" } else { "--parted" };
        assert_eq!(totals.violations, [], "see one: cargo xtask simulate {option} 1 --trace SEED");
    }
}

/// What a node signed is a promise like its votes: a disk that has forgotten it must not lead to another one.
#[test]
fn certificates_hold_where_disks_forget() {
    let options = RunOptions { frail_disks: true, certificates: true, ..lasting(RUN_MS) };
    let first = first_seed();
    let count = seeds() / 10;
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
    assert!(totals.coverage.seen(CoverageMark::Certified) > 0, "nothing was certified");
}

#[test]
fn one_seed_is_one_run() {
    let run = |seed, trace| {
        let options = RunOptions { trace, thorough: true, ..lasting(20_000) };
        simulate_for(RaftRules, seed, options).hash
    };
    for seed in 1..=by_tier(4, 20) {
        assert_eq!(run(seed, false), run(seed, true), "seed {seed}");
    }
    assert_ne!(run(1, false), run(17, false));
}

#[test]
fn one_seed_is_one_run_with_topologies() {
    let run = |seed, trace| {
        let options = RunOptions { trace, thorough: true, ..lasting(10_000) };
        let report = simulate_engines(PaxosRules, EngineChoice::Mixed, Some(TOPOLOGIES), seed, options);
        report.run.hash
    };
    for seed in 1..=by_tier(1, 10) {
        assert_eq!(run(seed, false), run(seed, true), "seed {seed}");
    }
}

/// The tests print replay commands for Raft seeds, and the command runs them on the host that has both engines.
#[test]
fn a_raft_seed_is_the_same_run_on_either_host() {
    let options = lasting(10_000);
    for seed in [2, 4] {
        let on_any = simulate_engines(PaxosRules, RAFT, None, seed, options).run;
        assert_eq!(on_any.hash, simulate_for(RaftRules, seed, options).hash, "seed {seed}");
    }
}

mod full_tier {
    use super::*;

    /// The seeds are fixed, because few seeds have a candidate with a divergent log.
    #[test]
    #[ignore = "full tier: searches many seeds"]
    fn candidates_with_divergent_logs_adopt_safely() {
        let options = RunOptions { parted: true, watch_ms: 3_000, ..lasting(20_000) };
        let run = |seed| simulate_engines(PaxosRules, PAXOS, Some(TOPOLOGIES), seed, options);
        let totals = run_seeds(1, 40, &run, |totals| totals.paxos.truncating_adoptions == 0);
        assert_eq!(totals.violations, []);
        assert!(totals.paxos.truncating_adoptions > 0, "{totals}");
    }
}
