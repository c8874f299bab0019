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

/// Inspects the store of the genesis's sole voter for lost blocks, without writing to it.
///
/// When RocksDB opens for writing, it cuts its write-ahead log at the first unreadable record. That is harmless if
/// other nodes have the blocks, but a sole voter would permanently lose any valid blocks after the corrupt record.
///
/// The inspection reads that log a second time, so other nodes skip it. If one of them has become the sole voter,
/// [`LoadedWatermark::compare`] refuses its start for the same reasons, but only after the cut.
///
/// # Errors
/// [`StartError::LostBlocks`] if the store lacks the block in the watermark, or the end of its log is corrupt.
/// [`StartError::Store`] if a committed block that has yet to be executed is corrupt. Neither if the readable blocks
/// have added a voter.
pub(super) fn check_before_opening(prepared: &PreparedNode, data: &Path) -> Result<(), StartError> {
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
    checked.inspect_err(|_| tracing::error!("Nothing was changed: the store was only read"))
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
    let executed = store.view().map_err(|error| store_error(store, &error))?.height();
    let tip = store.tip().height;
    let unreadable = first_unreadable(store, tip)?;
    // The watermark may be older than the tip, so the log must also be intact up to its end.
    let has_lost_end = store.had_corrupt_tail() || accepted.height > tip || !has_block(store, accepted);
    if unreadable.is_none() && !has_lost_end {
        return Ok(());
    }
    if let Ok(chain) = load::read_chain(store, executed) {
        if !is_sole_voter(prepared, load::last_tip(&chain.base, &chain.blocks).membership()) {
            return Ok(());
        }
        if let Some(height) = unreadable.filter(|height| *height <= chain.base.id().height) {
            return Err(corrupt_commit(prepared, store, height, has_lost_end || chain.first_corrupt.is_some()));
        }
    }
    let last = unreadable.and_then(Height::previous).unwrap_or(tip);
    Err(lost_blocks(prepared, store.dir(), last, accepted.height.since(last).max(1)))
}

/// The first corrupt block up to `last` that has yet to be executed.
pub(super) fn first_unreadable(store: &Store, last: Height) -> Result<Option<Height>, StartError> {
    let executed = store.view().map_err(|error| store_error(store, &error))?.height();
    for height in (executed.next().get()..=last.get()).map(Height) {
        match store.block(height) {
            Ok(_) => {}
            Err(error) if error.is_environmental() => return Err(store_error(store, &error)),
            Err(_) => return Ok(Some(height)),
        }
    }
    Ok(None)
}

fn store_error(store: &Store, error: &StoreError) -> StartError {
    StartError::Store { data: store.dir().to_owned(), message: error.to_string() }
}

/// Loading never truncates a block that is known to be committed, so without the watermark a node waits for its repair.
fn corrupt_commit(prepared: &PreparedNode, store: &Store, height: Height, has_lost_end: bool) -> StartError {
    let loss = if has_lost_end {
        ". That also gives up the acknowledged blocks that the log has lost at its end, so never do it if they may have \
         added a voter"
    } else {
        ""
    };
    let message = format!(
        "block {height} is committed but corrupt, and the node cannot go on without it. It is the only voter. Restore a \
         copy of the directory, or a backup. If a learner has that block, you can instead remove {} and start again, so \
         that the node fetches it{loss}",
        prepared.dir.join(WATERMARK_FILE).display()
    );
    StartError::Store { data: store.dir().to_owned(), message }
}

/// Whether `membership` has no voter other than this node, not even an outgoing one.
fn is_sole_voter(prepared: &PreparedNode, membership: &Membership) -> bool {
    let mut voters = membership.voters().chain(&membership.outgoing);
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
        let recorded = self.watermark.unwrap_or_default();
        let vote = store.vote().map_err(|error| store_error(store, &error))?;
        let is_stored = recorded.accepted.height <= tip.height && has_block(store, recorded.accepted);
        let is_rolled_back = recorded.start > starts || recorded.vote > vote.term;
        self.lost = (!is_stored).then_some(recorded.accepted).or(startup.lacking);
        let has_lost_end = !is_stored || startup.cut.is_some() || startup.lacking.is_some();
        // By removing the watermark file, the operator has chosen to continue without the lost blocks.
        let refuses_loss = is_sole_voter(prepared, startup.tip.membership()) && self.watermark.is_some();
        // After an I/O error the node starts, because it tries such a block again and asks its peers for it.
        if refuses_loss && let Ok(Some(height)) = first_unreadable(store, startup.base.id().height) {
            return Err(corrupt_commit(prepared, store, height, has_lost_end));
        }
        if !has_lost_end && !is_rolled_back {
            return Ok(());
        }
        let lacking = startup.lacking.map_or(Height::ZERO, |id| id.height);
        let missing = recorded.accepted.height.max(startup.cut.unwrap_or_default()).max(lacking).since(tip.height);
        if refuses_loss {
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
