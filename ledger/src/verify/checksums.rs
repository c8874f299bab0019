//! Keeps the comparison of records that the replay has counted and not stored; and where a tally differs, the replay
//! that stores them all, so that the record which is wrong gets its name.
//!
//! Invariants: a family passes only where it has the records that follow from the chain, each once, and no others; here
//! nothing is named: that is for `records`, which compares byte for byte.

use std::path::Path;

use quipu_crypto::id::Height;

use super::blocks::Blocks;
use super::partial::Absent;
use super::raw_store::{Copy, Flaw};
use super::records::scratch;
use super::replay::Replay;
use super::report::{Level, Progress, Step, VerifyError};
use super::source::{Read, Source};
use crate::store::schema::Family;
use crate::store::{Counts, Known};

/// Whether the copy has the records of a family that were counted. `replay` has what its execution reads again.
pub(super) fn agrees(copy: &Copy, replay: Known<'_>, expected: &Counts, family: Family) -> Result<bool, VerifyError> {
    let mut found = expected.anew();
    if count(copy, family, &mut found).is_err() {
        return Ok(false);
    }
    let mut expected = expected.clone();
    if family == Family::Transactions {
        // Positions of transactions that had expired. Each is in the index unless its id stood there before, which only
        // the index tells. The copy may choose: had it one of both too few or too many, the tallies would not agree.
        for record in replay.records(family).map_err(|error| scratch(&error))? {
            let (id, position) = record.map_err(|error| scratch(&error))?;
            match copy.get(family, &id) {
                Ok(Some(found)) if found == position.as_ref() => expected.add(family, &id, &position),
                Ok(Some(_)) => {}
                Ok(None) | Err(_) => return Ok(false),
            }
        }
    }
    Ok(found.of(family) == expected.of(family))
}

fn count(copy: &Copy, family: Family, found: &mut Counts) -> Result<(), Flaw> {
    let mut records = copy.cursor(family)?;
    while let Some((key, value)) = records.item()? {
        found.add(family, key, value);
        records.advance();
    }
    Ok(())
}

/// Replays the copy once more up to `last`, for its blocks were found good, and stores every record, in `dir`.
pub(super) fn store_all(
    copy: &Copy,
    dir: &Path,
    last: Height,
    progress: &mut dyn FnMut(Progress),
) -> Result<Replay, VerifyError> {
    let whole = Absent::default();
    let mut blocks = Blocks::new(copy, Level::Replay, whole).map_err(|flaw| VerifyError::Changed(flaw.to_string()))?;
    let mut next = |height| match blocks
        .read(height)
        .and_then(|raw| raw.map(|raw| raw.open(height)).transpose())
    {
        Ok(Some(Read::Whole(block))) => Ok(block),
        Ok(_) => Err(VerifyError::Changed(format!("block {height} is missing"))),
        Err(finding) => Err(VerifyError::Changed(finding.to_string())),
    };
    let mut replay = Replay::whole(dir, &next(Height::ZERO)?)?;
    for height in (1..=last.get()).map(Height) {
        replay.execute(&[next(height)?], &[])?;
        progress(Progress {
            step: Step::Blocks,
            done: height.next().get(),
            total: last.next().get(),
        });
    }
    Ok(replay)
}
