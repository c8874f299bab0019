//! Comparison of write-only records by multiset checksum, and the second replay that follows a mismatch.
//!
//! A column family matches only if it has exactly the records that the chain produces. A checksum cannot identify the
//! wrong record, so after a mismatch the chain is replayed with all records stored, and compared byte for byte.

use std::path::Path;

use quipu_crypto::id::Height;

use super::blocks::StoredBlocks;
use super::partial::AbsentBodies;
use super::raw_store::{RawStore, RecordReadError};
use super::records::scratch_store_error;
use super::replay::Replay;
use super::report::{Level, VerifyError, VerifyPhase, VerifyProgress};
use super::source::{BlockSource, DecodedBlock};
use super::upgrades::computed_from;
use crate::storage::store::schema::{Family, is_computed_below};
use crate::storage::store::{RecordChecksums, Store};

/// Whether the copy's records in `family` match the `expected` checksum. `replay` reads the records that the replay
/// kept.
pub(super) fn checksum_matches(
    copy: &RawStore,
    replay: &Store,
    expected: &RecordChecksums,
    family: Family,
) -> Result<bool, VerifyError> {
    let mut actual = expected.empty_with_same_key();
    if add_to_checksum(copy, family, &mut actual).is_err() {
        return Ok(false);
    }
    let mut expected = expected.clone();
    if family == Family::Transactions {
        // The replay stored the positions of expired transactions instead of checksumming them. Each belongs in the
        // index unless the id occurred earlier, which only the full index can tell. It is safe to follow the copy here:
        // if it has the wrong one of the two positions, or both, the checksums differ.
        for record in replay.records(family).map_err(|error| scratch_store_error(&error))? {
            let (id, position) = record.map_err(|error| scratch_store_error(&error))?;
            match copy.get(family, &id) {
                Ok(Some(actual)) if actual == position.as_ref() => expected.add(family, &id, &position),
                Ok(Some(_)) => {}
                Ok(None) | Err(_) => return Ok(false),
            }
        }
    }
    Ok(actual.checksum(family) == expected.checksum(family))
}

fn add_to_checksum(copy: &RawStore, family: Family, actual: &mut RecordChecksums) -> Result<(), RecordReadError> {
    let mut records = copy.cursor(family)?;
    let computed_from = computed_from(copy);
    while let Some((key, value)) = records.item()? {
        if !is_computed_below(computed_from, family, key, value) {
            actual.add(family, key, value);
        }
        records.advance();
    }
    Ok(())
}

/// Replays the copy's already validated blocks up to `last` into `dir`, storing every record.
pub(super) fn replay_storing_all(
    copy: &RawStore,
    dir: &Path,
    last: Height,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<Replay, VerifyError> {
    let none_absent = AbsentBodies::default();
    let mut blocks =
        StoredBlocks::new(copy, Level::Replay, none_absent).map_err(|error| VerifyError::Changed(error.to_string()))?;
    let mut next = |height| match blocks.read(height).and_then(|raw| raw.map(|raw| raw.decode_at(height)).transpose()) {
        Ok(Some(DecodedBlock::Whole(block))) => Ok(block),
        Ok(_) => Err(VerifyError::Changed(format!("block {height} is missing"))),
        Err(finding) => Err(VerifyError::Changed(finding.to_string())),
    };
    let mut replay = Replay::storing_all(dir, &next(Height::ZERO)?, computed_from(copy))?;
    for height in (1..=last.get()).map(Height) {
        replay.execute(&[next(height)?], &[], None)?;
        progress(VerifyProgress { step: VerifyPhase::Blocks, done: height.next().get(), total: last.next().get() });
    }
    Ok(replay)
}
