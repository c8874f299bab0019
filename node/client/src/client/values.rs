//! Reads of many keys in few requests. Concurrent readers share a request, as concurrent writers share a block.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use quipu_ledger::limits::{MAX_KEY_BYTES, MAX_TRANSACTION_BYTES};
use quipu_ledger::operation::Version;
use quipu_ledger::state::StateKey;
use serde_bytes::ByteBuf;
use tokio::sync::oneshot;

use super::Checked;
use super::concurrent_reads::CONCURRENT_READS;
use crate::protocol::{Consistency, ExtendedRequestBody, ExtendedResponseBody, MAX_REQUEST_BYTES, MAX_VALUE_KEYS};
use crate::{Client, ClientError, ReadError};

/// How many values of an earlier state a node returns in one response.
const PAST_VALUES_PER_REQUEST: usize = 4;

/// Keys with their values; `None` for an absent key.
pub(super) type Values = BTreeMap<StateKey, Option<Vec<u8>>>;

/// The reads that wait for the next batch.
#[derive(Debug, Default)]
pub(super) struct ReadQueue {
    waiting: Mutex<Vec<QueuedRead>>,
    /// Held while a batch is in flight. The next one fills meanwhile.
    in_flight: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct QueuedRead {
    keys: BTreeSet<StateKey>,
    timeout: Duration,
    reply: oneshot::Sender<Result<Arc<Values>, ReadError>>,
}

impl Client {
    /// Reads current values with the next batch, and returns those of the whole batch. A batch is sent after all its
    /// readers have asked, so the read is linearizable.
    pub(super) async fn read_batched(
        &self,
        keys: BTreeSet<StateKey>,
        timeout: Duration,
    ) -> Result<Arc<Values>, ReadError> {
        let (reply, result) = oneshot::channel();
        {
            let mut waiting = self.0.reads.waiting.lock();
            if waiting.is_empty() {
                // A task of its own, so that a cancelled reader does not strand the others.
                tokio::spawn(self.clone().send_batch());
            }
            waiting.push(QueuedRead { keys, timeout, reply });
        }
        // One timeout for the batch in flight, and one for the reader's own.
        if let Ok(Ok(result)) = tokio::time::timeout(timeout.saturating_mul(2), result).await {
            return result;
        }
        let tried = vec!["a batched read of keys".to_owned()];
        Err(ClientError::Unreachable { tried }.into())
    }

    async fn send_batch(self) {
        let _in_flight = self.0.reads.in_flight.lock().await;
        let mut batch = std::mem::take(&mut *self.0.reads.waiting.lock());
        let timeout = batch.iter().map(|read| read.timeout).max().unwrap_or_default();
        let keys = batch.iter_mut().flat_map(|read| std::mem::take(&mut read.keys)).collect();
        let result = self.read_values(keys, None, timeout).await.map(Arc::new);
        for read in batch {
            let _cancelled = read.reply.send(result.clone());
        }
    }

    /// Reads keys as they are now, or as they were before the transaction at `before`. It omits keys that cannot exist.
    pub(super) async fn read_values(
        &self,
        mut wanted: BTreeSet<StateKey>,
        before: Option<Version>,
        timeout: Duration,
    ) -> Result<Values, ReadError> {
        wanted.retain(|key| (1..=MAX_KEY_BYTES).contains(&key.key().len()));
        let mut values = Vec::new();
        while values.len() < wanted.len() {
            let remaining = wanted.iter().skip(values.len()).take(MAX_VALUE_KEYS);
            let keys = Vec::from_iter(remaining.scan(MAX_REQUEST_BYTES / 2, |room, key| {
                *room = room.checked_sub(key.as_bytes().len())?;
                Some(ByteBuf::from(key.as_bytes()))
            }));
            let asked = keys.len();
            let request = ExtendedRequestBody::Values { keys, before };
            let response = match before {
                Some(_) => self.read_extended(request, None, timeout).await?,
                None => match self.read_changing(request, timeout).await? {
                    Checked::Accepted(response) => response,
                    Checked::Differing(_) => return self.read_values_at_one_height(wanted, timeout).await,
                },
            };
            match response {
                ExtendedResponseBody::Values(page)
                    if (1..=asked).contains(&page.len())
                        && page.iter().flatten().all(|value| value.len() <= MAX_TRANSACTION_BYTES) =>
                {
                    values.extend(page.into_iter().map(|value| value.map(ByteBuf::into_vec)));
                }
                _ => return Err(ReadError::Mismatch),
            }
        }
        Ok(wanted.into_iter().zip(values).collect())
    }

    /// Reads current values at a fixed height, at which the voters of a BFT chain can confirm them although they change.
    fn read_values_at_one_height(
        &self,
        wanted: BTreeSet<StateKey>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Values, ReadError>> {
        Box::pin(async move {
            let height = self.reader(timeout).height(Consistency::Linearizable).await?;
            let before = Some(Version { height: height.next(), position: 0 });
            let wanted = Vec::from_iter(wanted);
            let chunks = wanted.chunks(PAST_VALUES_PER_REQUEST);
            let reads =
                Vec::from_iter(chunks.map(|keys| self.read_values(keys.iter().cloned().collect(), before, timeout)));
            stream::iter(reads).buffer_unordered(CONCURRENT_READS).try_concat().await
        })
    }
}
