//! Copies what the remaining shards still have of a lost shard's keys to the *heir*, a new ledger that starts with its buckets.
//!
//! A move needs proofs from both its ledgers, so these are ordinary puts. No client may know the heir yet: it would find
//! keys missing, and a repeated copy would bring back those that it has deleted.

use std::collections::BTreeMap;

use quipu_crypto::id::NetworkId;
use quipu_ledger::operation::Operation;
use quipu_ledger::shard::{Batch, Bucket, BucketSet};

use super::forgotten::Message;
use super::mover::{BATCH_BYTES, BATCH_KEYS};
use super::{Ledger, LinkedError, Shards};
use crate::ReadOptions;

impl Shards {
    /// Gives the buckets of `heir` the keys with which they were last handed to a former shard, and those that are still
    /// frozen for one. Returns the number of keys that this call has written.
    ///
    /// # Errors
    /// If a linked shard does not respond, or the heir refuses a put. Another call resumes.
    #[doc(hidden)] // For the command line.
    pub async fn salvage(&self, heir: &Ledger) -> Result<usize, LinkedError> {
        let adopted = heir.shard_record(&self.namespace).await?.map(|record| record.serving).unwrap_or_default();
        if adopted.is_empty() {
            return Ok(0);
        }
        let mut written = 0_usize;
        let mut messages = Vec::new();
        let mut frozen_on = BTreeMap::new();
        for state in self.read_linked_shards(self.ledgers.first().network()).await? {
            let source = &state.ledger;
            for target in self.ring().former {
                messages.extend(source.messages_to(&self.namespace, target).await?);
            }
            if let Some(outgoing) = state.part.and_then(|(_, record)| record.outgoing) {
                let frozen = BucketSet::from_iter(outgoing.buckets.into_iter().filter(|it| adopted.contains(*it)));
                frozen_on.extend(frozen.iter().map(|bucket| (bucket, source.network())));
                written = written.saturating_add(self.copy_frozen(source, &frozen, heir).await?);
            }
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

    /// Copies the keys that `source` has in its `frozen` buckets, and in the batch that it is shipping.
    async fn copy_frozen(&self, source: &Ledger, frozen: &BucketSet, heir: &Ledger) -> Result<usize, LinkedError> {
        self.release_locks(source, &Vec::from_iter(frozen.iter())).await?;
        let in_transit = source.value(&Batch::key(&self.namespace), Batch::decode).await?.unwrap_or_default();
        let mut written = self.put_missing(heir, entries_in(in_transit, frozen)).await?;
        let options = ReadOptions::default();
        for bucket in frozen.iter() {
            let listing = source.client.scan(&self.namespace, &bucket.prefix(), &options, source.timeout).await;
            let entries = listing.map_err(|error| source.error(error))?.items.into_iter().map(|it| (it.key, it.value));
            written = written.saturating_add(self.put_missing(heir, entries.collect()).await?);
        }
        Ok(written)
    }

    /// Puts the stored keys, except those that an earlier call with the same `entries` has written.
    async fn put_missing(&self, heir: &Ledger, entries: Vec<(Vec<u8>, Vec<u8>)>) -> Result<usize, LinkedError> {
        let mut written = 0_usize;
        let mut entries = entries.into_iter().peekable();
        while let Some((first, _)) = entries.peek() {
            // A transaction is atomic, so its first key stands for all.
            let is_done = heir.reader().get(&self.namespace, first).await.map_err(|error| heir.error(error))?.is_some();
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
            if !is_done {
                heir.submit(&puts).await?;
                written = written.saturating_add(puts.len());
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
