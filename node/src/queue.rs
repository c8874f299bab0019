//! Bounded queues that the rest of the node shares.

pub(crate) mod drop_oldest;
pub(crate) mod fair;
pub(crate) mod time_shared;
