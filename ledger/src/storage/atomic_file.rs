//! Atomic file writes: a reader sees the previous contents or the new ones, never a part.
//!
//! The contents go to a temporary file in the target's directory, which is fsynced and renamed to the target. Then the
//! directory is fsynced. A crash can leave the temporary file behind, so code that lists the directory must ignore it.
//! [`write()`] is for a program's own directories; [`create`] and [`replace`] are for paths that the user chooses.

mod streamed;
mod user_file;

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

pub use self::streamed::{AtomicFile, CreateError};
pub use self::user_file::{create, replace};

/// What survives a power cut after [`write()`] has returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SyncMode {
    /// The new file survives. The file and its directory are fsynced.
    #[default]
    Full,
    /// The rename may be lost, but the file is never partly written. Only the file's data is fsynced.
    Contents,
    /// The file may be empty or partly written. Nothing is fsynced.
    None,
}

/// Options for [`write()`]. The default replaces an existing file, durably.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteOptions<'a> {
    /// What is fsynced.
    pub durability: SyncMode,
    /// Fail with [`io::ErrorKind::AlreadyExists`] if the target exists.
    pub create_new: bool,
    /// The temporary file, which must be in the target's directory. The default is the target's path with `.new`
    /// appended. An existing file at this path is removed, so concurrent writers need different paths.
    pub temporary: Option<&'a Path>,
}

/// Writes `bytes` to `path` atomically. The file gets the default permissions, not those of the file that it replaces.
///
/// # Errors
/// If an I/O operation fails. The target is then unchanged, unless only the fsync of the directory failed.
pub fn write(path: &Path, bytes: &[u8], options: WriteOptions<'_>) -> io::Result<()> {
    let default = path.with_added_extension("new");
    let temporary = options.temporary.unwrap_or(&default);
    // A leftover may belong to another user or be a symbolic link, so it is removed instead of opened.
    let _leftover = fs::remove_file(temporary);
    let mut file = File::create_new(temporary)?;
    let written = file.write_all(bytes).and_then(|()| {
        match options.durability {
            SyncMode::Full => file.sync_all()?,
            SyncMode::Contents => file.sync_data()?,
            SyncMode::None => {}
        }
        if options.create_new { rename_no_replace(temporary, path) } else { fs::rename(temporary, path) }
    });
    written.inspect_err(|_| drop(fs::remove_file(temporary)))?;
    if options.durability == SyncMode::Full {
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        sync_dir(dir.unwrap_or(Path::new(".")))?;
    }
    Ok(())
}

/// Fsyncs a directory, so that the files created, renamed or removed in it survive a power cut.
///
/// # Errors
/// If the directory cannot be opened or fsynced.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Fsyncs an output directory that the user has chosen, if that is possible. CIFS and some FUSE file systems do not
/// support it, and a directory cannot be opened without the permission to list it. An empty path means the current
/// directory.
///
/// A node must not use this for its own state, because consensus relies on durable renames.
///
/// # Errors
/// Any other failure, such as an I/O error.
pub fn sync_dir_if_possible(dir: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    /// Some systems refuse to fsync a read-only descriptor with this error, which has no `ErrorKind`.
    const EBADF: i32 = 9;
    match sync_dir(&Path::new(".").join(dir)) {
        Err(error) if matches!(error.kind(), InvalidInput | Unsupported | PermissionDenied) => Ok(()),
        Err(error) if error.raw_os_error() == Some(EBADF) => Ok(()),
        synced => synced,
    }
}

fn rename_no_replace(from: &Path, to: &Path) -> io::Result<()> {
    // Creating a hard link fails atomically if the name exists, so there is no race between checking and creating.
    match fs::hard_link(from, to) {
        // FAT, which USB sticks use, and some network file systems have no hard links.
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists && to.symlink_metadata().is_err() => {
            fs::rename(from, to)
        }
        linked => linked.inspect(|()| drop(fs::remove_file(from))),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn a_file_is_replaced_and_an_open_reader_keeps_the_old_contents() {
        for durability in [SyncMode::Full, SyncMode::Contents, SyncMode::None] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("file");
            let options = WriteOptions { durability, ..WriteOptions::default() };
            write(&path, b"first", options).unwrap();
            let mut reader = File::open(&path).unwrap();
            write(&path, b"2nd", options).unwrap();
            let mut old = String::new();
            reader.read_to_string(&mut old).unwrap();
            assert_eq!(old, "first");
            assert_eq!(fs::read(&path).unwrap(), b"2nd");
            assert_eq!(names(dir.path()), ["file"]);
        }
    }

    #[test]
    fn create_new_does_not_replace_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let options = WriteOptions { create_new: true, ..WriteOptions::default() };
        write(&path, b"first", options).unwrap();
        assert_eq!(names(dir.path()), ["file"]);
        let error = write(&path, b"second", options).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"first");
    }

    #[test]
    fn a_failed_write_removes_its_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("directory");
        fs::create_dir(&path).unwrap();
        assert!(write(&path, b"data", WriteOptions::default()).is_err());
        assert_eq!(names(dir.path()), ["directory"]);
    }

    #[test]
    fn a_leftover_link_is_removed_and_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file.toml");
        let other = dir.path().join("other");
        fs::write(&other, "other").unwrap();
        std::os::unix::fs::symlink(&other, dir.path().join("file.toml.new")).unwrap();
        write(&path, b"data", WriteOptions::default()).unwrap();
        assert_eq!(fs::read(&other).unwrap(), b"other");
        assert_eq!(names(dir.path()), ["file.toml", "other"]);
    }

    #[test]
    fn a_named_temporary_file_is_used_instead_of_the_default() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("file.new"), "unrelated").unwrap();
        let temporary = dir.path().join("temporary");
        let options = WriteOptions { temporary: Some(&temporary), ..WriteOptions::default() };
        write(&dir.path().join("file"), b"data", options).unwrap();
        assert_eq!(names(dir.path()), ["file", "file.new"]);
    }
}
