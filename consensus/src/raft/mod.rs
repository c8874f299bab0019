//! The Raft engine, implemented as a state machine without I/O.
//!
//! `step` dispatches each input to a handler, which updates the in-memory state and stages whatever must be durable.
//! `step` then combines the staged operations into one write, and outputs it before anything that depends on it. All
//! safety-critical decisions are methods of [`Rules`].

mod departure;
mod election;
mod evidence;
mod follower;
mod hello;
mod horizon;
mod log;
mod membership;
mod memory;
mod pace;
mod participation;
mod persistence;
mod progress;
mod read;
mod recovery;
mod repair;
mod replication;
mod rules;
mod signing;
mod state;
mod step;
mod transfer;
mod vote;

pub use rules::{RaftRules, Rules};
pub use state::Raft;
