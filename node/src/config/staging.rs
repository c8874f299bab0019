//! Atomic population of a directory: either all new entries appear, or none.
//!
//! The directory may already exist as a mount point, a symlink, or a service user's home under a parent that the user
//! cannot write. It is therefore never replaced. The entries are built in a hidden staging directory inside it, and
//! then renamed into place. The *marker*, a file by which readers recognise a complete directory, is renamed last.
//!
//! The names are recorded before the first rename, so the next attempt can roll back exactly what an interrupted one
//! has moved. A lock on the directory distinguishes an interrupted attempt from a running one.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};

use quipu_ledger::atomic_file::{self, WriteOptions, sync_dir};
use rustix::fs::{AtFlags, Gid, Mode, OFlags, Uid};

const STAGING_DIR: &str = ".quipu-unfinished";
/// In the staging directory: the paths to publish, relative to the target and separated by NUL. The marker is last.
const PLAN_FILE: &str = ".plan";

/// An attempt to fill a directory. Dropping it removes everything that was not published.
#[derive(Debug)]
pub struct Staging {
    dir: PathBuf,
    path: PathBuf,
    /// The directories that this attempt created for `dir`, innermost first.
    created: Vec<PathBuf>,
    _lock: File,
}

impl Staging {
    /// Creates `dir` if necessary, locks it, and removes what an interrupted attempt has left in it.
    ///
    /// # Errors
    /// [`ErrorKind::ResourceBusy`] if another process is filling `dir`; any error of the file system.
    pub fn create(dir: &Path) -> io::Result<Self> {
        let is_missing = |path: &&Path| !path.as_os_str().is_empty() && path.symlink_metadata().is_err();
        let created = dir.ancestors().take_while(is_missing).map(Path::to_owned).collect();
        check_link(dir)?;
        fs::create_dir_all(dir)?;
        let lock = File::open(dir)?;
        // Other errors mean that the file system cannot lock a directory, as on NFS.
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            let text = "another process is writing to it; wait for that process to finish";
            return Err(io::Error::new(ErrorKind::ResourceBusy, text));
        }
        let staging = Self { dir: dir.to_owned(), path: dir.join(STAGING_DIR), created, _lock: lock };
        staging.clear().map_err(|error| {
            let text = format!("{STAGING_DIR} is left from an interrupted attempt and cannot be removed: {error}");
            io::Error::new(error.kind(), text)
        })?;
        DirBuilder::new().mode(0o700).create(&staging.path)?;
        Ok(staging)
    }

    /// Where to build the entries.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the directory holds nothing but `lost+found` and entries with the `allowed` names.
    ///
    /// # Errors
    /// If it cannot be listed.
    pub fn is_vacant(&self, allowed: &[&str]) -> io::Result<bool> {
        is_vacant(&self.dir, allowed)
    }

    /// Creates the subdirectory `name` in [`Self::path`]. If the target has a vacant one already, such as a second
    /// volume, that one is kept and filled in the same way.
    ///
    /// # Errors
    /// [`ErrorKind::AlreadyExists`] if the target has anything else of that name; any error of the file system.
    pub fn subdirectory(&self, name: &str) -> io::Result<()> {
        let target = self.dir.join(name);
        let staged = self.path.join(name);
        if !exists(&target)? {
            return fs::create_dir(staged);
        }
        check_link(&target)?;
        if !target.is_dir() || !is_vacant(&target, &[])? {
            return Err(already_exists(&target));
        }
        let inner = target.join(STAGING_DIR);
        remove_tree(&inner)?;
        symlink(Path::new("..").join(name).join(STAGING_DIR), staged)?;
        DirBuilder::new().mode(0o700).create(inner)
    }

    /// Moves the entries into the directory, `marker` last. Their contents must be synced already. If root does this,
    /// they get the owner of the directory, who could not use them otherwise.
    ///
    /// # Errors
    /// [`ErrorKind::AlreadyExists`] if a name is taken; any error of the file system. Nothing is replaced.
    pub fn publish(self, marker: &str) -> io::Result<()> {
        for entry in self.prepare(marker)? {
            self.rename(&self.staged(&entry), &self.dir.join(&entry), &entry)?;
        }
        for parent in self.created.iter().filter_map(|created| created.parent()) {
            sync_dir(&Path::new(".").join(parent))?;
        }
        Ok(())
    }

    /// Checks that the names are free, sets the entries' owner and writes the plan file. Returns the entries in the
    /// order of publication.
    fn prepare(&self, marker: &str) -> io::Result<Vec<PathBuf>> {
        let mut entries = Vec::new();
        for name in names(&self.path)? {
            if self.path.join(&name).is_symlink() {
                entries.extend(names(&self.path.join(&name))?.into_iter().map(|inner| name.join(inner)));
            } else if name != Path::new(marker) {
                entries.push(name);
            }
        }
        entries.push(marker.into());
        let owner = self.dir.metadata()?;
        for entry in &entries {
            if exists(&self.dir.join(entry))? {
                return Err(already_exists(&self.dir.join(entry)));
            }
            if rustix::process::geteuid().is_root() && owner.uid() != 0 {
                chown_tree(&self.staged(entry), &owner)?;
            }
        }
        let plan: Vec<&[u8]> = entries.iter().map(|entry| entry.as_os_str().as_bytes()).collect();
        atomic_file::write(&self.path.join(PLAN_FILE), &plan.join(&0), WriteOptions::default())?;
        Ok(entries)
    }

    /// The path at which an entry is built: in a staging directory next to its final path, and so on the same file
    /// system.
    fn staged(&self, entry: &Path) -> PathBuf {
        let staging = self.dir.join(entry).with_file_name(STAGING_DIR);
        staging.join(entry.file_name().unwrap_or_default())
    }

    /// Renames `entry` and syncs its directory, so that renames reach the disk in order.
    fn rename(&self, from: &Path, to: &Path, entry: &Path) -> io::Result<()> {
        fs::rename(from, to)?;
        sync_dir(self.dir.join(entry).parent().unwrap_or(&self.dir))
    }

    /// Rolls back a publication that did not reach its marker, and removes the staging directories.
    fn clear(&self) -> io::Result<()> {
        if !exists(&self.path)? {
            return Ok(());
        }
        if !self.path.is_symlink() {
            self.roll_back()?;
            for name in names(&self.path)? {
                if self.path.join(&name).is_symlink() {
                    remove_tree(&self.dir.join(name).join(STAGING_DIR))?;
                }
            }
        }
        remove_tree(&self.path)
    }

    fn roll_back(&self) -> io::Result<()> {
        let plan_file = self.path.join(PLAN_FILE);
        if !exists(&plan_file)? {
            return Ok(());
        }
        let plan = fs::read(&plan_file)?;
        let entries = plan.split(|byte| *byte == 0).map(|entry| Path::new(OsStr::from_bytes(entry)));
        let entries: Vec<&Path> = entries.filter(|entry| is_below(entry)).collect();
        if let Some(marker) = entries.last()
            && exists(&self.staged(marker))?
            && !exists(&self.dir.join(marker))?
        {
            for entry in &entries {
                let published = self.dir.join(entry);
                let staged = self.staged(entry);
                if exists(&published)? && !exists(&staged)? {
                    self.rename(&published, &staged, entry)?;
                }
            }
        }
        // Remove the plan first. With a plan present, deleted staged entries would look as if they had been published.
        fs::remove_file(plan_file)?;
        sync_dir(&self.path)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        let _left_for_the_next_attempt = self.clear();
        for created in &self.created {
            let _kept_if_not_empty = fs::remove_dir(created);
        }
    }
}

/// Gives a staged entry, with all that it contains, the owner and group of `owner`.
fn chown_tree(staged: &Path, owner: &fs::Metadata) -> io::Result<()> {
    let (Some(staging), Some(name)) = (staged.parent(), staged.file_name()) else {
        return Ok(());
    };
    // The owner of the target could replace the staging directory with a symlink. To keep `chown` from reaching other
    // files, it is applied only relative to a descriptor of a directory that no other user can access.
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let anchor = File::from(rustix::fs::open(staging, flags, Mode::empty())?);
    let metadata = anchor.metadata()?;
    if metadata.uid() != 0 || metadata.mode() & 0o077 != 0 {
        // The file system decides owners and modes itself, as NFS does with root squashing.
        return Ok(());
    }
    let mut pending = vec![PathBuf::from(name)];
    let mut paths = Vec::new();
    while let Some(path) = pending.pop() {
        if staging.join(&path).symlink_metadata()?.is_dir() {
            pending.extend(names(&staging.join(&path))?.into_iter().map(|name| path.join(name)));
        }
        paths.push(path);
    }
    let user = Some(Uid::from_raw(owner.uid()));
    let group = Some(Gid::from_raw(owner.gid()));
    let mut children_first = paths.iter().rev();
    Ok(children_first
        .try_for_each(|path| rustix::fs::chownat(&anchor, path, user, group, AtFlags::SYMLINK_NOFOLLOW))?)
}

/// Fails if `dir` is a dangling link, as to a volume that is not mounted.
fn check_link(dir: &Path) -> io::Result<()> {
    if dir.is_symlink() && !dir.try_exists()? {
        let text = "it is a symbolic link to a directory that does not exist; create that directory first";
        return Err(io::Error::new(ErrorKind::NotFound, text));
    }
    Ok(())
}

fn is_vacant(dir: &Path, allowed: &[&str]) -> io::Result<bool> {
    let ignored = || ["lost+found", STAGING_DIR].into_iter().chain(allowed.iter().copied());
    let is_ignored = |name: &PathBuf| ignored().any(|ignored| name == Path::new(ignored));
    Ok(names(dir)?.iter().all(is_ignored))
}

/// Whether a relative path cannot name anything outside its directory.
fn is_below(path: &Path) -> bool {
    let is_name = |part| matches!(part, std::path::Component::Normal(_));
    path.file_name().is_some() && path.components().all(is_name)
}

fn names(dir: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().into())).collect()
}

/// Whether the name is taken, even by a dangling link.
fn exists(path: &Path) -> io::Result<bool> {
    match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        result => result.map(|_| true),
    }
}

fn remove_tree(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn already_exists(path: &Path) -> io::Error {
    let text = format!("{} exists already; nothing was changed", path.display());
    io::Error::new(ErrorKind::AlreadyExists, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn staged(dir: &Path) -> Staging {
        let staging = Staging::create(dir).unwrap();
        staging.subdirectory("data").unwrap();
        for name in ["data/one", "data/two", "key", "marker"] {
            fs::write(staging.path().join(name), name).unwrap();
        }
        staging
    }

    fn sorted(dir: &Path) -> String {
        let mut names = names(dir).unwrap();
        names.sort();
        let names: Vec<_> = names.iter().map(|name| name.to_str().unwrap()).collect();
        names.join(" ")
    }

    /// Releases the lock and cleans up nothing.
    fn kill(staging: Staging) {
        staging._lock.unlock().unwrap();
        std::mem::forget(staging);
    }

    #[test]
    fn an_attempt_that_is_killed_after_any_rename_is_complete_or_taken_back() {
        for (has_volume, renames) in [(false, 3), (true, 4)] {
            for done in 0..=renames {
                let home = tempfile::tempdir().unwrap();
                let dir = home.path();
                fs::write(dir.join("notes"), "not ours").unwrap();
                if has_volume {
                    fs::create_dir_all(dir.join("data/lost+found")).unwrap();
                }
                let staging = staged(dir);
                let entries = staging.prepare("marker").unwrap();
                assert_eq!(entries.len(), renames);
                for entry in &entries[..done] {
                    fs::rename(staging.staged(entry), dir.join(entry)).unwrap();
                }
                kill(staging);
                assert_eq!(dir.join("marker").exists(), done == renames);
                if done == renames {
                    drop(Staging::create(dir).unwrap());
                } else {
                    staged(dir).publish("marker").unwrap();
                }
                assert_eq!(sorted(dir), "data key marker notes");
                let data = if has_volume { "lost+found one two" } else { "one two" };
                assert_eq!(sorted(&dir.join("data")), data);
            }
        }
    }

    #[test]
    fn a_running_attempt_is_not_disturbed_and_nothing_is_replaced() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("a/b");
        let staging = staged(&dir);
        assert_eq!(Staging::create(&dir).unwrap_err().kind(), ErrorKind::ResourceBusy);
        assert_eq!(sorted(staging.path()), "data key marker");
        drop(staging);
        assert_eq!(sorted(home.path()), "", "the directories that it created are gone");

        let staging = staged(&dir);
        fs::write(dir.join("key"), "not ours").unwrap();
        assert_eq!(staging.publish("marker").unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(sorted(&dir), "key");
        assert_eq!(fs::read_to_string(dir.join("key")).unwrap(), "not ours");
    }
}
