//! The records and rules of the built-in applications: namespace policies, assets, links, intents, shards, and
//! the rules that administrators write.

pub mod asset;
pub mod cel;
pub mod intent;
pub mod link;
pub mod policy;
pub mod rule_list;
pub mod shard;
pub mod step;
