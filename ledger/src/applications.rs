//! The records and rules of the built-in applications: namespace policies, assets, links, intents and shards.

pub mod asset;
pub mod intent;
pub mod link;
pub mod policy;
pub mod shard;
pub mod step;
