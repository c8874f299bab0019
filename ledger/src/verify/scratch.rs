//! Keeps the directory that verification writes into: its replay, and how far it came, where it is to go on from there.
//! Removes what interrupted verifications left elsewhere.
//!
//! Invariant: while its process lives, a scratch directory has a file `lock` that is locked, so a directory whose lock
//! is free belongs to nobody. Locks end with their process, whatever ends it, and whichever container it runs in.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use rustix::fs::{FlockOperation, flock};
use tempfile::TempDir;

use super::report::Level;

const PREFIX: &str = "quipu-verify-";
const LOCK: &str = "lock";
/// What it says, so that no other directory is taken for one of ours.
const MARK: &str = "quipu-verify 1\n";
/// Says how far signatures were checked,
const CHECKED: &str = "checked";
/// and begins so.
const TITLE: &str = "quipu-checked 1\n";

/// A directory of this process alone.
pub(super) struct Scratch {
    place: Place,
    /// Held for as long as the directory is used.
    _lock: File,
}

enum Place {
    /// Removed when it is dropped.
    Temporary(TempDir),
    /// Stays, and says how far a verification came.
    Kept(PathBuf),
}

impl Scratch {
    /// The directory that is given, made where there is none; else a new one where the system has room for such.
    pub(super) fn open(given: Option<&Path>) -> io::Result<Self> {
        match given {
            Some(dir) => Self::at(dir),
            None => Self::new(&std::env::temp_dir()),
        }
    }

    /// What lies there is believed, so nobody else may write into it. Nor read it: whoever knows the key of the tallies
    /// that are kept there can make up records that have the same one.
    fn at(dir: &Path) -> io::Result<Self> {
        use std::os::unix::fs::{DirBuilderExt, MetadataExt};
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let found = std::fs::metadata(dir)?;
        if found.uid() != rustix::process::geteuid().as_raw() || found.mode() & 0o077 != 0 {
            return Err(io::Error::other(format!(
                "{0} must be yours alone, for what it says is believed: close it to others with `chmod 700 {0}`, or \
                 name a new directory",
                dir.display()
            )));
        }
        // Whatever else is there is somebody's, and would be removed.
        let path = dir.join(LOCK);
        let is_ours = std::fs::read_to_string(&path).is_ok_and(|text| text == MARK);
        // A new volume has `lost+found`, and a process that was killed just below leaves an empty lock file.
        let is_harmless = |entry: std::fs::DirEntry| {
            let is_empty = entry.metadata().is_ok_and(|found| found.is_file() && found.len() == 0);
            entry.file_name() == "lost+found" || (entry.file_name() == LOCK && is_empty)
        };
        if !is_ours && !std::fs::read_dir(dir)?.all(|entry| entry.is_ok_and(is_harmless)) {
            return Err(io::Error::other(format!(
                "{} has files that no verification has left there: name an empty directory, or a new one",
                dir.display()
            )));
        }
        let lock = File::options().create(true).append(true).open(&path)?;
        let locked = flock(&lock, FlockOperation::NonBlockingLockExclusive);
        locked.map_err(|_| io::Error::other(format!("another verification is using {}", dir.display())))?;
        if !is_ours {
            std::fs::write(&path, MARK)?;
        }
        Ok(Self {
            place: Place::Kept(dir.to_owned()),
            _lock: lock,
        })
    }

    /// A new directory below `parent`, after the left ones there are removed.
    fn new(parent: &Path) -> io::Result<Self> {
        use std::os::unix::fs::PermissionsExt;
        remove_left(parent);
        let alone = std::fs::Permissions::from_mode(0o700);
        let dir = tempfile::Builder::new()
            .prefix(PREFIX)
            .permissions(alone)
            .tempdir_in(parent)?;
        // Gets its name once it is locked: else another process could find it free before.
        let unlocked = dir.path().join("unlocked");
        let lock = File::create(&unlocked)?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)?;
        std::fs::rename(&unlocked, dir.path().join(LOCK))?;
        Ok(Self {
            place: Place::Temporary(dir),
            _lock: lock,
        })
    }

    pub(super) fn path(&self) -> &Path {
        match &self.place {
            Place::Temporary(dir) => dir.path(),
            Place::Kept(dir) => dir,
        }
    }
}

/// Up to where signatures were checked before: the block there binds all below it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Checked {
    pub(super) height: Height,
    pub(super) hash: Hash,
}

impl Checked {
    /// What an earlier verification of this level, or of a higher one, has left. Anything else is as nothing.
    pub(super) fn read(scratch: &Path, level: Level) -> Option<Self> {
        let text = std::fs::read_to_string(scratch.join(CHECKED)).ok()?;
        let mut words = text.strip_prefix(TITLE)?.strip_suffix('\n')?.split(' ');
        let of_level = words.next()?;
        let known = [Level::Bodies, Level::Headers]
            .into_iter()
            .find(|level| level.name() == of_level);
        let checked = Self {
            height: Height(words.next()?.parse().ok()?),
            hash: words.next()?.parse().ok()?,
        };
        (words.next().is_none() && known? >= level).then_some(checked)
    }

    /// Keeps it: what was there before stays whole until this is.
    pub(super) fn write(self, scratch: &Path, level: Level) -> io::Result<()> {
        let text = format!("{TITLE}{} {} {}\n", level.name(), self.height, self.hash);
        let new = scratch.join("checked.new");
        let _leftover = std::fs::remove_file(&new);
        std::fs::write(&new, text)?;
        std::fs::rename(new, scratch.join(CHECKED))
    }
}

/// Removes what can be removed: that it is in the way is no reason to fail.
fn remove_left(parent: &Path) {
    let Ok(entries) = std::fs::read_dir(parent) else {
        return;
    };
    for entry in entries.flatten() {
        let ours = entry.file_name().to_string_lossy().starts_with(PREFIX);
        if ours && is_left(&entry).unwrap_or(false) {
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

fn is_left(entry: &std::fs::DirEntry) -> io::Result<bool> {
    use std::os::unix::fs::MetadataExt;
    // Of a link, its own. What other users have there is theirs to remove.
    let found = entry.metadata()?;
    if !found.is_dir() || found.uid() != rustix::process::geteuid().as_raw() {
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
    fn what_a_dead_process_left_is_removed_and_what_is_used_stays() {
        let parent = tempfile::tempdir().unwrap();
        let used = Scratch::new(parent.path()).unwrap();
        let left = parent.path().join("quipu-verify-left");
        std::fs::create_dir_all(left.join("replay")).unwrap();
        std::fs::write(left.join("replay").join("CURRENT"), "x").unwrap();
        std::fs::write(left.join(LOCK), "").unwrap();
        let other = parent.path().join("other");
        std::fs::create_dir(&other).unwrap();
        std::fs::write(other.join(LOCK), "").unwrap();
        // A process that has made its directory and not yet its lock.
        std::fs::create_dir(parent.path().join("quipu-verify-new")).unwrap();

        let second = Scratch::new(parent.path()).unwrap();
        assert!(!left.exists() && other.exists() && used.path().exists());
        assert_eq!(left_below(parent.path()), 4);
        drop((used, second));
        assert_eq!(left_below(parent.path()), 2);
    }

    #[test]
    fn a_directory_with_somebody_s_files_is_refused_and_left_as_it_is() {
        let parent = tempfile::tempdir().unwrap();
        let scratch = Scratch::new(parent.path()).unwrap();
        let mode = std::fs::metadata(scratch.path()).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700, "a temporary one is closed to others");

        let closed = std::fs::Permissions::from_mode(0o700);
        let dir = tempfile::Builder::new().permissions(closed).tempdir().unwrap();
        let theirs = dir.path().join("replay");
        std::fs::write(&theirs, "of the match").unwrap();
        let refused = Scratch::open(Some(dir.path())).err().unwrap().to_string();
        assert!(refused.contains("name an empty directory"), "{refused}");
        assert_eq!(std::fs::read_to_string(&theirs).unwrap(), "of the match");

        std::fs::remove_file(&theirs).unwrap();
        drop(Scratch::open(Some(dir.path())).unwrap());
        std::fs::write(&theirs, "ours").unwrap();
        assert!(Scratch::open(Some(dir.path())).is_ok(), "it goes on from what it left");
    }
}
