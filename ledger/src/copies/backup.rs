//! Backups: a directory with a copy of the store in `data`, and a manifest that describes the copy and lists the length
//! and hash of every file.
//!
//! The manifest is written last, so a directory without a complete manifest is not a backup. A restore reads each file
//! once, hashing it while it copies. The manifest only shows that the files are unchanged; checking the chain in them
//! is the verifier's job.

mod manifest;
mod settings;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

pub use manifest::{BackupManifest, FileRecord, MAX_MANIFEST_BYTES, ManifestError};
use quipu_crypto::hash::{Context, Hasher};
pub use settings::{SETTINGS_FILE, read_settings, write_settings};

#[doc(hidden)]
pub use crate::compat::in_backup::*;
use crate::storage::atomic_file::{self, SyncMode, WriteOptions};
use crate::storage::store::{OpenError, Store, StoreSummary};

/// The file name of the manifest in a backup directory.
pub const MANIFEST_FILE: &str = "manifest";
/// The subdirectory of a backup that contains the store.
pub const STORE_DIR: &str = "data";
const READ_BUFFER_BYTES: usize = 1024 * 1024;

/// An error in creating, reading or restoring a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The directory has no manifest.
    #[error("{} has no file '{MANIFEST_FILE}': it is not a backup, or the backup was never finished", dir.display())]
    NoManifest {
        /// The backup directory.
        dir: PathBuf,
    },
    /// The manifest is invalid.
    #[error("{}: {error}", path.display())]
    Manifest {
        /// The path of the manifest.
        path: PathBuf,
        /// Why the manifest is invalid.
        error: ManifestError,
    },
    /// A file does not match the manifest.
    #[error("{}: {fault}", path.display())]
    WrongFile {
        /// The path of the file in the backup.
        path: PathBuf,
        /// How the file differs from the manifest.
        fault: FileMismatch,
    },
    /// The store's network, incarnation or heights differ from those in the manifest.
    #[error("{} is not the store that the manifest describes", dir.display())]
    WrongStore {
        /// The backup directory.
        dir: PathBuf,
    },
    /// The store in the backup cannot be opened.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// A file system operation failed.
    #[error("{}: {source}", path.display())]
    System {
        /// The file or directory that was accessed.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

/// How a file in a backup differs from the manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FileMismatch {
    /// The manifest lists the file, but it does not exist.
    #[error("it is missing")]
    Missing,
    /// The file exists, but the manifest does not list it.
    #[error("it is not listed in the manifest")]
    Unknown,
    /// The file has the wrong length.
    #[error("it has {found} bytes, the manifest says {expected}")]
    Length {
        /// The length in the manifest, in bytes.
        expected: u64,
        /// The length on disk, in bytes.
        found: u64,
    },
    /// The file has the right length but the wrong hash.
    #[error("its content does not match the hash in the manifest")]
    Content,
}

/// A progress callback. It receives the number of bytes read so far and the total.
pub type BackupProgress<'p> = &'p mut dyn FnMut(u64, u64);

/// Completes the backup in `dir` by hashing its files and writing the manifest. `dir` must contain a copy of the store
/// that the node named `node` has just made.
///
/// # Errors
/// If the copy cannot be opened, or on an I/O error.
pub fn seal(dir: &Path, node: &str, progress: BackupProgress<'_>) -> Result<BackupManifest, BackupError> {
    let data = dir.join(STORE_DIR);
    let summary = read_store_summary(&data)?;
    let lengths = file_lengths(&data)?;
    let mut counter = ProgressCounter::new(lengths.values().sum(), progress);
    let mut files = BTreeMap::new();
    for name in lengths.into_keys() {
        let path = data.join(&name);
        let record = copy_and_hash(&path, &mut io::sink(), &mut counter).map_err(io_error_at(&path))?;
        files.insert(name, record);
    }
    let manifest = BackupManifest { node: node.to_owned(), standing: summary, files };
    manifest.write(dir)?;
    Ok(manifest)
}

/// Reads the identity and heights of the store in `data` without modifying it.
///
/// # Errors
/// If the store cannot be opened.
pub fn read_store_summary(data: &Path) -> Result<StoreSummary, BackupError> {
    let scratch = tempfile::tempdir().map_err(io_error_at(&std::env::temp_dir()))?;
    let store = Store::open_read_only(data, scratch.path())?;
    Ok(store.summary().map_err(OpenError::from)?)
}

impl BackupManifest {
    /// Reads the manifest of the backup in `dir`.
    ///
    /// # Errors
    /// If the manifest is missing, unreadable or invalid.
    pub fn read(dir: &Path) -> Result<Self, BackupError> {
        let path = dir.join(MANIFEST_FILE);
        let mut bytes = Vec::new();
        let cap = u64::try_from(MAX_MANIFEST_BYTES).unwrap_or(u64::MAX);
        match File::open(&path).and_then(|file| file.take(cap.saturating_add(1)).read_to_end(&mut bytes)) {
            Ok(_) => Self::decode(&bytes).map_err(|error| BackupError::Manifest { path, error }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(BackupError::NoManifest { dir: dir.to_owned() })
            }
            Err(error) => Err(io_error_at(&path)(error)),
        }
    }

    /// Writes the manifest atomically, after syncing the directory of the files that it lists.
    fn write(&self, dir: &Path) -> Result<(), BackupError> {
        let sync = |dir: &Path| atomic_file::sync_dir_if_possible(dir).map_err(io_error_at(dir));
        sync(&dir.join(STORE_DIR))?;
        let path = dir.join(MANIFEST_FILE);
        let options = WriteOptions { durability: SyncMode::Contents, ..WriteOptions::default() };
        let text = self.encode();
        // A backup that no reader accepts must not look complete.
        if let Err(error) = Self::decode(text.as_bytes()) {
            return Err(BackupError::Manifest { path, error });
        }
        atomic_file::write(&path, text.as_bytes(), options).map_err(io_error_at(&path))?;
        sync(dir)
    }

    /// Compares the backup in `dir` with the manifest and returns the files that differ, sorted by name.
    ///
    /// # Errors
    /// If a file cannot be read. An I/O error is not reported as a mismatch.
    pub fn compare(
        &self,
        dir: &Path,
        progress: BackupProgress<'_>,
    ) -> Result<Vec<(String, FileMismatch)>, BackupError> {
        let data = dir.join(STORE_DIR);
        let mut on_disk = file_lengths(&data)?;
        let mut counter = ProgressCounter::new(self.length(), progress);
        let mut mismatches = BTreeMap::new();
        for (name, expected) in &self.files {
            let length = on_disk.remove(name);
            let mismatch = match length {
                None => Some(FileMismatch::Missing),
                Some(length) if length != expected.length => Some(expected.length_mismatch(length)),
                Some(_) => {
                    let path = data.join(name);
                    let record = copy_and_hash(&path, &mut io::sink(), &mut counter).map_err(io_error_at(&path))?;
                    expected.mismatch(record)
                }
            };
            mismatches.extend(mismatch.map(|mismatch| (name.clone(), mismatch)));
        }
        // The directory may be a mount point.
        on_disk.remove("lost+found");
        mismatches.extend(on_disk.into_keys().map(|name| (name, FileMismatch::Unknown)));
        Ok(mismatches.into_iter().collect())
    }

    /// Copies the store of the backup in `dir` into the existing directory `data`, checking each file against the
    /// manifest.
    ///
    /// # Errors
    /// Stops at the first file that does not match or cannot be copied. The caller must then discard `data`.
    pub fn copy_store(&self, dir: &Path, data: &Path, progress: BackupProgress<'_>) -> Result<(), BackupError> {
        let mut counter = ProgressCounter::new(self.length(), progress);
        // A node believes the files of its index, and no verification reads them. A genuine backup has none.
        for (name, expected) in self.files.iter().filter(|(name, _)| !Store::is_index_file(name)) {
            let from = dir.join(STORE_DIR).join(name);
            let to = data.join(name);
            let mut copy = File::create_new(&to).map_err(io_error_at(&to))?;
            let mismatch = match copy_and_hash(&from, &mut copy, &mut counter) {
                Ok(record) => expected.mismatch(record),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Some(FileMismatch::Missing),
                Err(error) if is_out_of_space(&error) => return Err(io_error_at(&to)(error)),
                Err(error) => return Err(io_error_at(&from)(error)),
            };
            if let Some(mismatch) = mismatch {
                return Err(BackupError::WrongFile { path: from, fault: mismatch });
            }
            copy.sync_all().map_err(io_error_at(&to))?;
        }
        atomic_file::sync_dir(data).map_err(io_error_at(data))?;
        if read_store_summary(data)? != self.standing {
            return Err(BackupError::WrongStore { dir: dir.to_owned() });
        }
        Ok(())
    }
}

/// Counts the bytes read and reports them to a progress callback.
struct ProgressCounter<'p> {
    done: u64,
    total: u64,
    progress: BackupProgress<'p>,
}

impl<'p> ProgressCounter<'p> {
    fn new(total: u64, progress: BackupProgress<'p>) -> Self {
        Self { done: 0, total, progress }
    }

    fn add(&mut self, bytes: u64) {
        self.done = self.done.saturating_add(bytes);
        (self.progress)(self.done, self.total);
    }
}

/// Copies a file to `sink` and returns its length and hash.
fn copy_and_hash(path: &Path, sink: &mut impl Write, counter: &mut ProgressCounter<'_>) -> io::Result<FileRecord> {
    let mut file = File::open(path)?;
    // Clearing a large buffer would take longer than reading a small file.
    let file_bytes = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);
    let mut buffer = vec![0; file_bytes.clamp(4096, READ_BUFFER_BYTES)];
    let mut hasher = Hasher::new(Context::BackupFile);
    let mut length = 0_u64;
    loop {
        let count = match file.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            read => read?,
        };
        let bytes = buffer.get(..count).unwrap_or_default();
        if bytes.is_empty() {
            let hash = hasher.finish();
            return Ok(FileRecord { length, hash });
        }
        hasher.update(bytes);
        sink.write_all(bytes)?;
        let count = u64::try_from(count).unwrap_or(u64::MAX);
        length = length.saturating_add(count);
        counter.add(count);
    }
}

/// Returns the name and length of every entry in `dir`. A missing directory is treated as empty.
fn file_lengths(dir: &Path) -> Result<BTreeMap<String, u64>, BackupError> {
    let read = || {
        let entries = match fs::read_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
            entries => entries?,
        };
        let entries = entries.map(|entry| {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            Ok((name, entry.metadata()?.len()))
        });
        entries.collect::<io::Result<_>>()
    };
    read().map_err(io_error_at(dir))
}

fn is_out_of_space(error: &io::Error) -> bool {
    use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge)
}

fn io_error_at(path: &Path) -> impl FnOnce(io::Error) -> BackupError + use<> {
    let path = path.to_owned();
    move |source| BackupError::System { path, source }
}
