//! The backend for a directory.
//!
//! `object_store` has one too, but it would bring an async runtime into the default case for five file system calls.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek as _, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, path};

use super::{Backend, StoredObject, add_listed};

/// The start of the name of a file that is still being written.
const TEMPORARY_PREFIX: &str = ".upload-";
/// A temporary file that has not been written to for this long was left by a writer that was killed.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

pub(super) struct Directory(pub(super) PathBuf);

impl Directory {
    /// Opens a regular file. Opening a named pipe would block.
    fn open(&self, name: &str) -> io::Result<File> {
        let path = self.0.join(name);
        if !fs::metadata(&path)?.is_file() {
            return Err(io::Error::other(format!("{name} is not a regular file")));
        }
        File::open(path)
    }

    fn remove_if_abandoned(entry: &fs::DirEntry) -> io::Result<()> {
        let is_temporary = entry.file_name().to_string_lossy().starts_with(TEMPORARY_PREFIX);
        if is_temporary && entry.metadata()?.modified()?.elapsed().unwrap_or_default() > ABANDONED_AFTER {
            fs::remove_file(entry.path())?;
        }
        Ok(())
    }
}

impl Backend for Directory {
    fn list(&self, prefix: &str) -> io::Result<Vec<StoredObject>> {
        let mut objects = Vec::new();
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(objects),
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if !name.starts_with(prefix) {
                continue;
            }
            match fs::metadata(entry.path()) {
                Ok(metadata) => add_listed(&mut objects, name, metadata.len())?,
                // A writer has just replaced it.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(objects)
    }

    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Vec<u8>> {
        read_range(self.open(name)?, range)
    }

    fn read_tail(&self, name: &str, length: u64) -> io::Result<(Vec<u8>, u64)> {
        let file = self.open(name)?;
        let size = file.metadata()?.len();
        Ok((read_range(file, size.saturating_sub(length)..size)?, size))
    }

    fn write(&self, name: &str, contents: &mut dyn Read) -> io::Result<()> {
        create_durably(&path::absolute(&self.0)?)?;
        for entry in fs::read_dir(&self.0)?.flatten() {
            let _best_effort = Self::remove_if_abandoned(&entry);
        }
        let mut builder = tempfile::Builder::new();
        // As for any other file, the umask decides who may read it.
        builder
            .prefix(TEMPORARY_PREFIX)
            .permissions(fs::Permissions::from_mode(0o666));
        let mut file = builder.tempfile_in(&self.0)?;
        io::copy(contents, file.as_file_mut())?;
        file.as_file().sync_all()?;
        file.persist(self.0.join(name))?;
        File::open(&self.0)?.sync_all()
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(name))
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.display().fmt(f)
    }
}

fn read_range(mut file: File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(range.start))?;
    file.take(range.end.saturating_sub(range.start))
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Creates a directory and its missing parents, so that they survive a power cut.
fn create_durably(dir: &Path) -> io::Result<()> {
    let Some(parent) = dir.parent().filter(|_| !dir.is_dir()) else {
        return Ok(());
    };
    create_durably(parent)?;
    fs::create_dir_all(dir)?;
    File::open(parent)?.sync_all()
}
