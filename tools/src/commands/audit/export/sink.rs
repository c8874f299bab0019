//! Keeps where an export is written: standard output, or a file that gets its name when it is whole and on the disk.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Stdout, Write};
use std::path::Path;

use crate::error::Failure;
use crate::output::atomic_file::Draft;

/// So much is written at a time.
const PIECE_BYTES: usize = 256 * 1024;

/// Where an export goes.
pub(super) enum Target {
    Standard(BufWriter<Stdout>),
    File(BufWriter<File>, Draft),
}

impl Target {
    /// Begins to write. Of some formats people `can_read` what a terminal makes of them.
    pub(super) fn open(path: Option<&Path>, can_read: bool) -> Result<Self, Failure> {
        let Some(path) = path else {
            let out = io::stdout();
            if out.is_terminal() && !can_read {
                return Err(Failure::usage("an export is no text for a terminal")
                    .hint("give --out FILE, or send the output on; --format ndjson can be read"));
            }
            return Ok(Self::Standard(BufWriter::with_capacity(PIECE_BYTES, out)));
        };
        let (draft, file) = Draft::file(path)?;
        Ok(Self::File(BufWriter::with_capacity(PIECE_BYTES, file), draft))
    }

    /// The export is whole.
    pub(super) fn keep(self) -> io::Result<()> {
        match self {
            Self::Standard(mut out) => out.flush(),
            Self::File(mut file, draft) => {
                file.flush()?;
                file.get_ref().sync_all()?;
                draft.keep()
            }
        }
    }

    fn output(&mut self) -> &mut dyn Write {
        match self {
            Self::Standard(out) => out,
            Self::File(file, _) => file,
        }
    }
}

impl Write for Target {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output().flush()
    }
}
