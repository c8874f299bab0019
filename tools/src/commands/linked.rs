//! The subcommands that work on several ledgers: links, intents and shards.

pub(crate) mod intent;
pub(crate) mod link;
pub(crate) mod shard;
mod shard_advice;
mod shard_list;
mod shard_progress;
mod shard_repair;
