//! How the node's threads run: at which priority, and what a panic in one does.

pub(crate) mod panics;
pub(crate) mod priority;
