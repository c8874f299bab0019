//! Buckets that no shard has, and that no repair brings back, because their shard, their source or its history is gone.
//!
//! A ledger counts as *gone* once it has left the ring, and the first ledger has unlinked it.

use quipu_client::linked::{LinkedError, Shards};
use quipu_crypto::id::NetworkId;
use quipu_ledger::shard::{Bucket, BucketSet};

use crate::error::CliError;

pub(crate) const ADVICE: &str = "if a lost shard is back, run `quipu shard remove NAME --ledger FILE` with its genesis; if a \
    shard was restored, rebuild it from a newer copy, or make the source's pruned blocks readable from an archive and run \
    `quipu shard repair`; otherwise `quipu shard add FILE --adopt-lost-buckets` makes the buckets usable again, but only \
    with the keys that the remaining shards still have";

/// The buckets that no shard has, or that are frozen for one that is gone. Fails unless every shard that could have one responds.
pub(crate) async fn read(shards: &Shards) -> Result<BucketSet, CliError> {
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
    let is_gone = |network: NetworkId| !ring.ledgers.contains(&network) && linked.iter().all(|(it, _)| *it != network);
    let mut unheld = BucketSet::from_iter(Bucket::all());
    for (network, state) in surveyed {
        if state.is_err() && is_gone(network) {
            continue;
        }
        let state = state?;
        let Some((_, record)) = state.part else {
            if ring.ledgers.contains(&network) {
                return Err(LinkedError::NotJoined(state.ledger.name).into());
            }
            continue;
        };
        let frozen = record.outgoing.iter().filter(|it| !is_gone(it.target)).flat_map(|it| it.buckets.iter().copied());
        record.serving.iter().chain(frozen).for_each(|bucket| unheld.set(bucket, false));
    }
    Ok(unheld)
}

/// The error for a namespace that is known to have such buckets.
pub(crate) async fn find(shards: &Shards) -> Option<CliError> {
    let count = read(shards).await.ok().filter(|lost| !lost.is_empty())?.len();
    Some(CliError::general("lost_buckets", format!("{count} buckets are on no shard")).hint(ADVICE))
}
