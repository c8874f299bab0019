//! Tests of replicas that run inside the test process. Tests that start real nodes are in `../cluster`.
#![allow(
    clippy::arithmetic_side_effects,
    clippy::cast_possible_truncation,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "test code: a panic is a test failure"
)]

// Fixtures and harnesses.
mod change_request;
mod cluster;
mod genesis;

// Tests.
mod admission;
mod certificates;
mod clocks;
mod equivocation;
mod extended_decoders;
mod lying_node;
mod paxos;
mod peer_v3;
mod released_paths;
mod replica_cluster;
mod simulation;
mod upgrades;
