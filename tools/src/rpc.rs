//! Requests to nodes that several commands share.

pub(crate) mod at;
pub(crate) mod block;
pub(crate) mod certification;
pub(crate) mod chain_end;
pub(crate) mod chain_time;
pub(crate) mod changes;
pub(crate) mod claims;
pub(crate) mod connectivity;
pub(crate) mod id_prefix;
pub(crate) mod levels;
pub(crate) mod locks;
pub(crate) mod lost_buckets;
pub(crate) mod membership;
pub(crate) mod node_list;
pub(crate) mod origin;
pub(crate) mod queried_node;
pub(crate) mod recorded_nodes;
pub(crate) mod recoveries;
pub(crate) mod refusal;
pub(crate) mod rule_cause;
pub(crate) mod rule_forecast;
pub(crate) mod rule_hazards;
pub(crate) mod shard_set;
pub(crate) mod shards;
pub(crate) mod write;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

/// Maximum number of small reads that await a response. A node answers *busy* to many more.
pub(crate) const CONCURRENT_READS: usize = 128;
/// The same for reads of blocks and proofs.
pub(crate) const CONCURRENT_LARGE_READS: usize = 16;

/// Runs small reads, [`CONCURRENT_READS`] at a time. Returns their results in order, or the first error.
pub(crate) async fn read_all<T, E, F>(reads: impl Iterator<Item = F>) -> Result<Vec<T>, E>
where
    F: Future<Output = Result<T, E>>,
{
    stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await
}
