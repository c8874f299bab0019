//! Atomic writes of output files, with the command line's errors.

use std::path::Path;

pub(crate) use quipu_ledger::atomic_file::AtomicFile;
use quipu_ledger::atomic_file::{CreateError, replace};
use rustix::fs::{Access, access};
use rustix::io::Errno;

use crate::error::CliError;

/// Creates or replaces an output file; see [`replace`]. Refuses a write-protected one, which a rename would not.
pub(crate) fn write(path: &Path, bytes: &[u8]) -> Result<(), CliError> {
    let written = match access(path, Access::WRITE_OK) {
        Err(Errno::ACCESS) => Err(Errno::ACCESS.into()),
        _ => replace(path, bytes),
    };
    written.map_err(|error| CliError::file(path, "write", &error))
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
        let mut names: Vec<String> = entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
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
