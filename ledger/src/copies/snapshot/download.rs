//! The state-sync state machine, and the staging directory in which it builds a new store.
//!
//! Verified data is saved in the staging directory, so a restarted node fetches only what is still missing. Chunks are
//! saved by hash and can be reused with another peer's manifest. The node's own store is not replaced before
//! [`SnapshotDownload::install`].

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height};
use quipu_crypto::key::PublicKey;

use super::backfill::{Backfill, expect_block, header};
use super::chunk::Chunk;
use super::{InvalidSyncData, StateSyncError, file_error};
use crate::chain::block::{Block, ExecutionCommitment};
use crate::chain::quorum::QuorumRule;
use crate::chain::rules::ChainTip;
use crate::execution::execute::replay_boundary;
use crate::storage::atomic_file::{self, SyncMode, WriteOptions};
use crate::storage::store::db::install;
use crate::storage::store::{BlockCorruption, Executor, Gap, LogChange, Store, StoreError, StoreOptions};
use crate::storage::sync::{BackfillBlock, HeaderBatch, SignedManifest};

/// The subdirectory with the staging store.
const STAGING_STORE_DIR: &str = "store";
/// The file with the manifest of the snapshot being downloaded.
const STAGED_MANIFEST_FILE: &str = "manifest";
/// The subdirectory with the downloaded chunks, each named by its hash.
const CHUNKS_DIR: &str = "chunks";

/// What a [`SnapshotDownload`] needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextFetch {
    /// A snapshot manifest, from any peer.
    Manifest,
    /// The chunk with this hash.
    Chunk(Hash),
    /// The headers from this height on.
    Headers(Height),
    /// The blocks from the second height down to the first, with their results.
    Blocks(Height, Height),
    /// The download is complete: call [`SnapshotDownload::assemble`].
    Nothing,
}

/// A state sync in progress. The steps are:
///
/// 1. Fetch a *snapshot*: the state after some height, in chunks, with a manifest signed by the sender.
/// 2. Fetch the chain's *headers* in certified batches, following membership changes from the genesis, until one
///    commits to the execution result at or above the snapshot's height. On a BFT chain that stands still, the voters'
///    own reports can replace that header ([`Self::add_reported_results`]).
/// 3. Fetch the *blocks* and results whose transactions may not have expired, to rebuild the replay-protection set.
/// 4. [`Self::assemble`] loads the snapshot, executes the later blocks and checks the result.
/// 5. [`Self::install`] replaces the node's store with the new one.
///
/// The node fetches older blocks afterwards, while it is already active ([`Backfill`]).
pub struct SnapshotDownload {
    dir: PathBuf,
    store: Store,
    tip: ChainTip,
    manifest: Option<SignedManifest>,
    /// The manifest's chunks that have not been downloaded yet.
    missing: BTreeSet<Hash>,
    backfill: Backfill,
    /// The executed height that the staging store inherited from the node's own store.
    base: Height,
    /// The height that the node knows to be committed. The new store must reach it.
    committed: Height,
    /// The longest time that a transaction can outlive its block under any membership of the chain, in milliseconds.
    replay_window_ms: u64,
    /// A result above the one in the last header, which enough voters have reported.
    reported: Option<ExecutionCommitment>,
    /// See [`Self::set_min_free`].
    pub(super) min_free: Option<u64>,
}

impl SnapshotDownload {
    /// Starts or resumes a download in the staging directory `dir`. `current` is the node's current store.
    ///
    /// # Errors
    /// If a store or file operation fails.
    pub fn open(dir: &Path, current: &Store, options: &StoreOptions) -> Result<Self, StateSyncError> {
        let store_dir = dir.join(STAGING_STORE_DIR);
        fs::create_dir_all(dir.join(CHUNKS_DIR)).map_err(file_error(dir))?;
        let existing = Store::open_with(&store_dir, options).ok();
        let store = match existing.filter(|store| is_resumable(store, current)) {
            Some(store) => store,
            None => create_staging_store(&store_dir, current, options)?,
        };
        store.set_index_memory(current.index_memory());
        let base = match store.gap() {
            Some(gap) => gap.first.previous().unwrap_or_default(),
            None => store.view()?.height(),
        };
        let mut download = Self {
            replay_window_ms: store.replay_window_ms()?,
            tip: chain_tip(&store, store.tip().height)?,
            backfill: Backfill::new(store.clone()),
            dir: dir.to_owned(),
            store,
            manifest: None,
            missing: BTreeSet::new(),
            base,
            committed: committed_height(current)?,
            reported: None,
            min_free: None,
        };
        if let Ok(bytes) = fs::read(dir.join(STAGED_MANIFEST_FILE)) {
            download.manifest = SignedManifest::decode(&bytes).ok();
            download.find_missing_chunks();
        }
        // The voters' reports do not outlast a restart, but the gap that ends at their result does.
        if download.store.gap().is_some_and(|gap| gap.last.height > download.trusted_result().height) {
            download.restart_backfill()?;
        }
        Ok(download)
    }

    /// Sets the free space, in bytes, that must remain once [`Self::assemble`] has built the snapshot's key index. If
    /// less would, that call discards the manifest, and fails with a [`StateSyncError::File`] of the kind
    /// [`StorageFull`](std::io::ErrorKind::StorageFull). The download can then be opened again.
    pub const fn set_min_free(&mut self, bytes: u64) {
        self.min_free = Some(bytes);
    }

    /// The last header in the staging store.
    #[must_use]
    pub fn tip(&self) -> BlockId {
        self.tip.id()
    }

    /// The manifest of the snapshot being downloaded, if one has been accepted.
    #[must_use]
    pub const fn manifest(&self) -> Option<&SignedManifest> {
        self.manifest.as_ref()
    }

    /// Returns what the caller should fetch next.
    ///
    /// # Errors
    /// If the store fails.
    pub fn wanted(&self) -> Result<NextFetch, StateSyncError> {
        let Some(snapshot_height) = self.manifest.as_ref().map(|signed| signed.manifest.height) else {
            return Ok(NextFetch::Manifest);
        };
        if let Some(hash) = self.missing.first() {
            return Ok(NextFetch::Chunk(*hash));
        }
        // The snapshot can only be verified once a certified header commits to the result at its height or later.
        let tip = self.tip.id().height;
        let commitment_height = self.trusted_result().height;
        if commitment_height < snapshot_height || tip <= self.base || tip < self.committed {
            return Ok(NextFetch::Headers(tip.next()));
        }
        let mut height = self.tip.id().height;
        while height > commitment_height.max(self.base) {
            if !self.store.has_body(height)? {
                return Ok(NextFetch::Blocks(commitment_height.max(self.base).next(), height));
            }
            height = height.previous().unwrap_or_default();
        }
        match self.backfill.wanted() {
            Some((first, last)) if !self.has_replay_window(snapshot_height)? => Ok(NextFetch::Blocks(first, last)),
            _ => Ok(NextFetch::Nothing),
        }
    }

    /// Verifies and stores a batch of headers that extends the tip.
    ///
    /// # Errors
    /// [`InvalidSyncData::Headers`] if they do not extend it, or are not certified.
    pub fn add_headers(&mut self, batch: HeaderBatch) -> Result<(), StateSyncError> {
        let verified = batch.verify(&self.tip, &self.store).map_err(InvalidSyncData::from)?;
        let tip = verified.tip.id();
        let links = &verified.links;
        self.store.append_headers(links, &verified.certificate, tip)?;
        self.tip = verified.tip;
        self.replay_window_ms = self.store.replay_window_ms()?;
        self.reported = None;
        self.restart_backfill()
    }

    /// On a BFT chain, trusts a result that no header names yet, if `f + 1` voters report it. `reports` has the latest
    /// result of each peer, by the key that authenticated it. Returns whether the snapshot can now be verified.
    ///
    /// The header that would name the result may need this node's signature, so the node cannot wait for it. One of those
    /// voters is honest, which is all that a certified header shows of its result too.
    ///
    /// # Errors
    /// If the store fails.
    pub fn add_reported_results(
        &mut self,
        reports: &BTreeMap<PublicKey, ExecutionCommitment>,
    ) -> Result<bool, StateSyncError> {
        let Some(signed) = self.manifest.as_ref().filter(|_| self.tip.header().is_bft()) else {
            return Ok(false);
        };
        // The result must be of a certified block, and the voters must be those of the certified chain.
        let useful = signed.manifest.height.max(self.trusted_result().height.next())..=self.tip.id().height;
        let voters = || self.tip.membership().voters();
        let results = || voters().filter_map(|voter| reports.get(&voter.key));
        let dishonest = QuorumRule::Byzantine.tolerated(voters().count());
        let is_agreed = |result: &ExecutionCommitment| results().filter(|other| *other == result).count() > dishonest;
        let Some(agreed) = results().find(|result| useful.contains(&result.height) && is_agreed(result)) else {
            return Ok(false);
        };
        self.reported = Some(*agreed);
        self.restart_backfill()?;
        Ok(true)
    }

    /// The latest result that is known to be right.
    pub(super) fn trusted_result(&self) -> ExecutionCommitment {
        self.reported.unwrap_or(self.tip.header().executed)
    }

    /// Makes the backfill start at the trusted result.
    fn restart_backfill(&mut self) -> Result<(), StateSyncError> {
        self.backfill.forget();
        let last = self.trusted_result();
        let first = self.base.next();
        Ok(self.store.set_gap((last.height >= first).then_some(Gap { first, last }))?)
    }

    /// Starts downloading the snapshot that `sender` offers. Chunks that are already on disk are reused.
    ///
    /// # Errors
    /// [`InvalidSyncData::Manifest`] if the manifest belongs to another network or is not signed by `sender`. If any
    /// key were accepted, a peer could sign false snapshots with throwaway keys and never be blamed.
    pub fn add_manifest(&mut self, signed: SignedManifest, sender: &PublicKey) -> Result<(), StateSyncError> {
        let is_from_sender = signed.signer == *sender && signed.is_signed();
        if signed.manifest.network != self.store.network() || !is_from_sender {
            return Err(InvalidSyncData::Manifest.into());
        }
        let path = self.dir.join(STAGED_MANIFEST_FILE);
        save(&path, &signed.encode())?;
        self.manifest = Some(signed);
        self.find_missing_chunks();
        Ok(())
    }

    /// Verifies and saves a chunk.
    ///
    /// # Errors
    /// [`InvalidSyncData::Chunk`] if `bytes` do not have this hash.
    pub fn add_chunk(&mut self, hash: Hash, bytes: &[u8]) -> Result<(), StateSyncError> {
        if Chunk::hash(bytes) != hash {
            return Err(InvalidSyncData::Chunk(hash).into());
        }
        save(&self.chunk_file(hash), bytes)?;
        self.missing.remove(&hash);
        Ok(())
    }

    /// Verifies and stores blocks, given in descending order from the top of the requested range.
    ///
    /// # Errors
    /// [`InvalidSyncData::Block`] or [`InvalidSyncData::Results`] if they do not match the headers.
    pub fn add_blocks(&mut self, received: Vec<BackfillBlock>) -> Result<(), StateSyncError> {
        let NextFetch::Blocks(first, last) = self.wanted()? else {
            return Ok(());
        };
        if last <= self.trusted_result().height {
            return self.backfill.add(received);
        }
        let mut blocks = Vec::new();
        let mut height = last;
        for BackfillBlock { block, .. } in received {
            if height < first {
                break;
            }
            blocks.push(expect_block(&self.store, height, &block)?);
            height = height.previous().unwrap_or_default();
        }
        Ok(self.store.put_bodies(&blocks)?)
    }

    /// Discards blocks whose results are not verified yet. Call this when switching peers, so that the new peer is not
    /// blamed for them.
    pub fn forget_pending(&mut self) {
        self.backfill.forget();
    }

    /// Atomically replaces the node's store in `data` with the staging store. No other handle to either may be open.
    /// The staging directory must be on the file system of `data`, and may be inside it. Every file in `data` that is
    /// not part of the store stays, whether or not `_keep_files` names it.
    ///
    /// # Errors
    /// [`StateSyncError::Conflict`] if the new chain lacks a locally committed block. If a file operation fails, `data`
    /// holds either the old store or the new one.
    pub fn install(self, current: Store, data: &Path, _keep_files: &[&str]) -> Result<(), StateSyncError> {
        let committed = committed_height(&current)?;
        if self.store.block_id(committed)? != current.block_id(committed)? {
            return Err(StateSyncError::Conflict(committed));
        }
        self.store.copy_raft_state(&current)?;
        self.store.flush()?;
        self.store.save_index();
        let Self { dir, store, backfill, .. } = self;
        drop((store, backfill, current));
        install::replace(&dir.join(STAGING_STORE_DIR), data).map_err(file_error(data))?;
        fs::remove_dir_all(&dir).map_err(file_error(&dir))
    }

    /// Free bytes on the staging directory's file system.
    ///
    /// # Errors
    /// If the file system cannot be queried.
    pub fn free_space(&self) -> Result<u64, StoreError> {
        self.store.free_space()
    }

    /// The chunks that are still missing, in the order in which [`Self::wanted`] asks for them.
    pub fn missing_chunks(&self) -> impl Iterator<Item = Hash> {
        self.missing.iter().copied()
    }

    /// The snapshot's total number of chunks, and the number still missing.
    #[must_use]
    pub fn chunks(&self) -> (usize, usize) {
        let total = self.manifest.as_ref().map_or(0, |signed| signed.manifest.chunks.len());
        (total, self.missing.len())
    }

    /// Discards the manifest, so that another one is requested next. Downloaded chunks are kept for reuse.
    ///
    /// # Errors
    /// If the manifest file cannot be removed.
    pub fn forget_manifest(&mut self) -> Result<(), StateSyncError> {
        let path = self.dir.join(STAGED_MANIFEST_FILE);
        fs::remove_file(&path).map_err(file_error(&path))?;
        self.manifest = None;
        self.missing.clear();
        Ok(())
    }

    /// Deletes the chunks that the current manifest does not list, so that false manifests cannot fill the disk.
    ///
    /// # Errors
    /// If the chunk directory cannot be listed or a file cannot be removed.
    pub fn forget_other_chunks(&self) -> Result<(), StateSyncError> {
        let listed = self.manifest.iter().flat_map(|signed| &signed.manifest.chunks);
        let listed: BTreeSet<PathBuf> = listed.map(|hash| self.chunk_file(*hash)).collect();
        let chunks = self.dir.join(CHUNKS_DIR);
        for entry in fs::read_dir(&chunks).map_err(file_error(&chunks))? {
            let path = entry.map_err(file_error(&chunks))?.path();
            if !listed.contains(&path) {
                fs::remove_file(&path).map_err(file_error(&path))?;
            }
        }
        Ok(())
    }

    /// Deletes the staging store and recreates it from the node's own store.
    pub(super) fn reset_staging_store(self, current: &Store, options: &StoreOptions) -> Result<Self, StateSyncError> {
        let Self { dir, store, backfill, min_free, .. } = self;
        drop((store, backfill));
        let store_dir = dir.join(STAGING_STORE_DIR);
        fs::remove_dir_all(&store_dir).map_err(file_error(&store_dir))?;
        Self::open(&dir, current, options).map(|download| Self { min_free, ..download })
    }

    pub(super) const fn store(&self) -> &Store {
        &self.store
    }

    pub(super) fn chunk_file(&self, hash: Hash) -> PathBuf {
        self.dir.join(CHUNKS_DIR).join(hash.to_string())
    }

    fn find_missing_chunks(&mut self) {
        let listed = self.manifest.iter().flat_map(|signed| &signed.manifest.chunks);
        let missing = listed.filter(|hash| !self.chunk_file(**hash).exists());
        self.missing = missing.copied().collect();
    }

    /// Whether all blocks needed to rebuild the replay-protection set at `snapshot_height` are stored, with
    /// their results.
    fn has_replay_window(&self, snapshot_height: Height) -> Result<bool, StoreError> {
        match self.store.gap() {
            Some(gap) => {
                Ok(gap.last.height < snapshot_height
                    && self.is_outside_replay_window(gap.last.height, snapshot_height)?)
            }
            None => Ok(true),
        }
    }

    /// Whether every transaction of the block at `height` has left the replay-protection set by height
    /// `snapshot_height`.
    pub(super) fn is_outside_replay_window(&self, height: Height, snapshot_height: Height) -> Result<bool, StoreError> {
        let latest_expiry = header(&self.store, height)?.time.plus(self.replay_window_ms);
        Ok(latest_expiry <= replay_boundary(header(&self.store, snapshot_height)?.time))
    }
}

/// Completes an interrupted [`SnapshotDownload::install`] in the data directory `data`, or discards it if the old store
/// is still whole. No other process may be using that store. Opening the store also completes it, but discards nothing.
///
/// # Errors
/// If a file operation fails. The call can then be repeated.
pub fn finish_install(data: &Path) -> Result<(), StateSyncError> {
    install::finish(data).map_err(file_error(data))
}

/// The highest block in `current` that is known to be committed.
pub(super) fn committed_height(current: &Store) -> Result<Height, StoreError> {
    Ok(current.commit_hint()?.min(current.tip().height))
}

/// Whether `store` is a staging store of the same node as `current`, with a higher, certified tip. A program that installs
/// by exchanging directories, as earlier versions do, can leave the replaced store there, whose tip is not proven final.
fn is_resumable(store: &Store, current: &Store) -> bool {
    let tip = store.tip();
    let certificate = store.certificate(tip.height).ok().flatten();
    let same = (store.network(), store.incarnation()) == (current.network(), current.incarnation());
    same && tip.height > current.tip().height && certificate.is_some_and(|certificate| certificate.hash == tip.hash)
}

/// Creates the staging store as a copy of `current`, truncated to its executed height. If `current` has a gap, the copy
/// starts from block 0 instead, because a store can have only one gap.
fn create_staging_store(store_dir: &Path, current: &Store, options: &StoreOptions) -> Result<Store, StateSyncError> {
    if store_dir.exists() {
        fs::remove_dir_all(store_dir).map_err(file_error(store_dir))?;
    }
    let store = if current.gap().is_some() {
        let genesis = block(current, Height::ZERO)?;
        Store::create_with(store_dir, current.network(), &genesis, current.incarnation(), options)?
    } else {
        current.checkpoint(store_dir)?;
        Store::open_with(store_dir, options)?
    };
    // An executor is opened only for block 0, because it would index a journal that the snapshot replaces.
    let executed = store.view()?.executed();
    let executed = match executed {
        Some(executed) => executed.height,
        None => Executor::open(&store)?.executed().height,
    };
    let from = executed.next();
    store.write_log(&[LogChange::Truncate { from }], true)?;
    // Derived data bypasses the WAL. Without a flush, a crash would lose block 0's records, which are never recreated.
    store.flush()?;
    Ok(store)
}

/// The chain tip of `store` as of `height`.
pub(super) fn chain_tip(store: &Store, height: Height) -> Result<ChainTip, StateSyncError> {
    let header = header(store, height)?;
    let membership_block = block(store, header.membership)?;
    let hash = header.hash();
    let restored = ChainTip::restore(header, hash, store.frontier_to(height)?, &membership_block);
    let damage = BlockCorruption::NoMembership;
    Ok(restored.map_err(|_| StoreError::DamagedBlock { height, damage })?)
}

pub(super) fn block(store: &Store, height: Height) -> Result<Block, StoreError> {
    let damage = BlockCorruption::NoHeader;
    store.block(height)?.ok_or(StoreError::DamagedBlock { height, damage })
}

/// Saves a downloaded file. The directory is not fsynced: a file that a power cut removes is downloaded again.
fn save(path: &Path, bytes: &[u8]) -> Result<(), StateSyncError> {
    let options = WriteOptions { durability: SyncMode::Contents, ..WriteOptions::default() };
    atomic_file::write(path, bytes, options).map_err(file_error(path))
}
