//! The BFT engine in a simulated network with dishonest nodes. Rule numbers such as S4 are those of
//! `docs/bft-protocol.md`, and invariants such as I4 those of `docs/consensus.md`.
//!
//! The simulator of the other engines has one process for each slot, and its checkers trust leaders. So these tests
//! have their own world. A violation panics. With `QUIPU_TRACE_LINES=N`, each world prints its last N events.

// The simulator.
mod block;
mod disk;
mod host;
mod network;
mod oracle;
mod rules;
mod work;
mod world;

// Tests.
mod costs;
mod hostile;
mod liars;
mod membership;
mod mutants;
mod reports;
mod slow_liars;
mod storage;
mod twins;
