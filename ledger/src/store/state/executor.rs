//! The executor, which executes committed blocks and writes the derived data.
//!
//! The state, results, key history, indexes and replay-protection set of a block are written in one batch with its
//! height, bypassing the WAL. A crash reverts all of them to the same earlier height, and the remaining blocks are
//! executed again from the log. The executed height never exceeds the tip. The caller must pass only committed blocks.

use std::sync::Arc;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, TimeMs};
use quipu_crypto::lthash::{LTHASH_LENGTH, LtHash};
use quipu_crypto::merkle::Frontier;
use rocksdb::WriteBatch;

use super::batch::{DerivedReader, DerivedWriter};
use super::exec_pool::ExecutionPool;
use super::pre_state::PreState;
use super::{journal, tx_index};
use crate::block::{Block, BlockKind, ExecutionCommitment};
use crate::codec;
use crate::execute::{self, Effects, ExecutionProgress};
use crate::journal::Journal;
use crate::membership::Membership;
use crate::operation::Version;
use crate::result::TransactionResult;
use crate::store::db::Durability;
use crate::store::error::{BlockCorruption, RecordCorruption, StoreError};
use crate::store::replay::write_only::{RESUME_STATE_KEY, RecordChecksums, ResumeState, WriteOnlyPolicy};
use crate::store::schema::{Family, HistoryRecord, ResultsRecord, height_key, meta};
use crate::store::{Store, corrupt_record, log, read_executed, read_meta, required, schema};

/// Executes blocks in order and stores the results. A store has at most one executor at a time.
pub struct Executor {
    store: Store,
    derived: DerivedWriter,
    pool: ExecutionPool,
    progress: ExecutionProgress,
    frontier: Frontier,
    /// None in a network without state proofs.
    journal: Option<Journal>,
    /// The last executed block. `time` is its timestamp.
    last: BlockId,
    time: TimeMs,
    /// The membership in force at the last executed block.
    membership: Arc<Membership>,
}

/// The result of executing a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExecutedBlock {
    /// The execution commitment after the block.
    pub executed: ExecutionCommitment,
    /// The result of each transaction, in block order.
    pub results: Vec<TransactionResult>,
}

impl Executor {
    /// Resumes execution at the store's executed height, which a crash may have lowered.
    ///
    /// # Errors
    /// If the store already has an executor, or a record that it needs is corrupt.
    pub fn open(store: &Store) -> Result<Self, StoreError> {
        Self::open_with(store, ExecutionPool::none())
    }

    /// Like [`Self::open`], with a thread pool for parallel execution. The results are the same.
    ///
    /// # Errors
    /// Like [`Self::open`].
    pub fn open_with(store: &Store, pool: ExecutionPool) -> Result<Self, StoreError> {
        Self::open_with_policy(store, pool, WriteOnlyPolicy::Stored)
    }

    /// Like [`Self::open_with`], with a policy for write-only records. A store that has executed before keeps its
    /// original policy, and `policy` is ignored.
    pub(crate) fn open_with_policy(
        store: &Store,
        pool: ExecutionPool,
        policy: WriteOnlyPolicy,
    ) -> Result<Self, StoreError> {
        store.claim_executor()?;
        Self::resume(store, pool, policy).inspect_err(|_| store.release_executor())
    }

    fn resume(store: &Store, pool: ExecutionPool, policy: WriteOnlyPolicy) -> Result<Self, StoreError> {
        let database = &store.0.database;
        let Some(executed) = read_executed(database)? else {
            return Self::execute_genesis(store, pool, policy);
        };
        let resume_state = ResumeState::read(database)?;
        let lthash = read_meta(database, meta::LATTICE, decode_lthash)?;
        let lthash = required(lthash, Family::Meta, meta::LATTICE)?;
        let frontier = read_meta(database, meta::FRONTIER, schema::decode_frontier)?;
        let frontier = required(frontier, Family::Meta, meta::FRONTIER)?;
        let mismatch = |key: &[u8]| corrupt_record(Family::Meta, key, RecordCorruption::Dangling);
        if executed.height > store.tip().height {
            return Err(mismatch(meta::EXECUTED));
        }
        if lthash.digest() != executed.state_digest {
            return Err(mismatch(meta::LATTICE));
        }
        if frontier.count() != executed.height.next().get() {
            return Err(mismatch(meta::FRONTIER));
        }
        let header = read_required(store, executed.height, Store::header)?;
        let last = read_required(store, executed.height, Store::block_id)?;
        let membership = membership_of(&read_required(store, header.membership, Store::block)?)?;
        let journal = membership
            .parameters
            .state_proofs
            .then(|| journal::open(database, resume_state.as_ref()))
            .transpose()?;
        if executed.state_root != state_root_at(journal.as_ref(), executed.height) {
            return Err(mismatch(meta::EXECUTED));
        }
        Ok(Self {
            store: store.clone(),
            derived: DerivedWriter::new(
                store,
                resume_state.map_or(WriteOnlyPolicy::Stored, ResumeState::into_policy),
                true,
            ),
            pool,
            progress: ExecutionProgress {
                executed,
                lattice: lthash,
            },
            frontier,
            last,
            time: header.time,
            membership,
            journal,
        })
    }

    /// Executes block 0, which changes no state.
    fn execute_genesis(store: &Store, pool: ExecutionPool, policy: WriteOnlyPolicy) -> Result<Self, StoreError> {
        let block = read_required(store, Height::ZERO, Store::block)?;
        let mut frontier = Frontier::new();
        log::push_chain_leaf(&mut frontier, &block.hash());
        let membership = membership_of(&block)?;
        let mut derived = DerivedWriter::new(store, policy, false);
        let has_journal = membership.parameters.state_proofs;
        let journal = has_journal.then(|| journal::create(&mut derived)).transpose()?;
        let mut executor = Self {
            store: store.clone(),
            derived,
            pool,
            progress: ExecutionProgress::genesis(),
            frontier,
            last: block.id(),
            time: block.header().time,
            membership,
            journal,
        };
        let (derived, journal) = (&mut executor.derived, executor.journal.as_ref());
        put_progress(derived, &executor.progress, (&executor.frontier, journal), &[])?;
        executor.derived.finish_block(Height::ZERO)?;
        Ok(executor)
    }

    /// The execution commitment after the last executed block.
    #[must_use]
    pub const fn executed(&self) -> ExecutionCommitment {
        self.progress.executed
    }

    /// The last executed block.
    #[must_use]
    pub const fn last(&self) -> BlockId {
        self.last
    }

    /// The membership in force at the last executed block, which determines write permissions.
    #[must_use]
    pub const fn membership(&self) -> &Arc<Membership> {
        &self.membership
    }

    /// The policy for records that execution never reads back.
    pub(crate) const fn write_only_policy(&self) -> &WriteOnlyPolicy {
        &self.derived.write_only
    }

    /// Returns a reader of the derived records, and the checksums of the write-only records if those are checksummed.
    ///
    /// # Errors
    /// If flushing the overlay fails, which poisons the store.
    pub(crate) fn derived_records(&mut self) -> Result<(DerivedReader<'_>, Option<&RecordChecksums>), StoreError> {
        self.derived.prepare_scan()?;
        let checksums = match &self.derived.write_only {
            WriteOnlyPolicy::Checksummed(checksums) => Some(checksums),
            WriteOnlyPolicy::Stored | WriteOnlyPolicy::Dropped => None,
        };
        Ok((self.derived.reader(), checksums))
    }

    /// Writes the verifier's overlay, if there is one, to the database.
    ///
    /// # Errors
    /// If the write fails, which poisons the store.
    pub(crate) fn flush_overlay(&mut self) -> Result<(), StoreError> {
        self.derived.flush_overlay()
    }

    /// Executes the next block, which must be committed and in the log.
    ///
    /// # Errors
    /// If it is not the next block, or the database fails. A failed write poisons the store.
    pub fn execute(&mut self, block: &Block) -> Result<ExecutedBlock, StoreError> {
        self.store.check_writable()?;
        let (id, tip) = (block.id(), self.store.tip());
        let follows = id.height == self.last.height.next() && block.header().previous == self.last.hash;
        if !follows || id.height > tip.height {
            let executed = self.last;
            return Err(StoreError::NotExecutable { block: id, executed });
        }
        if block.header().kind == BlockKind::Membership {
            self.membership = membership_of(block)?;
        }
        let pre_state = PreState::new(self.derived.reader(), self.journal.is_some());
        let effects = execute::execute_with(&self.pool, &pre_state, block, &self.membership)?;
        let cached_entries = pre_state.into_journal_entries();
        let mut frontier = self.frontier.clone();
        log::push_chain_leaf(&mut frontier, &id.hash);

        let write_guard = self.store.0.derived_write_lock.lock();
        put_effects(&mut self.derived, id.height, &effects)?;
        self.store.0.position.lock().replay_set_complete_after = Some(block.header().time);
        tx_index::put(&mut self.derived, block, &effects, self.time)?;
        if let Some(journal) = &mut self.journal {
            journal::advance(&mut self.derived, journal, id.height, &effects.changes, cached_entries)?;
        }
        let root = state_root_at(self.journal.as_ref(), id.height);
        let progress = self.progress.after(&effects, root);
        let trees = (&frontier, self.journal.as_ref());
        put_progress(&mut self.derived, &progress, trees, &effects.results)?;
        self.derived.finish_block(id.height)?;
        drop(write_guard);
        self.store.tick_blob_gc();

        self.progress = progress;
        self.frontier = frontier;
        self.last = id;
        self.time = block.header().time;
        Ok(ExecutedBlock {
            executed: self.progress.executed,
            results: effects.results,
        })
    }
}

/// Writes a block's state changes and their key history entries.
fn put_effects(derived: &mut DerivedWriter, height: Height, effects: &Effects<'_>) -> Result<(), StoreError> {
    let changes = effects.changes.iter();
    let values = changes.filter_map(|change| match change.after {
        Some(stored) => Some((&change.key, Some(schema::encode_state_value(stored)))),
        None => change.before.is_some().then_some((&change.key, None)),
    });
    derived.put(Family::State, values)?;
    let written = effects.changes.iter().flat_map(|change| {
        change.written.iter().map(move |written| {
            let value = HistoryRecord {
                deleted: written.deleted,
                operation: written.operation,
            };
            let position = written.position;
            let key = schema::history_key(&change.key, Version { height, position });
            (key, codec::encode(&value))
        })
    });
    derived.put_write_only(Family::History, written)
}

/// Writes a block's results, and the metadata needed to resume execution after it.
fn put_progress(
    derived: &mut DerivedWriter,
    progress: &ExecutionProgress,
    (chain_frontier, journal): (&Frontier, Option<&Journal>),
    results: &[TransactionResult],
) -> Result<(), StoreError> {
    let executed = progress.executed;
    let outcomes = results.iter().map(|result| result.outcome).collect();
    let record = ResultsRecord { executed, outcomes };
    derived.put(
        Family::Results,
        [(height_key(executed.height), Some(codec::encode(&record)))],
    )?;
    let resume_state = derived.write_only.resume_state(journal.map(Journal::open));
    let records = [
        (meta::EXECUTED, codec::encode(&executed)),
        (meta::LATTICE, progress.lattice.to_bytes().to_vec()),
        (meta::FRONTIER, codec::encode(chain_frontier)),
    ];
    let resume_state = resume_state.map(|resume_state| (RESUME_STATE_KEY, codec::encode(&resume_state)));
    let records = records.into_iter().chain(resume_state);
    derived.put(Family::Meta, records.map(|(key, value)| (key, Some(value))))
}

impl Drop for Executor {
    fn drop(&mut self) {
        self.store.release_executor();
    }
}

impl Store {
    /// Writes the derived records of the block at `executed`, and advances the executed height.
    pub(crate) fn write_derived(&self, batch: WriteBatch, executed: Height) -> Result<(), StoreError> {
        self.check_writable()?;
        let written = self.0.database.write(batch, Durability::Derived);
        written.map_err(|error| self.poison(error))?;
        self.0.position.lock().executed = executed;
        Ok(())
    }
}

/// The state root for the execution commitment at `height`. It is zero for block 0, and without a journal.
fn state_root_at(journal: Option<&Journal>, height: Height) -> Hash {
    let journal = journal.filter(|_| height > Height::ZERO);
    journal.map_or(Hash::ZERO, Journal::root)
}

fn membership_of(block: &Block) -> Result<Arc<Membership>, StoreError> {
    let (height, damage) = (block.header().height, BlockCorruption::NoMembership);
    let membership = block.membership().ok_or(StoreError::DamagedBlock { height, damage })?;
    Ok(Arc::new(membership.clone()))
}

fn read_required<T>(
    store: &Store,
    height: Height,
    read: impl FnOnce(&Store, Height) -> Result<Option<T>, StoreError>,
) -> Result<T, StoreError> {
    let damage = BlockCorruption::NoHeader;
    read(store, height)?.ok_or(StoreError::DamagedBlock { height, damage })
}

fn decode_lthash(bytes: &[u8]) -> Result<LtHash, codec::DecodeError> {
    let bytes: &[u8; LTHASH_LENGTH] = bytes.try_into().map_err(|_| codec::DecodeError::Malformed)?;
    Ok(LtHash::from_bytes(bytes))
}
