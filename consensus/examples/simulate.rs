//! Simulator with only the Raft engine in each node. Run it with `cargo xtask simulate`, which documents the options.

#[path = "../tests/it/network/mod.rs"]
mod network;

use std::process::ExitCode;

use network::{cli, lasting, simulate_for};
use quipu_consensus::raft::RaftRules;
use quipu_consensus::simulator::run::RunOptions;

fn main() -> ExitCode {
    cli::hunt("engine", &|wish| {
        let options = RunOptions {
            frail_disks: wish.frail_disks,
            ailing: wish.ailing,
            parted: wish.parted,
            spare_nodes: if wish.changes { 2 } else { 0 },
            trace: wish.trace,
            ..lasting(wish.ms)
        };
        simulate_for(RaftRules, wish.seed, options)
    })
}
