//! Atomic replacement of a store, by exchanging two directories with `renameat2`.
//!
//! After a crash at any point, the data directory holds either the old store or the new one, complete and synced. The
//! next state sync removes any remains of the other.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::{StateSyncError, file_error};
use crate::storage::atomic_file::sync_dir;

/// Exchanges the directories `staging` and `data`. The files named in `keep_files` must stay in `data`, so they are
/// first copied into `staging`.
pub(super) fn exchange(staging: &Path, data: &Path, keep_files: &[&str]) -> Result<(), StateSyncError> {
    for name in keep_files {
        let (from, to) = (data.join(name), staging.join(name));
        fs::copy(&from, &to)
            .and_then(|_| File::open(&to)?.sync_all())
            .map_err(file_error(&from))?;
    }
    sync_dir(staging).map_err(file_error(staging))?;
    renameat_with(CWD, staging, CWD, data, RenameFlags::EXCHANGE)
        .map_err(io::Error::from)
        .map_err(file_error(data))?;
    [staging, data]
        .into_iter()
        .filter_map(Path::parent)
        .try_for_each(|dir| sync_dir(dir).map_err(file_error(dir)))
}
