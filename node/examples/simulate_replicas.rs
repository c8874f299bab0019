//! Simulator with the whole replica in each node. Run it with `cargo xtask simulate --participant replica`, which
//! documents the options.
#![allow(
    clippy::arithmetic_side_effects,
    clippy::cast_possible_truncation,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    dead_code
)] // made of the parts of a test, which stops where it fails and prints more

#[path = "../../consensus/tests/it/network/cli.rs"]
mod cli;
#[path = "../tests/it/simulation/clients.rs"]
mod clients;
#[path = "../tests/it/simulation/derived.rs"]
mod derived;
#[path = "../tests/it/genesis.rs"]
mod genesis;
#[path = "../tests/it/simulation/host.rs"]
mod host;
#[path = "../tests/it/simulation/image.rs"]
mod image;
#[path = "../tests/it/simulation/network.rs"]
mod network;
#[path = "../tests/it/simulation/record.rs"]
mod record;
#[path = "../../consensus/tests/it/network/runner.rs"]
mod runner;
#[path = "../tests/it/simulation/wall_clock.rs"]
mod wall_clock;
#[path = "../tests/it/simulation/worker.rs"]
mod worker;

use std::process::ExitCode;

use quipu_consensus::simulator::run::RunOptions;

fn main() -> ExitCode {
    cli::hunt("replica", &|wish| {
        let chosen = |options: RunOptions| RunOptions {
            frail_disks: wish.frail_disks,
            trace: wish.trace,
            changes: options.changes || wish.changes,
            ..options
        };
        network::simulate_for(wish.seed, wish.ms, wish.engines, wish.topologies, chosen).report
    })
}
