//! The destination of an export: standard output, or a file that is renamed into place once it is complete and synced.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Stdout, Write};
use std::path::Path;

use crate::error::CliError;
use crate::output::atomic_file::AtomicFile;

const BUFFER_BYTES: usize = 256 * 1024;

/// A buffered writer for an export.
pub(super) enum ExportSink {
    Stdout(BufWriter<Stdout>),
    File(BufWriter<File>, AtomicFile),
}

impl ExportSink {
    /// Opens `path`, or standard output if it is `None`. Refuses to write to a terminal unless `is_text` is set.
    pub(super) fn open(path: Option<&Path>, is_text: bool) -> Result<Self, CliError> {
        let Some(path) = path else {
            let out = io::stdout();
            if out.is_terminal() && !is_text {
                return Err(CliError::usage("refusing to write a binary export to a terminal")
                    .hint("pass --out FILE or redirect the output; for readable text, use --format ndjson"));
            }
            return Ok(Self::Stdout(BufWriter::with_capacity(BUFFER_BYTES, out)));
        };
        let (temp_file, file) = AtomicFile::create(path)?;
        Ok(Self::File(BufWriter::with_capacity(BUFFER_BYTES, file), temp_file))
    }

    /// Flushes the export. A file is also synced and given its final name.
    pub(super) fn finish(self) -> io::Result<()> {
        match self {
            Self::Stdout(mut out) => out.flush(),
            Self::File(mut file, temp_file) => {
                file.flush()?;
                file.get_ref().sync_all()?;
                temp_file.commit()
            }
        }
    }

    fn output(&mut self) -> &mut dyn Write {
        match self {
            Self::Stdout(out) => out,
            Self::File(file, _) => file,
        }
    }
}

impl Write for ExportSink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output().flush()
    }
}
