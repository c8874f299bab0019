//! Repairs a restored shard: it receives the moves that it has forgotten once more, and gives up the buckets that have left.
//!
//! The ledger accepts a message with a proof of any past state of its source, so receiving needs no administrator. The
//! shard keeps all progress in its own record.

use quipu_crypto::id::NetworkId;
use quipu_ledger::shard::{BucketSet, GiveUp, MoveKind, ShardRecord, Stage};

use super::forgotten::Message;
use super::give_up::{Records, most_received, plan};
use super::routes::held_buckets;
use super::{Ledger, LinkedError, MoveProgress, Shards};
use crate::ReadError;

impl Shards {
    /// Has the shard `restored` receive the moves that it has forgotten, and adds them to `progress`. Their keys get the
    /// values with which they were handed over. Returns a request if the shard must give up buckets, before it can go on
    /// or to finish. Once its administrators have sent that, call [`Self::discard`], and then this method again.
    ///
    /// # Errors
    /// [`LinkedError::NotLinked`] if the shard's links or its ring lack the source of a move.
    /// [`LinkedError::CannotGiveUp`], or if a linked shard does not respond. A move whose blocks are pruned is left out.
    pub async fn repair(
        &self,
        restored: NetworkId,
        progress: &mut MoveProgress,
    ) -> Result<Option<GiveUp>, LinkedError> {
        let (ledgers, mut records) = self.proven_records(restored).await?;
        let shard = self.ledgers.get(restored).await?;
        let not_joined = || LinkedError::NotJoined(shard.name.clone());
        let mut own = records.get(&restored).ok_or_else(not_joined)?.clone();
        let messages = self.lacking_messages(&shard, ledgers.iter()).await?;
        let is_rolled_back = own.sent < most_received(&records, restored);
        // The last message of a move that is merely running is left to its mover.
        let is_restored = is_rolled_back || messages.iter().any(|message| message.is_confirmed);
        let mut rest = if is_restored { messages.as_slice() } else { &[] };
        // A refusal must come before anything has changed.
        if let Some(after) = after_messages(&own, rest).filter(|_| is_rolled_back) {
            let mut expected = records.clone();
            expected.insert(restored, after);
            plan(&self.namespace, restored, &expected, |it| self.ledgers.name(it))?;
        }
        while let [message, later @ ..] = rest {
            if is_returning(&own, message) {
                return self.plan_return(&shard, &own, &records, rest).map(Some);
            }
            own = self.receive_again(&shard, &own, message, progress).await?;
            rest = later;
        }
        records.insert(restored, own);
        is_rolled_back.then(|| plan(&self.namespace, restored, &records, |it| self.ledgers.name(it))).transpose()
    }

    /// Sends the step with which `shard`, whose record is `own`, receives `message`. Returns its new record.
    async fn receive_again(
        &self,
        shard: &Ledger,
        own: &ShardRecord,
        message: &Message,
        progress: &mut MoveProgress,
    ) -> Result<ShardRecord, LinkedError> {
        let Message { source, record, height, .. } = message;
        let mismatch = || source.error(ReadError::Mismatch);
        let stage = record.outgoing.as_ref().map(|outgoing| &outgoing.stage);
        let batch = message.batch(&self.namespace).await?;
        let link = shard.require_link(source).await?;
        if shard.ring(&self.namespace).await?.is_none_or(|ring| ring.all_ledgers().all(|it| it != source.network())) {
            return Err(LinkedError::NotLinked(shard.name.clone(), source.name.clone()));
        }
        let proof = shard.proof_from(source, link, &ShardRecord::key(&self.namespace), *height).await?;
        let next = own.after_receive(shard.network(), source.network(), record, &batch).ok_or_else(mismatch)?;
        self.send_step(shard, MoveKind::Receive, source.network(), proof, Some(next.clone()), &batch).await?;
        progress.keys = progress.keys.saturating_add(batch.0.len());
        if stage == Some(&Stage::Emptied) {
            progress.buckets = progress.buckets.saturating_add(message.buckets().count());
        }
        Ok(next)
    }

    /// The request for buckets that have left the shard and come back: it must drop their old keys before it receives the
    /// `lacking` messages.
    fn plan_return(
        &self,
        shard: &Ledger,
        own: &ShardRecord,
        records: &Records,
        lacking: &[Message],
    ) -> Result<GiveUp, LinkedError> {
        let others = records.iter().filter(|(network, _)| **network != shard.network());
        let elsewhere = BucketSet::from_iter(others.flat_map(|(_, record)| held_buckets(record)));
        let returning = BucketSet::from_iter(lacking.iter().flat_map(Message::buckets));
        // Only the last request of a repair decides about the buckets that are elsewhere, unless they are frozen here.
        let frozen = own.outgoing.iter().flat_map(|outgoing| outgoing.buckets.iter().copied());
        let buckets =
            BucketSet::from_iter(own.serving.iter().filter(|bucket| returning.contains(*bucket)).chain(frozen));
        if buckets.iter().any(|bucket| !returning.contains(bucket) && !elsewhere.contains(bucket)) {
            let cause = "it has frozen buckets that no other shard has taken over, and their keys would be lost";
            return Err(LinkedError::CannotGiveUp(shard.name.clone(), cause.to_owned()));
        }
        let is_last =
            |message: &&Message| message.record.outgoing.as_ref().is_some_and(|it| it.stage == Stage::Emptied);
        let arriving = Vec::from_iter(lacking.iter().filter(is_last).flat_map(Message::buckets));
        let mut finally_held =
            own.serving.iter().filter(|bucket| !buckets.contains(*bucket)).chain(arriving.iter().copied());
        let is_frozen_for_shard = |bucket| {
            let mut moves = records.values().flat_map(|record| &record.outgoing);
            moves.any(|it| it.target == shard.network() && it.buckets.contains(&bucket))
        };
        let needs_another = finally_held.any(|bucket| elsewhere.contains(bucket) && !is_frozen_for_shard(bucket))
            || BucketSet::from_iter(arriving.iter().copied()).len() < arriving.len();
        // While the counter is behind, clients know that the shard's claims may be stale.
        let sent = if needs_another {
            own.sent
        } else {
            own.sent.max(most_received(records, shard.network()).saturating_add(1))
        };
        Ok(GiveUp {
            namespace: self.namespace.clone(),
            before: own.clone(),
            buckets,
            sent,
            received: own.received.clone(),
        })
    }
}

/// Whether `message` brings a bucket that the shard with the record `own` still has.
fn is_returning(own: &ShardRecord, message: &Message) -> bool {
    held_buckets(own).any(|held| message.buckets().any(|bucket| bucket == held))
}

/// The record `own` once its shard has received `messages`. `None` if it must give up buckets on the way.
fn after_messages(own: &ShardRecord, messages: &[Message]) -> Option<ShardRecord> {
    let mut own = own.clone();
    for message in messages {
        if is_returning(&own, message) {
            return None;
        }
        own.received.retain(|(source, _)| *source != message.source.network());
        own.received.push((message.source.network(), message.record.sent));
        own.received.sort_unstable();
        if message.record.outgoing.as_ref().is_some_and(|it| it.stage == Stage::Emptied) {
            message.buckets().for_each(|bucket| own.serving.set(bucket, true));
        }
    }
    Some(own)
}
