//! Finds the moves that a restored shard has forgotten, in the history of their sources.
//!
//! Each version of a source's shard record with an outgoing move is a *message* to the move's target, numbered by the
//! record's `sent`. The source sends the next one only with a proof that the target has received the last.

use quipu_crypto::id::{Height, NetworkId};
use quipu_ledger::operation::Namespace;
use quipu_ledger::shard::{Batch, Bucket, BucketSet, Ring, ShardRecord, Stage};
use quipu_ledger::system::system_namespace;

use super::routes::held_buckets;
use super::{Ledger, LinkedError, ShardState, Shards};
use crate::ReadError;
use crate::protocol::Consistency;

/// A message that its target lacks.
pub(super) struct Message {
    pub(super) source: Ledger,
    /// The source's record, and the height of the block that wrote it.
    pub(super) record: ShardRecord,
    pub(super) height: Height,
    /// Whether the source has had a proof that the target received it.
    pub(super) is_confirmed: bool,
    /// The epoch of the source's ring when the move began. A bucket comes to a shard at most once in an epoch.
    pub(super) epoch: u64,
}

impl Message {
    pub(super) fn buckets(&self) -> impl Iterator<Item = Bucket> {
        self.record.outgoing.iter().flat_map(|outgoing| outgoing.buckets.iter().copied())
    }

    /// The keys that the message carries.
    pub(super) async fn batch(&self, namespace: &Namespace) -> Result<Batch, LinkedError> {
        let Self { source, record, height, .. } = self;
        if !record.outgoing.as_ref().is_some_and(|outgoing| matches!(outgoing.stage, Stage::Shipped(_))) {
            return Ok(Batch::default());
        }
        let key = Batch::key(namespace);
        let read = source.reader().get_at(&system_namespace(), &key, Some(*height), Consistency::Linearizable).await;
        let (entry, _) = read.map_err(|error| source.error(error))?;
        entry.and_then(|entry| Batch::decode(&entry.value).ok()).ok_or_else(|| source.error(ReadError::Mismatch))
    }
}

/// Whether the target of the move in `source`, which has received up to the number `received`, lacks a message before the
/// last one. Only the first message of a move may follow those to other targets.
pub(super) fn has_gap(source: &ShardRecord, received: u64) -> bool {
    let has_earlier_message = source.outgoing.as_ref().is_some_and(|outgoing| outgoing.stage != Stage::Frozen);
    has_earlier_message && received.saturating_add(1) < source.sent
}

impl Shards {
    /// Fails if one of the shards has forgotten a message. It reads histories only if their present records suggest that.
    pub(super) async fn refuse_lost_buckets(&self, states: &[&ShardState]) -> Result<(), LinkedError> {
        let records = Vec::from_iter(states.iter().filter_map(|it| Some((&it.ledger, &it.part.as_ref()?.1))));
        let held = BucketSet::from_iter(records.iter().flat_map(|(_, record)| held_buckets(record)));
        let ring = self.ring();
        for ShardState { ledger: target, part } in states.iter().copied() {
            let network = target.network();
            let is_behind = |(source, record): &(&Ledger, &ShardRecord)| {
                let received = part.as_ref().map_or(0, |(_, own)| own.received_from(source.network()));
                record.outgoing.as_ref().is_some_and(|it| it.target == network) && has_gap(record, received)
            };
            // A shard that is being removed may have had any of the buckets that the ring now gives to the others.
            let planned =
                if ring.ledgers.contains(&network) { ring.buckets_of(network) } else { Bucket::all().collect() };
            if planned.iter().all(|bucket| held.contains(bucket)) && !records.iter().any(is_behind) {
                continue;
            }
            let messages = self.lacking_messages(target, records.iter().map(|(source, _)| *source)).await?;
            let lost = BucketSet::from_iter(messages.iter().filter(|it| it.is_confirmed).flat_map(Message::buckets));
            if !lost.is_empty() {
                return Err(LinkedError::LostBuckets(target.name.clone(), lost.len()));
            }
        }
        Ok(())
    }

    /// The messages of `sources` that `target` lacks, in the order in which it must receive them.
    pub(super) async fn lacking_messages(
        &self,
        target: &Ledger,
        sources: impl Iterator<Item = &Ledger>,
    ) -> Result<Vec<Message>, LinkedError> {
        let mut sent = Vec::new();
        for source in sources.filter(|source| source.network() != target.network()) {
            sent.push((source.network(), source.messages_to(&self.namespace, target.network()).await?));
        }
        // This read comes last, so a running move cannot make a confirmed message look forgotten.
        let own = target.shard_record(&self.namespace).await?;
        let mut messages = Vec::new();
        for (source, all) in sent {
            let received = own.as_ref().map_or(0, |own| own.received_from(source));
            // The rest of a move whose beginning is pruned would bring buckets with only some of their keys.
            messages
                .extend(all.into_iter().skip_while(|it| it.record.sent <= received || has_gap(&it.record, received)));
        }
        messages.sort_by_key(|it| (it.epoch, it.source.network(), it.record.sent));
        Ok(messages)
    }
}

impl Ledger {
    /// The messages that this shard has sent to `target`, oldest first, unless their blocks are pruned.
    pub(super) async fn messages_to(
        &self,
        namespace: &Namespace,
        target: NetworkId,
    ) -> Result<Vec<Message>, LinkedError> {
        let records = self.versions(&ShardRecord::key(namespace), ShardRecord::decode).await?;
        let rings = self.versions(&Ring::key(namespace), Ring::decode).await?;
        let first_epoch = match rings.first() {
            Some((ring, _)) => ring.epoch.saturating_sub(1),
            None => self.ring(namespace).await?.map_or(0, |ring| ring.epoch),
        };
        let mut messages: Vec<Message> = Vec::new();
        for (record, height) in records {
            // The record also changes when this shard receives.
            if let Some(last) = messages.last_mut() {
                last.is_confirmed |= record.outgoing.is_none() || record.sent > last.record.sent;
            }
            let is_new = messages.last().is_none_or(|last| last.record.sent < record.sent);
            let Some(outgoing) = record.outgoing.as_ref().filter(|it| is_new && it.target == target) else { continue };
            let epoch = match messages.last().filter(|_| outgoing.stage != Stage::Frozen) {
                Some(earlier) => earlier.epoch,
                None => rings.iter().rfind(|(_, set_at)| *set_at <= height).map_or(first_epoch, |(ring, _)| ring.epoch),
            };
            messages.push(Message { source: self.clone(), record, height, is_confirmed: false, epoch });
        }
        Ok(messages)
    }

    /// Each value that a record of the system namespace has had in the blocks that are not pruned, with its block's height.
    pub(super) async fn versions<T, E>(
        &self,
        key: &[u8],
        decode: fn(&[u8]) -> Result<T, E>,
    ) -> Result<Vec<(T, Height)>, LinkedError> {
        let versions = self.client.kept_history(&system_namespace(), key, self.timeout).await;
        let versions = versions.map_err(|error| self.error(error))?.versions;
        let decoded =
            versions.iter().filter_map(|it| Some(decode(it.value.as_ref()?).map(|value| (value, it.version.height))));
        decoded.collect::<Result<_, _>>().map_err(|_| self.error(ReadError::Mismatch))
    }
}
