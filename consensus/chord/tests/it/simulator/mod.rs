//! A deterministic simulator of a ring of archive peers: the real state machines, and a model of their host.
//!
//! The tests and the example `simulate` share this module.

pub(crate) mod invariants;
pub(crate) mod liar;
pub(crate) mod random;
pub(crate) mod repair;
pub(crate) mod run;
pub(crate) mod scale;
pub(crate) mod world;
