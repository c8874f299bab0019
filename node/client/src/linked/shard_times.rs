//! Reads of a sharded namespace at a past time. Shards have no common height, but each has a last block before a time,
//! and its state after that block says which buckets it served.
//!
//! Each shard dates its blocks by its own leader's clock, so the result is no snapshot: a transaction that spans shards
//! may show on one and not yet on another.

use std::collections::BTreeSet;

use futures_util::stream::{self, FuturesUnordered};
use futures_util::{StreamExt as _, TryStreamExt as _};
use quipu_crypto::id::{Height, NetworkId, TimeMs};
use quipu_ledger::range::KeyRange;
use quipu_ledger::shard::{Bucket, BucketSet, ShardRecord, plain_key};
use quipu_ledger::system::system_namespace;
use serde_bytes::ByteBuf;

use super::shard_reads::merge;
use super::{Ledger, LinkedError, ShardListing, Shards};
use crate::protocol::{Consistency, Entry, ShardPage};
use crate::{ReadError, ReadOptions};

/// The number of buckets that a scan reads at a time.
const CONCURRENT_BUCKETS: usize = 32;
/// A scan first reads this many keys of each bucket beyond the bucket's even share of the limit.
const SPARE_KEYS: usize = 3;

/// A shard as it was at some time.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PastShard {
    /// The shard's ledger.
    pub ledger: Ledger,
    /// Its last block before that time.
    pub height: Height,
    /// Whether it has a later block, so that `height` can no longer change.
    pub is_final: bool,
    /// The buckets to read from it at `height`.
    pub buckets: BucketSet,
}

impl Shards {
    /// Finds the shards that served `buckets` just before `time`, which need not be those that serve them now. Each
    /// bucket is in one of the results. `None` if some bucket had no shard then, because it was being moved or the
    /// namespace was not sharded yet.
    ///
    /// # Errors
    /// If a shard that may have had one of the buckets cannot be read.
    pub async fn serving_before(
        &self,
        buckets: &BucketSet,
        time: TimeMs,
        consistency: Consistency,
    ) -> Result<Option<Vec<PastShard>>, LinkedError> {
        self.refresh().await;
        // Most buckets have not moved, and a former shard may be shut down, so the current ones are asked first.
        let current = BTreeSet::from_iter(buckets.iter().map(|bucket| self.route(bucket)));
        let others = BTreeSet::from_iter(self.ring().all_ledgers().filter(|network| !current.contains(network)));
        let mut missing = buckets.clone();
        let mut found = Vec::new();
        let mut failure = None;
        for networks in [current, others] {
            let mut reads = FuturesUnordered::new();
            for network in networks {
                reads.push(self.shard_before(network, time, consistency));
            }
            while let Some(read) = reads.next().await {
                match read {
                    Ok(mut shard) => {
                        // If their clocks differ, both the source and the target of a move can have had a bucket.
                        shard.buckets = missing.iter().filter(|bucket| shard.buckets.contains(*bucket)).collect();
                        shard.buckets.iter().for_each(|bucket| missing.set(bucket, false));
                        if !shard.buckets.is_empty() {
                            found.push(shard);
                        }
                    }
                    Err(error) => failure = Some(error),
                }
                if missing.is_empty() {
                    return Ok(Some(found));
                }
            }
        }
        failure.map_or(Ok(None), Err)
    }

    /// One ledger just before `time`, with all the buckets that it served.
    async fn shard_before(
        &self,
        network: NetworkId,
        time: TimeMs,
        consistency: Consistency,
    ) -> Result<PastShard, LinkedError> {
        let ledger = self.ledgers.get(network).await?;
        let reader = ledger.reader();
        let last = reader.height(consistency).await.map_err(|error| ledger.error(error))?;
        let height = reader.height_before_up_to(time, last).await.map_err(|error| ledger.error(error))?;
        let (buckets, _) = self.served_at(&ledger, Some(height), consistency).await?;
        Ok(PastShard { ledger, height, is_final: height < last, buckets })
    }

    /// The buckets that `ledger` served after the block `at` or serves now, and the height of that state.
    async fn served_at(
        &self,
        ledger: &Ledger,
        at: Option<Height>,
        consistency: Consistency,
    ) -> Result<(BucketSet, Height), LinkedError> {
        let key = ShardRecord::key(&self.namespace);
        let read = ledger.reader().get_at(&system_namespace(), &key, at, consistency).await;
        let (entry, height) = read.map_err(|error| ledger.error(error))?;
        let record = entry.map(|entry| ShardRecord::decode(&entry.value)).transpose();
        let record = record.map_err(|_| ledger.error(ReadError::Mismatch))?;
        Ok((record.map(|record| record.serving).unwrap_or_default(), height))
    }

    /// One page of those of `buckets` that `ledger` serves now. It is read at a fixed height, at which the voters of a
    /// BFT ledger can confirm it although the keys change.
    pub(super) async fn scan_at_one_height(
        &self,
        ledger: Ledger,
        buckets: &BucketSet,
        range: &KeyRange,
        after: Option<&[u8]>,
        limit: u32,
        consistency: Consistency,
    ) -> Result<ShardPage, LinkedError> {
        // Voters confirm a local read at any old height that a liar names.
        let (served, height) = self.served_at(&ledger, None, Consistency::Linearizable).await?;
        let buckets: BucketSet = buckets.iter().filter(|bucket| served.contains(*bucket)).collect();
        let shard = PastShard { ledger, height, is_final: true, buckets: buckets.clone() };
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let listing = PastShard::scan(&[shard], range, after, limit, consistency).await?;
        let entries = listing.items.into_iter().map(|(_, entry)| entry).collect();
        Ok(ShardPage { buckets, entries, next: listing.next.map(ByteBuf::from) })
    }
}

impl PastShard {
    /// Like [`Shards::scan`], on the result of [`Shards::serving_before`]. Nodes merge buckets only in their latest
    /// state, so this costs at least one request for each bucket.
    ///
    /// # Errors
    /// [`LinkedError::Read`].
    pub async fn scan(
        shards: &[Self],
        range: &KeyRange,
        after: Option<&[u8]>,
        limit: usize,
        consistency: Consistency,
    ) -> Result<ShardListing, LinkedError> {
        let count: usize = shards.iter().map(|shard| shard.buckets.len()).sum();
        let mut bucket_limit = limit.div_ceil(count.max(1)).saturating_add(SPARE_KEYS);
        let mut listing = ShardListing { items: Vec::new(), next: after.map(<[u8]>::to_vec) };
        loop {
            let wanted = limit.saturating_sub(listing.items.len()).max(1);
            let after = listing.next.take();
            let mut reads = Vec::new();
            for shard in shards {
                for bucket in shard.buckets.iter() {
                    let page_limit = bucket_limit.min(wanted);
                    reads.push(shard.scan_bucket(bucket, range, after.as_deref(), page_limit, consistency));
                }
            }
            let pages: Vec<_> = stream::iter(reads).buffer_unordered(CONCURRENT_BUCKETS).try_collect().await?;
            let merged = merge(range, pages, wanted);
            listing.items.extend(merged.items);
            listing.next = merged.next;
            if listing.next.is_none() || listing.items.len() >= limit {
                return Ok(listing);
            }
            // Keys with a common tag have filled one bucket's page.
            bucket_limit = bucket_limit.saturating_mul(8);
        }
    }

    async fn scan_bucket(
        &self,
        bucket: Bucket,
        range: &KeyRange,
        after: Option<&[u8]>,
        limit: usize,
        consistency: Consistency,
    ) -> Result<(NetworkId, ShardPage), LinkedError> {
        let in_bucket = |key: &[u8]| [&bucket.prefix(), key].concat();
        let mut stored = range.clone();
        stored.prefix = in_bucket(&range.prefix);
        stored.end = range.end.as_deref().map(in_bucket);
        let options = ReadOptions { after: after.map(in_bucket), at: Some(self.height), limit, consistency };
        let ledger = &self.ledger;
        // The box keeps this future small, of which a scan holds thousands.
        let listing = Box::pin(ledger.client.scan_range(&stored, &options, ledger.timeout)).await;
        let listing = listing.map_err(|error| ledger.error(error))?;
        let plain = |entry: Entry| Entry { key: plain_key(&entry.key).to_vec(), ..entry };
        let page = ShardPage {
            buckets: BucketSet::from_iter([bucket]),
            entries: listing.items.into_iter().map(plain).collect(),
            next: listing.next.map(|next| ByteBuf::from(plain_key(&next).to_vec())),
        };
        Ok((ledger.network(), page))
    }
}
