//! Reads of a sharded namespace. Each shard is read at its own height: there is no snapshot across ledgers.

use std::collections::BTreeMap;

use futures_util::future::{join_all, try_join_all};
use quipu_crypto::id::{Height, NetworkId};
use quipu_ledger::operation::{Namespace, Version};
use quipu_ledger::proof::StateQuery;
use quipu_ledger::range::KeyRange;
use quipu_ledger::shard::{Bucket, BucketSet, SHARD_PROOF_VERSION, ShardProof, ShardRecord, stored_key};
use quipu_ledger::state::StateKey;
use quipu_ledger::system::{system_key, system_namespace};

use super::{Ledger, LinkedError, Shards};
use crate::client::Checked;
use crate::protocol::{
    Consistency, Entry, ExtendedRequestBody, ExtendedResponseBody, MAX_PAGE_ENTRIES, ShardPage, VersionEntry,
};
use crate::{ReadError, ReadOptions};

/// Limits the pages of a count that the voters have not confirmed, so that a liar cannot prolong it for ever.
const MAX_UNCONFIRMED_PAGES: usize = 10_000;

/// Entries from all shards, in key order.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ShardListing {
    /// Each entry with the ledger that holds it, to which its version refers.
    pub items: Vec<(NetworkId, Entry)>,
    /// The key after which to continue, if there may be more.
    pub next: Option<Vec<u8>>,
}

/// The versions of a key that one ledger has, oldest first.
pub type KeyHistory = (NetworkId, Result<Vec<VersionEntry>, LinkedError>);

impl Shards {
    /// Reads a key. Also returns its shard, and the height there at which it was read. `at` is such a height.
    ///
    /// # Errors
    /// [`LinkedError`].
    pub async fn get(
        &self,
        key: &[u8],
        at: Option<Height>,
        consistency: Consistency,
    ) -> Result<(Option<Entry>, Ledger, Height), LinkedError> {
        let read = |ledger: Ledger| async move {
            let reader = ledger.reader();
            let stored = stored_key(key);
            match reader.get_at(&self.namespace, &stored, at, consistency).await {
                Ok((entry, height)) => {
                    let entry = entry.map(|entry| Entry { key: key.to_vec(), ..entry });
                    Ok(Some((entry, ledger, height)))
                }
                Err(ReadError::Unavailable(cause)) if cause.is_wrong_shard() && at.is_none() => {
                    self.read_stranded(ledger, key, consistency).await
                }
                Err(error) => Err(ledger.error(error)),
            }
        };
        self.on_shard(Bucket::of(key), read).await
    }

    /// Reads a key that is still on the source of a move whose target does not respond. Its value there is current,
    /// because the target serves a bucket only after its last key has left. `None` for any other key.
    async fn read_stranded(
        &self,
        ledger: Ledger,
        key: &[u8],
        consistency: Consistency,
    ) -> Result<Option<(Option<Entry>, Ledger, Height)>, LinkedError> {
        if !self.routes.read().is_stranded(ledger.network(), Bucket::of(key)) {
            return Ok(None);
        }
        let stored = stored_key(key);
        let options = ReadOptions { limit: 1, consistency, ..ReadOptions::default() };
        let listing = ledger.client.scan(&self.namespace, &stored, &options, ledger.timeout).await;
        let listing = listing.map_err(|error| ledger.error(error))?;
        let found = listing.items.into_iter().find(|entry| entry.key == stored);
        let key = key.to_vec();
        Ok(found.map(|entry| (Some(Entry { key, ..entry }), ledger, listing.height)))
    }

    /// Lists up to `limit` keys of `range` that follow `after`, merged from all shards.
    ///
    /// # Errors
    /// [`LinkedError`]. A scan fails rather than leave out a bucket.
    pub async fn scan(
        &self,
        range: &KeyRange,
        after: Option<&[u8]>,
        limit: usize,
        consistency: Consistency,
    ) -> Result<ShardListing, LinkedError> {
        let mut listing = ShardListing { items: Vec::new(), next: after.map(<[u8]>::to_vec) };
        loop {
            let wanted = u32::try_from(limit.saturating_sub(listing.items.len())).unwrap_or(u32::MAX);
            let page_limit = wanted.clamp(1, MAX_PAGE_ENTRIES);
            let pages = self.scan_all_buckets(range, listing.next.as_deref(), page_limit, consistency).await?;
            let merged = merge(range, pages, limit.saturating_sub(listing.items.len()).max(1));
            listing.items.extend(merged.items);
            listing.next = merged.next;
            if listing.next.is_none() || listing.items.len() >= limit {
                return Ok(listing);
            }
        }
    }

    /// Pages that cover each bucket of the range exactly once. It waits for buckets that are moving.
    async fn scan_all_buckets(
        &self,
        range: &KeyRange,
        after: Option<&[u8]>,
        limit: u32,
        consistency: Consistency,
    ) -> Result<Vec<(NetworkId, ShardPage)>, LinkedError> {
        let only = Bucket::of_prefix(&range.prefix);
        let mut missing: BucketSet = Bucket::all().filter(|bucket| only.is_none_or(|only| only == *bucket)).collect();
        let mut pages = Vec::new();
        let mut backoff = self.begin().await;
        loop {
            let mut routed: BTreeMap<NetworkId, BucketSet> = BTreeMap::new();
            for bucket in missing.iter() {
                routed.entry(self.route(bucket)).or_default().set(bucket, true);
            }
            let read = |(network, buckets): (NetworkId, BucketSet)| async move {
                let request = ExtendedRequestBody::ScanShard {
                    range: range.clone(),
                    buckets: buckets.clone(),
                    after: after.map(|after| after.to_vec().into()),
                    limit,
                    consistency,
                };
                let ledger = self.ledgers.get(network).await?;
                match ledger.client.read_changing(request, ledger.timeout).await {
                    Ok(Checked::Accepted(ExtendedResponseBody::ShardPage(page))) => Ok((network, page)),
                    Ok(Checked::Differing(_)) => {
                        let page =
                            Box::pin(self.scan_at_one_height(ledger, &buckets, range, after, limit, consistency));
                        Ok((network, page.await?))
                    }
                    other => Err(ledger.error(other.err().unwrap_or(ReadError::Mismatch))),
                }
            };
            for (network, page) in try_join_all(routed.into_iter().map(read)).await? {
                page.buckets.iter().for_each(|bucket| missing.set(bucket, false));
                pages.push((network, page));
            }
            if missing.is_empty() {
                return Ok(pages);
            }
            self.correct(&mut backoff).await?;
        }
    }

    /// The versions of a key on each ledger that is or was a shard. History stays on the ledger where it was made. A
    /// move shows as a deletion on one ledger and a put on the next.
    pub async fn history(&self, key: &[u8], consistency: Consistency) -> Vec<KeyHistory> {
        self.versions_on_each(key, &ReadOptions { consistency, ..ReadOptions::default() }).await
    }

    /// Like [`Self::history`], but with only the first version of each ledger. It tells which ledgers to read.
    pub async fn first_versions(&self, key: &[u8], consistency: Consistency) -> Vec<KeyHistory> {
        self.versions_on_each(key, &ReadOptions { limit: 1, consistency, ..ReadOptions::default() }).await
    }

    async fn versions_on_each(&self, key: &[u8], options: &ReadOptions<Version>) -> Vec<KeyHistory> {
        self.survey_briefly().await;
        let is_first_ring = self.ring().epoch == 1;
        let serving = self.route(Bucket::of(key));
        let read = async |network| {
            // No key has moved yet.
            if is_first_ring && network != serving {
                return Ok(Vec::new());
            }
            self.versions_on(network, key, options).await
        };
        let networks: Vec<NetworkId> = self.ring().all_ledgers().collect();
        let versions = join_all(networks.iter().map(|network| read(*network))).await;
        networks.into_iter().zip(versions).collect()
    }

    async fn versions_on(
        &self,
        network: NetworkId,
        key: &[u8],
        options: &ReadOptions<Version>,
    ) -> Result<Vec<VersionEntry>, LinkedError> {
        let ledger = self.ledgers.get(network).await?;
        let listing = ledger.client.history(&self.namespace, &stored_key(key), options, ledger.timeout).await;
        Ok(listing.map_err(|error| ledger.error(error))?.items)
    }

    /// The proof of a key, or of up to `limit` keys with a prefix, with the shard against whose genesis it verifies. It
    /// is not verified here. `None` for a prefix without a `{tag}`, whose keys are in every bucket.
    ///
    /// # Errors
    /// [`LinkedError`].
    pub async fn prove(
        &self,
        query: &StateQuery,
        at: Option<Height>,
        limit: u32,
    ) -> Result<Option<(ShardProof, Ledger)>, LinkedError> {
        let Some((bucket, stored)) = with_bucket(&self.namespace, query) else {
            return Ok(None);
        };
        let key = &ShardRecord::key(&self.namespace);
        let stored = &stored;
        let prove = |ledger: Ledger| async move {
            let reader = ledger.reader();
            let system = system_namespace();
            let read = reader.get_at(&system, key, at, Consistency::Linearizable).await;
            let (record, height) = read.map_err(|error| ledger.error(error))?;
            let record = record.and_then(|entry| ShardRecord::decode(&entry.value).ok());
            if !record.is_some_and(|record| record.serving.contains(bucket)) {
                return at.map_or(Ok(None), |_| Err(LinkedError::NotServed));
            }
            let record = StateQuery::Key(system_key(key));
            let (ownership, keys) = tokio::try_join!(
                ledger.prove(&record, (height, None), 1),
                ledger.prove(stored, (height, None), limit)
            )?;
            let version = SHARD_PROOF_VERSION;
            Ok(Some((ShardProof { version, ownership, keys }, ledger)))
        };
        self.on_shard(bucket, prove).await.map(Some)
    }

    /// The number of the namespace's keys that `ledger` holds. Nodes count only their latest state, so on a busy BFT
    /// ledger the voters may not confirm the count of another organisation's node. That is logged as a warning.
    ///
    /// # Errors
    /// [`LinkedError::Read`].
    pub async fn count_keys(&self, ledger: &Ledger) -> Result<u64, LinkedError> {
        let mut total = 0_u64;
        let mut after = None;
        let mut unconfirmed_pages = 0;
        loop {
            let namespace = self.namespace.clone();
            let request = ExtendedRequestBody::CountKeys { namespace, after };
            let (count, next) = match ledger.client.read_changing(request, ledger.timeout).await {
                Ok(Checked::Accepted(ExtendedResponseBody::KeyCount(count, next))) => (count, next),
                Ok(Checked::Differing(ExtendedResponseBody::KeyCount(count, next)))
                    if unconfirmed_pages < MAX_UNCONFIRMED_PAGES =>
                {
                    unconfirmed_pages = unconfirmed_pages.saturating_add(1);
                    (count, next)
                }
                other => return Err(ledger.error(other.err().unwrap_or(ReadError::Mismatch))),
            };
            total = total.saturating_add(count);
            after = next;
            if after.is_none() {
                break;
            }
        }
        if unconfirmed_pages > 0 {
            let name = &ledger.name;
            tracing::warn!("the number of keys of {name} is one node's word, because the voters' counts differ");
        }
        Ok(total)
    }
}

/// The bucket of a query, and the query for its stored keys.
fn with_bucket(namespace: &Namespace, query: &StateQuery) -> Option<(Bucket, StateQuery)> {
    Some(match query {
        StateQuery::Key(key) => {
            (Bucket::of(key.key()), StateQuery::Key(StateKey::new(namespace, &stored_key(key.key()))))
        }
        StateQuery::Prefix { prefix, after, .. } => {
            let bucket = Bucket::of_prefix(prefix)?;
            let stored = StateQuery::Prefix {
                namespace: namespace.clone(),
                prefix: stored_key(prefix),
                after: after.as_ref().map(|after| [&bucket.prefix(), after.as_slice()].concat().into()),
            };
            (bucket, stored)
        }
    })
}

/// Merges pages up to the first key after which one of them was cut off.
pub(super) fn merge(range: &KeyRange, pages: Vec<(NetworkId, ShardPage)>, limit: usize) -> ShardListing {
    let order = |left: &[u8], right: &[u8]| {
        if range.reverse { right.cmp(left) } else { left.cmp(right) }
    };
    let ends = pages.iter().filter_map(|(_, page)| page.next.as_ref().map(|next| next.to_vec()));
    let mut next = ends.min_by(|left, right| order(left, right));
    let entries = |(network, page): (NetworkId, ShardPage)| page.entries.into_iter().map(move |entry| (network, entry));
    let mut items: Vec<(NetworkId, Entry)> = pages.into_iter().flat_map(entries).collect();
    items.retain(|(_, entry)| next.as_ref().is_none_or(|next| order(&entry.key, next).is_le()));
    items.sort_by(|(_, left), (_, right)| order(&left.key, &right.key));
    if items.len() > limit {
        items.truncate(limit);
        next = items.last().map(|(_, entry)| entry.key.clone());
    }
    ShardListing { items, next }
}
