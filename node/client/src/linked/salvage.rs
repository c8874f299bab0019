//! Copies what the remaining shards still have of a lost shard's keys to the *heir*, a new ledger that starts with its buckets.
//!
//! A move needs proofs from both its ledgers, so these are ordinary puts. No client may know the heir yet: it would find
//! keys missing, and a repeated copy would bring back those that it has deleted.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use quipu_crypto::id::NetworkId;
use quipu_ledger::operation::Operation;
use quipu_ledger::shard::{Batch, Bucket, BucketSet};

use super::forgotten::Message;
use super::mover::{BATCH_BYTES, BATCH_KEYS, READ_AT_ONCE};
use super::{Ledger, LinkedError, ShardState, Shards};
use crate::ReadOptions;

impl Shards {
    /// Gives the buckets of `heir` the keys that an unfinished move has left on another shard, and then those with which
    /// they were last handed to a former shard. Returns the number of keys that this call has written.
    ///
    /// # Errors
    /// If a linked shard does not respond, or the heir refuses a put. Another call resumes.
    #[doc(hidden)] // For the command line.
    pub async fn salvage(&self, heir: &Ledger) -> Result<usize, LinkedError> {
        let adopted = heir.shard_record(&self.namespace).await?.map(|record| record.serving).unwrap_or_default();
        let states = self.survey().await;
        let ring = self.ring();
        let mut written = 0_usize;
        let mut messages = Vec::new();
        let mut frozen_on = BTreeMap::new();
        for (network, state) in states.into_iter().filter(|(network, _)| *network != heir.network()) {
            if state.is_err() && ring.former.contains(&network) && self.ledgers.first().link(network).await?.is_none() {
                continue;
            }
            let ShardState { ledger: source, part } = state?;
            for target in &ring.former {
                messages.extend(source.messages_to(&self.namespace, *target).await?);
            }
            if let Some(outgoing) = part.and_then(|(_, record)| record.outgoing) {
                let frozen = Vec::from_iter(outgoing.buckets.into_iter().filter(|bucket| adopted.contains(*bucket)));
                self.release_locks(&source, &frozen).await?;
                frozen_on.extend(frozen.into_iter().map(|bucket| (bucket, network)));
            }
            written = written.saturating_add(self.copy_present(&source, &adopted, heir).await?);
        }
        let last_moves = last_moves(&messages, &frozen_on);
        for message in &messages {
            let is_last = |bucket: &Bucket| last_moves.get(bucket) == Some(&(message.epoch, message.source.network()));
            let buckets = BucketSet::from_iter(message.buckets().filter(|it| adopted.contains(*it) && is_last(it)));
            if !buckets.is_empty() {
                let batch = message.batch(&self.namespace).await?;
                written = written.saturating_add(self.put_missing(heir, entries_in(batch, &buckets)).await?);
            }
        }
        Ok(written)
    }

    /// Copies the keys of the `adopted` buckets that `source` has frozen, is shipping, or has received from a lost shard.
    async fn copy_present(&self, source: &Ledger, adopted: &BucketSet, heir: &Ledger) -> Result<usize, LinkedError> {
        let in_transit = source.value(&Batch::key(&self.namespace), Batch::decode).await?.unwrap_or_default();
        let mut written = self.put_missing(heir, entries_in(in_transit, adopted)).await?;
        let stale = source.buckets_to_discard(&self.namespace).await?;
        let buckets = Vec::from_iter(adopted.iter().filter(|bucket| !stale.contains(*bucket)));
        let options = ReadOptions::default();
        let scan = async |bucket: &Bucket| {
            source.client.scan(&self.namespace, &bucket.prefix(), &options, source.timeout).await
        };
        for chunk in buckets.chunks(READ_AT_ONCE.0) {
            let listings = try_join_all(chunk.iter().map(scan)).await.map_err(|error| source.error(error))?;
            let entries = listings.into_iter().flat_map(|listing| listing.items).map(|it| (it.key, it.value));
            written = written.saturating_add(self.put_missing(heir, entries.collect()).await?);
        }
        Ok(written)
    }

    /// Puts the stored keys that `heir` does not have yet.
    async fn put_missing(&self, heir: &Ledger, entries: Vec<(Vec<u8>, Vec<u8>)>) -> Result<usize, LinkedError> {
        let reader = heir.reader();
        let mut written = 0_usize;
        let mut entries = entries.into_iter().peekable();
        while entries.peek().is_some() {
            let mut puts = Vec::new();
            let mut bytes = 0_usize;
            while puts.len() < BATCH_KEYS
                && let Some((key, value)) = entries.next_if(|(key, value)| {
                    let sizes = [key.len(), value.len(), self.namespace.as_str().len(), 16];
                    bytes = sizes.into_iter().fold(bytes, usize::saturating_add);
                    puts.is_empty() || bytes <= BATCH_BYTES
                })
            {
                puts.push(Operation::Put { namespace: self.namespace.clone(), key, value });
            }
            let found = try_join_all(puts.iter().map(|put| reader.get(&self.namespace, put.key()))).await;
            let found = found.map_err(|error| heir.error(error))?;
            let missing =
                Vec::from_iter(puts.into_iter().zip(found).filter(|(_, it)| it.is_none()).map(|(put, _)| put));
            if !missing.is_empty() {
                heir.submit(&missing).await?;
                written = written.saturating_add(missing.len());
            }
        }
        Ok(written)
    }
}

/// The epoch and the source of each bucket's last move among `messages`. That of a frozen bucket is from the shard that
/// has frozen it, even if the blocks of that move are pruned.
fn last_moves(messages: &[Message], frozen_on: &BTreeMap<Bucket, NetworkId>) -> BTreeMap<Bucket, (u64, NetworkId)> {
    let mut last = BTreeMap::new();
    for message in messages {
        let source = message.source.network();
        for bucket in message.buckets().filter(|bucket| frozen_on.get(bucket).is_none_or(|holder| *holder == source)) {
            let known = last.entry(bucket).or_insert((message.epoch, source));
            *known = (message.epoch, source).max(*known);
        }
    }
    last
}

fn entries_in(batch: Batch, buckets: &BucketSet) -> Vec<(Vec<u8>, Vec<u8>)> {
    let entries = batch.0.into_iter().map(|(key, value)| (key.into_vec(), value.into_vec()));
    entries.filter(|(key, _)| Bucket::of_stored(key).is_some_and(|bucket| buckets.contains(bucket))).collect()
}
