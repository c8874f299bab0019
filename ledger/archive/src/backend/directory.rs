//! The backend for a directory.
//!
//! `object_store` has one too, but it would bring an async runtime into the default case for five file system calls.

mod time_limit;

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, path};

use quipu_ledger::atomic_file::sync_dir_if_possible;
use tempfile::NamedTempFile;

use super::{Backend, StoredObject, add_listed};
use crate::name::EXTENSION;
use crate::segment::to_u64;

/// In a directory, a file that is still being written has this prefix, its final name, and a random suffix.
pub const TEMPORARY_PREFIX: &str = ".upload-";
/// A temporary file that has not been written to for this long was left by a writer that was killed.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);
/// How many bytes one step writes and syncs.
const STEP_BYTES: u64 = 8 * 1024 * 1024;
/// How many files one step lists.
const STEP_ENTRIES: usize = 256;

pub(super) struct Directory {
    path: PathBuf,
    /// The time limit of one step. Long operations have many steps, so that a slow mount does not count as hung.
    timeout: Option<Duration>,
    /// When a write last looked for abandoned files.
    swept_at: Mutex<Option<Instant>>,
}

impl Directory {
    pub(super) fn new(path: &Path, timeout: Option<Duration>) -> Self {
        Self { path: path.to_owned(), timeout, swept_at: Mutex::default() }
    }

    /// Whether this write should look for abandoned files. If every write did, many would take quadratic time.
    fn claim_sweep(&self) -> bool {
        let mut swept_at = self.swept_at.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = swept_at.is_none_or(|time| time.elapsed() > ABANDONED_AFTER);
        if is_due {
            *swept_at = Some(Instant::now());
        }
        is_due
    }

    fn step<T: Send + 'static>(&self, call: impl FnOnce(&Path) -> io::Result<T> + Send + 'static) -> io::Result<T> {
        match self.timeout {
            Some(limit) => time_limit::run(&self.path, limit, call),
            None => call(&self.path),
        }
    }
}

impl Backend for Directory {
    fn list(&self, prefix: &str) -> io::Result<Vec<StoredObject>> {
        let mut objects = Vec::new();
        let mut remaining = match self.step(Path::read_dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            entries => Some(entries?.peekable()),
        };
        while let Some(mut entries) = remaining {
            let prefix = prefix.to_owned();
            (objects, remaining) = self.step(move |_| {
                for entry in entries.by_ref().take(STEP_ENTRIES) {
                    list_entry(&entry?, &prefix, &mut objects)?;
                }
                Ok((objects, entries.peek().is_some().then_some(entries)))
            })?;
        }
        Ok(objects)
    }

    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Vec<u8>> {
        let name = name.to_owned();
        self.step(move |dir| read_range(open(dir, &name)?, range))
    }

    fn read_tail(&self, name: &str, length: u64) -> io::Result<(Vec<u8>, u64)> {
        let name = name.to_owned();
        self.step(move |dir| {
            let file = open(dir, &name)?;
            let size = file.metadata()?.len();
            Ok((read_range(file, size.saturating_sub(length)..size)?, size))
        })
    }

    fn write(&self, name: &str, contents: &mut dyn Read) -> io::Result<()> {
        let prefix = format!("{TEMPORARY_PREFIX}{name}.");
        let sweep = self.claim_sweep();
        let mut file = self.step(move |dir| create_temporary(dir, &prefix, sweep))?;
        let mut has_more = true;
        while has_more {
            let mut part = Vec::new();
            has_more = to_u64((&mut *contents).take(STEP_BYTES).read_to_end(&mut part)?) == STEP_BYTES;
            file = self.step(move |_| {
                file.as_file().write_all(&part)?;
                file.as_file().sync_all().map(|()| file)
            })?;
        }
        let name = name.to_owned();
        self.step(move |dir| {
            file.persist(dir.join(name))?;
            sync_dir_if_possible(dir)
        })
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        let name = name.to_owned();
        self.step(move |dir| fs::remove_file(dir.join(name)).and_then(|()| sync_dir_if_possible(dir)))
    }

    fn exists(&self) -> io::Result<bool> {
        self.step(Path::try_exists)
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.display().fmt(f)
    }
}

/// Opens a regular file. Opening a named pipe would block.
fn open(dir: &Path, name: &str) -> io::Result<File> {
    let path = dir.join(name);
    if !fs::metadata(&path)?.is_file() {
        let text = format!("{name} is not a regular file");
        return Err(io::Error::new(ErrorKind::NotSeekable, text));
    }
    File::open(path)
}

fn list_entry(entry: &fs::DirEntry, prefix: &str, objects: &mut Vec<StoredObject>) -> io::Result<()> {
    let name = entry.file_name().to_string_lossy().into_owned();
    if !name.starts_with(prefix) {
        return Ok(());
    }
    match fs::metadata(entry.path()) {
        Ok(metadata) => add_listed(objects, name, metadata.len()),
        // A writer has just replaced the file.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        // An archive relies on the sizes of its segments.
        Err(error) if name.ends_with(EXTENSION) => Err(error),
        // Another program's file must not fail the listing, and an erasure must not overlook a file of a vault.
        Err(_) => add_listed(objects, name, 0),
    }
}

fn create_temporary(dir: &Path, prefix: &str, sweep: bool) -> io::Result<NamedTempFile> {
    create_durably(&path::absolute(dir)?)?;
    if sweep {
        for entry in fs::read_dir(dir)?.flatten() {
            let _best_effort = remove_if_abandoned(&entry);
        }
    }
    // As for any other file, the umask decides who may read it.
    tempfile::Builder::new().prefix(prefix).permissions(fs::Permissions::from_mode(0o666)).tempfile_in(dir)
}

fn remove_if_abandoned(entry: &fs::DirEntry) -> io::Result<()> {
    let is_temporary = entry.file_name().to_string_lossy().starts_with(TEMPORARY_PREFIX);
    if is_temporary && entry.metadata()?.modified()?.elapsed().unwrap_or_default() > ABANDONED_AFTER {
        fs::remove_file(entry.path())?;
    }
    Ok(())
}

fn read_range(mut file: File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(range.start))?;
    file.take(range.end.saturating_sub(range.start)).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Creates a directory and its missing parents, so that they survive a power cut.
fn create_durably(dir: &Path) -> io::Result<()> {
    let Some(parent) = dir.parent().filter(|_| !dir.is_dir()) else {
        return Ok(());
    };
    create_durably(parent)?;
    fs::create_dir_all(dir)?;
    sync_dir_if_possible(parent)
}
