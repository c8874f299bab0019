//! The options with which both programs take the passphrase of a node's or an archive peer's key.

use std::fs::File;
use std::io::{self, Read, Write as _};
use std::path::PathBuf;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use quipu_crypto::key_file::redact;

/// The maximum size of a passphrase file in bytes.
const MAX_FILE_BYTES: u16 = 4096;

/// The sources of a passphrase.
#[derive(Args, Debug)]
pub struct PassphraseArgs {
    /// File whose only line is the passphrase that encrypts the key; overrides --passphrase and its variable
    #[arg(long, value_name = "FILE", env = "QUIPU_NODE_PASSPHRASE_FILE", hide_env_values = true)]
    #[arg(value_parser = OsStringValueParser::new().map(PathBuf::from))]
    passphrase_file: Option<PathBuf>,
    /// The passphrase itself. Other users can see arguments, so set the variable or use --passphrase-file instead
    #[arg(long, env = "QUIPU_NODE_PASSPHRASE", hide_env_values = true)]
    passphrase: Option<String>,
}

/// A passphrase file is unusable. The message never has its content.
#[derive(Debug, thiserror::Error)]
#[error(
    "--passphrase-file {}: {cause}; give a readable file whose only line is the passphrase",
    redact::keys_and_seeds(&path.to_string_lossy())
)]
pub struct PassphraseFileError {
    path: PathBuf,
    cause: io::Error,
}

impl PassphraseArgs {
    /// The warning for a passphrase that was given as an argument.
    #[must_use]
    pub fn warning(&self) -> Option<&'static str> {
        (self.passphrase.is_some() && has_argument("--passphrase")).then_some(
            "other users can see --passphrase in the process list; use --passphrase-file or QUIPU_NODE_PASSPHRASE",
        )
    }

    /// Whether the passphrase was given with an option, and not with a variable.
    #[doc(hidden)] // For the daemon's command line.
    #[must_use]
    pub fn is_option(&self) -> bool {
        (self.passphrase_file.is_some() && has_argument("--passphrase-file")) || self.warning().is_some()
    }

    /// Returns the passphrase, if one was given. If `warns` is set and it was an argument, warns on standard error.
    ///
    /// # Errors
    /// If the file cannot be read, or is not one line of UTF-8 text.
    pub fn read(&self, warns: bool) -> Result<Option<String>, PassphraseFileError> {
        if let Some(warning) = self.warning().filter(|_| warns) {
            let _best_effort = writeln!(io::stderr(), "warning: {warning}");
        }
        // An option overrides both variables, and an empty variable counts as unset.
        let is_used = |path: &PathBuf| {
            has_argument("--passphrase-file") || !(path.as_os_str().is_empty() || has_argument("--passphrase"))
        };
        let Some(path) = self.passphrase_file.clone().filter(is_used) else {
            return Ok(self.passphrase.clone());
        };
        let line = File::open(&path).and_then(read_only_line);
        line.map(Some).map_err(|cause| PassphraseFileError { path, cause })
    }
}

/// Whether the process has `option` among its arguments. A parsed value does not show whether it came from a variable.
fn has_argument(option: &str) -> bool {
    std::env::args_os()
        .any(|word| matches!(word.as_encoded_bytes().strip_prefix(option.as_bytes()), Some([] | [b'=', ..])))
}

/// Drops the byte order mark and the line ending that an editor may add. Spaces are part of the passphrase.
fn read_only_line(file: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.take(u64::from(MAX_FILE_BYTES + 1)).read_to_end(&mut bytes)?;
    if bytes.len() > usize::from(MAX_FILE_BYTES) {
        return Err(io::Error::other(format!("it has more than {MAX_FILE_BYTES} bytes")));
    }
    let text = str::from_utf8(&bytes).map_err(|_| io::Error::other("it is not UTF-8 text"))?;
    match text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']) {
        "" => Err(io::Error::other("it is empty")),
        lines if lines.contains('\n') => Err(io::Error::other("it has several lines")),
        line => Ok(line.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_unusable_file_is_refused_with_the_cause() {
        for (bytes, cause) in [(&b"\r\n"[..], "empty"), (b"a\nb", "several lines"), (b"\xff", "UTF-8")] {
            assert!(read_only_line(bytes).unwrap_err().to_string().contains(cause));
        }
        assert!(read_only_line(io::repeat(b'a')).unwrap_err().to_string().contains("4096"));
    }

    proptest! {
        #[test]
        fn any_line_is_read_as_typed(mark in "\u{feff}?", line in " ?[^\r\n\u{feff}]{1,40} ?", end in "(\r?\n)?") {
            prop_assert_eq!(read_only_line(format!("{mark}{line}{end}").as_bytes()).unwrap(), line);
        }
    }
}
