//! Integration tests of `quipu-mirror`, in one binary so that shared code is compiled and linked once.
#![allow(
    clippy::arithmetic_side_effects,
    clippy::cast_possible_truncation,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    unexpected_cfgs,
    unreachable_pub,
    reason = "test code: a panic is a test failure"
)]

// Fixtures.
#[path = "../../../../ledger/tests/it/fixture/mod.rs"]
mod fixture;
#[path = "../../../../ledger/tests/it/generated/mod.rs"]
mod generated;
#[path = "../../../../ledger/tests/it/linked/harness/mod.rs"]
mod harness;

// Tests.
mod databases;
mod targets;
mod verifier;
