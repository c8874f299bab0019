//! The store in which a chain is executed again. It is discarded afterwards or, for an import, kept as a node's data.
//!
//! It only ever holds validated blocks, in order, and the data derived from them.

use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;
use std::path::Path;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Incarnation};
use quipu_crypto::multiset_checksum::MultisetChecksumKey;

use super::false_outcome::{ReplayedBlock, UnconfirmedResults};
use super::raw_store::RawStore;
use super::report::{AuditFinding, FindingKind, VerifyError};
use super::scratch::SavedProgress;
use super::shards::ShardRecords;
use super::{digest, partial};
use crate::applications::intent::IntentRecords;
use crate::applications::policy::Detail;
use crate::applications::rule_list::DetailText;
use crate::chain::block::{Block, ExecutionCommitment, Header};
use crate::chain::certificate::Certificate;
use crate::chain::system::system_key;
use crate::storage::store::schema::{self, Family, ResultsRecord};
use crate::storage::store::{
    ExecutionPool, Executor, LogChange, RecordChecksums, Store, StoreError, StoreOptions, WriteOnlyPolicy,
};

/// A store and its executor.
pub(super) struct Replay {
    pub(super) store: Store,
    executor: Executor,
    /// The computed execution commitments, from the last height that a header committed to onwards.
    commitments: VecDeque<ExecutionCommitment>,
    last_claimed: Height,
    unconfirmed: UnconfirmedResults,
    /// The causes of refusals in the blocks of the last [`Self::execute`]. A scratch store does not keep them.
    pub(super) batch_details: BTreeMap<Height, BlockDetails>,
    /// Whether bodies are stored. A node needs them, but a verifier reads them from its source.
    keeps_bodies: bool,
    /// The last block executed by an earlier run, which also checked the signatures up to it.
    pub(super) saved_progress: SavedProgress,
}

/// The causes of one block's refusals, as in [`super::ObservedBlock`].
pub(super) struct BlockDetails {
    pub(super) details: Vec<(u32, Detail)>,
    pub(super) rules: Vec<(u32, DetailText)>,
}

impl Replay {
    /// Opens a replay in a scratch directory. Resumes an earlier replay there if it is intact and not past `last`.
    ///
    /// `last` is the height at which a copy will be compared. Write-only records are checksummed if it is given, and
    /// dropped otherwise. Details and computed history below `computed_from` are left out, as in that copy.
    pub(super) fn scratch(
        dir: &Path,
        genesis: &Block,
        last: Option<Height>,
        computed_from: Height,
    ) -> Result<Self, VerifyError> {
        let dir = dir.join("replay");
        let settings = replay_store_options();
        if let Some(resumed) = Self::resume(&dir, &settings, last, computed_from) {
            return Ok(resumed);
        }
        remove(&dir)?;
        let policy = match last {
            Some(_) => {
                let key = MultisetChecksumKey::generate().map_err(|error| VerifyError::Scratch(error.to_string()))?;
                WriteOnlyPolicy::Checksummed(RecordChecksums::new(key))
            }
            None => WriteOnlyPolicy::Dropped,
        };
        Self::new(&dir, genesis, Incarnation::default(), &settings, policy, computed_from)
    }

    /// Creates a temporary replay in `dir` that stores every record, except the computed ones below `computed_from`.
    pub(super) fn storing_all(dir: &Path, genesis: &Block, computed_from: Height) -> Result<Self, VerifyError> {
        remove(dir)?;
        Self::new(dir, genesis, Incarnation::default(), &replay_store_options(), WriteOnlyPolicy::Stored, computed_from)
    }

    /// Reopens an earlier replay in `dir`, if it is usable. Its state is hashed again and must match its stored digest.
    fn resume(dir: &Path, options: &StoreOptions, last: Option<Height>, computed_from: Height) -> Option<Self> {
        let store = Store::open_with(dir, options).ok()?;
        let executor = Executor::open_with(&store, ExecutionPool::new(0).ok()?).ok()?;
        let checked = executor.last();
        let lacks_checksums = last.is_some() && matches!(executor.write_only_policy(), WriteOnlyPolicy::Dropped);
        if lacks_checksums || last.is_some_and(|last| last < checked.height) {
            return None;
        }
        if last.is_some() && store.view().ok()?.computed_from().ok()? != computed_from {
            return None;
        }
        let genesis = store.header(Height::ZERO).ok()??;
        let places = executor.membership().parameters.state_proofs.then(|| store.records(Family::Places));
        let digest = digest::compute(&genesis, store.records(Family::State).ok()?, places.transpose().ok()?);
        if digest.ok()?.ok()? != executor.executed().state_digest {
            return None;
        }
        let from = checked.height.next();
        store.write_log(&[LogChange::Truncate { from }], false).ok()?;
        let commitments = VecDeque::from([store.executed_at(Height::ZERO).ok()??]);
        Some(Self {
            store,
            executor,
            commitments,
            last_claimed: Height::ZERO,
            unconfirmed: UnconfirmedResults::default(),
            batch_details: BTreeMap::new(),
            keeps_bodies: false,
            saved_progress: SavedProgress { height: checked.height, hash: checked.hash },
        })
    }

    /// Creates a replay whose store becomes a node's data.
    pub(super) fn for_import(dir: &Path, genesis: &Block, incarnation: Incarnation) -> Result<Self, VerifyError> {
        let replay =
            Self::new(dir, genesis, incarnation, &StoreOptions::default(), WriteOnlyPolicy::Stored, Height::ZERO)?;
        Ok(Self { keeps_bodies: true, ..replay })
    }

    fn new(
        dir: &Path,
        genesis: &Block,
        incarnation: Incarnation,
        options: &StoreOptions,
        policy: WriteOnlyPolicy,
        computed_from: Height,
    ) -> Result<Self, VerifyError> {
        let network = genesis.header().network;
        let store = Store::create_with(dir, network, genesis, incarnation, options)
            .map_err(|error| VerifyError::Scratch(error.to_string()))?;
        store.set_computed_from(computed_from).map_err(|error| store_error(&error))?;
        let pool = ExecutionPool::new(0).map_err(|error| store_error(&error))?;
        let executor = Executor::open_with_policy(&store, pool, policy).map_err(|error| store_error(&error))?;
        let commitments = VecDeque::from([executor.executed()]);
        Ok(Self {
            store,
            executor,
            commitments,
            last_claimed: Height::ZERO,
            unconfirmed: UnconfirmedResults::default(),
            batch_details: BTreeMap::new(),
            keeps_bodies: false,
            saved_progress: SavedProgress { height: Height::ZERO, hash: genesis.hash() },
        })
    }

    /// The checksums of the write-only records, if those are checksummed.
    pub(super) const fn checksums(&self) -> Option<&RecordChecksums> {
        match self.executor.write_only_policy() {
            WriteOnlyPolicy::Checksummed(checksums) => Some(checksums),
            WriteOnlyPolicy::Stored | WriteOnlyPolicy::Dropped => None,
        }
    }

    /// The records of intents and of shards in the replayed state.
    pub(super) fn linked_records(&mut self) -> Result<(IntentRecords, ShardRecords), VerifyError> {
        let mut intents = IntentRecords::default();
        let mut shards = ShardRecords::default();
        let system = system_key(&[]);
        let view = self.store.view().map_err(|error| store_error(&error))?;
        let state = view.records_from(Family::State, system.as_bytes());
        for record in state.map_err(|error| store_error(&error))? {
            let (key, value) = record.map_err(|error| store_error(&error))?;
            let Some(key) = key.strip_prefix(system.as_bytes()) else {
                break;
            };
            if let Ok(stored) = schema::decode_state_value(&value) {
                intents.add(key, &stored.value);
                shards.add(key, &stored.value);
            }
        }
        Ok((intents, shards))
    }

    /// Appends and executes blocks, and stores their certificates if this is an import. Returns a finding for each
    /// header whose execution commitment differs from the replay, and for each block whose outcomes in `copy` do.
    pub(super) fn execute(
        &mut self,
        blocks: &[Block],
        certificates: &[Certificate],
        copy: Option<&RawStore>,
    ) -> Result<Vec<AuditFinding>, VerifyError> {
        let new = |block: &&Block| block.header().height > self.saved_progress.height;
        let new: Vec<Block> = blocks.iter().filter(new).cloned().collect();
        let appended = if self.keeps_bodies {
            let append = new.into_iter().map(LogChange::Append);
            let certify = certificates.iter().cloned().map(LogChange::Certify);
            self.store.write_log(&append.chain(certify).collect::<Vec<_>>(), false)
        } else {
            self.store.append_without_bodies(&new)
        };
        appended.map_err(|error| store_error(&error))?;
        let mut findings = Vec::new();
        self.batch_details.clear();
        for block in blocks {
            let height = block.header().height;
            findings.extend(self.check_commitment(block.header()));
            let executed = if height > self.saved_progress.height {
                let before = self.executor.executed().results_chain;
                let done = self.executor.execute(block).map_err(|error| store_error(&error))?;
                let replayed =
                    ReplayedBlock { height, before, results: done.results, details: self.executor.details().to_vec() };
                let stored = copy.and_then(|copy| partial::stored_results(copy, height));
                let difference = stored.and_then(|stored| replayed.compare(&stored.outcomes));
                findings.extend(difference.map(|text| FindingKind::ChangedRecord.at_height(height, text)));
                let details = replayed.details.clone();
                let rules = self.executor.rule_details.clone();
                self.batch_details.insert(height, BlockDetails { details, rules });
                self.unconfirmed.push(replayed);
                Ok(Some(done.executed))
            } else {
                self.store.executed_at(height)
            };
            self.commitments.extend(executed.map_err(|error| store_error(&error))?);
        }
        Ok(findings)
    }

    /// The results of a block that this run or an earlier one has executed.
    pub(super) fn results(&self, height: Height) -> Result<Option<ResultsRecord>, VerifyError> {
        let results = self.store.view().and_then(|view| view.results(height));
        results.map_err(|error| store_error(&error))
    }

    /// Makes an imported store durable. Other replays are only flushed when progress is saved.
    pub(super) fn finish(&mut self) -> Result<(), VerifyError> {
        if self.keeps_bodies { self.flush() } else { Ok(()) }
    }

    /// Writes all of the replay's data to disk.
    pub(super) fn flush(&mut self) -> Result<(), VerifyError> {
        self.store.flush().map_err(|error| store_error(&error))
    }

    /// Compares the results chain that a source has recorded for its last block with the replay.
    pub(super) fn check_recorded_results(&mut self, (height, recorded): (Height, Hash)) -> Option<AuditFinding> {
        let computed = self.executor.executed();
        if computed.height != height || computed.results_chain == recorded {
            return None;
        }
        let claimed = ExecutionCommitment { results_chain: recorded, ..computed };
        let mut detail = "the outcomes recorded up to it differ from the result of replaying the chain".to_owned();
        if let Some(explanation) = self.unconfirmed.confirm(&claimed, &computed.results_chain) {
            detail = format!("{detail}. {explanation}");
        }
        Some(FindingKind::WrongExecuted.at_height(height, detail))
    }

    /// Compares a header's execution commitment with the replay. A repeated commitment is skipped: the chain rules
    /// require it to equal the one already checked.
    pub(super) fn check_commitment(&mut self, header: &Header) -> Option<AuditFinding> {
        let claimed = header.executed;
        if claimed.height == self.last_claimed {
            return None;
        }
        self.last_claimed = claimed.height;
        while self.commitments.front().is_some_and(|computed| computed.height < claimed.height) {
            self.commitments.pop_front();
        }
        let computed = self.commitments.front()?;
        let explanation = self.unconfirmed.confirm(&claimed, &computed.results_chain);
        let what = if computed.state_digest != claimed.state_digest {
            "state digest"
        } else if computed.results_chain != claimed.results_chain {
            "results chain hash"
        } else if computed == &claimed {
            return None;
        } else {
            "state root"
        };
        let mut detail =
            format!("its {what} for height {} differs from the result of replaying the chain", claimed.height);
        if let Some(explanation) = explanation {
            detail = format!("{detail}. {explanation}");
        }
        Some(FindingKind::WrongExecuted.at_height(header.height, detail))
    }
}

/// The options of a short-lived replay store: little memory, and no early flushes because of the WAL's size.
fn replay_store_options() -> StoreOptions {
    StoreOptions {
        block_cache: 64 * 1024 * 1024,
        write_buffers: 64 * 1024 * 1024,
        max_wal: 1024 * 1024 * 1024,
        ..StoreOptions::default()
    }
}

/// Removes a replay's directory, if it exists.
pub(super) fn remove(dir: &Path) -> Result<(), VerifyError> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(VerifyError::Scratch(error.to_string())),
        _ => Ok(()),
    }
}

fn store_error(error: &StoreError) -> VerifyError {
    VerifyError::Scratch(error.to_string())
}
