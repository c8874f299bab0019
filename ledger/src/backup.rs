//! Keeps what a backup is: a folder with a copy of a store in `data`, and beside it the manifest, written last, which
//! says what the copy is and what each of its files must be.
//!
//! Invariants: a folder without a whole manifest is no backup; a file counts only with the length and hash that the
//! manifest gives it, and is read once to be checked and copied. A manifest proves that files are as they were, not
//! that the chain in them is right: that is for `crate::verify`. Leaves where backups are kept to the node.

mod manifest;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use quipu_crypto::hash::{Context, Hasher};

pub use manifest::{FileRecord, MAX_MANIFEST_BYTES, Manifest, ManifestError};

use crate::store::{OpenError, Standing, Store};

/// Name of the manifest in a backup.
pub const MANIFEST_FILE: &str = "manifest";
/// Name of the folder with the store in a backup.
pub const STORE_DIR: &str = "data";
/// So much of a file is read at a time.
const PIECE_BYTES: usize = 1024 * 1024;

/// Why a backup could not be made, read or copied.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The folder is no backup.
    #[error("{} has no file '{MANIFEST_FILE}': it is no backup, or one that was never finished", dir.display())]
    NoManifest {
        /// The folder.
        dir: PathBuf,
    },
    /// The manifest cannot be believed.
    #[error("{}: {error}", path.display())]
    Manifest {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        error: ManifestError,
    },
    /// A file is not the one that was backed up.
    #[error("{}: {fault}", path.display())]
    WrongFile {
        /// The file.
        path: PathBuf,
        /// How it differs.
        fault: FileFault,
    },
    /// The store says something else of itself than the manifest.
    #[error("{} is not the store that the manifest describes", dir.display())]
    WrongStore {
        /// The store.
        dir: PathBuf,
    },
    /// The store in the folder does not open.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// The system failed.
    #[error("{}: {source}", path.display())]
    System {
        /// The file or folder.
        path: PathBuf,
        /// What it said.
        source: io::Error,
    },
}

/// How a file differs from what the manifest says of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FileFault {
    /// It is not there.
    #[error("it is missing")]
    Missing,
    /// The manifest does not name it.
    #[error("the manifest does not name it")]
    Unknown,
    /// It is shorter or longer.
    #[error("it has {found} bytes, the manifest says {expected}")]
    Length {
        /// In the manifest.
        expected: u64,
        /// Here.
        found: u64,
    },
    /// As long, and different.
    #[error("its content is not the one that the manifest has the hash of")]
    Content,
}

/// Told how many bytes have been read, and of how many.
pub type Progress<'p> = &'p mut dyn FnMut(u64, u64);

/// Describes the store in `dir`, a copy that `node` has just made, and makes it a backup by writing that down.
///
/// # Errors
/// Where the copy does not open, or something cannot be read or written.
pub fn seal(dir: &Path, node: &str, progress: Progress<'_>) -> Result<Manifest, BackupError> {
    let data = dir.join(STORE_DIR);
    let standing = standing(&data)?;
    let lengths = lengths(&data)?;
    let mut counted = Counted::new(lengths.values().sum(), progress);
    let mut files = BTreeMap::new();
    for name in lengths.into_keys() {
        let path = data.join(&name);
        let record = read_through(&path, &mut io::sink(), &mut counted).map_err(failed(&path))?;
        files.insert(name, record);
    }
    let manifest = Manifest {
        node: node.to_owned(),
        standing,
        files,
    };
    manifest.write(dir)?;
    Ok(manifest)
}

/// What the store in `data` says of itself; nothing is written there.
///
/// # Errors
/// Where it does not open.
pub fn standing(data: &Path) -> Result<Standing, BackupError> {
    let scratch = tempfile::tempdir().map_err(failed(&std::env::temp_dir()))?;
    let store = Store::open_read_only(data, scratch.path())?;
    Ok(store.standing().map_err(OpenError::from)?)
}

impl Manifest {
    /// Reads the manifest of the backup in `dir`.
    ///
    /// # Errors
    /// Where there is none, or it is not whole.
    pub fn read(dir: &Path) -> Result<Self, BackupError> {
        let path = dir.join(MANIFEST_FILE);
        let mut bytes = Vec::new();
        let cap = u64::try_from(MAX_MANIFEST_BYTES).unwrap_or(u64::MAX);
        match File::open(&path).and_then(|file| file.take(cap.saturating_add(1)).read_to_end(&mut bytes)) {
            Ok(_) => Self::decode(&bytes).map_err(|error| BackupError::Manifest { path, error }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(BackupError::NoManifest { dir: dir.to_owned() })
            }
            Err(error) => Err(failed(&path)(error)),
        }
    }

    /// Writes it so that it is there whole or not at all, and everything that it names before it.
    fn write(&self, dir: &Path) -> Result<(), BackupError> {
        sync_dir(&dir.join(STORE_DIR))?;
        let (path, draft) = (dir.join(MANIFEST_FILE), dir.join("manifest.new"));
        let write = || {
            let mut file = File::create(&draft)?;
            file.write_all(self.encode().as_bytes())?;
            file.sync_all()?;
            fs::rename(&draft, &path)
        };
        write().map_err(failed(&path))?;
        sync_dir(dir)
    }

    /// Every file of the backup in `dir` that is not as the manifest says, in order of names.
    ///
    /// # Errors
    /// Where a file cannot be read: that says nothing about it.
    pub fn compare(&self, dir: &Path, progress: Progress<'_>) -> Result<Vec<(String, FileFault)>, BackupError> {
        let data = dir.join(STORE_DIR);
        let mut found = lengths(&data)?;
        let mut counted = Counted::new(self.length(), progress);
        let mut faults = BTreeMap::new();
        for (name, expected) in &self.files {
            let length = found.remove(name);
            let fault = match length {
                None => Some(FileFault::Missing),
                Some(length) if length != expected.length => Some(expected.length_fault(length)),
                Some(_) => {
                    let path = data.join(name);
                    let record = read_through(&path, &mut io::sink(), &mut counted).map_err(failed(&path))?;
                    expected.fault(record)
                }
            };
            faults.extend(fault.map(|fault| (name.clone(), fault)));
        }
        faults.extend(found.into_keys().map(|name| (name, FileFault::Unknown)));
        Ok(faults.into_iter().collect())
    }

    /// Copies the store of the backup in `dir` to `data`, an existing folder, and checks all that it copies.
    ///
    /// # Errors
    /// At the first file that is not as the manifest says, or cannot be copied; `data` is then of no use.
    pub fn copy_store(&self, dir: &Path, data: &Path, progress: Progress<'_>) -> Result<(), BackupError> {
        let mut counted = Counted::new(self.length(), progress);
        for (name, expected) in &self.files {
            let (from, to) = (dir.join(STORE_DIR).join(name), data.join(name));
            let mut copy = File::create_new(&to).map_err(failed(&to))?;
            let fault = match read_through(&from, &mut copy, &mut counted) {
                Ok(record) => expected.fault(record),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Some(FileFault::Missing),
                Err(error) if is_out_of_space(&error) => return Err(failed(&to)(error)),
                Err(error) => return Err(failed(&from)(error)),
            };
            if let Some(fault) = fault {
                return Err(BackupError::WrongFile { path: from, fault });
            }
            copy.sync_all().map_err(failed(&to))?;
        }
        sync_dir(data)?;
        if standing(data)? != self.standing {
            return Err(BackupError::WrongStore { dir: dir.to_owned() });
        }
        Ok(())
    }
}

/// Counts what is read.
struct Counted<'p> {
    done: u64,
    total: u64,
    progress: Progress<'p>,
}

impl<'p> Counted<'p> {
    fn new(total: u64, progress: Progress<'p>) -> Self {
        Self {
            done: 0,
            total,
            progress,
        }
    }

    fn add(&mut self, bytes: u64) {
        self.done = self.done.saturating_add(bytes);
        (self.progress)(self.done, self.total);
    }
}

/// Reads a file once, into `sink`, and tells what it is.
fn read_through(path: &Path, sink: &mut impl Write, counted: &mut Counted<'_>) -> io::Result<FileRecord> {
    let mut file = File::open(path)?;
    let mut piece = vec![0; PIECE_BYTES];
    let mut hasher = Hasher::new(Context::BackupFile);
    let mut length = 0_u64;
    loop {
        let count = match file.read(&mut piece) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            read => read?,
        };
        let bytes = piece.get(..count).unwrap_or_default();
        if bytes.is_empty() {
            let hash = hasher.finish();
            return Ok(FileRecord { length, hash });
        }
        hasher.update(bytes);
        sink.write_all(bytes)?;
        let count = u64::try_from(count).unwrap_or(u64::MAX);
        length = length.saturating_add(count);
        counted.add(count);
    }
}

/// Names and lengths of all that lies in a folder; nothing does in one that is missing.
fn lengths(dir: &Path) -> Result<BTreeMap<String, u64>, BackupError> {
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
    read().map_err(failed(dir))
}

fn is_out_of_space(error: &io::Error) -> bool {
    use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge)
}

fn sync_dir(dir: &Path) -> Result<(), BackupError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed(dir))
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> BackupError + use<> {
    let path = path.to_owned();
    move |source| BackupError::System { path, source }
}
