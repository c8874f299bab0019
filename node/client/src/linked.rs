//! Several ledgers at once: atomic transactions across them, and sharded namespaces.
//!
//! [`Ledgers`] has a connection to each [`Ledger`], and finds further ones through their links. [`IntentRun`] carries
//! one intent through three-phase commit, and a [`Relayer`] finishes those that clients have abandoned. [`Shards`]
//! routes the keys of a sharded namespace, and moves its buckets.
//!
//! Everything here can be interrupted and repeated by any member, because all progress is in the ledgers' states.

mod discard;
mod error;
mod forgotten;
mod give_up;
mod intents;
mod ledger;
mod ledgers;
mod leftovers;
mod mover;
mod proofs;
mod relayer;
mod repair;
mod routes;
mod rules;
mod salvage;
mod settle;
mod shard_reads;
mod shard_times;
mod shard_writes;
mod shards;

pub use self::error::LinkedError;
pub use self::intents::{IntentRun, Phase};
pub use self::ledger::Ledger;
pub use self::ledgers::Ledgers;
pub use self::mover::MoveProgress;
pub use self::relayer::{RelayEvent, RelayPass, Relayer};
pub use self::shard_reads::{KeyHistory, ShardListing};
pub use self::shard_times::PastShard;
pub use self::shard_writes::Written;
pub use self::shards::{ShardState, Shards};
pub use crate::backoff::Backoff;
