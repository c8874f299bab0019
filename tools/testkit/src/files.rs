//! Listing, copying and editing a test's files. Every function panics on an I/O error.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// The paths of a folder's entries, sorted.
#[track_caller]
pub fn paths(dir: impl AsRef<Path>) -> Vec<PathBuf> {
    let entries = fs::read_dir(&dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = checked(dir.as_ref(), entries);
    paths.sort();
    paths
}

/// The names of a folder's entries, sorted.
#[track_caller]
pub fn names(dir: impl AsRef<Path>) -> Vec<String> {
    let name = |path: &PathBuf| Some(path.file_name()?.to_string_lossy().into_owned());
    paths(dir).iter().filter_map(name).collect()
}

/// The paths of a folder's entries that have this extension, sorted.
#[track_caller]
pub fn with_extension(dir: impl AsRef<Path>, extension: &str) -> Vec<PathBuf> {
    let has_extension = |path: &PathBuf| path.extension().is_some_and(|found| found == extension);
    paths(dir).into_iter().filter(has_extension).collect()
}

/// Copies everything in the folder `from` into `to`, which is created if it is missing.
#[track_caller]
pub fn copy_dir(from: &Path, to: &Path) {
    checked(to, fs::create_dir_all(to));
    for name in names(from) {
        match from.join(&name) {
            folder if folder.is_dir() => copy_dir(&folder, &to.join(name)),
            file => checked(&file, fs::copy(&file, to.join(name)).map(drop)),
        }
    }
}

/// Changes the bytes of a file.
#[track_caller]
pub fn edit(path: impl AsRef<Path>, change: impl FnOnce(&mut Vec<u8>)) {
    let path = path.as_ref();
    let mut bytes = checked(path, fs::read(path));
    change(&mut bytes);
    checked(path, fs::write(path, bytes));
}

#[track_caller]
fn checked<T>(path: &Path, result: io::Result<T>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{}: {error}", path.display()),
    }
}
