//! Atomic creation of a large file, which is written under a hidden temporary name and renamed when it is complete.
//!
//! A file with its final name is complete and durable. An existing file is never replaced, and a failure leaves nothing
//! behind. The temporary file is locked while it is written, so that the next run can recognise and remove one left by
//! a killed process.

use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::{rename_no_replace, sync_dir_if_possible};

/// Why [`AtomicFile::create`] failed. Each variant has the final path of the file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CreateError {
    /// The path does not end in a file name.
    #[error("'{0}' is not a valid name for a new file")]
    InvalidName(PathBuf),
    /// The file exists.
    #[error("{0} already exists; nothing was changed")]
    Exists(PathBuf),
    /// Another process holds the lock of the temporary file.
    #[error("another process is writing {0}")]
    Locked(PathBuf),
    /// The temporary file cannot be created.
    #[error("cannot create {0}: {1}")]
    Io(PathBuf, io::Error),
}

/// A temporary file that gets its final name on [`Self::commit`], and is removed if dropped before that.
#[derive(Debug)]
pub struct AtomicFile {
    path: PathBuf,
    temp_path: PathBuf,
    /// Holds the lock.
    locked_file: File,
}

impl AtomicFile {
    /// Creates the temporary file for `path`, and returns a handle for writing to it.
    ///
    /// # Errors
    /// [`CreateError`].
    pub fn create(path: &Path) -> Result<(Self, File), CreateError> {
        let name = path.file_name().ok_or_else(|| CreateError::InvalidName(path.into()))?;
        if path.symlink_metadata().is_ok() {
            return Err(CreateError::Exists(path.into()));
        }
        let temp_path = path.with_file_name(OsString::from_iter([".".as_ref(), name, ".unfinished".as_ref()]));
        let failed = |error: io::Error| match error.kind() {
            ErrorKind::AlreadyExists => CreateError::Locked(path.into()),
            _ => CreateError::Io(path.into(), error),
        };
        let file = Self { path: path.into(), locked_file: create_locked(&temp_path).map_err(failed)?, temp_path };
        let writer = file.locked_file.try_clone().map_err(failed)?;
        Ok((file, writer))
    }

    /// Renames the file to its final name and syncs the directory. The caller must have synced the contents.
    ///
    /// # Errors
    /// If the name is taken by now, or an I/O operation fails. No file is left behind, because that would make the
    /// next attempt fail too.
    pub fn commit(self) -> io::Result<()> {
        rename_no_replace(&self.temp_path, &self.path)?;
        sync_dir_if_possible(self.path.parent().unwrap_or(Path::new(".")))
            .inspect_err(|_| drop(fs::remove_file(&self.path)))
    }
}

/// Removes an uncommitted file. If that fails, the next run removes it.
impl Drop for AtomicFile {
    fn drop(&mut self) {
        if is_at(&self.locked_file, &self.temp_path) {
            let _best_effort = fs::remove_file(&self.temp_path);
        }
    }
}

/// Creates and locks the temporary file, replacing an abandoned one. Fails with `AlreadyExists` if another process
/// holds its lock.
fn create_locked(temp_path: &Path) -> io::Result<File> {
    if let Ok(metadata) = temp_path.symlink_metadata() {
        let existing = metadata.is_file().then(|| File::open(temp_path).ok()).flatten();
        let _locked = existing.map(|existing| lock(existing, temp_path)).transpose()?;
        fs::remove_file(temp_path)?;
    }
    lock(File::create_new(temp_path)?, temp_path)
}

fn lock(file: File, path: &Path) -> io::Result<File> {
    // Other errors mean that the file system has no locks.
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) || !is_at(&file, path) {
        return Err(ErrorKind::AlreadyExists.into());
    }
    Ok(file)
}

/// Whether `path` still names `file`.
fn is_at(file: &File, path: &Path) -> bool {
    matches!((file.metadata(), path.symlink_metadata()), (Ok(open), Ok(named)) if open.ino() == named.ino())
}
