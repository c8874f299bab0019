//! The Raft engine, implemented as a state machine without I/O.
//!
//! `step` dispatches each input to a handler, which updates the in-memory state and stages whatever must be durable.
//! `step` then combines the staged operations into one write, and outputs it before anything that depends on it. All
//! safety-critical decisions are methods of [`Rules`].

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
