//! How the node's threads run: how many there are, at which priority, and what a panic in one does.

pub(crate) mod panics;
pub(crate) mod pools;
pub(crate) mod priority;
