//! Reads of derived data: values, scans, key history, transaction results and raw records.
//!
//! A [`ReadView`] stays at one executed height while execution continues. Old values are read from the blocks that
//! wrote them or, if a policy computed them, from the key history. The caller must check that the view is recent
//! enough.

mod computed;
mod history_scan;
mod key_history;
mod shard_scan;
mod state_scan;
mod statement;

use std::ops::Range;

use quipu_crypto::id::{Height, TransactionId};
use rocksdb::ReadOptions;

use crate::chain::block::{Block, ExecutionCommitment};
use crate::chain::id_prefix::IdPrefix;
use crate::chain::operation::{Namespace, Operation, Version};
use crate::chain::result::{Outcome, TransactionResult};
use crate::chain::state::{StateEntry, StateKey};
use crate::encoding::codec;
use crate::storage::store::db::cursor::Cursor;
use crate::storage::store::db::snapshot::Snapshot;
use crate::storage::store::db::{bulk_read, read_error};
use crate::storage::store::error::{BlockCorruption, RecordCorruption, StoreError};
use crate::storage::store::schema::{Family, HistoryRecord, ResultsRecord, StoredWrite, height_key, meta};
use crate::storage::store::{Store, corrupt_record, decoded, schema};

/// One page of a paginated result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T, N> {
    /// The items of this page, in order.
    pub items: Vec<T>,
    /// The value to pass as `after` for the next page, or `None` on the last page.
    pub next: Option<N>,
}

/// One put or delete in a key's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryItem {
    /// The height and position of the transaction.
    pub version: Version,
    /// The transaction's id.
    pub id: TransactionId,
    /// Whether the transaction deleted the key.
    pub deleted: bool,
    /// The value written, or `None` for a delete.
    pub value: Option<Vec<u8>>,
}

/// The position and result of an executed transaction.
///
/// An upgrade can be applied although it has failed before. The applied occurrence then stands in for the first one, as
/// long as the store has the body of its block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundTransaction {
    /// The height and position of its first occurrence in the chain.
    pub version: Version,
    /// The result of the transaction's first occurrence in the chain.
    pub result: TransactionResult,
    /// The executed height of the view that answered the lookup.
    pub executed: Height,
}

/// A consistent snapshot of the derived data at one executed height.
pub struct ReadView<'s> {
    store: &'s Store,
    snapshot: Snapshot<'s>,
    executed: Option<ExecutionCommitment>,
    /// Whether point reads are cache-only. A miss then fails with [`StoreError::NotAtHand`].
    cache_only: bool,
}

impl Store {
    /// Takes a view at the current executed height.
    ///
    /// # Errors
    /// If the record of the executed height is corrupt.
    pub fn view(&self) -> Result<ReadView<'_>, StoreError> {
        self.new_view(false)
    }

    /// Calls `read` with a view whose point reads never wait for the disk. Returns `None` if it needs a record that is
    /// not in a memtable or the block cache.
    ///
    /// # Errors
    /// Any other error that `read` returns.
    pub fn try_read_cached<T>(
        &self,
        read: impl FnOnce(&ReadView<'_>) -> Result<T, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        match self.new_view(true).and_then(|view| read(&view)) {
            Ok(found) => Ok(Some(found)),
            Err(StoreError::NotAtHand) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn new_view(&self, cache_only: bool) -> Result<ReadView<'_>, StoreError> {
        let mut view = ReadView { store: self, snapshot: self.0.database.snapshot(), executed: None, cache_only };
        let executed = view.get_raw(Family::Meta, meta::EXECUTED)?;
        view.executed =
            executed.map(|bytes| decoded(Family::Meta, meta::EXECUTED, codec::decode(&bytes, 256))).transpose()?;
        Ok(view)
    }

    /// The execution commitment at `height`, or `None` if the store has no results for that height.
    ///
    /// # Errors
    /// If the record is corrupt.
    pub fn executed_at(&self, height: Height) -> Result<Option<ExecutionCommitment>, StoreError> {
        Ok(self.view()?.results(height)?.map(|record| record.executed))
    }
}

impl ReadView<'_> {
    pub(crate) const fn store(&self) -> &Store {
        self.store
    }

    /// The view's execution commitment, or `None` if not even block 0 has been executed.
    #[must_use]
    pub const fn executed(&self) -> Option<ExecutionCommitment> {
        self.executed
    }

    /// The view's executed height.
    #[must_use]
    pub fn height(&self) -> Height {
        self.executed.map_or(Height::ZERO, |executed| executed.height)
    }

    /// Reads a key's value and version.
    ///
    /// # Errors
    /// If the record is corrupt.
    pub fn get(&self, namespace: &Namespace, key: &[u8]) -> Result<Option<StateEntry>, StoreError> {
        let state_key = StateKey::new(namespace, key);
        let Some(bytes) = self.get_raw(Family::State, state_key.as_bytes())? else {
            return Ok(None);
        };
        let stored = decoded(Family::State, state_key.as_bytes(), schema::decode_state_value(&bytes))?;
        Ok(Some(StateEntry { key: key.to_vec(), value: stored.value, version: stored.version }))
    }

    /// Reads the value that a key had after the block at `height`.
    ///
    /// # Errors
    /// [`StoreError::NotHere`] if the answer depends on blocks that were pruned or not fetched yet. Other errors if a
    /// record or block is corrupt.
    pub fn get_at(&self, namespace: &Namespace, key: &[u8], height: Height) -> Result<Option<StateEntry>, StoreError> {
        let unknown = match self.get_from_history(namespace, key, height) {
            Err(unknown @ StoreError::NotHere { .. }) => unknown,
            known => return known,
        };
        // The current state has the answer if the key has not changed since.
        let state_key = StateKey::new(namespace, key);
        let current = self.get(namespace, key)?;
        let is_unchanged = match &current {
            Some(entry) => entry.version.height <= height,
            None => {
                self.unknown_writes(&state_key)?.check(height.next(), self.height()).is_ok()
                    && self.store.check_known(height.next(), self.height()).is_ok()
                    && self.first_written(&state_key, height)?.is_none()
            }
        };
        if is_unchanged { Ok(current) } else { Err(unknown) }
    }

    fn get_from_history(
        &self,
        namespace: &Namespace,
        key: &[u8],
        height: Height,
    ) -> Result<Option<StateEntry>, StoreError> {
        let state_key = StateKey::new(namespace, key);
        let prefix = schema::history_prefix(&state_key);
        let last = schema::history_key(&state_key, Version { height, position: u32::MAX });
        let mut records = self.iterate(Family::History, bulk_read())?;
        records.seek_for_prev(&last);
        let found = records.item().filter(|(key, _)| key.starts_with(&prefix));
        records.status()?;
        let written = found.map(|(bytes, _)| decoded(Family::History, bytes, schema::decode_history_key(bytes)));
        let written = written.transpose()?.map_or(Height::ZERO, |(_, version)| version.height);
        self.unknown_writes(&state_key)?.check(written, height)?;
        let Some((bytes, value)) = found else {
            // The companion of an assets namespace was empty when it became one.
            let empty_at = self.balances_from(namespace.as_str())?.filter(|from| *from <= height.next());
            self.store.check_known(empty_at.unwrap_or(Height::ZERO), height)?;
            return Ok(None);
        };
        self.store.check_known(written, height)?;
        let (version, write) = self.decode_write(bytes, value)?;
        let value = OldValueReader::new(self.store).value(bytes, version, write)?;
        Ok(value.map(|value| StateEntry { key: key.to_vec(), value, version }))
    }

    /// Checks that no height in `first..=last` awaits backfill.
    pub(crate) fn check_known(&self, first: Height, last: Height) -> Result<(), StoreError> {
        self.store.check_known(first, last)
    }

    /// Looks up the position and result of an executed transaction.
    ///
    /// # Errors
    /// If a record is corrupt.
    pub fn transaction(&self, id: TransactionId) -> Result<Option<FoundTransaction>, StoreError> {
        let key = id.0.as_bytes();
        let Some(bytes) = self.get_raw(Family::Transactions, key)? else {
            return Ok(None);
        };
        let version = decoded(Family::Transactions, key, schema::decode_position(&bytes))?;
        let outcome = self.results(version.height)?.and_then(|record| {
            let position = usize::try_from(version.position).ok()?;
            record.outcomes.get(position).copied()
        });
        let outcome = outcome.ok_or_else(|| corrupt_record(Family::Transactions, key, RecordCorruption::Dangling))?;
        if outcome != Outcome::Applied
            && let Some(applied) = self.applied_upgrade(id, version.height)?
        {
            return Ok(Some(applied));
        }
        Ok(Some(FoundTransaction { version, result: TransactionResult { id, outcome }, executed: self.height() }))
    }

    /// The ids of up to `limit` executed transactions that start with `prefix`, in ascending order. Those of
    /// blocks that await backfill are missing.
    ///
    /// # Errors
    /// If the read fails.
    pub fn transactions_with_prefix(&self, prefix: &IdPrefix, limit: usize) -> Result<Vec<TransactionId>, StoreError> {
        let mut ids = Vec::new();
        let (first, last) = prefix.range().into_inner();
        let mut records = self.iterate(Family::Transactions, ReadOptions::default())?;
        records.seek(first.0.as_bytes());
        while ids.len() < limit
            && let Some(key) = records.key().filter(|key| *key <= last.0.as_bytes().as_slice())
        {
            // The details of refusals share the family, under shorter keys.
            ids.extend(schema::decode_id(key));
            records.next();
        }
        records.status().map_err(|error| read_error(Family::Transactions, error))?;
        Ok(ids)
    }

    /// The results of the block at `height`, or `None` above the view's height or in the gap.
    ///
    /// # Errors
    /// If the record is corrupt.
    pub fn results(&self, height: Height) -> Result<Option<ResultsRecord>, StoreError> {
        let key = height_key(height);
        let bytes = self.get_raw(Family::Results, &key)?;
        bytes.map(|bytes| decoded(Family::Results, &key, schema::decode_results_record(&bytes))).transpose()
    }

    /// The first block after `height` that wrote a key.
    pub(crate) fn first_written(&self, key: &StateKey, height: Height) -> Result<Option<Height>, StoreError> {
        let first = Version { height: height.next(), position: 0 };
        let mut records = self.iterate(Family::History, ReadOptions::default())?;
        records.seek(schema::history_key(key, first));
        let prefix = schema::history_prefix(key);
        let Some(found) = records.key().filter(|found| found.starts_with(&prefix)) else {
            records.status().map_err(|error| read_error(Family::History, error))?;
            return Ok(None);
        };
        let (_, version) = decoded(Family::History, found, schema::decode_history_key(found))?;
        Ok(Some(version.height))
    }

    pub(crate) fn get_raw(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.snapshot.get(family, key, self.cache_only)
    }

    pub(crate) fn iterate(&self, family: Family, options: ReadOptions) -> Result<Cursor<'_>, StoreError> {
        self.snapshot.scan(family, options)
    }

    fn iterate_range(&self, family: Family, bounds: Range<Vec<u8>>) -> Result<Cursor<'_>, StoreError> {
        self.snapshot.scan_range(family, bounds)
    }
}

/// Reads old values from the blocks that wrote them. Caches the last block, because consecutive writes often share one.
struct OldValueReader<'s> {
    store: &'s Store,
    block: Option<Block>,
}

impl<'s> OldValueReader<'s> {
    const fn new(store: &'s Store) -> Self {
        Self { store, block: None }
    }

    /// The value that `write` left. A computed value needs no block.
    fn value(&mut self, key: &[u8], version: Version, write: StoredWrite) -> Result<Option<Vec<u8>>, StoreError> {
        match write.computed {
            Some(value) => Ok((!write.record.deleted).then_some(value)),
            None => Ok(self.item(key, version, write)?.value),
        }
    }

    fn item(&mut self, key: &[u8], version: Version, write: StoredWrite) -> Result<HistoryItem, StoreError> {
        let HistoryRecord { deleted, operation } = write.record;
        let block = self.block(version.height)?;
        let transaction = at(block.transactions(), version.position);
        let operation = transaction.and_then(|transaction| at(&transaction.body().operations, operation));
        let dangling = || corrupt_record(Family::History, key, RecordCorruption::Dangling);
        let value = match operation {
            Some(_) if write.computed.is_some() => write.computed.filter(|_| !deleted),
            Some(Operation::Put { value, .. }) if !deleted => Some(value.clone()),
            Some(Operation::Delete { .. }) if deleted => None,
            _ => return Err(dangling()),
        };
        Ok(HistoryItem { version, id: transaction.ok_or_else(dangling)?.id(), deleted, value })
    }

    fn block(&mut self, height: Height) -> Result<Block, StoreError> {
        if let Some(block) = self.block.as_ref().filter(|block| block.header().height == height) {
            return Ok(block.clone());
        }
        let damage = BlockCorruption::NoHeader;
        let block = self.store.block(height)?;
        let block = block.ok_or(StoreError::DamagedBlock { height, damage })?;
        Ok(self.block.insert(block).clone())
    }
}

fn at<T>(items: &[T], index: u32) -> Option<&T> {
    usize::try_from(index).ok().and_then(|index| items.get(index))
}
