//! A node's data on disk, and the proofs and state sync data that are read from it.

pub mod atomic_file;
#[cfg(feature = "store")]
pub mod prover;
#[cfg(feature = "store")]
#[expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "the store does I/O, and decides no result")]
pub mod store;
pub mod sync;
