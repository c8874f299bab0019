//! Size-limited reads and atomic writes of genesis, organisation and node files.
//!
//! Files larger than [`MAX_FILE_BYTES`] are rejected. A write goes to a temporary file first, so the target is never
//! partly written, and it is durable when the function returns. [`create`] refuses to overwrite a file; [`replace`]
//! does overwrite. Secret keys are handled by the key file functions of `quipu_crypto` instead.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use quipu_crypto::random::{self, RandomError};

use crate::limits::MAX_FILE_BYTES;

/// An error from reading or writing a file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// The file does not exist.
    #[error("{}: no such file; check the path", path.display())]
    Missing {
        /// The path of the missing file.
        path: PathBuf,
    },
    /// The file to be created already exists.
    #[error(
        "{}: already exists and will not be overwritten; choose another name, or move the existing file",
        path.display()
    )]
    Exists {
        /// The path of the existing file.
        path: PathBuf,
    },
    /// The path is not a regular file: it is a directory, device or pipe, for example.
    #[error("{}: is not a regular file", path.display())]
    NotAFile {
        /// The rejected path.
        path: PathBuf,
    },
    /// The file is larger than [`MAX_FILE_BYTES`].
    #[error("{}: is larger than the limit of {cap} bytes; check the path", path.display())]
    TooLong {
        /// The path of the rejected file.
        path: PathBuf,
        /// The size limit in bytes.
        cap: usize,
    },
    /// The file is not valid UTF-8.
    #[error("{}: is not a text file (UTF-8); check the path", path.display())]
    NotText {
        /// The path of the rejected file.
        path: PathBuf,
    },
    /// An I/O operation failed.
    #[error("{}: cannot {action} the file: {source}", path.display())]
    Io {
        /// The path of the file.
        path: PathBuf,
        /// The failed operation: "read" or "write".
        action: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The operating system's random number generator failed to provide a name for the temporary file.
    #[error(transparent)]
    Random(#[from] RandomError),
}

/// Reads the file at `path` as UTF-8 text.
///
/// # Errors
/// Fails if the file is missing, is not a regular file, is larger than [`MAX_FILE_BYTES`] or is not UTF-8, or on an I/O
/// error.
pub fn read(path: &Path) -> Result<String, FileError> {
    let owned = || path.to_owned();
    let io = |source: io::Error| match source.kind() {
        io::ErrorKind::NotFound => FileError::Missing { path: owned() },
        _ => FileError::Io {
            path: owned(),
            action: "read",
            source,
        },
    };
    // Check the file type before opening, because opening a FIFO blocks until it has a writer.
    if !fs::metadata(path).map_err(io)?.is_file() {
        return Err(FileError::NotAFile { path: owned() });
    }
    let cap = u64::try_from(MAX_FILE_BYTES).unwrap_or(u64::MAX);
    let file = File::open(path).map_err(io)?;
    let too_long = || FileError::TooLong {
        path: owned(),
        cap: MAX_FILE_BYTES,
    };
    if file.metadata().map_err(io)?.len() > cap {
        return Err(too_long());
    }
    // The file may grow after the size check. Read one byte past the limit to detect that.
    let mut bytes = Vec::new();
    file.take(cap.saturating_add(1)).read_to_end(&mut bytes).map_err(io)?;
    if bytes.len() > MAX_FILE_BYTES {
        return Err(too_long());
    }
    String::from_utf8(bytes).map_err(|_| FileError::NotText { path: owned() })
}

/// Atomically creates the file `path` with `text` and fsyncs it.
///
/// # Errors
/// Returns the `Exists`, `Io` or `Random` variant of [`FileError`].
pub fn create(path: &Path, text: &str) -> Result<(), FileError> {
    // Creating a hard link fails atomically if the name exists, so there is no race between checking and creating.
    write_atomically(path, text, |temporary| match fs::hard_link(temporary, path) {
        // FAT, which USB sticks use, and some network file systems have no hard links.
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists && path.symlink_metadata().is_err() => {
            fs::rename(temporary, path)
        }
        linked => linked,
    })
}

/// Atomically creates or overwrites the file `path` with `text` and fsyncs it. Use it only if the user asked to modify
/// that file.
///
/// # Errors
/// Returns the `Io` or `Random` variant of [`FileError`].
pub fn replace(path: &Path, text: &str) -> Result<(), FileError> {
    write_atomically(path, text, |temporary| fs::rename(temporary, path))
}

fn write_atomically(path: &Path, text: &str, publish: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), FileError> {
    let io = |source: io::Error| match source.kind() {
        io::ErrorKind::AlreadyExists => FileError::Exists { path: path.to_owned() },
        _ => FileError::Io {
            path: path.to_owned(),
            action: "write",
            source,
        },
    };
    let folder = path
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    let temporary = folder.join(format!(".quipu-{}.tmp", hex::encode(random::bytes::<8>()?)));
    let written = write_synced(&temporary, text).and_then(|()| publish(&temporary));
    // Remove the temporary file, which remains after a hard link or a failure. Ignore errors: after a rename it is
    // already gone, and an earlier error matters more.
    let _ = fs::remove_file(&temporary);
    written.map_err(io)?;
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(io)
}

fn write_synced(path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}
