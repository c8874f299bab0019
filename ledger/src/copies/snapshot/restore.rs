//! Restoration of a store from a downloaded snapshot: loading the chunks, rebuilding the replay-protection set, and
//! executing the blocks up to the certified tip.
//!
//! The snapshot is trusted only after the local execution commitment has matched a certified one, at the first height
//! at or above the snapshot's that a header commits to, or else one that enough voters have reported. Restoration is
//! idempotent, so it can be repeated after a crash.

use std::fs;
use std::io::{self, ErrorKind};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_crypto::lthash::LtHash;

use super::backfill::{expect_block, header};
use super::chunk::Chunk;
use super::download::{SnapshotDownload, block};
use super::{InvalidSyncData, StateSyncError, file_error};
use crate::chain::block::ExecutionCommitment;
use crate::chain::result::{Outcome, Reason};
use crate::execution::execute::{ReplayKey, replay_boundary};
use crate::execution::governance::{Governance, Level};
use crate::proofs::journal::{Journal, JournalEntry};
use crate::storage::store::schema::RequiredLevel;
use crate::storage::store::{ExecutionPool, Executor, Store, StoreError, StoreOptions};
use crate::storage::sync::{BackfillBlock, SignedManifest, SnapshotManifest};

/// The result of restoring a store from a snapshot.
pub enum RestoreOutcome {
    /// The snapshot is valid, and the store has executed up to its tip.
    Whole(SnapshotDownload),
    /// The signed snapshot is invalid. The download continues with another manifest.
    Deceived(SnapshotDownload, Box<SignedManifest>, InvalidSyncData),
}

impl SnapshotDownload {
    /// Loads the snapshot, executes the later blocks and checks the result against the certified headers. `current` is
    /// the node's current store.
    ///
    /// # Errors
    /// If a store or file operation fails, or [`StateSyncError::is_upgrade_needed`]. An invalid snapshot is reported as
    /// [`RestoreOutcome::Deceived`].
    pub fn assemble(
        self,
        current: &Store,
        options: &StoreOptions,
        pool: ExecutionPool,
    ) -> Result<RestoreOutcome, StateSyncError> {
        self.assemble_with(current, options, pool, &mut |_| Vec::new())
    }

    /// Like [`Self::assemble`]. If the snapshot claims an upgrade that this program does not implement, only that
    /// upgrade's block can tell a false state from a true one. If the download lacks the block, `fetch_block` is called
    /// with its height, and returns the copies that peers offer. They need not be genuine.
    ///
    /// Without a genuine copy, the outcome is [`InvalidSyncData::Block`], for which the sender is not to blame.
    ///
    /// # Errors
    /// Like [`Self::assemble`].
    pub fn assemble_with(
        mut self,
        current: &Store,
        options: &StoreOptions,
        pool: ExecutionPool,
        fetch_block: &mut dyn FnMut(Height) -> Vec<BackfillBlock>,
    ) -> Result<RestoreOutcome, StateSyncError> {
        let Some(signed) = self.manifest().cloned().map(Box::new) else {
            return Ok(RestoreOutcome::Whole(self));
        };
        let manifest = &signed.manifest;
        if header(self.store(), manifest.height)?.hash() != manifest.block {
            let misbehaviour = InvalidSyncData::History(manifest.height);
            self.forget_manifest()?;
            return Ok(RestoreOutcome::Deceived(self, signed, misbehaviour));
        }
        let misbehaviour = InvalidSyncData::State(manifest.height);
        let certified = first_commitment_from(self.store(), manifest.height)?.unwrap_or(self.trusted_result());
        let loaded = self.load_snapshot(manifest)?;
        let loaded = loaded.filter(|(executed, _)| certified.height > executed.height || certified == *executed);
        let (Some((executed, lthash)), Some((governance, upgrades))) = (loaded, self.claimed_governance(manifest)?)
        else {
            self.forget_manifest()?;
            return Ok(RestoreOutcome::Deceived(self, signed, misbehaviour));
        };
        if let Some(error) = self.lack_of_index_space(options)? {
            let error = file_error(self.store().dir())(error);
            self.reset_staging_store(current, options)?.forget_manifest()?;
            return Err(error);
        }
        let unimplemented = upgrades.iter().copied().find(|upgrade| upgrade.level > Level::HIGHEST);
        // Execution writes the details and the computed history of every block after the snapshot.
        self.store().set_computed_from(Height::ZERO)?;
        // Record the executed height only after these checks, so that a rejected state is never marked as executed.
        self.store().set_executed(executed, &lthash)?;
        let executor = Executor::open_unverified(self.store(), pool, governance)
            .and_then(|mut executor| self.execute_to(&mut executor, certified.height).map(|()| executor));
        let confirmed = match executor {
            Ok(executor) => (executor.executed() == certified).then_some(executor),
            // Inconsistent records must come from the snapshot: disk corruption would fail a checksum first.
            Err(StoreError::DamagedRecord { .. }) => None,
            Err(error) => return Err(error.into()),
        };
        let Some(mut executor) = confirmed else {
            // At a level that this program does not implement, a true state can fail too. The upgrade's block decides.
            let misbehaviour = match unimplemented {
                None => Ok(misbehaviour),
                Some(upgrade) => match self.confirms(upgrade, fetch_block)? {
                    Some(true) => Err(StoreError::upgrade_needed(upgrade)),
                    Some(false) => Ok(misbehaviour),
                    // The snapshot is unusable, but it is no evidence of a false state.
                    None => Ok(InvalidSyncData::Block { height: upgrade.height }),
                },
            };
            // Discard everything that was derived from the unverified state.
            let mut download = self.reset_staging_store(current, options)?;
            download.forget_manifest()?;
            return Ok(RestoreOutcome::Deceived(download, signed, misbehaviour?));
        };
        if let Some(upgrade) = unimplemented {
            return Err(StoreError::upgrade_needed(upgrade).into());
        }
        self.adopt_level(executed.height)?;
        self.execute_to(&mut executor, self.tip().height)?;
        drop(executor);
        self.store().flush()?;
        Ok(RestoreOutcome::Whole(self))
    }

    /// Why the key index of the loaded journal does not fit above [`Self::set_min_free`], if it does not.
    fn lack_of_index_space(&self, options: &StoreOptions) -> Result<Option<io::Error>, StoreError> {
        let Some(floor) = self.min_free else { return Ok(None) };
        let needed = self.store().space_for_index(options)?;
        let free = self.free_space()?;
        Ok((needed > free.saturating_sub(floor)).then(|| {
            let needed = needed.div_ceil(1 << 20);
            let floor = floor >> 20;
            let free = free >> 20;
            let text = format!(
                "not enough space to build the key index of the snapshot: that needs about {needed} MiB, {floor} MiB \
                 must stay free, and the disk has {free} MiB free"
            );
            io::Error::new(ErrorKind::StorageFull, text)
        }))
    }

    /// Whether the block that `upgrade` names has that upgrade. `None` if the block cannot be had.
    fn confirms(
        &self,
        upgrade: RequiredLevel,
        fetch_block: &mut dyn FnMut(Height) -> Vec<BackfillBlock>,
    ) -> Result<Option<bool>, StoreError> {
        let store = self.store();
        let height = upgrade.height;
        let found = if store.has_body(height)? {
            Some(block(store, height)?)
        } else {
            let mut copies = fetch_block(height).into_iter();
            copies.find_map(|copy| expect_block(store, height, &copy.block).ok())
        };
        found.map(|block| store.confirms(&block, upgrade)).transpose()
    }

    /// The governance and the upgrades in the loaded state, or `None` if its system records are invalid.
    fn claimed_governance(
        &self,
        manifest: &SnapshotManifest,
    ) -> Result<Option<(Governance, Vec<RequiredLevel>)>, StoreError> {
        match self.store().view()?.read_governance(manifest.height) {
            Err(StoreError::DamagedRecord { .. }) => Ok(None),
            read => read.map(Some),
        }
    }

    /// Records the upgrades in the state, which must be verified, because the store's format version never falls again.
    /// `height` is that of the snapshot.
    fn adopt_level(&self, height: Height) -> Result<(), StoreError> {
        let view = self.store().view()?;
        let (_, upgrades) = view.read_governance(view.height())?;
        let computed_from = match upgrades.first() {
            Some(first) if first.height <= height => height.next(),
            _ => Height::ZERO,
        };
        self.store().update_upgrades(|recorded| *recorded = upgrades)?;
        self.store().set_computed_from(computed_from)
    }

    fn execute_to(&self, executor: &mut Executor, last: Height) -> Result<(), StoreError> {
        while executor.executed().height < last {
            executor.execute(&block(self.store(), executor.executed().height.next())?)?;
        }
        Ok(())
    }

    /// Loads the chunks and rebuilds the replay-protection set. Returns the execution commitment at the snapshot's
    /// height and the LtHash behind its state digest, or `None` if the chunks are malformed.
    fn load_snapshot(
        &self,
        manifest: &SnapshotManifest,
    ) -> Result<Option<(ExecutionCommitment, LtHash)>, StateSyncError> {
        let store = self.store();
        store.clear_state()?;
        let mut lthash = LtHash::new();
        let mut last_key = None;
        let digest_mode = header(store, Height::ZERO)?.digesting();
        let (state, journal) = manifest.parts();
        for hash in state {
            let bytes = self.read_chunk(*hash)?;
            let Ok(records) = Chunk::decode(&bytes) else {
                return Ok(None);
            };
            // Keys must ascend across chunks too, or a duplicate key would be counted twice in the digest.
            if records.first().map(|(key, _)| key) <= last_key.as_ref() {
                return Ok(None);
            }
            for (key, stored) in &records {
                lthash.add_element(&digest_mode.element(key, stored.as_ref()));
            }
            store.put_state(&records)?;
            last_key = records.into_iter().next_back().map(|(key, _)| key);
        }
        let Some(state_root) = self.load_journal(journal, manifest.height)? else {
            return Ok(None);
        };
        self.rebuild_replay_protection(manifest.height)?;
        let executed = ExecutionCommitment {
            height: manifest.height,
            state_digest: lthash.digest(),
            results_chain: store.executed_at(manifest.height)?.unwrap_or_default().results_chain,
            state_root,
        };
        Ok(Some((executed, lthash)))
    }

    /// Reads a downloaded chunk. It was verified on arrival, so a hash mismatch is the local disk's fault, not a
    /// peer's.
    fn read_chunk(&self, hash: Hash) -> Result<Vec<u8>, StateSyncError> {
        let path = self.chunk_file(hash);
        let bytes = fs::read(&path).map_err(file_error(&path))?;
        if Chunk::hash(&bytes) != hash {
            fs::remove_file(&path).map_err(file_error(&path))?;
            return Err(file_error(&path)(io::Error::new(ErrorKind::InvalidData, "the downloaded chunk is damaged")));
        }
        Ok(bytes)
    }

    /// Rebuilds the state journal from its entries. Returns the state root, or `None` if the entries are invalid.
    fn load_journal(&self, chunks: &[Hash], height: Height) -> Result<Option<Hash>, StateSyncError> {
        let mut journal = Journal::empty();
        for hash in chunks {
            let Ok(entries) = Chunk::decode_entries(&self.read_chunk(*hash)?) else {
                return Ok(None);
            };
            let is_consecutive = entries.iter().map(|(index, _)| *index).eq((journal.size()..).take(entries.len()));
            if !is_consecutive {
                return Ok(None);
            }
            let entries: Vec<JournalEntry> = entries.into_iter().map(|(_, entry)| entry).collect();
            self.store().put_journal_entries(&mut journal, &entries)?;
        }
        let genesis = block(self.store(), Height::ZERO)?;
        let has_journal = genesis.membership().is_some_and(|first| first.parameters.state_proofs);
        Ok(match (has_journal, height) {
            (false, _) => (journal.size() == 0).then_some(Hash::ZERO),
            // No header commits to the initial journal's root, but that root is the same in every network.
            (true, Height::ZERO) => (journal.root() == Journal::default().root()).then_some(Hash::ZERO),
            (true, _) => Some(journal.root()),
        })
    }

    /// Rebuilds the replay-protection set as of height `snapshot_height` from the blocks up to that height.
    fn rebuild_replay_protection(&self, snapshot_height: Height) -> Result<(), StateSyncError> {
        let store = self.store();
        let boundary = replay_boundary(header(store, snapshot_height)?.time);
        let mut at = Some(snapshot_height);
        while let Some(height) = at {
            if self.is_outside_replay_window(height, snapshot_height)? {
                break;
            }
            let results = store.view()?.results(height)?;
            let outcomes = results.map(|results| results.outcomes).unwrap_or_default();
            let block = block(store, height)?;
            let executed = block.transactions().iter().zip(&outcomes);
            let executed = executed
                .filter(|(_, outcome)| !matches!(outcome, Outcome::Failed(Reason::Expired | Reason::Duplicate)));
            let entries = executed.map(|(transaction, _)| ReplayKey::of(transaction));
            let entries: Vec<ReplayKey> = entries.filter(|entry| entry.expires_at > boundary).collect();
            store.put_replay_keys(&entries)?;
            at = height.previous();
        }
        Ok(())
    }
}

/// The first execution commitment in a header whose executed height is at least `height`.
fn first_commitment_from(store: &Store, height: Height) -> Result<Option<ExecutionCommitment>, StoreError> {
    for at in height.next().get()..=store.tip().height.get() {
        let commitment = header(store, Height(at))?.executed;
        if commitment.height >= height {
            return Ok(Some(commitment));
        }
    }
    Ok(None)
}
