//! Shortcuts for a store into which the offline verifier replays a chain. A node uses none of them.

pub(crate) mod overlay;
pub(crate) mod write_only;
