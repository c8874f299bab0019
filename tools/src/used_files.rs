//! The files that this command has read, so that a key is never published as a value, and no output replaces an input.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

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

static USED: Mutex<Vec<(FileId, Role)>> = Mutex::new(Vec::new());

pub(crate) fn id(path: &Path) -> Option<FileId> {
    path.metadata().ok().map(|file| (file.dev(), file.ino()))
}

/// Records that the command is about to read `path`. Fails if it has used that file or pipe in the other role.
pub(crate) fn record(path: &Path, role: Role) -> Result<&Path, CliError> {
    let is_stdin = path == "-" && role == Role::Data;
    let Some(id) = id(if is_stdin { Path::new("/dev/stdin") } else { path }) else {
        return Ok(path);
    };
    let mut used = USED.lock();
    match used.iter().find(|(known, _)| *known == id) {
        None => used.push((id, role)),
        Some((_, first)) if *first == role => {}
        Some(_) => {
            let name = if is_stdin { Path::new("standard input") } else { path };
            let text = format!("{} is the source of both a secret key and other input", name.display());
            return Err(CliError::usage(text).hint("give the key its own file or pipe, as in <(COMMAND)"));
        }
    }
    Ok(path)
}

pub(crate) fn contains(path: &Path) -> bool {
    id(path).is_some_and(|id| USED.lock().iter().any(|(known, _)| *known == id))
}
