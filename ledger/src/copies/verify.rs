//! Offline verification of a chain: checking every rule, executing the blocks again, and comparing the stored records.
//!
//! A *copy* is a stopped node's data, or a backup of it. A *finding* is something wrong with the chain or the copy.
//!
//! - Only the genesis block is trusted. The caller builds it from the genesis file.
//! - The copy is never written to.
//! - The report depends only on the copy and the genesis block, not on the number of threads.
//! - Memory use does not grow with the length of the chain.
//! - Corruption produces a finding, never a panic.

mod ancestors;
mod backup;
mod blocks;
mod checksums;
mod compare;
mod deferred_signatures;
mod digest;
mod driver;
mod false_outcome;
mod observer;
mod partial;
mod pipeline;
mod raw_store;
mod records;
mod replay;
mod report;
mod scratch;
mod shards;
mod side_data;
mod snapshot;
mod source;
mod threads;
mod upgrades;

use std::path::Path;

use ancestors::VerifiedAncestors;
pub use backup::{audit_backup, run_backup};
use blocks::StoredBlocks;
pub use compare::{Comparison, DivergentBlock, OpenedCopy, compare, prove};
use driver::Audit;
pub use observer::{BlockObserver, ObservedBlock};
use partial::AbsentBodies;
use quipu_crypto::id::{Height, Incarnation};
use raw_store::RawStore;
pub use raw_store::has_store;
pub(crate) use raw_store::{RawOpenError, find_database};
use replay::Replay;
pub use report::{
    AuditFinding, ChainAudit, FindingKind, FindingLocation, Level, VerifyError, VerifyOptions, VerifyPhase,
    VerifyProgress, VerifyReport,
};
pub(crate) use scratch::ScratchDir;
pub use shards::{ShardAudit, ShardRecords};
use snapshot::SnapshotCheck;
pub use snapshot::SnapshotVerdict;
use source::DecodedBlock;
#[doc(hidden)]
pub use source::PackedBlock;
pub use source::{BlockSource, RawBlock};

use crate::chain::block::Block;
use crate::chain::membership::Membership;
use crate::chain::rules::ChainTip;
#[doc(hidden)]
pub use crate::compat::in_verify::*;
use crate::storage::sync::SignedManifest;

/// Verifies the copy in `dir`, a node's directory or its data directory, against the block `genesis`. Problems with the
/// copy are findings in the report. An error means that verification could not be carried out.
///
/// Must not be called on a store that this process has open.
///
/// # Errors
/// If there is no copy, it is in use or has another format version, the system cannot read it, or the scratch directory
/// is unusable. Also if the chain needs a later version of the program ([`VerifyError::is_upgrade_needed`]).
pub fn run(
    dir: &Path,
    genesis: &Block,
    options: VerifyOptions,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<VerifyReport, VerifyError> {
    Ok(audit_store(dir, genesis, options, progress)?.report)
}

/// Like [`run()`], and also returns the protocol level.
///
/// # Errors
/// Like [`run()`].
pub fn audit_store(
    dir: &Path,
    genesis: &Block,
    options: VerifyOptions,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<ChainAudit, VerifyError> {
    audit_store_with(dir, genesis, options, progress, None)
}

/// Like [`audit_store()`], and passes the blocks to `observer`.
///
/// # Errors
/// Like [`run()`].
pub fn audit_store_with(
    dir: &Path,
    genesis: &Block,
    options: VerifyOptions,
    progress: &mut dyn FnMut(VerifyProgress),
    observer: Option<BlockObserver<'_>>,
) -> Result<ChainAudit, VerifyError> {
    run_with(dir, genesis, options, &mut None, progress, observer)
}

/// Like [`run`] at [`Level::Replay`], and also checks a signed snapshot manifest against the replayed state.
///
/// # Errors
/// Like [`run`].
pub fn verify_snapshot(
    dir: &Path,
    genesis: &Block,
    signed: SignedManifest,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<(VerifyReport, SnapshotVerdict), VerifyError> {
    let mut snapshot_check = Some(SnapshotCheck::new(signed));
    let options = VerifyOptions::default();
    let report = run_with(dir, genesis, options, &mut snapshot_check, progress, None)?.report;
    Ok((report, snapshot_check.map_or(SnapshotVerdict::Open, SnapshotCheck::verdict)))
}

fn run_with(
    dir: &Path,
    genesis: &Block,
    options: VerifyOptions,
    snapshot_check: &mut Option<SnapshotCheck>,
    progress: &mut dyn FnMut(VerifyProgress),
    observer: Option<BlockObserver<'_>>,
) -> Result<ChainAudit, VerifyError> {
    let tip = ChainTip::genesis(genesis).map_err(VerifyError::Genesis)?;
    let scratch = ScratchDir::open(options.scratch.as_deref()).map_err(scratch_io_error)?;
    let copy = match RawStore::open(dir, scratch.path()) {
        Ok(copy) => copy,
        Err(RawOpenError::Error(error)) => return Err(error),
        Err(RawOpenError::Corrupt(finding)) => return Ok(VerifyReport::refused(options.level, vec![finding]).into()),
    };
    let start = ChainStart { genesis, tip };
    let report = audit_copy(&copy, scratch.path(), start, options, snapshot_check, progress, observer);
    copy.check_environment()?;
    report
}

/// The trusted block from which an audit starts.
struct ChainStart<'a> {
    /// Block 0.
    genesis: &'a Block,
    /// The tip of the chain that has only `genesis`.
    tip: ChainTip,
}

fn audit_copy(
    copy: &RawStore,
    scratch: &Path,
    start: ChainStart<'_>,
    options: VerifyOptions,
    snapshot_check: &mut Option<SnapshotCheck>,
    progress: &mut dyn FnMut(VerifyProgress),
    observer: Option<BlockObserver<'_>>,
) -> Result<ChainAudit, VerifyError> {
    let ChainStart { genesis, tip } = start;
    let absent = AbsentBodies::read(copy);
    let mut blocks = match StoredBlocks::new(copy, options.level, absent) {
        Ok(blocks) => blocks,
        Err(error) => {
            let finding = FindingKind::DamagedDatabase.at(FindingLocation::Copy, error.to_string());
            return Ok(VerifyReport::refused(options.level, vec![finding]).into());
        }
    };
    let first =
        StoredBlocks::new(copy, Level::Bodies, absent).ok().and_then(|mut blocks| blocks.read(Height::ZERO).ok()?);
    if let Some(finding) = first.and_then(|first| check_genesis_network(first, genesis)) {
        return Ok(VerifyReport::refused(options.level, vec![finding]).into());
    }
    let can_replay = absent.is_empty() && options.level == Level::Replay;
    let stored_at = side_data::executed_height(copy);
    let computed_from = upgrades::computed_from(copy);
    let replay = can_replay.then(|| match snapshot_check {
        // Checking a snapshot needs every record that a node stores, including the journal entries.
        Some(_) => Replay::storing_all(&scratch.join("replay"), genesis, computed_from),
        None => Replay::scratch(scratch, genesis, stored_at, computed_from),
    });
    let ancestors = VerifiedAncestors::new(scratch, &tip).map_err(scratch_io_error)?;
    let mut audit = Audit::new(&mut blocks, tip, ancestors, options, progress)?.observed_by(observer);
    audit.replay = replay.transpose()?;
    audit.copy = Some(copy);
    audit.upgrades.read_claims(copy);
    audit.snapshot_check = snapshot_check.take();
    audit.executed_height = stored_at;
    audit.report.executed = audit.executed_height.unwrap_or_default();
    audit.verify_blocks()?;
    audit.check_side_data()?;
    if audit.chain_findings.is_empty() {
        let upgrades = &audit.upgrades;
        let certified = audit.report.certified;
        let note = upgrades.check_unconfirmed(copy, &audit.ancestors, &audit.tip, certified)?;
        audit.report.unchecked.extend(note);
    }
    *snapshot_check = audit.snapshot_check.take();
    audit.report.unchecked.extend(absent.unchecked_notes());
    audit.report.unchecked.extend(copy.unchecked());
    audit.report.partial = !absent.is_empty() && audit.report.level != Level::Headers;
    audit.finish()
}

/// Verifies the chain from `source` against the block `genesis`. A source has no stored state, so the replay is only
/// compared with the execution commitments in the headers.
///
/// # Errors
/// If `genesis` is not a valid block 0, the scratch directory is unusable, or [`VerifyError::is_upgrade_needed`].
pub fn run_source(
    source: &mut dyn BlockSource,
    genesis: &Block,
    options: VerifyOptions,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<VerifyReport, VerifyError> {
    Ok(audit_blocks(source, genesis, options, progress)?.report)
}

/// Like [`run_source()`], and also returns the protocol level.
///
/// # Errors
/// Like [`run_source()`].
pub fn audit_blocks(
    source: &mut dyn BlockSource,
    genesis: &Block,
    options: VerifyOptions,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<ChainAudit, VerifyError> {
    audit_blocks_with(source, genesis, options, progress, None)
}

/// Like [`audit_blocks()`], and passes the blocks to `observer`.
///
/// # Errors
/// Like [`run_source()`].
pub fn audit_blocks_with(
    source: &mut dyn BlockSource,
    genesis: &Block,
    options: VerifyOptions,
    progress: &mut dyn FnMut(VerifyProgress),
    observer: Option<BlockObserver<'_>>,
) -> Result<ChainAudit, VerifyError> {
    let scratch = ScratchDir::open(options.scratch.as_deref()).map_err(scratch_io_error)?;
    let replay = (options.level == Level::Replay).then(|| Replay::scratch(scratch.path(), genesis, None, Height::ZERO));
    let replay = replay.transpose()?;
    audit_source(source, genesis, replay, scratch.path(), options, progress, observer)
}

/// Like [`run_source`], but keeps the replay as a node's store with the given incarnation, in the new directory `into`.
///
/// If there are findings, the store ends at the last block that passed the chain rules, and the caller decides whether
/// to keep it.
///
/// # Errors
/// Like [`run_source`], or if no store can be created in `into`.
pub fn import(
    source: &mut dyn BlockSource,
    genesis: &Block,
    target: (&Path, Incarnation),
    options: VerifyOptions,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<VerifyReport, VerifyError> {
    let (into, incarnation) = target;
    Ok(audit_into(source, genesis, into, incarnation, options, progress)?.report)
}

/// Like [`import()`], and also returns the protocol level.
pub(crate) fn audit_into(
    source: &mut dyn BlockSource,
    genesis: &Block,
    into: &Path,
    incarnation: Incarnation,
    options: VerifyOptions,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<ChainAudit, VerifyError> {
    let scratch = ScratchDir::open(None).map_err(scratch_io_error)?;
    let replay = Replay::for_import(into, genesis, incarnation)?;
    let options = VerifyOptions { level: Level::Replay, ..options };
    audit_source(source, genesis, Some(replay), scratch.path(), options, progress, None)
}

/// Verifies a source that has only blocks, without stored records.
fn audit_source(
    source: &mut dyn BlockSource,
    genesis: &Block,
    replay: Option<Replay>,
    scratch: &Path,
    options: VerifyOptions,
    progress: &mut dyn FnMut(VerifyProgress),
    observer: Option<BlockObserver<'_>>,
) -> Result<ChainAudit, VerifyError> {
    let tip = ChainTip::genesis(genesis).map_err(VerifyError::Genesis)?;
    let ancestors = VerifiedAncestors::new(scratch, &tip).map_err(scratch_io_error)?;
    let mut audit = Audit::new(source, tip, ancestors, options, progress)?.observed_by(observer);
    audit.replay = replay;
    audit.verify_blocks()?;
    if let Some(replay) = &mut audit.replay {
        replay.finish()?;
        let recorded = audit.source.recorded_results().filter(|_| audit.chain_findings.is_empty());
        if let Some(finding) = recorded.and_then(|recorded| replay.check_recorded_results(recorded)) {
            audit.chain_findings.push(finding);
        }
        audit.report.executed = audit.report.height;
    }
    audit.report_uncertified();
    audit.report.committed = audit.committed();
    audit.finish()
}

#[allow(clippy::needless_pass_by_value)] // `map_err` passes the error by value
fn scratch_io_error(error: std::io::Error) -> VerifyError {
    VerifyError::Scratch(error.to_string())
}

/// Returns a finding if `first` is a well-formed block 0 of a different network than `genesis`.
///
/// If the two share a node key, the genesis file was probably meant for this network, so the finding blames the file.
#[must_use]
pub fn check_genesis_network(first: RawBlock, genesis: &Block) -> Option<AuditFinding> {
    let DecodedBlock::Whole(found) = first.decode_at(Height::ZERO).ok()? else {
        return None;
    };
    network_mismatch(&found, &ChainTip::genesis(genesis).ok()?)
}

/// The finding for a well-formed block 0 whose network id differs from that of `genesis`, if it does.
fn network_mismatch(found: &Block, genesis: &ChainTip) -> Option<AuditFinding> {
    let found_id = found.header().network;
    let given_id = genesis.network();
    if found_id == given_id {
        return None;
    }
    let keys = |membership: &Membership| -> Vec<_> { membership.nodes.iter().map(|node| node.key).collect() };
    let given = keys(genesis.membership());
    let shared = found.membership().map(keys).unwrap_or_default();
    let shared = shared.iter().any(|key| given.contains(key));
    let (kind, detail) = if shared {
        let detail = format!(
            "the genesis file is not the one that this network was made from: it defines network \
                 {given_id}, but the copy belongs to network {found_id}"
        );
        (FindingKind::WrongGenesis, detail)
    } else {
        let detail =
            format!("the copy belongs to another network: {found_id}, but the genesis file defines {given_id}");
        (FindingKind::WrongNetwork, detail)
    };
    Some(kind.at(FindingLocation::Copy, detail))
}
