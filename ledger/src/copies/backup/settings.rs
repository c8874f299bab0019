//! The optional file of a backup that holds the node's settings. It has a checksum of its own, because earlier
//! releases reject a manifest with further lines.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use quipu_crypto::hash::{Context, Hash};

use super::{BackupError, FileMismatch, io_error_at};
use crate::storage::atomic_file::{self, SyncMode, WriteOptions};

/// The file name of the settings in a backup directory.
pub const SETTINGS_FILE: &str = "settings.toml";
/// Only this much is read, so a longer file fails its checksum.
const MAX_SETTINGS_BYTES: u64 = 1024 * 1024;

/// Adds the settings to the unfinished backup in `dir`.
///
/// # Errors
/// If the file cannot be written.
pub fn write_settings(dir: &Path, text: &str) -> Result<(), BackupError> {
    let path = dir.join(SETTINGS_FILE);
    let content = format!("{}\n{text}", checksum_line(text));
    // The directory is synced with the manifest, if its file system allows that.
    let options = WriteOptions { durability: SyncMode::Contents, ..WriteOptions::default() };
    atomic_file::write(&path, content.as_bytes(), options).map_err(io_error_at(&path))
}

/// The settings of the backup in `dir`, if it has any.
///
/// # Errors
/// [`BackupError::WrongFile`] if they have been changed, and [`BackupError::System`] if they cannot be read.
pub fn read_settings(dir: &Path) -> Result<Option<String>, BackupError> {
    let path = dir.join(SETTINGS_FILE);
    let mut bytes = Vec::new();
    match File::open(&path).and_then(|file| file.take(MAX_SETTINGS_BYTES).read_to_end(&mut bytes)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(io_error_at(&path))?,
    };
    match str::from_utf8(&bytes).ok().and_then(|content| content.split_once('\n')) {
        Some((checksum, text)) if checksum == checksum_line(text) => Ok(Some(text.to_owned())),
        _ => Err(BackupError::WrongFile { path, fault: FileMismatch::Content }),
    }
}

fn checksum_line(text: &str) -> String {
    format!("# {}", Hash::of(Context::BackupFile, &[text.as_bytes()]))
}
