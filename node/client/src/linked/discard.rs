//! Deletes the stale keys of the buckets that a shard has given up. All progress is in that shard's state.

use futures_util::future::try_join_all;
use quipu_ledger::codec;
use quipu_ledger::limits::MAX_DISCARD_BUCKETS;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::shard::{BucketSet, DiscardStep};
use quipu_ledger::step::Step;

use super::mover::{BATCH_BYTES, BATCH_KEYS, READ_AT_ONCE};
use super::{Backoff, Ledger, LinkedError, MoveProgress, Shards};
use crate::protocol::Entry;

impl Ledger {
    /// The buckets that this shard has given up, and that may still have stale keys.
    ///
    /// # Errors
    /// [`LinkedError::Read`].
    pub async fn buckets_to_discard(&self, namespace: &Namespace) -> Result<BucketSet, LinkedError> {
        let key = DiscardStep::key(namespace);
        let buckets = self.value(&key, |bytes| codec::decode(bytes, bytes.len())).await?;
        Ok(buckets.unwrap_or_default())
    }
}

impl Shards {
    /// Deletes the keys of the buckets that `shard` has given up, if any, and counts them as a move does. `report` is
    /// called before each step.
    ///
    /// # Errors
    /// If no step succeeds within the shard's timeout, or the cause is permanent. Another call resumes.
    pub async fn discard(
        &self,
        shard: &Ledger,
        mut report: impl FnMut(MoveProgress),
    ) -> Result<MoveProgress, LinkedError> {
        let mut progress = MoveProgress::default();
        let mut backoff = Backoff::new(shard.timeout);
        loop {
            let buckets = shard.buckets_to_discard(&self.namespace).await?;
            progress.remaining = buckets.len();
            if buckets.is_empty() {
                return Ok(progress);
            }
            report(progress);
            match self.send_discard(shard, buckets, &mut progress).await {
                Ok(()) => backoff = Backoff::new(shard.timeout),
                Err(error) if error.is_permanent() || !backoff.wait().await => return Err(error),
                Err(_) => {}
            }
        }
    }

    /// Sends one step for the first buckets of `rest`. It closes the empty ones, and deletes keys of the others.
    async fn send_discard(
        &self,
        shard: &Ledger,
        mut rest: BucketSet,
        progress: &mut MoveProgress,
    ) -> Result<(), LinkedError> {
        let first = Vec::from_iter(rest.iter().take(MAX_DISCARD_BUCKETS));
        self.release_locks(shard, &first).await?;
        let mut done = Vec::new();
        let mut deletes = Vec::new();
        let mut bytes = 0_usize;
        'fill: for chunk in first.chunks(READ_AT_ONCE.0) {
            let pages = try_join_all(chunk.iter().map(|bucket| self.read_bucket(shard, *bucket))).await?;
            for (bucket, page) in chunk.iter().zip(pages) {
                if page.is_empty() {
                    done.push(*bucket);
                    rest.set(*bucket, false);
                }
                for Entry { key, .. } in page {
                    let namespace = self.namespace.clone();
                    let delete = Operation::Delete { namespace, key };
                    bytes = bytes.saturating_add(codec::encode(&delete).len());
                    if bytes > BATCH_BYTES || deletes.len() == BATCH_KEYS {
                        break 'fill;
                    }
                    deletes.push(delete);
                }
            }
        }
        let namespace = self.namespace.clone();
        let buckets = done.len();
        let keys = deletes.len();
        let step = Step::Discard(DiscardStep { namespace, done, rest }).operations(shard.network(), &|_| None);
        shard.submit(&[step, deletes].concat()).await?;
        progress.buckets = progress.buckets.saturating_add(buckets);
        progress.keys = progress.keys.saturating_add(keys);
        Ok(())
    }
}
