//! Files that a transaction is made from. The path `-` is standard input.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs::{UTF_16BE, UTF_16LE};
use quipu_client::file_hash;
use quipu_ledger::display::escape_inline;

use crate::error::CliError;

/// The input as messages name it, with control characters escaped.
pub(crate) fn name(path: &Path) -> String {
    if path == "-" {
        "standard input".to_owned()
    } else {
        escape_inline(path.to_string_lossy().as_bytes())
    }
}

/// Reads the whole input. Returns `None`, without reading the rest, if it has more than `max_bytes`.
pub(crate) fn read(path: &Path, max_bytes: usize) -> Result<Option<Vec<u8>>, CliError> {
    let limit = u64::try_from(max_bytes).unwrap_or(u64::MAX).saturating_add(1);
    let mut bytes = Vec::new();
    consume(path, |input| input.take(limit).read_to_end(&mut bytes))?;
    Ok((bytes.len() <= max_bytes).then_some(bytes))
}

/// Why a file is not text. The message follows the name of the file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EncodingError {
    #[error("line {line} is not UTF-8; save the file as UTF-8")]
    NotUtf8 { line: usize },
    #[error("is neither UTF-8 nor UTF-16; save it as UTF-8")]
    UnknownEncoding,
}

/// Decodes UTF-8 or UTF-16, with or without a byte order mark. JSON and TOML start with an ASCII character, so a zero
/// byte in the first two shows UTF-16 and its byte order.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    let encoding = match bytes {
        [0xff, 0xfe, ..] | [_, 0, ..] => UTF_16LE,
        [0xfe, 0xff, ..] | [0, _, ..] => UTF_16BE,
        _ => {
            let text = str::from_utf8(bytes).map_err(|error| {
                let valid = bytes.iter().take(error.valid_up_to());
                let line = valid.filter(|byte| **byte == b'\n').count().saturating_add(1);
                EncodingError::NotUtf8 { line }
            })?;
            return Ok(text.trim_start_matches('\u{feff}').to_owned());
        }
    };
    match encoding.decode_without_bom_handling_and_without_replacement(bytes) {
        Some(text) if !text.contains('\0') => Ok(text.trim_start_matches('\u{feff}').to_owned()),
        _ => Err(EncodingError::UnknownEncoding),
    }
}

/// The hash of the input, in the form that is stored in the ledger.
pub(crate) fn hash(path: &Path) -> Result<String, CliError> {
    consume(path, file_hash)
}

fn consume<T>(path: &Path, read: impl FnOnce(Box<dyn Read>) -> io::Result<T>) -> Result<T, CliError> {
    let result = if path == "-" {
        read(Box::new(io::stdin()))
    } else {
        File::open(path).and_then(|file| read(Box::new(file)))
    };
    result.map_err(|error| CliError::file(path, "read", &error))
}
