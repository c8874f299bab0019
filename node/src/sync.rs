//! HEADER

pub mod backfill;
pub(crate) mod environment;
pub mod lag_monitor;
pub mod peer_set;
pub mod snapshot_server;
#[cfg(test)]
#[allow(clippy::arithmetic_side_effects, reason = "an overflow is a failed test")]
pub(crate) mod tests;
