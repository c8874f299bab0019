//! The startup check for lost writes, which compares the store with the watermark file.
//!
//! The check runs before the consensus engine sends any message. A missing watermark file only causes a warning,
//! because older versions had none and peers also remember what this node acknowledged. If writes were lost, the engine
//! recovers them from other voters. A sole voter cannot do that, so it refuses to start, and its store is inspected
//! read-only first.
//!
//! On a BFT chain the start counter counts synced writes, and the block is the commit point, because the engine can
//! lower its tip. Peers remember nothing there.

use std::fs;
use std::path::Path;

use quipu_consensus::message::Watermark;
use quipu_crypto::id::{BlockId, Height};
use quipu_ledger::membership::Membership;
use quipu_ledger::store::{Store, StoreError};

use super::load::{self, StartupState};
use super::{PreparedNode, StartError};
use crate::storage::watermark::{WATERMARK_FILE, WatermarkFile};

/// The subdirectory for RocksDB's text log during the read-only inspection.
const INSPECTION_DIR: &str = "look";

/// Inspects a sole voter's store for lost blocks, without writing to it.
///
/// When RocksDB opens for writing, it cuts its write-ahead log at the first unreadable record. That is harmless if
/// other nodes have the blocks, but a sole voter would permanently lose any valid blocks after the corrupt record.
///
/// # Errors
/// [`StartError::LostBlocks`] if the store lacks the block in the watermark, or the end of its log is corrupt.
/// [`StartError::Store`] if a committed block that has yet to be executed is corrupt. Neither if voters have been added.
pub(super) fn check_before_opening(prepared: &PreparedNode, data: &Path) -> Result<(), StartError> {
    // A network that has shrunk to one voter is recognised only once the store is open. `compare` covers that case.
    if !is_sole_voter(prepared, prepared.genesis.membership()) || !prepared.dir.join(WATERMARK_FILE).exists() {
        return Ok(());
    }
    let watermark = WatermarkFile::read(&prepared.dir, prepared.incarnation)?;
    let scratch = prepared.dir.join(INSPECTION_DIR);
    let io_error = |source| StartError::File { path: scratch.clone(), source };
    fs::create_dir_all(&scratch).map_err(io_error)?;
    let store = Store::open_read_only(data, &scratch)
        .map_err(|error| StartError::Store { data: data.to_owned(), message: error.to_string() })?;
    let checked = check_sole_voter(prepared, &store, watermark);
    drop(store);
    fs::remove_dir_all(&scratch).map_err(io_error)?;
    checked
}

/// [`check_before_opening`] for a store that is already open read-only.
pub(super) fn check_sole_voter(
    prepared: &PreparedNode,
    store: &Store,
    watermark: Option<Watermark>,
) -> Result<(), StartError> {
    let Some(Watermark { accepted, .. }) = watermark.filter(|_| is_sole_voter(prepared, prepared.genesis.membership()))
    else {
        return Ok(());
    };
    let store_error = |message: String| StartError::Store { data: store.dir().to_owned(), message };
    let executed = store.view().map_err(|error| store_error(error.to_string()))?.height();
    let last = last_readable_height(store, executed).map_err(|error| store_error(error.to_string()))?;
    // The watermark may be older than the tip, so the log must also be intact up to its end.
    let is_intact = last == store.tip().height && !store.had_corrupt_tail();
    if is_intact && accepted.height <= last && has_block(store, accepted) {
        return Ok(());
    }
    if let Ok(chain) = load::read_chain(store, executed) {
        if !is_sole_voter(prepared, load::last_tip(&chain.base, &chain.blocks).membership()) {
            return Ok(());
        }
        // Loading never truncates such a block, so without the watermark the node would wait for its repair.
        if last < chain.base.id().height {
            return Err(store_error(format!(
                "block {} is committed but corrupt, and the node cannot go on without it. It is the only voter. \
                 Nothing was changed. If a learner has that block, remove {} and start again, so that the node \
                 fetches it. Otherwise restore a copy of the directory, or a backup",
                last.next(),
                prepared.dir.join(WATERMARK_FILE).display()
            )));
        }
    }
    let missing = accepted.height.since(last).max(1);
    Err(lost_blocks(prepared, store.dir(), last, missing))
}

/// The height up to which all blocks above `executed` can be read.
fn last_readable_height(store: &Store, executed: Height) -> Result<Height, StoreError> {
    let mut last = executed;
    while last < store.tip().height {
        match store.block(last.next()) {
            Ok(_) => last = last.next(),
            Err(error) if error.is_environmental() => return Err(error),
            Err(_) => break,
        }
    }
    Ok(last)
}

/// Whether `membership` has no voter other than this node.
fn is_sole_voter(prepared: &PreparedNode, membership: &Membership) -> bool {
    let mut voters = membership.voters();
    voters.all(|voter| voter.incarnation == prepared.incarnation)
}

fn lost_blocks(prepared: &PreparedNode, data: &Path, tip: Height, missing: u64) -> StartError {
    StartError::LostBlocks { data: data.to_owned(), tip, missing, watermark: prepared.dir.join(WATERMARK_FILE) }
}

/// The watermark file and what it contained at startup.
pub(super) struct LoadedWatermark {
    /// The open watermark file, which the log writer takes over.
    pub(super) file: WatermarkFile,
    /// The recorded watermark, or `None` if the file had none.
    pub(super) watermark: Option<Watermark>,
    /// The last block that was once durable, if the store no longer has it.
    pub(super) lost: Option<BlockId>,
}

impl LoadedWatermark {
    /// Opens and reads the watermark file. `starts` is the store's start counter.
    pub(super) fn read(prepared: &PreparedNode, starts: u64) -> Result<Self, StartError> {
        let (file, watermark) = WatermarkFile::open(&prepared.dir, prepared.incarnation)?;
        let is_missing = watermark.is_none() && starts > 0;
        if is_missing && prepared.genesis.is_bft() {
            tracing::warn!(
                "there was no {WATERMARK_FILE} file although the store has been used; creating one. If the store has \
                 lost writes, this node may contradict what it has signed, and counts as a dishonest voter"
            );
        } else if is_missing {
            tracing::warn!(
                starts,
                "there was no {WATERMARK_FILE} file although the store has been used; creating one. Only \
                 other nodes can tell whether the store has lost writes. (Versions before 0.2 had no such \
                 file.)"
            );
        }
        let lost = None;
        Ok(Self { file, watermark, lost })
    }

    /// Compares the watermark with the readable part of the store, and sets `lost`. Lost writes are an error for a sole
    /// voter, and are only logged otherwise.
    pub(super) fn compare(
        &mut self,
        prepared: &PreparedNode,
        store: &Store,
        starts: u64,
        startup: &StartupState,
    ) -> Result<(), StartError> {
        let tip = startup.tip.id();
        let store_error =
            |error: StoreError| StartError::Store { data: store.dir().to_owned(), message: error.to_string() };
        let recorded = self.watermark.unwrap_or_default();
        let vote = store.vote().map_err(store_error)?;
        let is_stored = recorded.accepted.height <= tip.height && has_block(store, recorded.accepted);
        let is_rolled_back = recorded.start > starts || recorded.vote > vote.term;
        self.lost = (!is_stored).then_some(recorded.accepted).or(startup.lacking);
        if is_stored && !is_rolled_back && startup.cut.is_none() && startup.lacking.is_none() {
            return Ok(());
        }
        let lacking = startup.lacking.map_or(Height::ZERO, |id| id.height);
        let missing = recorded.accepted.height.max(startup.cut.unwrap_or_default()).max(lacking).since(tip.height);
        // By removing the watermark file, the operator has chosen to continue without the lost blocks.
        if is_sole_voter(prepared, startup.tip.membership()) && self.watermark.is_some() {
            return Err(lost_blocks(prepared, store.dir(), tip.height, missing));
        }
        tracing::error!(%tip, promised = %recorded.accepted, promised_term = %recorded.vote, term = %vote.term, missing,
            starts, promised_starts = recorded.start,
            "the store has lost acknowledged writes; the node will recover them from peers, and will not \
             vote until it has caught up");
        Ok(())
    }
}

/// Whether the store has the block `id`. An unreadable header counts as present.
pub(super) fn has_block(store: &Store, id: BlockId) -> bool {
    id.height == Height::ZERO || !matches!(store.block_id(id.height), Ok(found) if found != Some(id))
}
