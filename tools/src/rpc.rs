//! Requests to nodes that several commands share.

pub(crate) mod block;
pub(crate) mod certification;
pub(crate) mod chain_time;
pub(crate) mod changes;
pub(crate) mod claims;
pub(crate) mod connectivity;
pub(crate) mod id_prefix;
pub(crate) mod levels;
pub(crate) mod locks;
pub(crate) mod membership;
pub(crate) mod origin;
pub(crate) mod queried_node;
pub(crate) mod recorded_nodes;
pub(crate) mod recoveries;
pub(crate) mod refusal;
pub(crate) mod rule_cause;
pub(crate) mod rule_forecast;
pub(crate) mod shard_set;
pub(crate) mod shards;
pub(crate) mod write;

/// Maximum number of small reads that await a response. A node answers *busy* to many more.
pub(crate) const CONCURRENT_READS: usize = 128;
/// The same for reads of blocks and proofs.
pub(crate) const CONCURRENT_LARGE_READS: usize = 16;
