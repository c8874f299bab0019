//! Atomic writes of output files, with the command line's errors.

use std::fs::{File, TryLockError};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use quipu_crypto::key_file::{self, redact};
pub(crate) use quipu_ledger::atomic_file::AtomicFile;
use quipu_ledger::atomic_file::{CreateError, replace};
use rustix::fs::{Access, access};
use rustix::io::Errno;

use super::Output;
use crate::error::CliError;
use crate::used_files;

/// How much of an existing file is searched for a secret key: the size limit of an identity file.
const MAX_SEARCHED_BYTES: u64 = 1024 * 1024;

static HAS_TAKEN_STDOUT: AtomicBool = AtomicBool::new(false);

/// Whether [`write()`] has written a file to standard output.
pub(super) fn has_taken_stdout() -> bool {
    HAS_TAKEN_STDOUT.load(Ordering::Relaxed)
}

/// Whether a second file can be written beside the output `path`. None can beside a device such as `/dev/stdout`.
pub(crate) fn allows_side_file(path: &Path) -> bool {
    let is_stream = ["/dev/fd", "/dev/stdout", "/dev/stderr", "/proc"].iter().any(|it| path.starts_with(it));
    path.is_file() && !is_stream
}

/// Creates or replaces an output file; see [`replace`]. Refuses one that holds a secret key, is an input of the
/// command, or is write-protected, which a rename would ignore.
pub(crate) fn write(path: &Path, bytes: &[u8]) -> Result<(), CliError> {
    if path.is_file() {
        let refuse = |reason| {
            let text = format!("{}: {reason}, and will not be replaced", path.display());
            Err(CliError::general("exists", text).hint("choose another name for the output"))
        };
        let mut old = Vec::new();
        let _if_readable = File::open(path).and_then(|file| file.take(MAX_SEARCHED_BYTES).read_to_end(&mut old));
        if redact::has_key(&String::from_utf8_lossy(&old)) || matches!(key_file::read_public(path), Ok(None)) {
            return refuse("holds a secret key");
        } else if used_files::contains(path) {
            return refuse("is an input of this command");
        }
    }
    let is_stdout = ["/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"].iter().any(|name| path == *name);
    HAS_TAKEN_STDOUT.fetch_or(is_stdout, Ordering::Relaxed);
    let written = match access(path, Access::WRITE_OK) {
        Err(Errno::ACCESS) => Err(Errno::ACCESS.into()),
        _ => replace(path, bytes),
    };
    written.map_err(|error| CliError::file(path, "write", &error))
}

/// Locks a file that the command reads and then replaces, until the result is dropped. Waits for another holder.
///
/// Returns `None` if there is no such regular file, or with a warning if the file cannot be locked.
pub(crate) fn lock(path: &Path, output: Output) -> Option<File> {
    let locked = || -> io::Result<Option<File>> {
        while path.is_file() {
            // NFS locks only a file that is open for writing.
            let writable = File::options().read(true).write(true).open(path);
            let file = writable.or_else(|_| File::open(path))?;
            if let Err(TryLockError::WouldBlock) = file.try_lock() {
                output.note(format_args!("waiting for another command to finish with {}", path.display()));
            }
            file.lock()?;
            // The previous holder may have replaced the file, and the lock is then on the old one.
            let held = file.metadata()?;
            if used_files::id(path) == Some((held.dev(), held.ino())) {
                // On SMB a lock also blocks the command's own read, and must be given up.
                return File::open(path)?.read(&mut [0]).map(|_| Some(file));
            }
        }
        Ok(None)
    };
    let warn = |error: &io::Error| {
        let name = path.display();
        output.warn(format_args!("cannot lock {name}: {error}; let only one command change it at a time"));
    };
    locked().inspect_err(warn).ok().flatten()
}

impl From<CreateError> for CliError {
    fn from(error: CreateError) -> Self {
        match error {
            CreateError::Exists(_) => Self::general("exists", error).hint("choose another name, or remove it"),
            CreateError::Locked(_) => {
                Self::general("exists", error).hint("wait for it to finish, or choose another name")
            }
            CreateError::Io(path, error) => Self::file(&path, "create", &error),
            _ => Self::usage(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::{self, Write as _};

    use super::*;

    fn create(path: &Path) -> Result<(AtomicFile, File), CliError> {
        Ok(AtomicFile::create(path)?)
    }

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        let mut names: Vec<String> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn an_output_replaces_no_key_and_no_input() {
        let home = tempfile::tempdir().unwrap();
        let [key, identity, policy, genesis, old] = ["k", "i", "p", "g", "o"].map(|name| home.path().join(name));
        key_file::write(&key, &quipu_crypto::key::SecretKey::from_seed([1; 32]), None).unwrap();
        fs::write(&identity, "# comment\nAGE-SECRET-KEY-1QQQQQQQQ\n").unwrap();
        for path in [&policy, &genesis, &old] {
            write(path, b"text").unwrap();
        }
        assert!(crate::commands::audit::witness::read_policy(&policy).is_err());
        assert!(crate::session::read_genesis(&genesis).is_err());
        for path in [key, identity, policy, genesis] {
            assert_eq!(write(&path, b"new").unwrap_err().code, "exists");
            assert_ne!(fs::read(path).unwrap(), b"new");
        }
        write(&old, b"new").unwrap();
    }

    #[test]
    fn concurrent_updates_under_the_lock_lose_nothing() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("request");
        fs::write(&path, "").unwrap();
        let update = || {
            let _lock = lock(&path, Output::new(crate::output::OutputFormat::Json)).unwrap();
            replace(&path, &[fs::read(&path).unwrap(), vec![1]].concat()).unwrap();
        };
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..4).for_each(|_| update()));
            }
        });
        assert_eq!(fs::read(&path).unwrap().len(), 16);
    }

    #[test]
    fn a_file_gets_its_name_only_when_complete_and_replaces_no_other() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("new");
        let (draft, mut file) = create(&path).unwrap();
        file.write_all(b"one").unwrap();
        assert_eq!(names(home.path()), [".new.unfinished"]);
        assert_eq!(create(&path).unwrap_err().code, "exists", "another one is at work");
        assert_eq!(names(home.path()), [".new.unfinished"], "whose draft stays");
        draft.commit().unwrap();
        assert_eq!(names(home.path()), ["new"]);
        assert_eq!(create(&path).unwrap_err().code, "exists");

        // The name was taken while it was made.
        let path = home.path().join("late");
        let (draft, mut file) = create(&path).unwrap();
        file.write_all(b"two").unwrap();
        fs::write(&path, "first").unwrap();
        assert_eq!(draft.commit().unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&path).unwrap(), "first");
        assert_eq!(names(home.path()), ["late", "new"], "what failed leaves nothing");
    }
}
