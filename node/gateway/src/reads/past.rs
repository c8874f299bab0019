//! Resolves `at` for the reads that the gateway makes itself: private values, and keys of sharded namespaces.

use std::time::SystemTime;

use quipu_client::linked::{Ledger, LinkedError, PastShard, Shards};
use quipu_client::protocol::Consistency;
use quipu_client::{At, ReadError};
use quipu_crypto::id::{Height, TimeMs};
use quipu_ledger::shard::{Bucket, BucketSet};
use quipu_node::server::Problem;

use super::sharded::problem;

/// The height of `ledger` that `at` selects.
pub(crate) async fn height_at(ledger: &Ledger, at: At) -> Result<Height, Problem> {
    let end = match at {
        At::Height(height) => return Ok(height),
        At::Before(end) => end,
    };
    await_time(ledger, end).await?;
    ledger.reader().height_before(end).await.map_err(|error| read_problem(ledger, error))
}

/// The shard that served `key` just before `end`, and its height then.
pub(super) async fn shard_before(
    shards: &Shards,
    key: &[u8],
    end: TimeMs,
    consistency: Consistency,
) -> Result<PastShard, Problem> {
    await_time(shards.ledgers().first(), end).await?;
    let buckets = BucketSet::from_iter([Bucket::of(key)]);
    let serving = shards.serving_before(&buckets, end, consistency).await.map_err(problem)?;
    // Not "not found": the key may have had a value.
    serving.into_iter().flatten().next().ok_or_else(|| {
        Problem::invalid("no shard served the key then: it was moving, or the namespace was not sharded yet")
    })
}

/// Waits until it is `end`, if that is soon. A later time selects the latest state.
async fn await_time(ledger: &Ledger, end: TimeMs) -> Result<(), Problem> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let now = TimeMs(u64::try_from(now.as_millis()).unwrap_or(u64::MAX));
    if end <= now {
        return Ok(());
    }
    // The chain's time can be ahead of this machine's clock.
    let last = ledger.reader().last_block().await.map_err(|error| read_problem(ledger, error))?;
    let wait = At::wait_until(end, now.max(last.block().header().time));
    tokio::time::sleep(wait.unwrap_or_default()).await;
    Ok(())
}

/// The problem for a failed read of `ledger`.
pub(super) fn read_problem(ledger: &Ledger, error: ReadError) -> Problem {
    problem(LinkedError::Read(ledger.name.clone(), error))
}
