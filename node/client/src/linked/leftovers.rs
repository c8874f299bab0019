//! Deletes *leftovers*: keys that a target has received in a move that never ended, because its source was lost or restored.
//!
//! The target does not serve their buckets, so no transaction can delete them until a later move brings those. That move
//! overwrites the keys that still exist. The others would come back, so the mover deletes them before it closes the move.

use futures_util::future::try_join_all;
use quipu_crypto::id::Height;
use quipu_ledger::display::escape_inline;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::shard::{Bucket, ShardRecord, Stage, plain_key};

use super::mover::READ_AT_ONCE;
use super::{Ledger, LinkedError, Shards};
use crate::protocol::{Entry, Unavailable};
use crate::{ReadError, ReadOptions};

impl Shards {
    /// The keys that `target` had in the buckets of the move in `record` before that move, and that were deleted on `source`.
    /// `began` is the height at which the target confirmed the freeze, if the caller has seen that.
    ///
    /// The source must have emptied the buckets. The list is empty if the beginning of the move is pruned.
    pub(super) async fn find_leftovers(
        &self,
        source: &Ledger,
        target: &Ledger,
        record: &ShardRecord,
        began: Option<Height>,
    ) -> Result<Vec<Entry>, LinkedError> {
        let began = match began {
            Some(height) => Some(height),
            None => self.beginning(source, target, record).await?,
        };
        let Some((began, outgoing)) = began.zip(record.outgoing.as_ref()) else { return Ok(Vec::new()) };
        let scan = async |bucket: &Bucket, limit| {
            let options = ReadOptions { at: Some(began), limit, ..ReadOptions::default() };
            match target.client.scan(&self.namespace, &bucket.prefix(), &options, target.timeout).await {
                Ok(listing) => Ok(listing.items),
                Err(ReadError::Unavailable(Unavailable::NotKnownHere { .. })) => Ok(Vec::new()),
                Err(error) => Err(target.error(error)),
            }
        };
        // Nearly every move has none, and should pay only one round trip to learn that.
        let firsts = try_join_all(outgoing.buckets.iter().map(|bucket| scan(bucket, 1))).await?;
        let mut leftovers = Vec::new();
        let mut doubtful = Vec::new();
        for (bucket, _) in outgoing.buckets.iter().zip(firsts).filter(|(_, first)| !first.is_empty()) {
            for entry in scan(bucket, usize::MAX).await? {
                if !self.is_unchanged(target, &entry).await? {
                    continue;
                }
                // A restored source has never had a key that was created after its backup. That key is kept.
                let history = source.client.kept_history(&self.namespace, &entry.key, source.timeout).await;
                let history = history.map_err(|error| source.error(error))?;
                if !history.versions.is_empty() {
                    leftovers.push(entry);
                } else if history.is_pruned {
                    doubtful.push(entry);
                }
            }
        }
        if !doubtful.is_empty() {
            tracing::warn!(
                "an unfinished move had left keys on '{}', and '{}' has pruned the blocks that would show whether they were \
                 deleted since; they are kept, so delete those that should be gone: {}",
                target.name,
                source.name,
                key_list(&doubtful)
            );
        }
        Ok(leftovers)
    }

    /// Deletes the `leftovers` from `target`, which serves their buckets by now, unless a client has written them again.
    pub(super) async fn delete_leftovers(&self, target: &Ledger, leftovers: &[Entry]) -> Result<(), LinkedError> {
        let writer = target.writer();
        let delete = async |entry: &Entry| {
            let namespace = &self.namespace;
            let key = &entry.key;
            let condition = Condition::Version(entry.version);
            let operations = [
                Operation::Require { namespace: namespace.clone(), key: key.clone(), condition },
                Operation::Delete { namespace: namespace.clone(), key: key.clone() },
            ];
            match writer.apply(&operations).await {
                Err(error) if self.is_unchanged(target, entry).await? => {
                    let key = escape_inline(plain_key(key));
                    Err(LinkedError::KeyCameBack(key, Box::new(LinkedError::Write(target.name.clone(), error))))
                }
                _ => Ok(()),
            }
        };
        for chunk in leftovers.chunks(READ_AT_ONCE.0) {
            try_join_all(chunk.iter().map(delete)).await?;
        }
        if !leftovers.is_empty() {
            tracing::warn!(
                "an unfinished move had left deleted keys on '{}', and clients could read them until now: {}",
                target.name,
                key_list(leftovers)
            );
        }
        Ok(())
    }

    /// This scans, because a shard refuses a get in a bucket that it does not serve yet.
    async fn is_unchanged(&self, target: &Ledger, entry: &Entry) -> Result<bool, LinkedError> {
        let first = ReadOptions { limit: 1, ..ReadOptions::default() };
        let listing = target.client.scan(&self.namespace, &entry.key, &first, target.timeout).await;
        Ok(listing.map_err(|error| target.error(error))?.items.first() == Some(entry))
    }

    /// The height at which `target` confirmed the freeze of the move in `record`.
    async fn beginning(
        &self,
        source: &Ledger,
        target: &Ledger,
        record: &ShardRecord,
    ) -> Result<Option<Height>, LinkedError> {
        let key = ShardRecord::key(&self.namespace);
        let (sent, received) =
            tokio::try_join!(source.versions(&key, ShardRecord::decode), target.versions(&key, ShardRecord::decode))?;
        let is_freeze = |earlier: &ShardRecord| {
            earlier.sent <= record.sent && earlier.outgoing.as_ref().is_some_and(|it| it.stage == Stage::Frozen)
        };
        let Some((freeze, _)) = sent.iter().rfind(|(earlier, _)| is_freeze(earlier)) else { return Ok(None) };
        let confirmed = received.iter().find(|(theirs, _)| theirs.received_from(source.network()) == freeze.sent);
        Ok(confirmed.map(|(_, height)| *height))
    }
}

/// Names every key, because no command can find them later.
fn key_list(entries: &[Entry]) -> String {
    Vec::from_iter(entries.iter().map(|entry| format!("'{}'", escape_inline(plain_key(&entry.key))))).join(", ")
}
