//! Reads of a sharded namespace, which stores each key under its bucket.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use quipu_crypto::id::Height;

use super::state_scan::StateKeys;
use super::{Page, ReadView};
use crate::applications::shard::{Bucket, BucketSet, ShardRecord, plain_key};
use crate::chain::operation::Namespace;
use crate::chain::range::KeyRange;
use crate::chain::state::StateEntry;
use crate::chain::system::system_namespace;
use crate::storage::store::schema::Family;
use crate::storage::store::{StoreError, decoded};

impl ReadView<'_> {
    /// False if the ledger has never been linked, so that no key needs a lookup of its lock.
    #[must_use]
    pub fn may_have_locks(&self) -> bool {
        self.store.0.may_have_locks.load(Ordering::Acquire)
    }

    /// This ledger's record for `namespace`, now or after the block `at`. `None` unless the namespace is sharded. On a
    /// node whose ledger has no sharded namespace, this reads nothing.
    ///
    /// # Errors
    /// If the record is corrupt, or this store lacks its history.
    pub fn shard_record(&self, namespace: &Namespace, at: Option<Height>) -> Result<Option<ShardRecord>, StoreError> {
        if !self.store.0.may_have_shards.load(Ordering::Acquire) {
            return Ok(None);
        }
        let system = system_namespace();
        let key = ShardRecord::key(namespace);
        let entry = match (self.get(&system, &key)?, at) {
            (Some(current), Some(at)) if current.version.height > at => self.get_at(&system, &key, at)?,
            (current, _) => current,
        };
        entry.map(|entry| decoded(Family::State, &key, ShardRecord::decode(&entry.value))).transpose()
    }

    /// Like [`Self::scan_range`] over `buckets` of a sharded namespace. The range, the cursors and the entries have
    /// plain keys. It costs one seek for each bucket and one for each entry.
    ///
    /// # Errors
    /// If a record is corrupt.
    pub fn scan_buckets(
        &self,
        range: &KeyRange,
        buckets: &BucketSet,
        after: Option<&[u8]>,
        (limit, max_bytes): (usize, usize),
    ) -> Result<Page<StateEntry, Vec<u8>>, StoreError> {
        let next_in = |bucket: Bucket, after: Option<&[u8]>| {
            let stored = |key: &[u8]| [&bucket.prefix(), key].concat();
            let mut within = KeyRange::new(range.namespace.clone(), stored(&range.prefix));
            within.end = range.end.as_deref().map(stored);
            within.reverse = range.reverse;
            let keys = StateKeys::new(self, &within, after.map(stored).as_deref())?;
            Ok::<_, StoreError>(keys.peek()?.map(|key| (plain_key(key).to_vec(), bucket)))
        };
        let mut heads = BTreeSet::new();
        for bucket in buckets.iter() {
            heads.extend(next_in(bucket, after)?);
        }
        let mut items = Vec::<StateEntry>::new();
        let mut bytes = 0_usize;
        while let Some((key, bucket)) = if range.reverse { heads.pop_last() } else { heads.pop_first() } {
            if items.len() >= limit || bytes >= max_bytes {
                let next = items.last().map(|entry| entry.key.clone());
                return Ok(Page { items, next });
            }
            heads.extend(next_in(bucket, Some(&key))?);
            if let Some(entry) = self.get(&range.namespace, &[&bucket.prefix(), &key[..]].concat())? {
                bytes = bytes.saturating_add(key.len()).saturating_add(entry.value.len());
                items.push(StateEntry { key, ..entry });
            }
        }
        Ok(Page { items, next: None })
    }

    /// Counts the stored keys of `namespace` that follow `after`, up to `limit`. If it stops there, it also returns the
    /// last key that it has counted.
    ///
    /// # Errors
    /// If a record is corrupt.
    pub fn count_keys(
        &self,
        namespace: &Namespace,
        after: Option<&[u8]>,
        limit: u64,
    ) -> Result<(u64, Option<Vec<u8>>), StoreError> {
        let mut keys = StateKeys::new(self, &KeyRange::new(namespace.clone(), []), after)?;
        let mut count = 0_u64;
        while let Some(key) = keys.peek()? {
            count = count.saturating_add(1);
            if count >= limit {
                return Ok((count, Some(key.to_vec())));
            }
            keys.advance();
        }
        Ok((count, None))
    }
}
