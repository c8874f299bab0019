//! Intents and shards on real ledgers.

mod bft;
mod edits;
mod faults;
pub(crate) mod give_up;
mod intents;
mod lost_shard;
mod market;
pub(crate) mod one_network;
mod outages;
mod rules;
mod shards;
