//! Files that a transaction is made from. The path `-` is standard input.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use quipu_client::file_hash;
pub(crate) use quipu_client::plan::text::decode;
use quipu_ledger::display::escape_inline;
use quipu_records::{FileError, InputError, RecordInput};

use crate::error::CliError;
use crate::used_files::{self, Role};

impl From<FileError> for CliError {
    fn from(error: FileError) -> Self {
        match &error.problem {
            InputError::Io(cause) => Self::file(&error.name, "read", cause),
            InputError::Content { .. } => Self::usage(&error).hint(error.hint()),
        }
    }
}

/// The input as messages name it, with control characters escaped.
pub(crate) fn name(path: &Path) -> String {
    if path == "-" { "standard input".to_owned() } else { escape_inline(path.to_string_lossy().as_bytes()) }
}

/// Reads the whole input. Returns `None`, without reading the rest, if it has more than `max_bytes`.
pub(crate) fn read(path: &Path, max_bytes: usize) -> Result<Option<Vec<u8>>, CliError> {
    let limit = u64::try_from(max_bytes).unwrap_or(u64::MAX).saturating_add(1);
    let mut bytes = Vec::new();
    consume(path, |input| input.take(limit).read_to_end(&mut bytes))?;
    Ok((bytes.len() <= max_bytes).then_some(bytes))
}

/// The hash of the input, in the form that is stored in the ledger.
pub(crate) fn hash(path: &Path) -> Result<String, CliError> {
    consume(path, file_hash)
}

/// Opens a file of records.
pub(crate) fn records(path: &Path) -> Result<RecordInput, CliError> {
    Ok(RecordInput::open(used_files::record(path, Role::Data)?)?)
}

fn consume<T>(path: &Path, read: impl FnOnce(Box<dyn Read>) -> io::Result<T>) -> Result<T, CliError> {
    used_files::record(path, Role::Data)?;
    let result =
        if path == "-" { read(Box::new(io::stdin())) } else { File::open(path).and_then(|file| read(Box::new(file))) };
    result.map_err(|error| CliError::file(path, "read", &error))
}

#[cfg(test)]
mod tests {
    use quipu_crypto::key::SecretKey;

    use super::*;
    use crate::session::passphrase::load_secret_key;

    #[test]
    fn a_key_is_not_also_a_value_in_either_order_or_by_another_path() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second, link] = ["first", "second", "link"].map(|name| dir.path().join(name));
        for path in [&first, &second] {
            quipu_crypto::key_file::write(path, &SecretKey::from_seed([1; 32]), None).unwrap();
        }
        std::fs::hard_link(&first, &link).unwrap();
        load_secret_key(&first).unwrap();
        load_secret_key(&link).unwrap();
        read(&second, 999).unwrap();
        for error in [read(&link, 999).err(), records(&link).err(), load_secret_key(&second).err()] {
            assert!(error.unwrap().message.contains("both a secret key and other input"));
        }
    }
}
