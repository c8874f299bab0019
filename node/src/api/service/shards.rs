//! Reads of a sharded namespace. A ledger answers only for the buckets that it serves.

use quipu_client::protocol::{Entry, ExtendedResponseBody, ResponseBody, ShardPage, Unavailable};
use quipu_crypto::id::Height;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Detail;
use quipu_ledger::range::KeyRange;
use quipu_ledger::shard::{Bucket, BucketSet};
use quipu_ledger::store::{ReadView, StoreError};
use serde_bytes::ByteBuf;

use super::{ClientService, MAX_PAGE_BYTES, clamp_page_size};

/// The most keys that one request counts.
const MAX_COUNTED_KEYS: u64 = 200_000;

/// Why the ledger cannot say what `key` holds, if the namespace is sharded.
pub(crate) fn check_served(
    view: &ReadView<'_>,
    namespace: &Namespace,
    key: &[u8],
    at: Option<Height>,
) -> Result<Option<Unavailable>, StoreError> {
    Ok(view.shard_record(namespace, at)?.and_then(|record| match Bucket::of_stored(key) {
        Some(bucket) => (!record.serving.contains(bucket)).then(Unavailable::wrong_shard),
        None => Some(not_routed()),
    }))
}

/// Whether a stored key of a sharded namespace can begin with `prefix`.
pub(super) fn can_be_stored(prefix: &[u8]) -> bool {
    let lowest = u16::from_be_bytes([prefix.first().copied().unwrap_or_default(), 0]);
    Bucket::try_from(lowest).is_ok()
}

/// The refusal of a key or a prefix that lacks its bucket. An empty result would pass for that of all shards.
pub(super) fn not_routed() -> Unavailable {
    Unavailable::Invalid(format!("{}: {}", Detail::NotRouted.code(), Detail::NotRouted))
}

impl ClientService {
    pub(super) fn scan_shard(
        &self,
        range: &KeyRange,
        buckets: &BucketSet,
        after: Option<&ByteBuf>,
        limit: u32,
    ) -> Result<ResponseBody, StoreError> {
        let view = self.store.view()?;
        let serving = view.shard_record(&range.namespace, None)?.map(|record| record.serving).unwrap_or_default();
        let buckets: BucketSet = buckets.iter().filter(|bucket| serving.contains(*bucket)).collect();
        let after = after.map(|after| after.as_slice());
        let page = view.scan_buckets(range, &buckets, after, (clamp_page_size(limit), MAX_PAGE_BYTES))?;
        let page = ShardPage {
            buckets,
            entries: page.items.into_iter().map(Entry::from).collect(),
            next: page.next.map(ByteBuf::from),
        };
        Ok(ExtendedResponseBody::ShardPage(page).to_response())
    }

    pub(super) fn count_keys(
        &self,
        namespace: &Namespace,
        after: Option<&ByteBuf>,
    ) -> Result<ResponseBody, StoreError> {
        let after = after.map(|after| after.as_slice());
        let (count, next) = self.store.view()?.count_keys(namespace, after, MAX_COUNTED_KEYS)?;
        Ok(ExtendedResponseBody::KeyCount(count, next.map(ByteBuf::from)).to_response())
    }
}
