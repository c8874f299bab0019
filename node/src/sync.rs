//! State sync: detecting that a node lags, choosing peers, serving snapshots and backfilling old blocks.
//!
//! The download of a snapshot runs before the consensus engine starts, and so belongs to the `start` module.

pub(crate) mod abandoned;
pub(crate) mod answers;
pub mod backfill;
pub(crate) mod environment;
pub mod lag_monitor;
pub(crate) mod membership_query;
pub mod peer_set;
pub(crate) mod recovery_watch;
pub(crate) mod rejoin;
pub mod snapshot_server;
