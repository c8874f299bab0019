//! Scenarios, simulations, mutants and model checks of the Raft engine,
//! in one binary so that shared code is compiled and linked once.
#![allow(
    clippy::arithmetic_side_effects,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "test code: a panic is a test failure"
)]

// Fixtures and harnesses.
mod byzantine;
mod mutant;
mod network;
mod scenario;

// Tests.
mod bft;
mod bft_model;
mod election_storm;
mod failover;
mod first_network;
mod hostile;
mod model;
mod mutants;
mod oracle;
mod quorum;
mod regressions;
mod scenarios;
mod simulation;
