//! Deterministic execution of blocks, and the protocol levels that select its rules.

pub mod execute;
pub mod governance;
pub mod recorded;
