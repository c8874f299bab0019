//! What the Raft and Paxos engines share: the log, replication, commit, signed votes, membership changes, certificates,
//! reads and recovery. An engine adds only how a node decides to campaign, and with which log. The BFT engine
//! uses only the log, the trackers of writes and of the membership, and block repair.
//!
//! An engine calls [`SharedCore::begin_step`], then the handlers, then [`SharedCore::finish_step`]. A handler updates
//! the in-memory state and stages whatever must be durable. `finish_step` combines the staged operations into one
//! write, and outputs it before anything that depends on it. All safety-critical decisions are methods of [`Rules`].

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

pub(crate) use election::ElectionEvent;
pub(crate) use follower::StoredBlocks;
pub(crate) use log::{MemoryLog, is_chain};
pub(crate) use membership::MembershipTracker;
pub(crate) use persistence::WriteTracker;
pub(crate) use repair::{BlockRepair, RepairParts, RepairState};
pub use safety::{RaftRules, Rules};
pub(crate) use state::{SharedCore, TimerReset};
