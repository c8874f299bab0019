//! The RocksDB database of the store, which can be opened again after a failed write.
//!
//! RocksDB resumes by itself only after ENOSPC. After any other error, such as an exceeded quota or one EIO, it refuses
//! all writes until it is opened again.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use parking_lot::RwLock;
use rocksdb::{DB, Options};

/// The file with which [`Database::reopen`] tries the disk.
const PROBE_FILE: &str = "gateway.probe";

pub(super) struct Database {
    dir: PathBuf,
    options: Options,
    /// `None` if opening it again has failed.
    open: RwLock<Option<DB>>,
}

impl Database {
    pub(super) fn open(dir: &Path, mut options: Options) -> Result<Self, rocksdb::Error> {
        let open = RwLock::new(Some(DB::open(&options, dir)?));
        // If the files vanish while the gateway runs, it must not go on without their keys.
        options.create_if_missing(false);
        Ok(Self { dir: dir.to_owned(), options, open })
    }

    /// Calls `access` with the database. It waits while the database is being opened again.
    pub(super) fn with<T>(&self, access: impl FnOnce(&DB) -> Result<T, rocksdb::Error>) -> io::Result<T> {
        let open = self.open.read();
        let database = open.as_ref().ok_or_else(|| io::Error::other("the store is closed after a failed write"))?;
        access(database).map_err(io::Error::other)
    }

    /// Like [`Self::with`], but returns `None` if it would wait, or on any error.
    pub(super) fn try_with<T>(&self, access: impl FnOnce(&DB) -> Result<T, rocksdb::Error>) -> Option<T> {
        access(self.open.try_read()?.as_ref()?).ok()
    }

    /// Closes the database and opens it again, if the disk takes a write. Otherwise it stays open for reads.
    pub(super) fn reopen(&self) -> io::Result<()> {
        let path = self.dir.join(PROBE_FILE);
        let probed = File::create(&path).and_then(|mut file| file.write_all(&[1; 4096]).and_then(|()| file.sync_all()));
        let _may_not_exist = fs::remove_file(path);
        probed?;
        let mut open = self.open.write();
        // The old instance holds RocksDB's lock.
        *open = None;
        *open = Some(DB::open(&self.options, &self.dir).map_err(io::Error::other)?);
        Ok(())
    }
}

impl std::fmt::Debug for Database {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Database({})", self.dir.display())
    }
}
