//! The scratch directory, which holds a verification's replay and saved progress, and cleanup of abandoned ones.
//!
//! A process holds an `flock` on the file `lock` while it uses the directory, so an unlocked directory is not in use.
//! The lock is released however the process ends, and works across containers.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use rustix::fs::{FlockOperation, flock};
use tempfile::TempDir;

use super::report::Level;
use crate::storage::atomic_file::{self, SyncMode, WriteOptions};

const PREFIX: &str = "quipu-verify-";
const LOCK: &str = "lock";
/// The contents of the lock file, which identify a scratch directory.
const LOCK_CONTENTS: &str = "quipu-verify 1\n";
/// The file that records how far signatures have been checked.
const PROGRESS_FILE: &str = "checked";
/// The first line of that file.
const PROGRESS_HEADER: &str = "quipu-checked 1\n";

/// A scratch directory that this process has locked.
pub(crate) struct ScratchDir {
    location: ScratchLocation,
    /// Held for as long as the directory is used.
    _lock: File,
}

enum ScratchLocation {
    /// Removed on drop.
    Temporary(TempDir),
    /// Kept, so that a later verification can resume.
    Kept(PathBuf),
}

impl ScratchDir {
    /// Opens or creates the `given` directory. Without one, creates a temporary directory.
    pub(crate) fn open(given: Option<&Path>) -> io::Result<Self> {
        match given {
            Some(dir) => Self::at(dir),
            None => Self::new(&std::env::temp_dir()),
        }
    }

    /// Opens or creates `dir`, which only the current user may access. Its contents are trusted, and include the
    /// checksum key, with which an attacker could forge records that have a matching checksum.
    fn at(dir: &Path) -> io::Result<Self> {
        use std::os::unix::fs::{DirBuilderExt, MetadataExt};
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let metadata = std::fs::metadata(dir)?;
        if metadata.uid() != rustix::process::geteuid().as_raw() || metadata.mode() & 0o077 != 0 {
            return Err(io::Error::other(format!(
                "{0} must be accessible only to you, because its contents are trusted: run `chmod 700 {0}`, \
                     or use a new directory",
                dir.display()
            )));
        }
        // Refuse a directory with unrelated files, because verification might delete them.
        let path = dir.join(LOCK);
        let is_ours = std::fs::read_to_string(&path).is_ok_and(|text| text == LOCK_CONTENTS);
        // A new volume has `lost+found`, and a process that was killed before writing the lock file's contents leaves
        // it empty.
        let is_harmless = |entry: std::fs::DirEntry| {
            let is_empty = entry.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() == 0);
            entry.file_name() == "lost+found" || (entry.file_name() == LOCK && is_empty)
        };
        if !is_ours && !std::fs::read_dir(dir)?.all(|entry| entry.is_ok_and(is_harmless)) {
            return Err(io::Error::other(format!(
                "{} contains files that do not belong to a verification: use an empty directory, or a new one",
                dir.display()
            )));
        }
        let lock = File::options().create(true).append(true).open(&path)?;
        let locked = flock(&lock, FlockOperation::NonBlockingLockExclusive);
        locked.map_err(|_| io::Error::other(format!("another verification is using {}", dir.display())))?;
        if !is_ours {
            std::fs::write(&path, LOCK_CONTENTS)?;
        }
        Ok(Self { location: ScratchLocation::Kept(dir.to_owned()), _lock: lock })
    }

    /// Creates a temporary directory in `parent`, after removing abandoned ones there.
    fn new(parent: &Path) -> io::Result<Self> {
        use std::os::unix::fs::PermissionsExt;
        remove_abandoned(parent);
        let owner_only = std::fs::Permissions::from_mode(0o700);
        let dir = tempfile::Builder::new().prefix(PREFIX).permissions(owner_only).tempdir_in(parent)?;
        // Lock the file before giving it its name, or another process could take the directory for abandoned.
        let unlocked = dir.path().join("unlocked");
        let lock = File::create(&unlocked)?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)?;
        std::fs::rename(&unlocked, dir.path().join(LOCK))?;
        Ok(Self { location: ScratchLocation::Temporary(dir), _lock: lock })
    }

    pub(crate) fn path(&self) -> &Path {
        match &self.location {
            ScratchLocation::Temporary(dir) => dir.path(),
            ScratchLocation::Kept(dir) => dir,
        }
    }
}

/// The block up to which an earlier run has checked signatures. Its hash covers all earlier blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SavedProgress {
    pub(super) height: Height,
    pub(super) hash: Hash,
}

impl SavedProgress {
    /// Reads the progress saved by a run at this level or a higher one. Anything else, such as a malformed file, gives
    /// `None`.
    pub(super) fn read(scratch: &Path, level: Level) -> Option<Self> {
        let text = std::fs::read_to_string(scratch.join(PROGRESS_FILE)).ok()?;
        let mut words = text.strip_prefix(PROGRESS_HEADER)?.strip_suffix('\n')?.split(' ');
        let level_name = words.next()?;
        let saved_level = [Level::Bodies, Level::Headers].into_iter().find(|level| level.name() == level_name);
        let checked = Self { height: Height(words.next()?.parse().ok()?), hash: words.next()?.parse().ok()? };
        (words.next().is_none() && saved_level? >= level).then_some(checked)
    }

    /// Saves the progress, replacing the previous file atomically.
    pub(super) fn write(self, scratch: &Path, level: Level) -> io::Result<()> {
        let text = format!("{PROGRESS_HEADER}{} {} {}\n", level.name(), self.height, self.hash);
        let options = WriteOptions { durability: SyncMode::None, ..WriteOptions::default() };
        atomic_file::write(&scratch.join(PROGRESS_FILE), text.as_bytes(), options)
    }
}

/// Removes abandoned scratch directories in `parent`. Errors are ignored.
fn remove_abandoned(parent: &Path) {
    let Ok(entries) = std::fs::read_dir(parent) else {
        return;
    };
    for entry in entries.flatten() {
        let ours = entry.file_name().to_string_lossy().starts_with(PREFIX);
        if ours && is_abandoned(&entry).unwrap_or(false) {
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

fn is_abandoned(entry: &std::fs::DirEntry) -> io::Result<bool> {
    use std::os::unix::fs::MetadataExt;
    // Symlinks are not followed, and other users' directories are left alone.
    let metadata = entry.metadata()?;
    if !metadata.is_dir() || metadata.uid() != rustix::process::geteuid().as_raw() {
        return Ok(false);
    }
    let lock = File::open(entry.path().join(LOCK))?;
    Ok(flock(&lock, FlockOperation::NonBlockingLockExclusive).is_ok())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn left_below(parent: &Path) -> usize {
        std::fs::read_dir(parent).unwrap().count()
    }

    #[test]
    fn folders_of_dead_processes_are_removed_and_those_in_use_stay() {
        let parent = tempfile::tempdir().unwrap();
        let used = ScratchDir::new(parent.path()).unwrap();
        let left = parent.path().join("quipu-verify-left");
        std::fs::create_dir_all(left.join("replay")).unwrap();
        std::fs::write(left.join("replay").join("CURRENT"), "x").unwrap();
        std::fs::write(left.join(LOCK), "").unwrap();
        let other = parent.path().join("other");
        std::fs::create_dir(&other).unwrap();
        std::fs::write(other.join(LOCK), "").unwrap();
        // A process that has made its directory and not yet its lock.
        std::fs::create_dir(parent.path().join("quipu-verify-new")).unwrap();

        let second = ScratchDir::new(parent.path()).unwrap();
        assert!(!left.exists() && other.exists() && used.path().exists());
        assert_eq!(left_below(parent.path()), 4);
        drop((used, second));
        assert_eq!(left_below(parent.path()), 2);
    }

    #[test]
    fn a_directory_with_somebody_s_files_is_refused_and_left_as_it_is() {
        let parent = tempfile::tempdir().unwrap();
        let scratch = ScratchDir::new(parent.path()).unwrap();
        let mode = std::fs::metadata(scratch.path()).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700, "a temporary one is closed to others");

        let closed = std::fs::Permissions::from_mode(0o700);
        let dir = tempfile::Builder::new().permissions(closed).tempdir().unwrap();
        let theirs = dir.path().join("replay");
        std::fs::write(&theirs, "of the match").unwrap();
        let refused = ScratchDir::open(Some(dir.path())).err().unwrap().to_string();
        assert!(refused.contains("use an empty directory"), "{refused}");
        assert_eq!(std::fs::read_to_string(&theirs).unwrap(), "of the match");

        std::fs::remove_file(&theirs).unwrap();
        drop(ScratchDir::open(Some(dir.path())).unwrap());
        std::fs::write(&theirs, "ours").unwrap();
        assert!(ScratchDir::open(Some(dir.path())).is_ok(), "it goes on from what it left");
    }
}
