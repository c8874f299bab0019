//! Size-limited reads and atomic writes of genesis, organisation and node files.
//!
//! Files larger than [`MAX_FILE_BYTES`] are rejected. A write goes to a temporary file first, so the target is never
//! partly written, and it is durable when the function returns. [`create`] refuses to overwrite a file; [`replace`]
//! does overwrite. Secret keys are handled by the key file functions of `quipu_crypto` instead.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use quipu_crypto::random::RandomError;
use quipu_ledger::atomic_file;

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
    /// The operating system's random number generator failed.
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
        _ => FileError::Io { path: owned(), action: "read", source },
    };
    // Check the file type before opening, because opening a FIFO blocks until it has a writer.
    if !fs::metadata(path).map_err(io)?.is_file() {
        return Err(FileError::NotAFile { path: owned() });
    }
    let cap = u64::try_from(MAX_FILE_BYTES).unwrap_or(u64::MAX);
    let file = File::open(path).map_err(io)?;
    let too_long = || FileError::TooLong { path: owned(), cap: MAX_FILE_BYTES };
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
/// Returns the `Exists` or `Io` variant of [`FileError`].
pub fn create(path: &Path, text: &str) -> Result<(), FileError> {
    atomic_file::create(path, text.as_bytes(), 0o666).map_err(|source| write_error(path, source))
}

/// Atomically creates or overwrites the file `path` with `text` and fsyncs it. Use it only if the user asked to modify
/// that file. It keeps its owner and mode, and a symbolic link is followed.
///
/// # Errors
/// Returns the `Io` variant of [`FileError`].
pub fn replace(path: &Path, text: &str) -> Result<(), FileError> {
    atomic_file::replace(path, text.as_bytes()).map_err(|source| write_error(path, source))
}

/// Returns `text`, unless [`read`] would refuse it as the file `path`.
pub(crate) fn readable(path: &Path, text: String) -> Result<String, FileError> {
    if text.len() <= MAX_FILE_BYTES {
        return Ok(text);
    }
    let advice = format!(
        "it would have {} bytes, and the limit is {MAX_FILE_BYTES}; list fewer members, and add the others once the \
         network runs",
        text.len()
    );
    Err(FileError::Io { path: path.to_owned(), action: "write", source: io::Error::other(advice) })
}

fn write_error(path: &Path, source: io::Error) -> FileError {
    match source.kind() {
        io::ErrorKind::AlreadyExists => FileError::Exists { path: path.to_owned() },
        _ => FileError::Io { path: path.to_owned(), action: "write", source },
    }
}
