//! Stand-ins for the WAL files of a database that is in use, so that a reader of its tables need not replay them.
//!
//! RocksDB refuses to open a database unless each closed WAL file exists with the length that its MANIFEST records. A
//! stand-in has that length, but takes no space and has only zeros, which RocksDB skips as unused space.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::storage::store::error::StoreError;

/// Replaces the stand-ins in `scratch` with those for the database in `dir`.
pub(super) fn create(dir: &Path, scratch: &Path) -> Result<(), StoreError> {
    let create = || -> io::Result<()> {
        if fs::canonicalize(scratch)? == fs::canonicalize(dir)? {
            return Err(io::Error::other("it is the store's own directory"));
        }
        wal_files(scratch)?.into_iter().try_for_each(fs::remove_file)?;
        let mut closed = wal_files(dir)?;
        // The newest file is still open, so it has no recorded length.
        closed.pop();
        for path in closed {
            // A flush may have deleted it meanwhile.
            if let Some((name, metadata)) = path.file_name().zip(path.metadata().ok()) {
                File::create_new(scratch.join(name))?.set_len(metadata.len())?;
            }
        }
        Ok(())
    };
    create().map_err(|error| StoreError::System {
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
