//! Bounded queues that the rest of the node shares.

pub mod drop_oldest;
pub mod fair;
