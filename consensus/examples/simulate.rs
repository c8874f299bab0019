//! Simulator with only an ordering engine in each node. Run it with `cargo xtask simulate`, which documents the
//! options.

#[path = "../tests/it/network/mod.rs"]
mod network;

use std::process::ExitCode;

use network::{TOPOLOGIES, cli, lasting, simulate_engines};
use quipu_consensus::paxos::PaxosRules;
use quipu_consensus::simulator::run::RunOptions;

fn main() -> ExitCode {
    let arguments = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
    cli::hunt("engine", arguments, &|wish| {
        let options = RunOptions {
            frail_disks: wish.frail_disks,
            ailing: wish.ailing,
            parted: wish.parted,
            spare_nodes: if wish.changes { 2 } else { 0 },
            trace: wish.trace,
            ..lasting(wish.ms)
        };
        let topologies = wish.topologies.then_some(TOPOLOGIES);
        simulate_engines(PaxosRules, wish.engines, topologies, wish.seed, options)
    })
}
