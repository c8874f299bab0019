//! The files that this command has read, so that a key is never published as a value, and no output replaces an input.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::error::CliError;

/// What the command reads a file for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// A secret key or an identity.
    Key,
    /// Anything else, such as a value, a genesis or a witness policy.
    Data,
}

/// Device and inode, which are the same for every path to a file or a pipe.
pub(crate) type FileId = (u64, u64);

/// The role of each file, and the path by which the command has read it.
type UsedFiles = BTreeMap<FileId, (Role, PathBuf)>;

static USED: Mutex<UsedFiles> = Mutex::new(BTreeMap::new());

pub(crate) fn id(path: &Path) -> Option<FileId> {
    path.metadata().ok().map(|file| (file.dev(), file.ino()))
}

/// Records that the command is about to read `path`. Fails if it has used that file or pipe in the other role.
pub(crate) fn record(path: &Path, role: Role) -> Result<&Path, CliError> {
    let is_stdin = path == "-" && role == Role::Data;
    let source = if is_stdin { Path::new("/dev/stdin") } else { path };
    let Some(id) = id(source) else { return Ok(path) };
    let mut used = USED.lock();
    match role_of(&used, id) {
        None => drop(used.insert(id, (role, source.to_owned()))),
        Some(first) if first == role => {}
        Some(_) => {
            let name = if is_stdin { Path::new("standard input") } else { path };
            let text = format!("{} is the source of both a secret key and other input", name.display());
            return Err(CliError::usage(text).hint("give the key its own file or pipe, as in <(COMMAND)"));
        }
    }
    Ok(path)
}

pub(crate) fn contains(path: &Path) -> bool {
    id(path).is_some_and(|id| role_of(&USED.lock(), id).is_some())
}

/// A file counts only while it is still at its path. A gateway outlives the files that it has read, and the file system
/// gives their inodes to new files.
fn role_of(used: &UsedFiles, file: FileId) -> Option<Role> {
    let (role, path) = used.get(&file)?;
    (id(path) == Some(file)).then_some(*role)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quipu_ledger::atomic_file::replace;

    use super::*;

    #[test]
    fn a_file_keeps_its_role_under_every_name_until_it_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let [genesis, key] = ["genesis.toml", "member.key"].map(|name| dir.path().join(name));
        replace(&genesis, b"first").unwrap();
        record(&genesis, Role::Data).unwrap();
        fs::hard_link(&genesis, &key).unwrap();
        assert!(contains(&key));
        assert!(record(&key, Role::Key).unwrap_err().message.contains("both a secret key and other input"));

        // Now the key has the inode that the genesis had, as if the file system had reused it.
        replace(&genesis, b"second").unwrap();
        assert!(!contains(&key));
        record(&key, Role::Key).unwrap();
        assert!(record(&key, Role::Data).is_err());
    }
}
