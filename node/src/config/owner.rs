//! The check that a command does not leave files in a daemon's directory that the daemon's user cannot use.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, CWD, accessat};

use super::DATA_DIR;
use super::node_dir::INCARNATION_FILE;

/// A directory belongs to another user than the one who wants to write into it.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} belongs to user {owner}, who could not use the files that user {user} would create. Nothing was changed. \
     Run the command as that user (sudo -u '#{owner}'). Only if the daemon itself is to run as user {user}, \
     first run: chown -R {user} {}",
    path.display(),
    dir.join("").display()
)]
pub struct OtherOwner {
    dir: PathBuf,
    path: PathBuf,
    owner: u32,
    user: u32,
}

/// Checks that this process may write into `dir`. The owner of the file `marker` in it counts as the directory's owner,
/// because a volume often belongs to someone else than the daemon that uses it. Without that file, `dir` itself counts.
///
/// Another user than the owner passes in three cases: the owner is root, who can use any file; the owner shares write
/// access with that user, who is not root; or the file system gives new files to the owner, as NFS can.
///
/// # Errors
/// [`OtherOwner`]. A directory that is missing or cannot be examined passes, so that its first use reports it.
pub fn check(dir: &Path, marker: impl AsRef<Path>) -> Result<(), OtherOwner> {
    let paths = [dir.join(marker), dir.to_owned()].into_iter();
    let mut owners = paths.filter_map(|path| Some((fs::metadata(&path).ok()?.uid(), path)));
    let user = rustix::process::geteuid().as_raw();
    let Some((owner, path)) = owners.next().filter(|(owner, _)| ![0, user].contains(owner)) else {
        return Ok(());
    };
    let is_shared = user != 0 && accessat(CWD, &path, Access::WRITE_OK, AtFlags::empty()).is_ok();
    let new_file = || tempfile::tempfile_in(dir)?.metadata();
    if is_shared || new_file().is_ok_and(|file| file.uid() == owner) {
        return Ok(());
    }
    let dir = dir.to_owned();
    Err(OtherOwner { dir, path, owner, user })
}

/// [`check`] for a node's directory. The user who last opened the store for writing passes too, such as root in a
/// container whose node was restored into another user's volume.
///
/// # Errors
/// Like [`check`].
pub fn check_node(dir: &Path) -> Result<(), OtherOwner> {
    // RocksDB replaces this file whenever it opens the store.
    let current = fs::metadata(dir.join(DATA_DIR).join("CURRENT"));
    if current.is_ok_and(|file| file.uid() == rustix::process::geteuid().as_raw()) {
        return Ok(());
    }
    check(dir, Path::new(DATA_DIR).join(INCARNATION_FILE))
}
