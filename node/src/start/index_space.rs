//! The startup check that the key index fits on the disk.
//!
//! A node builds the index after a migration or a restore. If that left less than `disk.min_free_mib`, the node would
//! accept no blocks, and after a migration the previous program could not take over. A node whose index is built passes
//! on any disk, because it may have to run in order to free space.

use std::fs;

use quipu_ledger::store::Store;

use super::{PreparedNode, StartError};
use crate::config::DATA_DIR;

const MIB: u64 = 1 << 20;

/// Returns the estimated bytes that the node needs to build the key index of `store`, or 0 if it need not build it.
///
/// # Errors
/// [`StartError::Store`] if that would take the disk below its floor.
pub fn check(prepared: &PreparedNode, store: &Store) -> Result<u64, StartError> {
    store.set_index_memory(prepared.extra.index.memory());
    // The build reports a journal that cannot be read, and the disk monitor a file system that cannot be queried.
    let needed = store.space_for_index(&prepared.config.store()).unwrap_or(0);
    let free = store.free_space().unwrap_or(u64::MAX);
    let floor = prepared.config.min_free();
    let missing = needed.saturating_add(floor).saturating_sub(free);
    if needed == 0 || missing == 0 {
        return Ok(needed);
    }
    Err(StartError::Store {
        data: store.dir().to_owned(),
        message: format!(
            "there is not enough space to build the key index. That needs about {} MiB, {} MiB must stay free \
             (disk.min_free_mib), and the disk has {} MiB free. Nothing was changed. Free at least {} MiB, or enlarge \
             the disk",
            needed.div_ceil(MIB),
            floor / MIB,
            free / MIB,
            missing.div_ceil(MIB),
        ),
    })
}

/// Runs [`check`] read-only if the store has no index files, so that a refusal leaves every file as it is.
///
/// # Errors
/// Like [`check`]. A store that cannot be opened passes, because opening it for writing reports why.
pub fn check_before_opening(prepared: &PreparedNode) -> Result<(), StartError> {
    let data = prepared.dir.join(DATA_DIR);
    let mut files = fs::read_dir(&data).into_iter().flatten().flatten();
    let has_index = files.any(|file| Store::is_index_file(file.file_name()));
    if prepared.genesis.membership().parameters.state_proofs
        && !has_index
        && let Ok(scratch) = tempfile::tempdir()
        && let Ok(store) = Store::open_read_only(&data, scratch.path())
    {
        check(prepared, &store)?;
    }
    Ok(())
}
