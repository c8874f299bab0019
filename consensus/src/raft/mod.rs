//! Raft as a pure state machine: one short `match` in `step`, one file for each thing that can happen.
//!
//! Invariant: a handler changes memory first and stages what must be durable; `step` then seals one write and puts it
//! out before everything that waits for it.
//! Leaves safety's decisions to `rules`, the arithmetic to `quorum`.

mod amnesia;
mod election;
mod equivocation;
mod follower;
mod log;
mod membership;
mod peer_watermarks;
mod persistence;
mod progress;
mod read_index;
mod removal;
mod repair;
mod replication;
mod safety;
mod signing;
mod stall_detector;
mod startup;
mod startup_handshake;
mod state;
mod step;
mod term_limit;
mod transfer;
mod vote;

pub use safety::{RaftRules, Rules};
pub use state::Raft;
