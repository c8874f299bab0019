//! The subcommands that work on several ledgers: links, intents, the relayer, and shards.

pub(crate) mod intent;
pub(crate) mod link;
pub(crate) mod relay;
pub(crate) mod shard;
mod shard_list;
mod shard_progress;
