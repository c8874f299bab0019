//! Scenarios, simulations and model checks of Chord, in one binary so that shared code is compiled once.
#![allow(
    clippy::arithmetic_side_effects,
    clippy::cast_possible_truncation,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "test code: a panic is a test failure"
)]

mod simulator;

mod hostile;
mod lying_successor;
mod model;
mod placement;
mod ring;
mod simulation;
mod walk;
