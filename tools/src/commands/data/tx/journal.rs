//! The `--save` file of an import into a sharded namespace. The format is specified in `ledger/FORMAT.md`.
//!
//! A transaction is valid on one shard only, so a record whose bucket moves needs a second one. The journal has each
//! [`Attempt`] before it is sent, and a further one for the same record only after a proof that the last has failed.
//! Repeating the last attempt therefore never applies a record twice, wherever its bucket is by then.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;

use hex::FromHex;
use quipu_client::linked::Ledger;
use quipu_client::{SignedWrite, Writer};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{NetworkId, TimeMs};
use quipu_ledger::atomic_file::sync_dir_if_possible;
use quipu_ledger::codec;
use quipu_ledger::limits::MAX_TRANSACTION_BYTES;
use quipu_ledger::operation::Operation;
use quipu_ledger::transaction::{SignedTransaction, TRANSACTION_VERSION, TransactionBody};

use super::delivery::split_record;
use crate::error::CliError;

/// First word of the header line.
pub(super) const MAGIC: &str = "quipu-import-journal";
/// Maximum line length in bytes, with declared reads in hex.
const MAX_LINE: u64 = 256 + 2 * MAX_TRANSACTION_BYTES as u64;

/// What a journal belongs to.
pub(super) struct Subject {
    /// The current and former shards.
    pub(super) shards: Vec<NetworkId>,
    /// A hash of the sender, the namespace and all records.
    pub(super) digest: Hash,
    pub(super) records: u64,
}

/// What it takes to sign a record's transaction again, byte for byte.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Attempt {
    pub(super) network: NetworkId,
    nonce: [u8; 16],
    expires_at: TimeMs,
    id: Hash,
    /// The requires that follow the record's put.
    reads: Vec<Operation>,
}

/// How far earlier runs have come with a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Saved {
    /// This may have been sent.
    Attempted(Box<Attempt>),
    Applied,
}

/// An open journal, locked until it is dropped.
#[derive(Debug)]
pub(super) struct Journal {
    file: Arc<File>,
    path: PathBuf,
    /// What the file had when it was opened, by the record's number.
    saved: BTreeMap<u64, Saved>,
    /// The number of lines appended. After a failed write or sync it is the error, and nothing more is appended.
    appended: parking_lot::Mutex<Result<u64, CliError>>,
    /// How many of those lines are durable. It is locked during a sync, so that concurrent records share the next.
    synced: tokio::sync::Mutex<u64>,
}

/// The part of a journal in which a writer records the attempts of one record.
#[derive(Debug)]
struct RecordJournal(Arc<Journal>, u64);

impl quipu_client::Journal for RecordJournal {
    fn record(&self, write: SignedWrite) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send + '_>> {
        Box::pin(async move {
            let SignedWrite::Transaction(signed) = write else {
                return Err(io::Error::other("the file cannot hold an intent"));
            };
            let added = self.0.add_attempt(self.1, &signed).await;
            added.map_err(|failure| io::Error::other(failure.message))
        })
    }
}

impl Attempt {
    /// The attempt's transaction. Fails if `operations` or the key of `ledger` give another one.
    pub(super) async fn sign(
        &self,
        operations: Vec<Operation>,
        ledger: &Ledger,
        writer: &Writer,
    ) -> Result<SignedTransaction, CliError> {
        let body = TransactionBody {
            version: TRANSACTION_VERSION,
            network: self.network,
            sender: ledger.signer().public(),
            nonce: self.nonce,
            expires_at: self.expires_at,
            operations: [operations, self.reads.clone()].concat(),
            memo: Vec::new(),
        };
        let signed = Some(writer.sign_body(body).await?).filter(|signed| signed.id().0 == self.id);
        signed.ok_or_else(|| {
            CliError::general("resume", format!("the saved transaction {} does not match its record", self.id))
                .hint("the --save file or the input was modified")
        })
    }
}

impl Journal {
    /// Whether the file at `path` begins like a journal.
    pub(super) fn is_at(path: &Path) -> bool {
        let mut start = [0; MAGIC.len()];
        File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok() && start == MAGIC.as_bytes()
    }

    /// Creates the journal or, with `resume`, continues it if it exists. With `resends_all`, applied records count only
    /// as attempted.
    pub(super) fn open(path: &Path, subject: &Subject, resume: bool, resends_all: bool) -> Result<Self, CliError> {
        let name = path.display();
        let write_error = |error| CliError::file(path, "write", &error);
        let opened = OpenOptions::new().read(true).append(true).create(true).create_new(!resume).open(path);
        let file = opened.map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => {
                CliError::general("exists", format!("{name}: already exists and will not be overwritten"))
                    .hint("continue its import with --resume, or choose another name")
            }
            _ => write_error(error),
        })?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => CliError::general("in_use", format!("another import is using {name}"))
                .hint("wait until it has finished"),
            TryLockError::Error(error) => write_error(error),
        })?;
        let (saved, length) = read(BufReader::new(&file), path, subject, resends_all)?;
        let prepare = || {
            file.set_len(length)?;
            if let (0, Some(shard)) = (length, subject.shards.first()) {
                (&file).write_all(format!("{MAGIC} 1 {shard} {}\n", subject.digest).as_bytes())?;
            }
            file.sync_data()?;
            sync_dir_if_possible(path.parent().unwrap_or(Path::new(".")))
        };
        prepare().map_err(write_error)?;
        Ok(Self { file: Arc::new(file), path: path.to_owned(), saved, appended: Ok(0).into(), synced: 0.into() })
    }

    pub(super) fn saved(&self, record: u64) -> Option<&Saved> {
        self.saved.get(&record)
    }

    /// The journal for the writer of the record with this number.
    pub(super) fn of_record(self: &Arc<Self>, record: u64) -> Arc<dyn quipu_client::Journal> {
        Arc::new(RecordJournal(Arc::clone(self), record))
    }

    /// Fails if a write or a sync has failed. A writer reports only the text of that error.
    pub(super) fn check(&self) -> Result<(), CliError> {
        self.appended.lock().clone().map(drop)
    }

    /// Records that `transaction` is about to be sent. That is durable when this returns.
    async fn add_attempt(&self, record: u64, transaction: &SignedTransaction) -> Result<(), CliError> {
        let body = transaction.body();
        let id = transaction.id().0;
        let nonce = hex::encode(body.nonce);
        let expires_at = body.expires_at.get();
        let reads = match split_record(&body.operations).1 {
            [] => String::new(),
            reads => format!(" {}", hex::encode(codec::encode(&reads))),
        };
        let line = self.append(&format!("{record} {} {nonce} {expires_at} {id}{reads}\n", body.network))?;
        // Let the other records that are ready join this sync.
        tokio::task::yield_now().await;
        let mut synced = self.synced.lock().await;
        if *synced < line {
            let appended = self.appended.lock().clone()?;
            let file = Arc::clone(&self.file);
            let result = tokio::task::spawn_blocking(move || file.sync_data()).await;
            if let Err(error) = result.unwrap_or_else(|error| Err(error.into())) {
                let failure = CliError::file(&self.path, "write", &error);
                *self.appended.lock() = Err(failure.clone());
                return Err(failure);
            }
            *synced = appended;
        }
        Ok(())
    }

    /// Records that a later run need not ask the record's shard. Losing this is harmless, so it is not synced.
    pub(super) fn add_applied(&self, record: u64) -> Result<(), CliError> {
        self.append(&format!("{record} applied\n")).map(drop)
    }

    fn append(&self, line: &str) -> Result<u64, CliError> {
        let mut appended = self.appended.lock();
        let count = appended.clone()?.saturating_add(1);
        let written = self.file.as_ref().write_all(line.as_bytes());
        *appended = written.map(|()| count).map_err(|error| CliError::file(&self.path, "write", &error));
        appended.clone()
    }
}

/// The last entry of each record, and the number of bytes to keep. A torn last line was never acted on.
fn read(
    mut input: impl BufRead,
    path: &Path,
    subject: &Subject,
    resends_all: bool,
) -> Result<(BTreeMap<u64, Saved>, u64), CliError> {
    let refuse = |code: &'static str, problem: &str| {
        CliError::general(code, format!("{}: {problem}", path.display()))
            .hint("nothing was sent; resume with the input, options, key and --save file of the interrupted import")
    };
    let mut saved = BTreeMap::new();
    let mut length = 0_u64;
    for number in 1_u64.. {
        let mut bytes = Vec::new();
        let mut limited = (&mut input).take(MAX_LINE);
        let read_error = |error| CliError::file(path, "read", &error);
        limited.read_until(b'\n', &mut bytes).map_err(read_error)?;
        let size = MAX_LINE.saturating_sub(limited.limit());
        let is_last = input.fill_buf().map_err(read_error)?.is_empty();
        let line = String::from_utf8_lossy(&bytes);
        let is_ours = number > 1 || line.is_empty() || line.starts_with(MAGIC);
        let words = Vec::from_iter(line.strip_suffix('\n').into_iter().flat_map(|line| line.split(' ')));
        match (number, words.as_slice()) {
            (_, []) if is_last && is_ours => break,
            // From an import that could not reach the network, and so did not learn that the namespace is sharded.
            (1, [super::signed_file::MAGIC, _, _]) if is_last => break,
            (1, [MAGIC, "1", shard, _]) if subject.shards.iter().all(|known| known.to_string() != *shard) => {
                return Err(refuse("wrong_network", "is of an import into other shards"));
            }
            (1, [MAGIC, "1", _, digest]) if *digest != subject.digest.to_string() => {
                return Err(refuse("resume", "is of an import with other records, another namespace or another key"));
            }
            (1, [MAGIC, "1", _, _]) => {}
            (1, _) => {
                return Err(refuse("format", "is not the journal of an import into a sharded namespace"));
            }
            _ => match parse_entry(&words).filter(|(record, _)| *record < subject.records) {
                Some((record, Saved::Applied)) if resends_all && saved.contains_key(&record) => {}
                Some(entry) => saved.extend([entry]),
                None => return Err(refuse("format", &format!("line {number} was modified or is corrupt"))),
            },
        }
        length = length.saturating_add(size);
    }
    Ok((saved, length))
}

fn parse_entry(words: &[&str]) -> Option<(u64, Saved)> {
    let (record, rest) = words.split_first()?;
    let saved = match rest {
        ["applied"] => Saved::Applied,
        [network, nonce, expires_at, id, reads @ ..] => Saved::Attempted(Box::new(Attempt {
            network: NetworkId(network.parse().ok()?),
            nonce: FromHex::from_hex(nonce).ok()?,
            expires_at: TimeMs(expires_at.parse().ok()?),
            id: id.parse().ok()?,
            reads: parse_reads(reads)?,
        })),
        _ => return None,
    };
    Some((record.parse().ok()?, saved))
}

/// Accepts only requires, because a resumed import signs them.
fn parse_reads(words: &[&str]) -> Option<Vec<Operation>> {
    let reads: Vec<Operation> = match words {
        [] => Vec::new(),
        [digits] => codec::decode(&hex::decode(digits).ok()?, MAX_TRANSACTION_BYTES).ok()?,
        _ => return None,
    };
    (!reads.iter().any(Operation::writes)).then_some(reads)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;
    use quipu_ledger::operation::{Condition, Namespace};

    use super::*;

    fn journal() -> (Subject, Vec<u8>) {
        let digest = Hash::from_bytes([7; 32]);
        let nonce = "ab".repeat(16);
        let attempt = |record: u8| format!("{record} {digest} {nonce} {} {digest}\n", u64::MAX);
        let text = format!("{MAGIC} 1 {digest} {digest}\n{}{}0 applied\n", attempt(1), attempt(0));
        let shards = vec![NetworkId(digest)];
        let records = 2;
        (Subject { shards, digest, records }, text.into_bytes())
    }

    #[test]
    fn a_journal_that_was_cut_anywhere_keeps_its_whole_lines() {
        let (subject, bytes) = journal();
        for cut in MAGIC.len()..=bytes.len() {
            let (saved, length) = read(&bytes[..cut], Path::new("j"), &subject, false).unwrap();
            let ends = Vec::from_iter((1..=cut).filter(|end| bytes[end - 1] == b'\n'));
            assert_eq!(length, ends.last().map_or(0, |end| *end as u64));
            assert_eq!(saved.len(), ends.len().clamp(1, 3) - 1);
            assert_eq!(saved.get(&0) == Some(&Saved::Applied), cut == bytes.len());
        }
    }

    #[test]
    fn a_stored_line_gives_its_declared_reads() {
        let (subject, mut bytes) = journal();
        let hash = subject.digest;
        let nonce = "ab".repeat(16);
        bytes.extend(format!("0 {hash} {nonce} 9 {hash} 0202016e01610002016e016201\n").bytes());
        let (saved, _) = read(bytes.as_slice(), Path::new("j"), &subject, false).unwrap();
        let (Saved::Attempted(with), Saved::Attempted(without)) = (&saved[&0], &saved[&1]) else {
            panic!("{saved:?}");
        };
        let require = |key: &str, condition| Operation::Require {
            namespace: Namespace::new("n").unwrap(),
            key: key.into(),
            condition,
        };
        assert_eq!(with.reads, [require("a", Condition::Absent), require("b", Condition::Present)]);
        assert_eq!(without.reads, []);
    }

    #[test]
    fn a_write_among_the_declared_reads_is_refused() {
        let namespace = quipu_ledger::system::system_namespace();
        let key = vec![1];
        let digits = hex::encode(codec::encode(&vec![Operation::Delete { namespace, key }]));
        assert_eq!(parse_reads(&[&digits]), None);
    }

    proptest! {
        #[test]
        fn foreign_bytes_before_the_last_line_feed_are_refused(at: Index, junk in prop::collection::vec(128_u8.., 1..600)) {
            let (subject, mut bytes) = journal();
            let at = at.index(bytes.len());
            bytes.splice(at..at, junk);
            prop_assert!(read(bytes.as_slice(), Path::new("j"), &subject, false).is_err());
        }
    }
}
