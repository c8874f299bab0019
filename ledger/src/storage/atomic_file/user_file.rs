//! Atomic writes to a path that the user has chosen, which may name a link, a pipe or another user's file.
//!
//! On Linux the new contents have no name until they are complete, so a killed write leaves no partial file. Elsewhere,
//! and on file systems without `O_TMPFILE`, it can leave a hidden `.quipu-*.tmp`. `O_TMPFILE` and ACLs need the
//! `store` feature, which both programs have: without it, this crate depends on no system-specific crate.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use super::{rename_no_replace, sync_dir_if_possible};

/// Creates `path` with `bytes`, atomically and durably. The umask applies to `mode`.
///
/// # Errors
/// [`ErrorKind::AlreadyExists`] if the name is taken, or the error of an I/O operation.
pub fn create(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    write_beside(path, mode, &|file| fill(file, bytes), rename_no_replace)
}

/// Creates or replaces the file that `path` leads to, atomically and durably. It keeps its owner, mode and ACL.
///
/// A pipe or a device is written directly. A file is overwritten in place if it is a mount point, if its directory is
/// not writable, or if this user cannot give a new file its owner. A failed write is then undone, but a killed one is not.
///
/// # Errors
/// If an I/O operation fails. The file is then unchanged, unless only the fsync of the directory failed.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    use ErrorKind::{CrossesDevices, PermissionDenied, ReadOnlyFilesystem, ResourceBusy, Unsupported};
    let rename = |from: &Path, to: &Path| fs::rename(from, to);
    match (fs::metadata(path), follow_links(path)) {
        (Err(error), _) if error.kind() != ErrorKind::NotFound => Err(error),
        (Err(_), Some(target)) => write_beside(&target, 0o666, &|file| fill(file, bytes), rename),
        (Ok(old), Some(target)) if old.is_file() => {
            let write = |file: &File| copy_access(&target, &old, file).and_then(|()| fill(file, bytes));
            write_beside(&target, 0o600, &write, rename).or_else(|error| match error.kind() {
                PermissionDenied | ReadOnlyFilesystem | ResourceBusy | CrossesDevices | Unsupported => {
                    overwrite(&target, bytes)
                }
                _ => Err(error),
            })
        }
        _ => fs::write(path, bytes),
    }
}

/// The end of a chain of symbolic links, which need not exist. `None` if the chain is too long, or passes through an
/// open descriptor such as `/dev/stdout`, whose holder would not see a new file.
fn follow_links(path: &Path) -> Option<PathBuf> {
    /// The limit of Linux.
    const MAX_LINKS: usize = 40;
    let mut path = path.to_owned();
    for _ in 0..=MAX_LINKS {
        let dir = directory_of(&path);
        if fs::canonicalize(&dir).is_ok_and(|dir| dir.starts_with("/proc") || dir == Path::new("/dev/fd")) {
            break;
        }
        match fs::read_link(&path) {
            Ok(next) => path = dir.join(next),
            Err(_) => return Some(path),
        }
    }
    None
}

fn directory_of(path: &Path) -> PathBuf {
    Path::new(".").join(path.parent().unwrap_or(path))
}

/// Lets `write` fill a new file in the directory of `target`, and then renames that file.
#[expect(clippy::disallowed_methods, reason = "the temporary name decides no result")]
fn write_beside(
    target: &Path,
    mode: u32,
    write: &dyn Fn(&File) -> io::Result<()>,
    rename: fn(&Path, &Path) -> io::Result<()>,
) -> io::Result<()> {
    let dir = directory_of(target);
    let random = quipu_crypto::random::bytes().map_err(io::Error::other)?;
    let temporary = dir.join(format!(".quipu-{:016x}.tmp", u64::from_le_bytes(random)));
    let named = || write(&File::options().write(true).create_new(true).mode(mode).open(&temporary)?);
    #[cfg(all(target_os = "linux", feature = "store"))]
    let written = {
        use rustix::fs::{AtFlags, CWD, Mode, OFlags, linkat, open};
        let unnamed = || -> io::Result<()> {
            let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
            let file = File::from(open(&dir, flags, Mode::from_raw_mode(mode))?);
            write(&file)?;
            let link = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&file));
            Ok(linkat(CWD, link, CWD, &temporary, AtFlags::SYMLINK_FOLLOW)?)
        };
        unnamed().or_else(|_| named())
    };
    #[cfg(not(all(target_os = "linux", feature = "store")))]
    let written = named();
    let renamed = written.and_then(|()| rename(&temporary, target));
    renamed.inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    sync_dir_if_possible(&dir)
}

fn fill(file: &File, bytes: &[u8]) -> io::Result<()> {
    file.write_all_at(bytes, 0).and_then(|()| file.sync_all())
}

/// Gives `new` the owner, mode and ACL of the file at `path`. Fails if only a write in place can keep the owner.
fn copy_access(path: &Path, old: &Metadata, new: &File) -> io::Result<()> {
    if fchown(new, Some(old.uid()), Some(old.gid())).is_err() {
        if open_in_place(path).is_ok() {
            return Err(ErrorKind::PermissionDenied.into());
        }
        // Users who share a directory replace each other's files, for example to sign a request.
        let _if_a_member = fchown(new, None, Some(old.gid()));
    }
    #[cfg(feature = "store")]
    {
        use rustix::fs::{XattrFlags, fsetxattr, getxattr};
        const ACL: &str = "system.posix_acl_access";
        let mut acl = [0_u8; 4096];
        if let Ok(length) = getxattr(path, ACL, &mut acl) {
            fsetxattr(new, ACL, acl.get(..length).unwrap_or_default(), XattrFlags::empty())?;
        }
    }
    new.set_permissions(old.permissions())
}

fn open_in_place(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).open(path)
}

/// Writes over the old contents without truncating first, so that their space is still there to undo a failed write.
fn overwrite(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = open_in_place(path)?;
    let mut old = Vec::new();
    let before = file.metadata()?.len();
    let after = bytes.len().try_into().map_err(io::Error::other)?;
    (&file).take(after).read_to_end(&mut old)?;
    fill(&file, bytes).inspect_err(|_| drop((file.set_len(before), fill(&file, &old))))?;
    file.set_len(after).and_then(|()| file.sync_all())
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::{PermissionsExt, chown, symlink};

    use super::*;

    fn count(dir: &Path) -> usize {
        fs::read_dir(dir).unwrap().count()
    }

    #[test]
    fn a_replaced_file_keeps_its_links_mode_and_owner() {
        let dir = tempfile::tempdir().unwrap();
        // The longest name leaves no room for a suffix.
        let name = "n".repeat(255);
        let file = dir.path().join(&name);
        let link = dir.path().join("link");
        symlink(&name, &link).unwrap();
        replace(&link, b"first").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        let _only_root_may = chown(&file, Some(12), Some(34));
        let access = || fs::metadata(&file).map(|it| (it.mode(), it.uid(), it.gid())).unwrap();
        let before = access();
        let reader = File::open(&file).unwrap();
        replace(&link, b"2nd").unwrap();
        assert_eq!(io::read_to_string(reader).unwrap(), "first");
        assert_eq!(fs::read(&file).unwrap(), b"2nd");
        assert_eq!((access(), link.is_symlink(), count(dir.path())), (before, true, 2));
    }

    #[test]
    fn pipes_and_open_descriptors_are_written_directly() {
        let (reader, writer) = io::pipe().unwrap();
        replace(format!("/dev/fd/{}", writer.as_raw_fd()).as_ref(), b"piped").unwrap();
        drop(writer);
        assert_eq!(io::read_to_string(reader).unwrap(), "piped");

        let file = tempfile::NamedTempFile::new().unwrap();
        replace(format!("/dev/fd/{}", file.as_raw_fd()).as_ref(), b"redirected").unwrap();
        assert_eq!(io::read_to_string(file.reopen().unwrap()).unwrap(), "redirected");
    }

    #[test]
    fn a_failed_write_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        create(&path, b"first", 0o600).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        let error = create(&path, b"second", 0o600).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AlreadyExists);
        let half = |file: &File| fill(file, b"sec").and(Err(ErrorKind::StorageFull.into()));
        write_beside(&path, 0o600, &half, |from, to| fs::rename(from, to)).unwrap_err();
        replace(dir.path(), b"a directory").unwrap_err();
        assert_eq!((fs::read(&path).unwrap(), count(dir.path())), (b"first".to_vec(), 1));
    }

    #[test]
    fn a_write_in_place_leaves_exactly_the_new_contents() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for contents in ["medium", "the longest", "tiny", ""] {
            overwrite(file.path(), contents.as_bytes()).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), contents);
        }
    }
}
