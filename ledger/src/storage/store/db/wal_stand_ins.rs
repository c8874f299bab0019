//! Stand-ins for the WAL files of a database that is in use, so that a reader of its tables need not replay them.
//!
//! RocksDB refuses to open a database unless each closed WAL file exists with the length that its MANIFEST records. A
//! stand-in has that length, but takes no space and has only zeros, which RocksDB skips as unused space.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::storage::store::error::StoreError;

/// The folder of the stand-ins in a scratch directory, which may have other files of the caller's.
const FOLDER: &str = "quipu-wal-stand-ins";

/// Replaces the stand-ins under `scratch` with those for the database in `dir`, and returns their folder.
pub(super) fn create(dir: &Path, scratch: &Path) -> Result<PathBuf, StoreError> {
    let folder = scratch.join(FOLDER);
    let create = || -> io::Result<()> {
        fs::create_dir_all(&folder)?;
        wal_files(&folder)?.into_iter().try_for_each(fs::remove_file)?;
        let mut closed = wal_files(dir)?;
        // The newest file is still open, so it has no recorded length.
        closed.pop();
        for path in closed {
            // A flush may have deleted it meanwhile.
            if let Some((name, metadata)) = path.file_name().zip(path.metadata().ok()) {
                File::create_new(folder.join(name))?.set_len(metadata.len())?;
            }
        }
        Ok(())
    };
    create().map(|()| folder).map_err(|error| StoreError::System {
        what: "preparing a directory for uncached reads",
        error: format!("{}: {error}", scratch.display()),
    })
}

/// The WAL files in `dir`, oldest first.
fn wal_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".log"));
        files.extend(name.and_then(|number| number.parse::<u64>().ok()).map(|number| (number, path.clone())));
    }
    files.sort_unstable();
    Ok(files.into_iter().map(|(_, path)| path).collect())
}
