//! Intents and shards on real ledgers.

mod faults;
mod intents;
mod market;
pub(crate) mod one_network;
mod outages;
mod rules;
mod shards;
