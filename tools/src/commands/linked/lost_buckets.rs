//! Buckets that no shard has, and that no repair brings back, because their source or its history is gone.

use quipu_client::linked::{LinkedError, Shards};
use quipu_ledger::shard::{Bucket, BucketSet};

use crate::error::CliError;
use crate::output::Output;

/// The buckets that no shard has. Fails unless every shard that could have one responds.
pub(super) async fn read(shards: &Shards) -> Result<BucketSet, CliError> {
    let first = read_once(shards).await?;
    if first.is_empty() {
        return Ok(first);
    }
    // A move may have handed a bucket over between the reads of two shards.
    let second = read_once(shards).await?;
    Ok(first.iter().filter(|bucket| second.contains(*bucket)).collect())
}

async fn read_once(shards: &Shards) -> Result<BucketSet, CliError> {
    let surveyed = shards.survey().await;
    let ring = shards.ring();
    let linked = shards.ledgers().first().contacts().await?;
    let mut unheld = BucketSet::from_iter(Bucket::all());
    for (network, state) in surveyed {
        let is_current = ring.ledgers.contains(&network);
        if state.is_err() && !is_current && linked.iter().all(|(other, _)| *other != network) {
            continue;
        }
        let state = state?;
        let Some((_, record)) = state.part else {
            if is_current {
                return Err(LinkedError::NotJoined(state.ledger.name).into());
            }
            continue;
        };
        let frozen = record.outgoing.iter().flat_map(|outgoing| outgoing.buckets.iter().copied());
        record.serving.iter().chain(frozen).for_each(|bucket| unheld.set(bucket, false));
    }
    Ok(unheld)
}

/// The error for a namespace that is known to have such buckets.
pub(super) async fn find(shards: &Shards) -> Option<CliError> {
    let count = read(shards).await.ok().filter(|lost| !lost.is_empty())?.len();
    let text = format!("{count} buckets are on no shard, and no shard has their keys in its history");
    Some(CliError::general("lost_buckets", text).hint(
        "rebuild the restored shard from a newer copy, or make the source's pruned blocks readable from an archive and run \
         `quipu shard repair`; otherwise `quipu shard add FILE --adopt-lost-buckets` makes the buckets usable again, \
         without their keys",
    ))
}

/// The buckets for `--adopt-lost-buckets`.
pub(super) async fn to_adopt(shards: &Shards, output: Output) -> Result<BucketSet, CliError> {
    let lost = read(shards).await?;
    if lost.is_empty() {
        return Err(CliError::usage("every bucket is on a shard").hint("leave out --adopt-lost-buckets"));
    }
    output.warn(format_args!("{} lost buckets start again without their keys", lost.len()));
    Ok(lost)
}
