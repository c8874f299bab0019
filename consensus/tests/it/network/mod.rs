//! Settings and memberships of the simulated networks, for the real rules and for mutants.

#![allow(clippy::unwrap_used, dead_code, unreachable_pub)] // each test target uses its part

pub mod cli;
pub mod runner;

use quipu_consensus::block::Configuration;
use quipu_consensus::engine::EngineSettings;
use quipu_consensus::paxos::BallotRules;
use quipu_consensus::raft::Rules;
use quipu_consensus::simulator::any_engine_host::{AnyEngineHost, AnyEngineSetup, EngineChoice};
use quipu_consensus::simulator::engine_host::{EngineHost, EngineSetup};
use quipu_consensus::simulator::run::{ExtendedReport, RunOptions, RunReport, run, run_with_topologies};
use quipu_consensus::simulator::topology::TopologyOptions;
use quipu_crypto::id::Slot;

/// Small limits, so that windows, caches and back-pressure are met within seconds.
pub const SETTINGS: EngineSettings = EngineSettings {
    election_min_ms: 150,
    election_max_ms: 300,
    heartbeat_ms: 30,
    stall_ms: 1_500,
    hello_wait_ms: 400,
    append_bytes: 600,
    window_bytes: 2000,
    uncommitted_bytes: 6000,
    cache_bytes: 2000,
    near_blocks: 5,
};

/// Partial topologies of all shapes.
pub const TOPOLOGIES: TopologyOptions = TopologyOptions::new(SETTINGS.stall_ms);

/// Voters 1 to `count`.
pub fn voters(count: u32) -> Configuration {
    Configuration { voters: (1..=count).map(Slot).collect(), ..Configuration::default() }
}

/// How long a run of the tests is, simulated ms.
pub const RUN_MS: u64 = 60_000;

/// Returns the options for a run of `ms` simulated milliseconds.
pub fn lasting(ms: u64) -> RunOptions {
    RunOptions::lasting(ms, SETTINGS.hello_wait_ms, SETTINGS.election_max_ms)
}

/// The membership for `seed`. Usually all nodes vote; some networks stay in joint consensus or have two learners.
pub fn members(seed: u64) -> Configuration {
    let slots = |first: u32, last: u32| (first..=last).map(Slot).collect();
    match seed % 32 {
        21 => Configuration { voters: slots(3, 5), outgoing: slots(1, 3), ..Configuration::default() },
        25 => Configuration { voters: slots(1, 3), learners: slots(4, 5), ..Configuration::default() },
        _ => voters(match seed % 16 {
            0 => 1,
            1..=8 => 3,
            9..=12 => 5,
            _ => 7,
        }),
    }
}

/// The number of non-member nodes for `seed`, which membership changes can add.
const fn spare_nodes(seed: u64) -> u32 {
    match seed % 16 {
        4 => 2,
        12 => 1,
        _ => 0,
    }
}

/// The setup of the network of `seed`, and `options` with that seed's additions.
fn network_of<R>(rules: R, seed: u64, options: RunOptions) -> (EngineSetup<R>, RunOptions) {
    let options = RunOptions {
        spare_nodes: options.spare_nodes.max(spare_nodes(seed)),
        read_errors: matches!(seed % 16, 7 | 10),
        // Of elections L5 speaks by the minute.
        watch_ms: if seed % 8 == 3 { 60_000 } else { options.watch_ms },
        ..options
    };
    let setup = EngineSetup { settings: SETTINGS, rules, configuration: members(seed), large_one_of: 40 };
    (setup, options)
}

/// Runs the network of `seed` with Raft.
pub fn simulate_for<R: Rules + Clone>(rules: R, seed: u64, options: RunOptions) -> RunReport {
    let (setup, options) = network_of(rules, seed, options);
    run::<EngineHost<R>>(setup, members(seed), seed, options)
}

/// Runs the network of `seed` with the given engines, and with partial topologies unless `topologies` is `None`.
pub fn simulate_engines<R: BallotRules + Clone>(
    rules: R,
    engines: EngineChoice,
    topologies: Option<TopologyOptions>,
    seed: u64,
    options: RunOptions,
) -> ExtendedReport {
    let (host, options) = network_of(rules, seed, options);
    let setup = AnyEngineSetup { host, engines };
    run_with_topologies::<AnyEngineHost<R>>(setup, members(seed), seed, options, topologies)
}

/// Runs the network of `seed` for as long as a run of the tests is.
pub fn simulate<R: Rules + Clone>(rules: R, seed: u64, trace: bool) -> RunReport {
    let options = RunOptions { trace, ..lasting(RUN_MS) };
    simulate_for(rules, seed, options)
}
