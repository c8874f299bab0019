//! Keeps the full offline verification of a chain: every rule, then a replay, and for a copy record for record.
//!
//! Invariants: nothing is believed but the genesis block that is given, and nothing is written into the copy. The
//! verdict is a function of the copy and that block, however many threads share the work; memory does not grow with the
//! chain; damage becomes a finding, never a panic. Leaves making the genesis block from its file to the caller.

mod ancestors;
mod backup;
mod blocks;
mod checksums;
mod compare;
mod deferred_signatures;
mod digest;
mod driver;
mod partial;
mod pipeline;
mod raw_store;
mod records;
mod replay;
mod report;
mod scratch;
mod side_data;
mod snapshot;
mod source;
mod threads;

use std::path::Path;

use ancestors::Trail;
pub use backup::run_backup;
use blocks::Blocks;
pub use compare::{Chain, Comparison, First, compare, prove};
use driver::Audit;
use partial::Absent;
use quipu_crypto::id::{Height, Incarnation};
use raw_store::Copy;
pub(crate) use raw_store::{Refusal, find};
use replay::Replay;
pub use report::{Finding, Kind, Level, Place, Progress, Report, Step, VerifyError, VerifyOptions};
use scratch::Scratch;
pub use snapshot::ImageVerdict;
use snapshot::Suspect;
use source::Read;
pub use source::{RawBlock, Source};

use crate::block::Block;
use crate::membership::Membership;
use crate::rules::ChainTip;
use crate::sync::SignedManifest;

/// Verifies the copy in `dir`, which is a node's directory or its data directory, against the block that its genesis
/// file makes. The report says what is wrong; an error says that nothing was verified.
///
/// Must not be called for the directory of a store that this very process has open.
///
/// # Errors
/// Where there is no copy, it is in use or of another format, the system cannot read it, or the scratch directory
/// fails.
pub fn run(
    dir: &Path,
    genesis: &Block,
    options: VerifyOptions,
    progress: &mut dyn FnMut(Progress),
) -> Result<Report, VerifyError> {
    run_with(dir, genesis, options, &mut None, progress)
}

/// [`run`] with all that there is to look at, and what the chain shows of an image of the state that a node has signed.
///
/// # Errors
/// As [`run`].
pub fn judge_image(
    dir: &Path,
    genesis: &Block,
    signed: SignedManifest,
    progress: &mut dyn FnMut(Progress),
) -> Result<(Report, ImageVerdict), VerifyError> {
    let mut image = Some(Suspect::of(signed));
    let report = run_with(dir, genesis, VerifyOptions::default(), &mut image, progress)?;
    Ok((report, image.map_or(ImageVerdict::Open, Suspect::verdict)))
}

fn run_with(
    dir: &Path,
    genesis: &Block,
    options: VerifyOptions,
    image: &mut Option<Suspect>,
    progress: &mut dyn FnMut(Progress),
) -> Result<Report, VerifyError> {
    let tip = ChainTip::genesis(genesis).map_err(VerifyError::Genesis)?;
    let scratch = Scratch::open(options.scratch.as_deref()).map_err(no_scratch)?;
    let copy = match Copy::open(dir, scratch.path()) {
        Ok(copy) => copy,
        Err(Refusal::Error(error)) => return Err(error),
        Err(Refusal::Damage(finding)) => return Ok(Report::refused(options.level, vec![finding])),
    };
    let report = audit_copy(&copy, scratch.path(), (genesis, tip), options, image, progress);
    copy.check_environment()?;
    report
}

fn audit_copy(
    copy: &Copy,
    scratch: &Path,
    (genesis, tip): (&Block, ChainTip),
    options: VerifyOptions,
    image: &mut Option<Suspect>,
    progress: &mut dyn FnMut(Progress),
) -> Result<Report, VerifyError> {
    let absent = Absent::of(copy);
    let mut blocks = match Blocks::new(copy, options.level, absent) {
        Ok(blocks) => blocks,
        Err(flaw) => {
            let finding = Kind::DamagedDatabase.at(Place::Copy, flaw.to_string());
            return Ok(Report::refused(options.level, vec![finding]));
        }
    };
    let first = Blocks::new(copy, Level::Bodies, absent)
        .ok()
        .and_then(|mut blocks| blocks.read(Height::ZERO).ok()?);
    if let Some(finding) = first.and_then(|first| not_of(first, genesis)) {
        return Ok(Report::refused(options.level, vec![finding]));
    }
    let whole = absent.is_none() && options.level == Level::Replay;
    let stored_at = side_data::executed_height(copy);
    let replay = whole.then(|| match image {
        // Made of all that a node stores.
        Some(_) => Replay::whole(&scratch.join("replay"), genesis),
        None => Replay::scratch(scratch, genesis, stored_at),
    });
    let trail = Trail::new(scratch, &tip).map_err(no_scratch)?;
    let mut audit = Audit::new(&mut blocks, tip, trail, options, progress)?;
    audit.replay = replay.transpose()?;
    audit.copy = Some(copy);
    audit.image = image.take();
    audit.stored_at = stored_at;
    audit.report.executed = audit.stored_at.unwrap_or_default();
    audit.blocks()?;
    audit.rest();
    *image = audit.image.take();
    audit.report.unchecked.extend(absent.words());
    audit.report.unchecked.extend(copy.unchecked());
    audit.report.partial = !absent.is_none() && audit.report.level != Level::Headers;
    audit.finish()
}

/// Verifies the chain that `source` hands over, against the block that its genesis file makes. There is no state beside
/// it to compare with the replay: what headers name of it is all that can be wrong.
///
/// # Errors
/// Where the genesis is none, or the scratch directory fails.
pub fn run_source(
    source: &mut dyn Source,
    genesis: &Block,
    options: VerifyOptions,
    progress: &mut dyn FnMut(Progress),
) -> Result<Report, VerifyError> {
    let scratch = Scratch::open(options.scratch.as_deref()).map_err(no_scratch)?;
    let replay = (options.level == Level::Replay).then(|| Replay::scratch(scratch.path(), genesis, None));
    let replay = replay.transpose()?;
    alone(source, genesis, replay, scratch.path(), options, progress)
}

/// [`run_source`], and keeps what the replay has made: in `into`, where there is no store yet, lies the store of a node
/// with that incarnation then, which has executed all of the chain. Where something is wrong, it ends with the last
/// block that was found good; what is to become of it is for the caller to say.
///
/// # Errors
/// As [`run_source`], or where no store can be made in `into`.
pub fn import(
    source: &mut dyn Source,
    genesis: &Block,
    (into, incarnation): (&Path, Incarnation),
    options: VerifyOptions,
    progress: &mut dyn FnMut(Progress),
) -> Result<Report, VerifyError> {
    let scratch = Scratch::open(None).map_err(no_scratch)?;
    let replay = Replay::kept(into, genesis, incarnation)?;
    let options = VerifyOptions {
        level: Level::Replay,
        ..options
    };
    alone(source, genesis, Some(replay), scratch.path(), options, progress)
}

/// Blocks without anything beside them.
fn alone(
    source: &mut dyn Source,
    genesis: &Block,
    replay: Option<Replay>,
    scratch: &Path,
    options: VerifyOptions,
    progress: &mut dyn FnMut(Progress),
) -> Result<Report, VerifyError> {
    let tip = ChainTip::genesis(genesis).map_err(VerifyError::Genesis)?;
    let trail = Trail::new(scratch, &tip).map_err(no_scratch)?;
    let mut audit = Audit::new(source, tip, trail, options, progress)?;
    audit.replay = replay;
    audit.blocks()?;
    if let Some(replay) = &mut audit.replay {
        replay.finish()?;
        audit.report.executed = audit.report.height;
    }
    audit.uncertified();
    audit.report.committed = audit.committed();
    audit.finish()
}

#[allow(clippy::needless_pass_by_value)] // as `map_err` hands it over
fn no_scratch(error: std::io::Error) -> VerifyError {
    VerifyError::Scratch(error.to_string())
}

/// Where `first`, the block 0 that was found, is a sound one, but not the given one: is it another network, or another
/// genesis file?
///
/// The members of a network know it by its genesis file, so a file that names one of the same node keys is meant to be
/// this network's.
pub(crate) fn not_of(first: RawBlock, genesis: &Block) -> Option<Finding> {
    let Read::Whole(found) = first.open(Height::ZERO).ok()? else {
        return None;
    };
    stranger(&found, &ChainTip::genesis(genesis).ok()?)
}

/// What is wrong with a sound block 0, where it names another network than the given one does.
fn stranger(found: &Block, genesis: &ChainTip) -> Option<Finding> {
    let (found_id, given_id) = (found.header().network, genesis.network());
    if found_id == given_id {
        return None;
    }
    let keys = |membership: &Membership| -> Vec<_> { membership.nodes.iter().map(|node| node.key).collect() };
    let given = keys(genesis.membership());
    let kin = found.membership().map(keys).unwrap_or_default();
    let kin = kin.iter().any(|key| given.contains(key));
    let (kind, detail) = if kin {
        let detail = format!(
            "the genesis file is not the one that this network was made from: it makes network {given_id}, the copy \
             is of network {found_id}"
        );
        (Kind::WrongGenesis, detail)
    } else {
        let detail = format!("the copy is of another network: {found_id}, the genesis file makes {given_id}");
        (Kind::WrongNetwork, detail)
    };
    Some(kind.at(Place::Copy, detail))
}
