//! Clients of witnesses: servers outside the membership that follow one chain, and sign that a block is in it.
//!
//! The formats of cosignatures and policies are in [`quipu_ledger::witness`].

mod collector;
mod connection;
mod feeder;
#[doc(hidden)] // For the server in `quipu-node`.
pub mod protocol;

pub use self::collector::{Collection, Collector};
pub use self::connection::{CosignOutcome, WitnessCallError, WitnessConnection};
pub use self::feeder::{FeedError, Feeder};
pub use self::protocol::WitnessHead;
