//! Secret keys that come through a pipe, as from a password manager.
//!
//! A pipe gives its bytes only once, so they are kept until the process ends, and later reads get a copy.

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

use zeroize::Zeroizing;

/// One byte more than the largest kind of key file, so that a caller sees that a pipe exceeds its limit.
const MAX_READ_BYTES: u32 = 1024 * 1024 + 1;

/// Device, inode and time of creation. One pipe can have several paths, and a new FIFO can reuse an inode.
type PipeId = (u64, u64, Option<SystemTime>);

static CONTENTS: Mutex<Vec<(PipeId, Zeroizing<Vec<u8>>)>> = Mutex::new(Vec::new());

fn pipe_id(path: &Path) -> Option<PipeId> {
    let is_pipe = |file: &Metadata| file.file_type().is_fifo();
    let pipe = fs::metadata(path).ok().filter(is_pipe)?;
    Some((pipe.dev(), pipe.ino(), pipe.created().ok()))
}

/// Returns the content of the pipe at `path`, cut off after 1 MiB and one byte, or `None` if `path` is not a pipe. The
/// first call blocks until a writer has opened and closed the pipe.
///
/// # Errors
/// If the pipe cannot be read or is empty.
pub fn read(path: &Path) -> io::Result<Option<Zeroizing<Vec<u8>>>> {
    let Some(id) = pipe_id(path) else { return Ok(None) };
    let mut contents = CONTENTS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((_, bytes)) = contents.iter().find(|(known, _)| *known == id) {
        return Ok(Some(bytes.clone()));
    }
    // A buffer that grew would leave copies that are not zeroed.
    let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_READ_BYTES as usize));
    File::open(path)?.take(MAX_READ_BYTES.into()).read_to_end(&mut bytes)?;
    if bytes.is_empty() {
        let text = "the pipe is empty; check the command that writes to it, and that no other option reads it";
        return Err(io::Error::other(text));
    }
    contents.push((id, bytes.clone()));
    Ok(Some(bytes))
}
