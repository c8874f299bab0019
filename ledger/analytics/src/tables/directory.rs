//! The directory of the tables: its lock, and the commit of several files at once.
//!
//! New files and the new state are written to a staging directory. Renaming that directory commits them, and they are
//! then moved to their places one by one. After a crash, the next writer discards what was only staged and finishes
//! moving what was committed. Staged files do not end in `.parquet`, so no glob finds them.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quipu_ledger::atomic_file::sync_dir_if_possible;

use super::error::{TablesError, at};
use super::range::HeightRange;
use super::schema::{Format, Table};
use super::state::ExportState;

const STATE: &str = "_quipu_state";
const STAGING: &str = "_quipu_staging";
const COMMITTED: &str = "_quipu_committed";

/// A directory of tables, locked until this is dropped.
pub(super) struct Directory {
    path: PathBuf,
    /// The open directory, which holds the lock.
    _lock: File,
}

impl Directory {
    /// Creates or opens the directory, and recovers from a crash of the previous writer.
    pub(super) fn open(path: &Path) -> Result<Self, TablesError> {
        if path.is_file() {
            return Err(TablesError::Unrelated(path.to_owned()));
        }
        fs::create_dir_all(path).map_err(at(path))?;
        let handle = File::open(path).map_err(at(path))?;
        handle.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => TablesError::InUse(path.to_owned()),
            TryLockError::Error(error) => at(path)(error),
        })?;
        let names = list(path)?;
        let has = |wanted: &str| names.iter().any(|name| name == wanted);
        let unrelated = names.iter().find(|name| *name != STAGING && *name != "lost+found");
        if let Some(name) = unrelated.filter(|_| !has(STATE) && !has(COMMITTED)) {
            return Err(TablesError::Unrelated(path.join(name)));
        }
        let path = path.to_owned();
        let directory = Self { path, _lock: handle };
        if has(COMMITTED) {
            // Publishing would delete the files of tables that only a later version knows.
            if let Err(error @ TablesError::NewerFormat(_)) =
                ExportState::read(&directory.path.join(COMMITTED).join(STATE))
            {
                return Err(error);
            }
            directory.publish()?;
        }
        if has(STAGING) {
            fs::remove_dir_all(directory.staging()).map_err(at(&directory.staging()))?;
        }
        Ok(directory)
    }

    /// The state of the last commit, if there was one.
    pub(super) fn state(&self) -> Result<Option<ExportState>, TablesError> {
        ExportState::read(&self.path.join(STATE))
    }

    /// The files up to the range `last` that do not exist. Fails if a table has another file that an engine would read.
    pub(super) fn missing_files(
        &self,
        last: HeightRange,
        format: Format,
    ) -> Result<BTreeSet<(HeightRange, Table)>, TablesError> {
        let mut missing = BTreeSet::new();
        for table in format.tables() {
            let folder = self.path.join(table.name());
            let mut found = BTreeSet::new();
            for name in list(&folder)? {
                let text = name.to_string_lossy();
                if let Some(range) = HeightRange::parse(&text).filter(|range| *range <= last) {
                    found.insert(range);
                } else if text.ends_with(".parquet") || !text.starts_with(['.', '_']) {
                    return Err(TablesError::Unrelated(folder.join(name)));
                }
            }
            let absent = last.and_earlier().filter(|range| !found.contains(range));
            missing.extend(absent.map(|range| (range, table)));
        }
        Ok(missing)
    }

    /// The path of a published file.
    pub(super) fn file(&self, range: HeightRange, table: Table) -> PathBuf {
        self.path.join(table.name()).join(range.file_name())
    }

    /// Prepares for the files of `range`, and returns the path at which to write that of each table.
    pub(super) fn stage(&self, range: HeightRange) -> Result<impl Fn(Table) -> PathBuf, TablesError> {
        let staging = self.staging();
        fs::create_dir_all(&staging).map_err(at(&staging))?;
        Ok(move |table: Table| staging.join(format!("{}.{}", table.name(), range.first())))
    }

    /// Publishes the staged files, which must be complete and fsynced, together with `state`.
    pub(super) fn commit(&self, state: &ExportState) -> Result<(), TablesError> {
        let staging = self.staging();
        let commit = || {
            let mut file = File::create_new(staging.join(STATE))?;
            file.write_all(&state.encode_readable()?)?;
            file.sync_all()?;
            sync_dir_if_possible(&staging)?;
            fs::rename(&staging, self.path.join(COMMITTED))?;
            sync_dir_if_possible(&self.path)
        };
        commit().map_err(at(&staging))?;
        self.publish()
    }

    /// Moves the committed files to their places. `blocks` is last, so the other tables have every block that it has.
    fn publish(&self) -> Result<(), TablesError> {
        let committed = self.path.join(COMMITTED);
        let names = list(&committed)?;
        for &table in Table::ALL.iter().rev() {
            let folder = self.path.join(table.name());
            for name in names.iter().filter_map(|name| name.to_str()) {
                let first = name.strip_prefix(table.name()).and_then(|rest| rest.strip_prefix('.'));
                if let Some(first) = first.and_then(|first| first.parse().ok()) {
                    fs::create_dir_all(&folder).map_err(at(&folder))?;
                    let target = self.file(HeightRange::of(first), table);
                    fs::rename(committed.join(name), &target).map_err(at(&target))?;
                }
            }
            if folder.exists() {
                sync_dir_if_possible(&folder).map_err(at(&folder))?;
            }
        }
        if names.iter().any(|name| name == STATE) {
            let target = self.path.join(STATE);
            fs::rename(committed.join(STATE), &target).map_err(at(&target))?;
        }
        sync_dir_if_possible(&self.path).map_err(at(&self.path))?;
        fs::remove_dir_all(&committed).map_err(at(&committed))
    }

    fn staging(&self) -> PathBuf {
        self.path.join(STAGING)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // If this fails, the next writer removes it.
        let _uncommitted = fs::remove_dir_all(self.staging());
    }
}

/// The names in a directory. One that does not exist has none.
fn list(path: &Path) -> Result<Vec<OsString>, TablesError> {
    let names = fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
    match names {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => names.map_err(at(path)),
    }
}
