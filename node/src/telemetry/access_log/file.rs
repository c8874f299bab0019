//! The file of the access log: appending to it, and continuing after a rotation or a torn line.

use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// This path is not opened. That would fail if standard output is a socket, or a pipe that another user has made.
const STANDARD_OUTPUT: &str = "/dev/stdout";
/// The mode of a new file, before the umask.
const MODE: u32 = 0o640;
/// The pause before a write to a full pipe is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Checks that `path` can be an access log. It creates nothing, because the daemon may run as another user.
pub(crate) fn check(path: &Path) -> io::Result<()> {
    let checked = match open(path, false) {
        Ok(_) if path == Path::new(STANDARD_OUTPUT) => Ok(()),
        // A mistyped path must not damage a key or a configuration file. A power cut can leave zeros in a log.
        Ok(_) if read_byte(path, |_| 0).is_some_and(|first| !b"{\n\0".contains(&first)) => {
            Err(io::Error::other("the file has other contents; choose a new one"))
        }
        Ok(_) => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
            let writable = rustix::fs::access(dir, rustix::fs::Access::WRITE_OK);
            writable.map_err(|error| io::Error::other(format!("cannot create a file in {}: {error}", dir.display())))
        }
        Err(error) => Err(error),
    };
    checked.map_err(|error| io::Error::new(error.kind(), format!("cannot be used as the access log: {error}")))
}

/// The path of the log, and the file that had it last.
pub(super) struct LogFile {
    path: PathBuf,
    /// `None` after [`Self::close`] and after an error. A failing file is closed, so that deleting it frees its space.
    file: Option<File>,
    /// Whether the output may end in the middle of a line.
    is_torn: bool,
}

impl LogFile {
    /// Opens or creates the file. This writes nothing, so a daemon can start while the log's disk is full.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        check(path)?;
        let mut log = Self { path: path.to_owned(), file: None, is_torn: false };
        log.file = Some(log.reopen()?);
        Ok(log)
    }

    /// Makes the next write open the path again.
    pub(super) fn close(&mut self) {
        self.file = None;
    }

    /// Appends whole lines. After an error, any part of them may have been written.
    pub(super) fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        // Lines in a deleted file would be lost without any error.
        let linked = self.file.take().filter(|file| file.metadata().is_ok_and(|metadata| metadata.nlink() > 0));
        let file = linked.map_or_else(|| self.reopen(), Ok)?;
        if std::mem::replace(&mut self.is_torn, true) {
            write_all(&file, b"\n")?;
        }
        write_all(&file, lines)?;
        self.is_torn = false;
        self.file = Some(file);
        Ok(())
    }

    fn reopen(&mut self) -> io::Result<File> {
        let file = open(&self.path, true)?;
        if file.metadata()?.is_file() {
            let last = read_byte(&self.path, |length| length.saturating_sub(1));
            self.is_torn = last.is_some_and(|last| last != b'\n');
        }
        Ok(file)
    }
}

fn open(path: &Path, may_create: bool) -> io::Result<File> {
    if path == Path::new(STANDARD_OUTPUT) {
        return io::stdout().as_fd().try_clone_to_owned().map(File::from);
    }
    // Appending lets another program truncate the file. Without `O_NONBLOCK`, opening a FIFO would wait for its reader.
    File::options().append(true).create(may_create).mode(MODE).custom_flags(libc::O_NONBLOCK).open(path)
}

/// A byte of a regular file, at an offset that follows from its length. `None` if it is empty or cannot be read.
fn read_byte(path: &Path, offset: fn(u64) -> u64) -> Option<u8> {
    let metadata = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
    let mut byte = [0];
    File::open(path).ok()?.read_exact_at(&mut byte, offset(metadata.len())).ok()?;
    byte.first().copied()
}

/// Like [`io::Write::write_all`], but waits if a pipe is full.
fn write_all(mut file: &File, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match file.write(bytes) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(count) => bytes = bytes.get(count..).unwrap_or_default(),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(RETRY_PAUSE),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
