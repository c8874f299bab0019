//! Commands beside steady writes, which never leave the pause after which the leader certifies the latest state.

mod copies;
mod moments;
mod proofs;
