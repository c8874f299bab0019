//! Files of signed transactions: a header line, then one line per transaction. The format is specified in
//! `ledger/FORMAT.md`.
//!
//! Data is durable when [`SignedFileWriter::append`] returns. The reader never buffers more than one maximum-size
//! transaction. An incomplete last line is a torn write, so its transaction was never sent.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use quipu_crypto::id::NetworkId;
use quipu_ledger::atomic_file::sync_dir_if_possible;
use quipu_ledger::codec::DecodeError;
use quipu_ledger::limits::MAX_TRANSACTION_BYTES;
use quipu_ledger::transaction::SignedTransaction;

use crate::error::CliError;

/// First word of the header line.
pub(super) const MAGIC: &str = "quipu-transactions";
/// The format version, the second word of the header line.
const VERSION: &str = "1";
/// Maximum line length in bytes: the decimal length, a space, two hex digits per byte, and the newline.
const MAX_LINE: usize = 2 * MAX_TRANSACTION_BYTES + 16;

/// Appends transactions to a new or resumed file.
#[derive(Debug)]
pub(super) struct SignedFileWriter {
    file: File,
    path: PathBuf,
}

impl SignedFileWriter {
    /// Creates a file for transactions of `network`. Fails if it exists.
    pub(super) fn create(path: &Path, network: NetworkId) -> Result<Self, CliError> {
        let created = OpenOptions::new().write(true).create_new(true).open(path);
        let file = created.map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => {
                CliError::general("exists", format!("{}: already exists and will not be overwritten", path.display()))
                    .hint(format!(
                        "send its transactions with `quipu tx submit {}`, or choose another name",
                        path.display()
                    ))
            }
            _ => CliError::file(path, "write", &error),
        })?;
        let mut writer = Self { file, path: path.to_owned() };
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        // A file without transactions would only make the next attempt fail.
        writer
            .write(format!("{MAGIC} {VERSION} {network}\n").as_bytes())
            .and_then(|()| sync_dir_if_possible(dir).map_err(|error| CliError::file(dir, "sync", &error)))
            .inspect_err(|_| drop(std::fs::remove_file(path)))?;
        Ok(writer)
    }

    /// Opens an existing file for appending, and truncates a torn last line. Also returns the number of transactions in
    /// it.
    pub(super) fn resume(path: &Path, network: NetworkId) -> Result<(Self, u64), CliError> {
        let write_error = |error: io::Error| CliError::file(path, "write", &error);
        let mut reader = SignedFileReader::open(path, network)?;
        let mut count = 0_u64;
        let mut valid_bytes = reader.bytes;
        while let Some(transaction) = reader.next() {
            transaction?;
            count = count.saturating_add(1);
            valid_bytes = reader.bytes;
        }
        let mut file = OpenOptions::new().write(true).open(path).map_err(write_error)?;
        file.set_len(valid_bytes).map_err(write_error)?;
        file.seek(SeekFrom::End(0)).map_err(write_error)?;
        let mut writer = Self { file, path: path.to_owned() };
        // The last line may be complete except for its newline.
        writer.write(if reader.lacks_newline && !reader.torn { b"\n" } else { b"" })?;
        Ok((writer, count))
    }

    /// Appends `transactions` and syncs the file.
    pub(super) fn append(&mut self, transactions: &[SignedTransaction]) -> Result<(), CliError> {
        let mut lines = String::new();
        for transaction in transactions {
            let bytes = transaction.bytes();
            lines.push_str(&format!("{} {}\n", bytes.len(), hex::encode(bytes)));
        }
        self.write(lines.as_bytes())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        let written = self.file.write_all(bytes).and_then(|()| self.file.sync_data());
        written.map_err(|error| CliError::file(&self.path, "write", &error))
    }
}

/// Reads transactions one by one.
pub(super) struct SignedFileReader {
    lines: BufReader<File>,
    path: PathBuf,
    line: u64,
    /// The number of bytes read so far.
    bytes: u64,
    /// The last line read has no newline.
    lacks_newline: bool,
    /// The last line has no newline and is not a complete transaction.
    torn: bool,
}

impl SignedFileReader {
    /// The network that the header of a regular file names. `None` for anything that [`Self::open`] has to explain.
    pub(super) fn network_of(path: &Path) -> Option<NetworkId> {
        let header = path.is_file().then(|| Self::at_start(path))?.ok()?.next_line().ok()??;
        header.split(' ').nth(2)?.parse().ok().map(NetworkId)
    }

    fn at_start(path: &Path) -> Result<Self, CliError> {
        let file = File::open(path).map_err(|error| CliError::file(path, "read", &error))?;
        Ok(Self {
            lines: BufReader::new(file),
            path: path.to_owned(),
            line: 0,
            bytes: 0,
            lacks_newline: false,
            torn: false,
        })
    }

    /// Opens `path` and checks that its header is for `network`.
    pub(super) fn open(path: &Path, network: NetworkId) -> Result<Self, CliError> {
        let mut reader = Self::at_start(path)?;
        let header = reader.next_line()?.unwrap_or_default();
        let words: Vec<&str> = header.split(' ').collect();
        match words.as_slice() {
            [MAGIC, VERSION, file_network] if *file_network == network.to_string() => Ok(reader),
            [MAGIC, VERSION, file_network] => {
                let text = format!(
                    "{}: its transactions are for network {file_network}, but this network is {network}",
                    path.display()
                );
                Err(CliError::general("wrong_network", text).hint("choose the network with --network"))
            }
            [super::journal::MAGIC, ..] => {
                let text = format!("{}: is the journal of an import into a sharded namespace", path.display());
                Err(CliError::general("format", text).hint("repeat that `quipu tx import` with --resume"))
            }
            [MAGIC, version, ..] => {
                let text = format!(
                    "{}: has format version {version}, but this program reads version {VERSION}",
                    path.display()
                );
                Err(CliError::general("format", text).hint("use the version of quipu that wrote it"))
            }
            _ => {
                let text =
                    format!("{}: is not a file of signed transactions (the header line is missing)", path.display());
                Err(CliError::general("format", text)
                    .hint("`tx put --save FILE` writes one; for a list of operations, use `quipu tx apply`"))
            }
        }
    }

    /// Whether the file ends in a torn line. Valid only after reading to the end.
    pub(super) fn torn(&self) -> bool {
        self.torn
    }

    fn next_line(&mut self) -> Result<Option<String>, CliError> {
        self.line = self.line.saturating_add(1);
        let mut bytes = Vec::new();
        let cap = u64::try_from(MAX_LINE).unwrap_or(u64::MAX);
        let read = (&mut self.lines).take(cap).read_until(b'\n', &mut bytes);
        let read = read.map_err(|error| CliError::file(&self.path, "read", &error))?;
        if read == 0 {
            return Ok(None);
        }
        self.bytes = self.bytes.saturating_add(u64::try_from(read).unwrap_or(u64::MAX));
        self.lacks_newline = bytes.pop_if(|last| *last == b'\n').is_none();
        if self.lacks_newline && read >= MAX_LINE {
            return Err(self.format_error("is longer than any signed transaction"));
        }
        String::from_utf8(bytes).map(Some).map_err(|_| self.format_error("is not text"))
    }

    /// Reads the next transaction. Returns `None` at the end of the file or at a torn last line.
    fn read(&mut self) -> Result<Option<SignedTransaction>, CliError> {
        let Some(line) = self.next_line()? else { return Ok(None) };
        match decode(&line) {
            Ok(transaction) => Ok(Some(transaction)),
            Err(_) if self.lacks_newline => {
                self.torn = true;
                Ok(None)
            }
            Err(problem) => Err(self.format_error(&problem.to_string())),
        }
    }

    fn format_error(&self, problem: &str) -> CliError {
        CliError::general("format", format!("{}: line {} {problem}", self.path.display(), self.line))
            .hint("the file was modified or is corrupt; nothing from this line on was sent")
    }
}

/// Why a line is not a signed transaction. The message completes the sentence "line N ...".
#[derive(Debug, thiserror::Error)]
enum LineError {
    #[error("has no length")]
    NoLength,
    #[error("does not begin with a length")]
    InvalidLength,
    #[error("says {length} bytes, but has {digits} digits")]
    WrongLength { length: usize, digits: usize },
    #[error("is not lower-case hex")]
    UpperCase,
    #[error("is not hex: {0}")]
    Hex(#[from] hex::FromHexError),
    #[error("is not a signed transaction: {0}")]
    Decode(#[from] DecodeError),
}

fn decode(line: &str) -> Result<SignedTransaction, LineError> {
    let (length, digits) = line.split_once(' ').ok_or(LineError::NoLength)?;
    let length: usize = length.parse().map_err(|_| LineError::InvalidLength)?;
    if digits.len() != length.saturating_mul(2) {
        return Err(LineError::WrongLength { length, digits: digits.len() });
    }
    if digits.bytes().any(|digit| digit.is_ascii_uppercase()) {
        return Err(LineError::UpperCase);
    }
    let bytes = hex::decode(digits)?;
    Ok(SignedTransaction::decode(bytes)?)
}

impl Iterator for SignedFileReader {
    type Item = Result<SignedTransaction, CliError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

#[cfg(test)]
mod tests {
    use quipu_crypto::hash::Hash;
    use quipu_crypto::id::TimeMs;
    use quipu_crypto::key::SecretKey;
    use quipu_ledger::operation::{Namespace, Operation};
    use quipu_ledger::transaction::TransactionBody;

    use super::*;

    const NETWORK: NetworkId = NetworkId(Hash::from_bytes([7; 32]));

    fn transaction(number: u8) -> SignedTransaction {
        let key = SecretKey::from_seed([1; 32]);
        let namespace = Namespace::new("default").unwrap();
        let body = TransactionBody {
            version: 1,
            network: NETWORK,
            sender: key.public(),
            nonce: [number; 16],
            expires_at: TimeMs(1),
            operations: vec![Operation::Put { namespace, key: vec![number], value: vec![number; 8] }],
            memo: Vec::new(),
        };
        SignedTransaction::sign(body, &key).unwrap()
    }

    fn written(path: &Path) -> Vec<SignedTransaction> {
        let all: Vec<SignedTransaction> = (1..=3).map(transaction).collect();
        let mut writer = SignedFileWriter::create(path, NETWORK).unwrap();
        writer.append(&all[..2]).unwrap();
        writer.append(&all[2..]).unwrap();
        all
    }

    fn read(path: &Path) -> Result<(Vec<SignedTransaction>, bool), CliError> {
        let mut reader = SignedFileReader::open(path, NETWORK)?;
        let all: Vec<SignedTransaction> = reader.by_ref().collect::<Result<_, _>>()?;
        Ok((all, reader.torn()))
    }

    #[test]
    fn written_transactions_are_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("saved");
        let all = written(&path);
        assert_eq!(read(&path).unwrap(), (all, false));
        assert_eq!(SignedFileWriter::create(&path, NETWORK).unwrap_err().code, "exists");
    }

    #[test]
    fn a_file_that_was_cut_anywhere_yields_the_whole_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("saved");
        let all = written(&path);
        let bytes = std::fs::read(&path).unwrap();
        let header = bytes.iter().position(|byte| *byte == b'\n').unwrap() + 1;
        for cut in header..bytes.len() {
            std::fs::write(&path, &bytes[..cut]).unwrap();
            let whole = bytes[header..cut].iter().filter(|byte| **byte == b'\n').count();
            let (got, torn) = read(&path).unwrap();
            // A line that lacks nothing but its end is whole.
            let ends = got.len() == whole + 1;
            assert_eq!(got, all[..whole + usize::from(ends)]);
            assert_eq!(torn, bytes[cut - 1] != b'\n' && !ends, "cut at {cut}");
            let (mut writer, count) = SignedFileWriter::resume(&path, NETWORK).unwrap();
            writer.append(&all[usize::try_from(count).unwrap()..]).unwrap();
            assert_eq!(std::fs::read(&path).unwrap(), bytes, "resumed at {cut}");
        }
    }

    #[test]
    fn changed_files_are_refused_with_their_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("saved");
        written(&path);
        let text = std::fs::read_to_string(&path).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        for (wrong, message) in [
            (text.replacen(lines[2], "", 1), "line 3 has no length"),
            (text.replacen(lines[2], "1 ab", 1), "line 3 is not a signed transaction"),
            (text.replacen(lines[2], "2 ab", 1), "line 3 says 2 bytes"),
            (text.replacen(lines[2], &lines[2].replacen('a', "A", 1), 1), "line 3 is not lower-case hex"),
            (text.replacen(lines[1], &"9".repeat(MAX_LINE + 1), 1), "line 2 is longer"),
            (text.replacen("transactions 1", "transactions 2", 1), "has format version 2"),
            (text.replacen("07", "08", 1), "are for network 08"),
            ("hello\n".to_owned(), "is not a file of signed transactions"),
            (String::new(), "is not a file of signed transactions"),
        ] {
            std::fs::write(&path, wrong).unwrap();
            let failure = read(&path).unwrap_err();
            assert!(failure.message.contains(message), "{message}: {}", failure.message);
        }
    }
}
