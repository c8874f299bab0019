//! A file or a pipe that can be read from its start any number of times.
//!
//! An import reads its input to detect the format, to check every record, and to send. A pipe is therefore copied to
//! an unnamed temporary file, but only as far as it has been read, so that endless input is rejected early.

use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::{FileError, InputError, MAX_PIPE_BYTES};

/// An opened input. Clones share it.
#[derive(Clone)]
pub struct RecordInput(Arc<InputState>);

struct InputState {
    name: PathBuf,
    /// The input itself, or the copy of a pipe.
    file: File,
    kind: InputKind,
}

enum InputKind {
    /// A regular file, as it was when it was opened.
    File(Box<Metadata>),
    Pipe(Mutex<Pipe>),
}

struct Pipe {
    /// `None` after end of file, because reading a terminal again would wait for more input.
    source: Option<Box<dyn Read + Send>>,
    copied: u64,
    limit: u64,
}

impl RecordInput {
    /// Opens `path`, or standard input if it is `-`.
    pub fn open(path: &Path) -> Result<Self, FileError> {
        if path == Path::new("-") {
            return Self::from_pipe(Path::new("standard input"), Box::new(io::stdin()), MAX_PIPE_BYTES);
        }
        let read_error = |error| FileError::new(path, InputError::Io(error));
        let file = File::open(path).map_err(read_error)?;
        let metadata = file.metadata().map_err(read_error)?;
        if !metadata.is_file() {
            return Self::from_pipe(path, Box::new(file), MAX_PIPE_BYTES);
        }
        Ok(Self(Arc::new(InputState { name: path.to_owned(), file, kind: InputKind::File(Box::new(metadata)) })))
    }

    pub(super) fn from_pipe(name: &Path, source: Box<dyn Read + Send>, limit: u64) -> Result<Self, FileError> {
        let pipe = Pipe { source: Some(source), copied: 0, limit };
        Ok(Self(Arc::new(InputState {
            name: name.to_owned(),
            file: tempfile::tempfile().map_err(|error| FileError::new(name, InputError::Io(copy_failed(&error))))?,
            kind: InputKind::Pipe(Mutex::new(pipe)),
        })))
    }

    /// The path, or "standard input".
    pub fn name(&self) -> &Path {
        &self.0.name
    }

    /// Adds the name of this input to an error in it.
    pub fn error(&self, problem: InputError) -> FileError {
        FileError::new(self.name(), problem)
    }

    /// Fails if the file was written to since it was opened, for example by an export that is still running.
    pub fn check_unchanged(&self) -> Result<(), FileError> {
        let InputKind::File(before) = &self.0.kind else {
            return Ok(());
        };
        let now = self.0.file.metadata().map_err(|error| self.error(error.into()))?;
        if (now.len(), now.modified().ok()) == (before.len(), before.modified().ok()) {
            return Ok(());
        }
        Err(self.error(InputError::whole("changed while it was checked").with_hint("try again when it is complete")))
    }

    pub(super) fn is_named_csv(&self) -> bool {
        let extension = self.name().extension();
        extension.is_some_and(|extension| extension.eq_ignore_ascii_case("csv"))
    }

    pub(super) fn reader(&self) -> InputReader {
        InputReader { input: self.clone(), position: 0 }
    }
}

/// Reads an input from its start, independently of other readers.
pub(super) struct InputReader {
    input: RecordInput,
    pub(super) position: u64,
}

impl Read for InputReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let InputState { file, kind: origin, .. } = &*self.input.0;
        if let InputKind::Pipe(pipe) = origin {
            let mut pipe = pipe.lock();
            if self.position >= pipe.copied {
                pipe.copy_more(file)?;
            }
        }
        let count = file.read_at(buffer, self.position)?;
        self.position = self.position.saturating_add(count as u64);
        Ok(count)
    }
}

impl Pipe {
    fn copy_more(&mut self, copy: &File) -> io::Result<()> {
        const CHUNK: u64 = 64 << 10;
        if let Some(source) = &mut self.source
            && self.copied <= self.limit
        {
            let mut chunk = Vec::new();
            if (source.take(CHUNK).read_to_end(&mut chunk)? as u64) < CHUNK {
                self.source = None;
            }
            copy.write_all_at(&chunk, self.copied).map_err(|error| copy_failed(&error))?;
            self.copied = self.copied.saturating_add(chunk.len() as u64);
        }
        if self.copied > self.limit {
            let text = format!("is longer than {} MiB, the limit for a pipe", self.limit >> 20);
            return Err(InputError::whole(text).with_hint("save it to a file and pass the file's path").into());
        }
        Ok(())
    }
}

fn copy_failed(error: &io::Error) -> io::Error {
    let dir = std::env::temp_dir();
    io::Error::other(format!(
        "it must be copied to {} (set TMPDIR to change that), which failed: {error}",
        dir.display()
    ))
}
