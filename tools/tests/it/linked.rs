//! Intents and shards on real ledgers.

mod faults;
mod intents;
mod market;
mod shards;
