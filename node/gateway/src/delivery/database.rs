//! The RocksDB database of the store, which can be opened again after a failed write.
//!
//! RocksDB resumes by itself only after ENOSPC. After any other error, such as an exceeded quota or one EIO, it refuses
//! all writes until it is opened again.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use parking_lot::RwLock;
use rocksdb::{DB, Options};

/// The file with which [`Database::reopen`] tries the disk.
const PROBE_FILE: &str = "gateway.probe";
/// The room for the manifest and the other small files that RocksDB writes when it opens.
const PROBE_MARGIN_BYTES: u64 = 1024 * 1024;

pub(super) struct Database {
    dir: PathBuf,
    options: Options,
    /// The database, or why it could not be opened again.
    open: RwLock<Result<DB, String>>,
}

impl Database {
    pub(super) fn open(dir: &Path, mut options: Options) -> Result<Self, rocksdb::Error> {
        let open = RwLock::new(Ok(DB::open(&options, dir)?));
        // If the files vanish while the gateway runs, it must not go on without their keys.
        options.create_if_missing(false);
        Ok(Self { dir: dir.to_owned(), options, open })
    }

    /// Calls `access` with the database. It waits while the database is being opened again.
    pub(super) fn with<T>(&self, access: impl FnOnce(&DB) -> Result<T, rocksdb::Error>) -> io::Result<T> {
        let open = self.open.read();
        let database =
            open.as_ref().map_err(|cause| io::Error::other(format!("cannot open the store again: {cause}")))?;
        access(database).map_err(io::Error::other)
    }

    /// Like [`Self::with`], but returns `None` if it would wait, or on any error.
    pub(super) fn try_with<T>(&self, access: impl FnOnce(&DB) -> Result<T, rocksdb::Error>) -> Option<T> {
        access(self.open.try_read()?.as_ref().ok()?).ok()
    }

    /// Closes the database and opens it again, if the disk takes what that writes. Otherwise it stays open for reads.
    pub(super) fn reopen(&self) -> io::Result<()> {
        let path = self.dir.join(PROBE_FILE);
        // Opening writes the contents of the WAL to a table.
        let files = fs::read_dir(&self.dir)?.flatten();
        let wal = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "log"));
        let length =
            wal.filter_map(|file| Some(file.metadata().ok()?.len())).fold(PROBE_MARGIN_BYTES, u64::saturating_add);
        let probed = File::create(&path).and_then(|mut file| {
            io::copy(&mut io::repeat(1).take(length), &mut file)?;
            file.sync_all()
        });
        let _may_not_exist = fs::remove_file(path);
        probed?;
        let mut open = self.open.write();
        // The old instance holds RocksDB's lock.
        *open = Err(String::new());
        *open = DB::open(&self.options, &self.dir).map_err(String::from);
        open.as_ref().map(drop).map_err(|cause| io::Error::other(cause.clone()))
    }
}

impl std::fmt::Debug for Database {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Database({})", self.dir.display())
    }
}
