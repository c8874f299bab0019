//! Moves buckets until every shard has those that the ring gives it.
//!
//! Each step is derived from the two shards' records, so the mover keeps no state and anyone can take over from it.

use std::time::Duration;

use futures_util::future::try_join_all;
use quipu_crypto::id::NetworkId;
use quipu_ledger::intent::lock_prefix;
use quipu_ledger::rule_list::RuleList;
use quipu_ledger::shard::{Batch, Bucket, MoveKind, MoveStep, Outgoing, Ring, ShardRecord, Stage};
use quipu_ledger::step::Step;

use super::forgotten::has_gap;
use super::{Backoff, Ledger, LinkedError, Phase, ShardState, Shards};
use crate::ReadError;
use crate::protocol::{Consistency, Entry, RequestBody, ResponseBody};

/// The number of buckets that are frozen at a time: 1/64 of the namespace.
const BUCKETS_PER_MOVE: usize = 64;
/// A batch leaves room in its transaction for a proof and two shard records.
pub(super) const BATCH_BYTES: usize = 180 * 1024;
pub(super) const BATCH_KEYS: usize = 1000;
/// The number of buckets that are read at once, and the most keys that are read from each.
pub(super) const READ_AT_ONCE: (usize, u32) = (8, 128);

/// How far a rebalancing has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MoveProgress {
    /// The buckets that this call has moved.
    pub buckets: usize,
    /// The buckets that still have to move.
    pub remaining: usize,
    /// The keys that this call has moved.
    pub keys: usize,
}

/// A move to begin or to continue.
struct PlannedMove {
    source: Ledger,
    target: NetworkId,
    buckets: Vec<Bucket>,
}

impl Shards {
    /// Moves buckets, a few at a time, until the shards match the newest ring. Writes to the other buckets go on.
    /// `report` is called after each move.
    ///
    /// # Errors
    /// If no step succeeds for `patience`, or the cause is permanent. Another call resumes.
    pub async fn rebalance(
        &self,
        patience: Duration,
        mut report: impl FnMut(MoveProgress),
    ) -> Result<MoveProgress, LinkedError> {
        let mut progress = MoveProgress::default();
        let mut backoff = Backoff::new(patience);
        let mut gone = None;
        loop {
            let before = (progress.buckets, progress.keys);
            let result = match self.plan_move(&mut progress, &mut gone).await {
                Ok(None) => return Ok(progress),
                Ok(Some(planned)) => {
                    report(progress);
                    self.carry_out(&planned, &mut progress).await
                }
                Err(error) => Err(error),
            };
            if (progress.buckets, progress.keys) != before {
                backoff = Backoff::new(patience);
            }
            match result {
                Err(error) if error.is_permanent() || !backoff.wait().await => return Err(error),
                _ => {}
            }
        }
    }

    /// The move that is under way, or else the next one. Updates the number of remaining buckets. `gone` keeps a former
    /// shard that is unlinked and silent, so that not every move waits for it.
    async fn plan_move(
        &self,
        progress: &mut MoveProgress,
        gone: &mut Option<NetworkId>,
    ) -> Result<Option<PlannedMove>, LinkedError> {
        let mut states = self.survey_briefly().await;
        let ring = self.ring();
        // A former shard may have handed over its last buckets, and not yet closed that move.
        let is_due = |last: &NetworkId| *gone != Some(*last) && states.iter().all(|(read, _)| read != last);
        if let Some(last) = ring.former.last().copied().filter(is_due) {
            let state = self.read_state_briefly(last).await;
            if state.is_err() && self.ledgers.first().link(last).await?.is_none() {
                *gone = Some(last);
            }
            states.push((last, state));
        }
        self.refuse_rolled_back(&states).await?;
        let responding = Vec::from_iter(states.iter().filter(|(_, state)| state.is_ok()).map(|(network, _)| *network));
        let owners = ring.owners();
        let mut moves = Vec::new();
        let mut failure = None;
        let mut settled = 0_usize;
        for (network, state) in states {
            let (source, record) = match state {
                Ok(ShardState { ledger, part: Some((_, record)) }) => (ledger, record),
                Ok(_) => continue,
                Err(error) => {
                    failure = Some(error);
                    continue;
                }
            };
            let served = Bucket::all().zip(&owners).filter(|(bucket, _)| record.serving.contains(*bucket));
            let (staying, leaving): (Vec<_>, Vec<_>) = served.partition(|(_, owner)| **owner == network);
            settled = settled.saturating_add(staying.len());
            let planned = |target, buckets| PlannedMove { source, target, buckets };
            if let Some(Outgoing { target, buckets, .. }) = record.outgoing {
                moves.insert(0, planned(target, buckets));
            } else if let Some((_, target)) = leaving.iter().copied().find(|(_, owner)| responding.contains(owner)) {
                let to_target = leaving.iter().filter(|(_, owner)| *owner == target);
                let buckets = to_target.map(|(bucket, _)| *bucket).take(BUCKETS_PER_MOVE);
                moves.push(planned(*target, buckets.collect()));
            }
        }
        progress.remaining = owners.len().saturating_sub(settled);
        let is_unfinished = progress.remaining > 0 || !moves.is_empty();
        match moves.into_iter().find(|next| responding.contains(&next.target)) {
            None if is_unfinished => Err(failure.unwrap_or(LinkedError::NotServed)),
            next => Ok(next),
        }
    }

    /// Fails if a shard has received more messages from another than that one has sent. A move from the latter would
    /// freeze buckets for ever, or hand over outdated keys. Also fails if a shard has forgotten messages that it had
    /// received, because a further move to it would keep it from receiving them again. `states` are those of [`Self::survey`].
    ///
    /// # Errors
    /// [`LinkedError::LostBuckets`] or [`LinkedError::RolledBack`].
    pub async fn refuse_rolled_back(
        &self,
        states: &[(NetworkId, Result<ShardState, LinkedError>)],
    ) -> Result<(), LinkedError> {
        let states = Vec::from_iter(states.iter().filter_map(|(_, state)| state.as_ref().ok()));
        self.refuse_lost_buckets(&states).await?;
        let states = states.into_iter();
        let records = Vec::from_iter(states.filter_map(|state| Some((&state.ledger, &state.part.as_ref()?.1))));
        for (source, ours) in &records {
            for (target, theirs) in &records {
                let is_behind = |ours: &ShardRecord| ours.sent < theirs.received_from(source.network());
                // Read again, because another mover may have taken steps between the two reads.
                if is_behind(ours) && source.shard_record(&self.namespace).await?.as_ref().is_some_and(is_behind) {
                    return Err(LinkedError::RolledBack(source.name.clone(), target.name.clone()));
                }
            }
        }
        Ok(())
    }

    /// Like [`Self::read_state`], for a ledger that may have been shut down.
    async fn read_state_briefly(&self, network: NetworkId) -> Result<ShardState, LinkedError> {
        let read =
            tokio::time::timeout(Duration::from_secs(2), self.read_state(network, Consistency::Linearizable)).await;
        read.unwrap_or(Err(LinkedError::NotServed))
    }

    /// Sends the steps of one move until its source has closed it.
    async fn carry_out(&self, planned: &PlannedMove, progress: &mut MoveProgress) -> Result<(), LinkedError> {
        let source = &planned.source;
        let target = &self.ledgers.get(planned.target).await?;
        let from = source.network();
        let to = planned.target;
        let key = ShardRecord::key(&self.namespace);
        // A shard with stale keys refuses every step, so buckets that were frozen for it would stay frozen.
        tokio::try_join!(self.discard(source, drop), self.discard(target, drop))?;
        // The frozen buckets, and the height at which the target confirmed them.
        let mut freeze = None;
        let mut leftovers: Option<(u64, Vec<Entry>)> = None;
        loop {
            let (ours, theirs, forward, backward) = tokio::try_join!(
                source.record(&key, ShardRecord::decode),
                target.record(&key, ShardRecord::decode),
                source.require_link(target),
                target.require_link(source),
            )?;
            let rings_differ = || LinkedError::RingsDiffer(source.name.clone(), target.name.clone());
            let ((ours, ours_at), (theirs, theirs_at)) = ours.zip(theirs).ok_or_else(rings_differ)?;
            let Some(outgoing) = &ours.outgoing else {
                let ring_key = Ring::key(&self.namespace);
                let (ring, theirs) =
                    tokio::try_join!(source.ring(&self.namespace), target.record(&ring_key, Ring::decode))?;
                let (_, height) =
                    theirs.filter(|(theirs, _)| Some(theirs) == ring.as_ref()).ok_or_else(rings_differ)?;
                // Only here: a move that has begun must end, or its buckets would stay frozen.
                self.require_same_rules(source, target).await?;
                let proof = source.proof_from(target, forward, &ring_key, height).await?;
                let record = ours.after_freeze(to, &planned.buckets);
                self.send_step(source, MoveKind::Freeze, to, proof, record, &Batch::default()).await?;
                continue;
            };
            if outgoing.target != to {
                // Another mover has begun the next move.
                return Ok(());
            }
            if has_gap(&ours, theirs.received_from(from)) {
                // Another mover is ahead, or the target has just been restored. The next plan tells which.
                return Err(LinkedError::NotServed);
            }
            let is_received = theirs.received_from(from) >= ours.sent;
            if outgoing.stage == Stage::Frozen && is_received {
                freeze = Some((outgoing.buckets.clone(), theirs_at));
            }
            // Another mover may have ended the move that this one began, and begun the next.
            leftovers = leftovers.filter(|(sent, _)| *sent == ours.sent);
            if outgoing.stage == Stage::Emptied && leftovers.is_none() {
                let began = freeze.as_ref().filter(|(buckets, _)| *buckets == outgoing.buckets).map(|(_, at)| *at);
                leftovers = Some((ours.sent, self.find_leftovers(source, target, &ours, began).await?));
            }
            if !is_received {
                let batch = source.value(&Batch::key(&self.namespace), Batch::decode).await?.unwrap_or_default();
                let proof = target.proof_from(source, backward, &key, ours_at).await?;
                let record = theirs.after_receive(to, from, &ours, &batch);
                self.send_step(target, MoveKind::Receive, from, proof, record, &batch).await?;
                progress.keys = progress.keys.saturating_add(batch.0.len());
                continue;
            }
            let proof = source.proof_from(target, forward, &key, theirs_at);
            if let Some((_, leftovers)) = &leftovers {
                // Before the close, so that a mover which takes over deletes the rest.
                self.delete_leftovers(target, leftovers).await?;
                let proof = proof.await?;
                self.send_step(source, MoveKind::Close, to, proof, ours.after_close(), &Batch::default()).await?;
                progress.buckets = progress.buckets.saturating_add(outgoing.buckets.len());
                return Ok(());
            }
            let (proof, batch) = tokio::try_join!(proof, self.next_batch(source, &outgoing.buckets))?;
            self.send_step(source, MoveKind::Ship, to, proof, ours.after_ship(&batch), &batch).await?;
        }
    }

    async fn require_same_rules(&self, source: &Ledger, target: &Ledger) -> Result<(), LinkedError> {
        let key = RuleList::key(&self.namespace);
        let (ours, theirs) =
            tokio::try_join!(source.value(&key, RuleList::decode), target.value(&key, RuleList::decode))?;
        if ours.unwrap_or_default() != theirs.unwrap_or_default() {
            return Err(LinkedError::RulesDiffer(source.name.clone(), target.name.clone()));
        }
        Ok(())
    }

    /// Sends a step. `record` is `None` if another mover has changed a record since it was read.
    pub(super) async fn send_step(
        &self,
        ledger: &Ledger,
        kind: MoveKind,
        peer: NetworkId,
        proof: serde_bytes::ByteBuf,
        record: Option<ShardRecord>,
        batch: &Batch,
    ) -> Result<(), LinkedError> {
        let step = MoveStep {
            namespace: self.namespace.clone(),
            kind,
            peer,
            proof,
            record: record.ok_or(LinkedError::NotServed)?,
        };
        let carried = step.batch_operations(batch);
        let operations = Step::Move(Box::new(step)).operations(ledger.network(), &|_| None);
        ledger.submit(&[operations, carried].concat()).await.map(drop)
    }

    /// Keys of frozen buckets that fit into one transaction. Empty once the buckets are.
    async fn next_batch(&self, source: &Ledger, buckets: &[Bucket]) -> Result<Batch, LinkedError> {
        self.release_locks(source, buckets).await?;
        let mut batch = Batch::default();
        let mut bytes = 0_usize;
        for chunk in buckets.chunks(READ_AT_ONCE.0) {
            let pages = try_join_all(chunk.iter().map(|bucket| self.read_bucket(source, *bucket))).await?;
            for Entry { key, value, .. } in pages.into_iter().flatten() {
                // The source's transaction has each key twice, once with its namespace.
                let sizes = [key.len(), key.len(), value.len(), self.namespace.as_str().len(), 16];
                bytes = sizes.into_iter().fold(bytes, usize::saturating_add);
                if bytes > BATCH_BYTES || batch.0.len() == BATCH_KEYS {
                    return Ok(batch);
                }
                batch.0.push((key.into(), value.into()));
            }
        }
        Ok(batch)
    }

    pub(super) async fn read_bucket(&self, source: &Ledger, bucket: Bucket) -> Result<Vec<Entry>, LinkedError> {
        let request = RequestBody::Scan {
            namespace: self.namespace.clone(),
            prefix: bucket.prefix().to_vec(),
            after: None,
            at: None,
            limit: READ_AT_ONCE.1,
            consistency: Consistency::Linearizable,
        };
        match source.call(request).await? {
            ResponseBody::Entries { entries, .. } => Ok(entries),
            _ => Err(source.error(ReadError::Mismatch)),
        }
    }

    /// Finishes the intents that have locks in frozen or given-up buckets. No new ones can arise there.
    pub(super) async fn release_locks(&self, source: &Ledger, buckets: &[Bucket]) -> Result<(), LinkedError> {
        let prefix = lock_prefix(&self.namespace);
        let is_inside = |lock: &&Entry| {
            let rest = lock.key.get(prefix.len()..).unwrap_or_default();
            buckets.iter().any(|bucket| rest.starts_with(hex::encode(bucket.prefix()).as_bytes()))
        };
        let locks = source.scan(&prefix).await?;
        let holders: Vec<&[u8]> = locks.iter().filter(is_inside).map(|lock| lock.value.as_slice()).collect();
        if holders.is_empty() {
            return Ok(());
        }
        for (signed, _) in source.open_intents().await? {
            if holders.contains(&signed.intent.id().0.as_bytes().as_slice()) {
                let finished = self.ledgers.relay(&signed).run(Phase::Finished, source.timeout).await;
                // Another of the intent's ledgers may be down. Only the locks on the source hold up the move.
                if finished.is_err()
                    && source.open_intents().await?.iter().any(|(open, _)| open.intent == signed.intent)
                {
                    return finished;
                }
            }
        }
        Ok(())
    }
}
