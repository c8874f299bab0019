//! The files in which a witness keeps its chain. Only the tip is held in memory.
//!
//! | File | Contents |
//! | --- | --- |
//! | `headers` | 320 bytes for each height from 0: the header's length (2 bytes, big-endian), the header, and zeros |
//! | `membership-HEIGHT` | The body of that membership block |
//! | `head` | A [`HeadFile`], in canonical postcard |
//!
//! An append fsyncs the first two, and then replaces `head` atomically, which commits it. Whatever a crash leaves above
//! the head was never cosigned, and the next start removes it.
//!
//! The files need no checksums: the head names its header's hash, and each header those of its parent and its body.
//! Every read checks that link, so a damaged record is never cosigned.

use std::cell::Cell;
use std::fmt::Display;
use std::fs::{self, File, TryLockError};
use std::io::{self, BufReader, ErrorKind, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_crypto::key::PublicKey;
use quipu_crypto::merkle::Frontier;
use quipu_ledger::atomic_file::{self, WriteOptions};
use quipu_ledger::block::{Block, BlockKind, Header};
use quipu_ledger::certificate::{self, Certificate};
use quipu_ledger::codec;
use quipu_ledger::limits::{MAX_BLOCK_BYTES, MAX_CERTIFICATE_BYTES, MAX_HEADER_BATCH};
use quipu_ledger::membership::Membership;
use quipu_ledger::rules::{Ancestors, ChainTip, chain_leaf};
use quipu_ledger::snapshot::HeaderBatchError;
use quipu_ledger::sync::HeaderBatch;
use serde::{Deserialize, Serialize};

use super::{WitnessError, cannot};

const HEADERS_FILE: &str = "headers";
const HEAD_FILE: &str = "head";
const MEMBERSHIP_PREFIX: &str = "membership-";
const VERSION: u8 = 1;
/// A header has 318 bytes if all its numbers are at their maximum.
const RECORD_BYTES: usize = 320;
/// The frontier has at most 64 hashes.
const MAX_HEAD_BYTES: usize = MAX_CERTIFICATE_BYTES + 4096;

#[derive(Serialize, Deserialize)]
struct HeadFile {
    version: u8,
    /// Keeps a key from being moved to the state of a newer witness, which would release its lock.
    witness: PublicKey,
    height: Height,
    hash: Hash,
    frontier: Frontier,
    /// `None` only at block 0.
    certificate: Option<Certificate>,
}

pub(super) struct WitnessStore {
    dir: PathBuf,
    witness: PublicKey,
    /// Also holds the exclusive file lock. Unlike a separate lock file, it cannot be deleted without notice.
    headers: File,
    /// Always equals the durable `head`.
    tip: ChainTip,
    /// An error that [`Ancestors`] could not return.
    failed_read: Cell<Option<WitnessError>>,
}

impl WitnessStore {
    pub(super) fn create(dir: &Path, genesis: &Block, witness: PublicKey) -> Result<(), WitnessError> {
        let tip = ChainTip::genesis(genesis).map_err(io::Error::other);
        let tip = tip.map_err(cannot("use this genesis for", dir))?;
        write_file(&dir.join(HEADERS_FILE), &encode_record(genesis.header_bytes()))?;
        write_file(&membership_path(dir, Height::ZERO), genesis.body_bytes())?;
        write_head(dir, witness, &tip, None)
    }

    /// Locks the directory, verifies everything up to the head, and removes what lies above it.
    pub(super) fn open(dir: &Path, witness: PublicKey) -> Result<Self, WitnessError> {
        let path = dir.join(HEADERS_FILE);
        let headers = File::options().read(true).write(true).open(&path);
        let headers = headers.map_err(read_error(&path))?;
        headers.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => WitnessError::InUse(dir.to_owned()),
            TryLockError::Error(error) => cannot("lock", &path)(error),
        })?;
        // The last process may have died between renaming `head` and making that durable.
        atomic_file::sync_dir(dir).map_err(cannot("fsync", dir))?;
        let store = Self {
            tip: restore_tip(dir, &headers, witness)?,
            dir: dir.to_owned(),
            witness,
            headers,
            failed_read: Cell::new(None),
        };
        let length = store.headers.metadata().map_err(read_error(&path))?.len();
        if length > offset(store.tip.id().height.next().plus(MAX_HEADER_BATCH as u64)) {
            let reason = "it is more than one batch behind the headers, so it must be an old copy";
            return Err(damaged(&dir.join(HEAD_FILE), reason));
        }
        store.truncate().map_err(cannot("remove an unfinished write from", dir))?;
        Ok(store)
    }

    fn truncate(&self) -> io::Result<()> {
        let head = self.tip.id().height;
        for entry in fs::read_dir(&self.dir)? {
            let path = entry?.path();
            // The stem also matches a temporary file.
            let stem = path.file_stem().and_then(|stem| stem.to_str());
            let height = stem.and_then(|stem| stem.strip_prefix(MEMBERSHIP_PREFIX)?.parse().ok());
            if height.is_some_and(|height| Height(height) > head) {
                fs::remove_file(path)?;
            }
        }
        self.headers.set_len(offset(head.next()))
    }

    pub(super) const fn tip(&self) -> &ChainTip {
        &self.tip
    }

    /// Verifies a batch, and makes it durable. The inner error refuses the batch. After the outer one, the state of the
    /// files is unknown, and the caller must stop.
    pub(super) fn append(&mut self, batch: HeaderBatch) -> Result<Result<(), HeaderBatchError>, WitnessError> {
        let verified = match batch.verify_extension(&self.tip, self) {
            Ok(verified) => verified,
            Err(invalid) => return self.failed_read.take().map_or(Ok(Err(invalid)), Err),
        };
        let first = self.tip.id().height.next();
        let mut records = Vec::new();
        for (height, _, link) in &verified.links {
            records.extend(encode_record(&link.header));
            if let Some(body) = &link.body {
                write_file(&membership_path(&self.dir, *height), body)?;
            }
        }
        self.headers
            .write_all_at(&records, offset(first))
            .and_then(|()| self.headers.sync_data())
            .map_err(cannot("write", &self.dir.join(HEADERS_FILE)))?;
        write_head(&self.dir, self.witness, &verified.tip, Some(verified.certificate))?;
        self.tip = verified.tip;
        Ok(Ok(()))
    }

    /// The hash and header at `height`, or `None` above the head.
    pub(super) fn read(&self, height: Height) -> Result<Option<(Hash, Header)>, WitnessError> {
        let head = self.tip.id();
        if height >= head.height {
            return Ok((height == head.height).then(|| (head.hash, self.tip.header().clone())));
        }
        let path = self.dir.join(HEADERS_FILE);
        let mut records = [[0; RECORD_BYTES]; 2];
        let read = self.headers.read_exact_at(records.as_flattened_mut(), offset(height));
        read.map_err(read_error(&path))?;
        match records.each_ref().map(decode_record) {
            [Some(header), Some(child)] if header.height == height && header.hash() == child.previous => {
                Ok(Some((child.previous, header)))
            }
            _ => Err(broken_chain(&path, height)),
        }
    }

    fn keep_error<T>(&self, result: Result<T, WitnessError>) -> Option<T> {
        result.map_err(|error| self.failed_read.set(Some(error))).ok()
    }
}

impl Ancestors for WitnessStore {
    fn header(&self, height: Height) -> Option<(Hash, Header)> {
        self.keep_error(self.read(height))?
    }

    fn membership(&self, height: Height) -> Option<Arc<Membership>> {
        let (_, header) = self.header(height).filter(|(_, header)| header.kind == BlockKind::Membership)?;
        let block = self.keep_error(read_membership(&self.dir, &header))?;
        block.membership().cloned().map(Arc::new)
    }
}

/// Reads `head`, and checks it against all headers and membership blocks up to its height.
fn restore_tip(dir: &Path, headers: &File, witness: PublicKey) -> Result<ChainTip, WitnessError> {
    let head_path = dir.join(HEAD_FILE);
    let headers_path = dir.join(HEADERS_FILE);
    let bytes = read_file(&head_path, MAX_HEAD_BYTES)?;
    let unknown = "its format is unknown; if a newer quipu-node wrote it, run that one";
    let head: HeadFile =
        codec::decode_version(&bytes, MAX_HEAD_BYTES, VERSION, unknown).map_err(|error| damaged(&head_path, error))?;
    if head.witness != witness {
        return Err(damaged(&head_path, "it belongs to another witness's key"));
    }
    let mut reader = BufReader::new(headers);
    let mut record = [0; RECORD_BYTES];
    let mut hash = Hash::ZERO;
    let mut frontier = Frontier::new();
    let mut last = None;
    let mut in_force = None;
    for height in (0..=head.height.get()).map(Height) {
        reader.read_exact(&mut record).map_err(read_error(&headers_path))?;
        let header = decode_record(&record).filter(|header| header.previous == hash);
        let header = header.ok_or_else(|| broken_chain(&headers_path, height))?;
        if header.kind == BlockKind::Membership {
            in_force = Some(read_membership(dir, &header)?);
        }
        hash = header.hash();
        frontier.push(chain_leaf(&hash));
        last = Some(header);
    }
    let is_certified = |tip: &ChainTip| match &head.certificate {
        Some(certificate) => certificate::verify(certificate, tip.header(), tip.membership()).is_ok(),
        None => head.height == Height::ZERO,
    };
    last.zip(in_force)
        .filter(|_| hash == head.hash && frontier == head.frontier)
        .and_then(|(header, in_force)| ChainTip::restore(header, hash, frontier, &in_force).ok())
        .filter(is_certified)
        .ok_or_else(|| damaged(&head_path, "it does not match the headers"))
}

fn write_head(
    dir: &Path,
    witness: PublicKey,
    tip: &ChainTip,
    certificate: Option<Certificate>,
) -> Result<(), WitnessError> {
    let head = HeadFile {
        version: VERSION,
        witness,
        height: tip.id().height,
        hash: tip.id().hash,
        frontier: tip.frontier().clone(),
        certificate,
    };
    write_file(&dir.join(HEAD_FILE), &codec::encode(&head))
}

const fn offset(height: Height) -> u64 {
    height.get().saturating_mul(RECORD_BYTES as u64)
}

fn encode_record(header: &[u8]) -> Vec<u8> {
    let length = u16::try_from(header.len()).unwrap_or(u16::MAX);
    let mut record = [&length.to_be_bytes(), header].concat();
    assert!(record.len() <= RECORD_BYTES, "every verified header fits into a record");
    record.resize(RECORD_BYTES, 0);
    record
}

fn decode_record(record: &[u8; RECORD_BYTES]) -> Option<Header> {
    let (length, rest) = record.split_first_chunk()?;
    let (header, padding) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
    let header = codec::decode(header, RECORD_BYTES).ok()?;
    padding.iter().all(|byte| *byte == 0).then_some(header)
}

fn membership_path(dir: &Path, height: Height) -> PathBuf {
    dir.join(format!("{MEMBERSHIP_PREFIX}{height}"))
}

fn read_membership(dir: &Path, header: &Header) -> Result<Block, WitnessError> {
    let path = membership_path(dir, header.height);
    let body = read_file(&path, MAX_BLOCK_BYTES)?;
    Block::from_parts(codec::encode(header), None, body).map_err(|error| damaged(&path, error))
}

/// Reads at most one byte more than `limit`, which makes the decoder refuse a longer file.
fn read_file(path: &Path, limit: usize) -> Result<Vec<u8>, WitnessError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take((limit as u64).saturating_add(1)).read_to_end(&mut bytes));
    read.map(|_| bytes).map_err(read_error(path))
}

/// Replaces a file atomically and durably.
pub(super) fn write_file(path: &Path, bytes: &[u8]) -> Result<(), WitnessError> {
    atomic_file::write(path, bytes, WriteOptions::default()).map_err(cannot("write", path))
}

/// Only missing data counts as damage. A witness can continue after other errors, such as wrong permissions.
fn read_error(path: &Path) -> impl Fn(io::Error) -> WitnessError {
    move |error| match error.kind() {
        ErrorKind::NotFound => damaged(path, "the file is missing"),
        ErrorKind::UnexpectedEof => damaged(path, "it ends below the head"),
        _ => cannot("access", path)(error),
    }
}

fn broken_chain(path: &Path, height: Height) -> WitnessError {
    damaged(path, format_args!("the hash chain breaks at block {height}"))
}

fn damaged(path: &Path, reason: impl Display) -> WitnessError {
    WitnessError::Damaged(path.to_owned(), reason.to_string())
}
