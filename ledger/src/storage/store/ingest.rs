//! The writes of state sync and backfill: headers without bodies, old blocks with their results, and snapshot state.
//!
//! The caller must have verified all of this data, and decides when the store is ready for use. Each write is an atomic
//! batch, so an interrupted sync can resume.

use std::collections::BTreeMap;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, TransactionId};
use quipu_crypto::lthash::LtHash;
use rocksdb::WriteBatch;

use super::log::gap::Gap;
use crate::chain::block::{Block, ExecutionCommitment};
use crate::chain::certificate::Certificate;
use crate::chain::operation::{Operation, Version};
use crate::chain::result::Outcome;
use crate::chain::state::{StateKey, StoredValue};
use crate::chain::transaction::SignedTransaction;
use crate::encoding::codec;
use crate::execution::execute::ReplayKey;
use crate::proofs::journal::{Journal, JournalEntry};
use crate::storage::store::db::Durability;
use crate::storage::store::error::{RecordCorruption, StoreError};
use crate::storage::store::journal::runs::{self, EntryRef};
use crate::storage::store::schema::{Family, HeaderRecord, HistoryRecord, ResultsRecord, height_key, meta};
use crate::storage::store::state::batch::DerivedWriter;
use crate::storage::store::state::write_only::WriteOnlyPolicy;
use crate::storage::store::{Store, corrupt_record, schema};
use crate::storage::sync::HeaderLink;

/// A backfilled block with its verified results.
pub(crate) struct BackfillRecord {
    pub(crate) block: Block,
    pub(crate) results: ResultsRecord,
}

impl Store {
    /// Appends headers, and the certificate of the last one.
    pub(crate) fn append_headers(
        &self,
        links: &[(Height, Hash, HeaderLink)],
        certificate: &Certificate,
        tip: BlockId,
    ) -> Result<(), StoreError> {
        let database = &self.0.database;
        let mut batch = WriteBatch::default();
        for (height, hash, link) in links {
            let record = HeaderRecord { hash: *hash, signature: link.signature, header: link.header.clone() };
            let key = height_key(*height);
            batch.put_cf(database.family(Family::Headers)?, key, codec::encode(&record));
            if let Some(body) = &link.body {
                batch.put_cf(database.family(Family::Bodies)?, key, body);
            }
        }
        let certificates = database.family(Family::Certificates)?;
        batch.put_cf(certificates, height_key(tip.height), codec::encode(certificate));
        self.write_ingested(batch, Durability::Logged)?;
        self.0.position.lock().tip = tip;
        Ok(())
    }

    /// Whether the body at `height` is stored.
    pub(crate) fn has_body(&self, height: Height) -> Result<bool, StoreError> {
        self.0.database.contains(Family::Bodies, &height_key(height))
    }

    /// Stores the bodies of blocks whose headers are already in the log.
    pub(crate) fn put_bodies(&self, blocks: &[Block]) -> Result<(), StoreError> {
        let family = self.0.database.family(Family::Bodies)?;
        let mut batch = WriteBatch::default();
        for block in blocks {
            batch.put_cf(family, height_key(block.header().height), block.body_bytes());
        }
        self.write_ingested(batch, Durability::Logged)
    }

    /// Records the range of heights for which only headers are stored.
    pub(crate) fn set_gap(&self, gap: Option<Gap>) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        self.put_gap(&mut batch, gap)?;
        self.write_ingested(batch, Durability::Logged)?;
        self.0.missing.lock().gap = gap;
        Ok(())
    }

    /// Stores the blocks at the top of the gap, given in ascending order, with their results, key history and index
    /// entries. `remaining_gap` replaces the stored gap.
    pub(crate) fn put_backfill(
        &self,
        records: &[BackfillRecord],
        remaining_gap: Option<Gap>,
    ) -> Result<(), StoreError> {
        let database = &self.0.database;
        let mut batch = WriteBatch::default();
        let pruned = self.pruned();
        let mut ids: BTreeMap<TransactionId, Version> = BTreeMap::new();
        for BackfillRecord { block, results } in records {
            let height = block.header().height;
            let key = height_key(height);
            if height >= pruned {
                batch.put_cf(database.family(Family::Bodies)?, key, block.body_bytes());
            }
            batch.put_cf(database.family(Family::Results)?, key, codec::encode(results));
            for (transaction, position) in block.transactions().iter().zip(0..) {
                ids.entry(transaction.id()).or_insert(Version { height, position });
            }
            let applied = block.transactions().iter().zip(0..).zip(&results.outcomes);
            for ((transaction, position), _) in applied.filter(|(_, outcome)| **outcome == Outcome::Applied) {
                for (key, written) in written_keys(transaction) {
                    let key = schema::history_key(&key, Version { height, position });
                    batch.put_cf(database.family(Family::History)?, key, codec::encode(&written));
                }
            }
        }
        let write_guard = self.0.derived_write_lock.lock();
        self.index_first_positions(&mut batch, ids)?;
        self.put_gap(&mut batch, remaining_gap)?;
        self.write_ingested(batch, Durability::Logged)?;
        drop(write_guard);
        self.0.missing.lock().gap = remaining_gap;
        Ok(())
    }

    /// Adds `ids` to the transaction index, keeping the earliest position of each id regardless of arrival order.
    fn index_first_positions(
        &self,
        batch: &mut WriteBatch,
        ids: BTreeMap<TransactionId, Version>,
    ) -> Result<(), StoreError> {
        let database = &self.0.database;
        let family = database.family(Family::Transactions)?;
        let keys: Vec<[u8; 32]> = ids.keys().map(|id| *id.0.as_bytes()).collect();
        let indexed = database.get_many(Family::Transactions, &keys, |key, value| {
            let indexed = value.map(schema::decode_position).transpose();
            indexed.map_err(|error| corrupt_record(Family::Transactions, key, RecordCorruption::Decode(error)))
        })?;
        for ((id, version), indexed) in ids.into_iter().zip(indexed) {
            if indexed.is_none_or(|indexed| indexed > version) {
                batch.put_cf(family, id.0.as_bytes(), schema::encode_position(version));
            }
        }
        Ok(())
    }

    /// Deletes the state, the state journal and the replay-protection set, before a snapshot is loaded.
    pub(crate) fn clear_state(&self) -> Result<(), StoreError> {
        self.0.position.lock().replay_set_complete_after = None;
        self.discard_index()?;
        self.migrate()?;
        let mut batch = WriteBatch::default();
        for family in [Family::State, Family::Recent, Family::Journal] {
            batch.delete_range_cf(self.0.database.family(family)?, [].as_slice(), schema::ABOVE_ALL_KEYS);
        }
        self.write_ingested(batch, Durability::Derived)?;
        self.note_state_cleared();
        Ok(())
    }

    /// Writes state records from a snapshot.
    pub(crate) fn put_state(&self, records: &[(StateKey, StoredValue)]) -> Result<(), StoreError> {
        let family = self.0.database.family(Family::State)?;
        let mut batch = WriteBatch::default();
        for (key, stored) in records {
            batch.put_cf(family, key, schema::encode_state_value(stored.as_ref()));
        }
        self.write_ingested(batch, Durability::Derived)
    }

    /// Appends entries to a state journal that is being rebuilt from a snapshot. The executor indexes them later.
    pub(crate) fn put_journal_entries(
        &self,
        journal: &mut Journal,
        entries: &[JournalEntry],
    ) -> Result<(), StoreError> {
        let mut derived = DerivedWriter::new(self, WriteOnlyPolicy::Stored);
        let mut buffer = Vec::new();
        let encoded = runs::put(&mut derived.block, journal.size(), entries, &mut buffer);
        journal.extend(encoded.iter().map(EntryRef::appended));
        derived.write()
    }

    /// Adds entries to the replay-protection set.
    pub(crate) fn put_replay_keys(&self, entries: &[ReplayKey]) -> Result<(), StoreError> {
        let family = self.0.database.family(Family::Recent)?;
        let mut batch = WriteBatch::default();
        for entry in entries {
            batch.put_cf(family, schema::recent_key(entry), []);
        }
        self.write_ingested(batch, Durability::Derived)
    }

    /// Records the first height from which the store has details and computed history. Zero means that it has all.
    pub(crate) fn set_computed_from(&self, height: Height) -> Result<(), StoreError> {
        if self.view()?.computed_from()? == height {
            return Ok(());
        }
        let family = self.0.database.family(Family::Meta)?;
        let mut batch = WriteBatch::default();
        match height {
            Height::ZERO => batch.delete_cf(family, meta::COMPUTED_FROM),
            _ => batch.put_cf(family, meta::COMPUTED_FROM, height_key(height)),
        }
        self.write_ingested(batch, Durability::Derived)
    }

    /// Records the execution commitment of a snapshot that has been loaded, so that execution resumes after its height.
    pub(crate) fn set_executed(&self, executed: ExecutionCommitment, lthash: &LtHash) -> Result<(), StoreError> {
        let database = &self.0.database;
        let frontier = self.frontier_to(executed.height)?;
        let stored = self.view()?.results(executed.height)?;
        let outcomes = stored.map(|stored| stored.outcomes).unwrap_or_default();
        let results = ResultsRecord { executed, outcomes };
        let mut batch = WriteBatch::default();
        let family = database.family(Family::Results)?;
        let key = height_key(executed.height);
        batch.put_cf(family, key, codec::encode(&results));
        let family = database.family(Family::Meta)?;
        batch.put_cf(family, meta::EXECUTED, codec::encode(&executed));
        batch.put_cf(family, meta::LATTICE, lthash.to_bytes());
        batch.put_cf(family, meta::FRONTIER, codec::encode(&frontier));
        self.write_ingested(batch, Durability::Derived)?;
        self.0.position.lock().executed = executed.height;
        Ok(())
    }

    /// Copies the engine's state (vote, start counter, recovery target, last signed block, lock and peer watermarks)
    /// from the store that this one replaces, and marks the tip as committed.
    pub(crate) fn copy_raft_state(&self, source: &Self) -> Result<(), StoreError> {
        let database = &self.0.database;
        let family = database.family(Family::Meta)?;
        let mut batch = WriteBatch::default();
        let is_raft_state = |key: &[u8]| {
            [meta::VOTE, meta::START, meta::RECOVER, meta::SIGNED, meta::LOCK].contains(&key)
                || key.starts_with(meta::PROMISE)
        };
        for record in self.records(Family::Meta)? {
            let (key, _) = record?;
            if is_raft_state(&key) {
                batch.delete_cf(family, key);
            }
        }
        for record in source.records(Family::Meta)? {
            let (key, value) = record?;
            if is_raft_state(&key) {
                batch.put_cf(family, key, value);
            }
        }
        batch.put_cf(family, meta::COMMIT, height_key(self.tip().height));
        self.write_ingested(batch, Durability::Synced)
    }

    pub(super) fn write_ingested(&self, batch: WriteBatch, durability: Durability) -> Result<(), StoreError> {
        self.check_writable()?;
        let database = &self.0.database;
        // The overlay may have a later position of a backfilled transaction.
        let written = database.drain().and_then(|()| database.write(batch, durability));
        written.map_err(|error| self.poison(error))
    }
}

/// The keys that an applied transaction writes, each with its last put or delete.
fn written_keys(transaction: &SignedTransaction) -> BTreeMap<StateKey, HistoryRecord> {
    let mut written = BTreeMap::new();
    for (operation, index) in transaction.body().operations.iter().zip(0_u32..) {
        let (namespace, key, deleted) = match operation {
            Operation::Put { namespace, key, .. } => (namespace, key, false),
            Operation::Delete { namespace, key } => (namespace, key, true),
            Operation::Require { .. } => continue,
        };
        let record = HistoryRecord { deleted, operation: index };
        written.insert(StateKey::new(namespace, key), record);
    }
    written
}
