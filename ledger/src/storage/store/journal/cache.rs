//! The cache file: an append-only copy of the journal's entries. Reading one from it takes one system call, where
//! RocksDB would search its tables and decompress a block.
//!
//! A record is a CRC-32 of the next three fields (4 bytes), the length of the body (2), the journal index (8), the
//! body, and zeros up to a multiple of [`ALIGNMENT`]. Numbers are little-endian.
//!
//! The checksum is XORed with four bytes of the Merkle root of the entry's subtree, which the state root vouches for.
//! So a record of another history counts as damaged, even if it comes from a copy of this file. A subtree has a root
//! only once it is full, so the records of the last one stay in memory, and in the checkpoint.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::thread;

use super::widen;
use crate::proofs::journal::Journal;

/// Every offset is a multiple of this.
pub(super) const ALIGNMENT: u8 = 8;
const HEADER_BYTES: usize = 14;
/// The size of the first read of a record. It is enough for keys of up to about 150 bytes.
const FIRST_READ_BYTES: usize = 384;
/// New records are written once they take this many bytes.
const TAIL_BYTES: usize = 1024 * 1024;
const PREFETCH_STEP_BYTES: usize = 128 * 1024;

pub(super) struct Cache {
    file: Arc<File>,
    /// The bytes in the file.
    written: u64,
    /// The records that follow. They get their checksums when they are written.
    tail: Vec<u8>,
}

/// The size of a record whose body has `length` bytes.
pub(super) fn record_bytes(length: usize) -> usize {
    length.saturating_add(HEADER_BYTES).next_multiple_of(ALIGNMENT.into())
}

/// The journal index and the body of the record at the start of `bytes`.
fn parse(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (index, body) = bytes.get(6..unpadded_length(bytes)?)?.split_first_chunk()?;
    Some((u64::from_le_bytes(*index), body))
}

fn unpadded_length(record: &[u8]) -> Option<usize> {
    usize::from(u16::from_le_bytes(*record.get(4..)?.first_chunk()?)).checked_add(HEADER_BYTES)
}

/// The checksum that is right for the record at the start of `bytes`. Returns `None` if its subtree is not full.
fn checksum(bytes: &[u8], trees: &Journal) -> Option<[u8; 4]> {
    let root = *trees.subtree_root(parse(bytes)?.0)?.as_bytes().first_chunk()?;
    Some((crc32fast::hash(bytes.get(4..unpadded_length(bytes)?)?) ^ u32::from_le_bytes(root)).to_le_bytes())
}

impl Cache {
    pub(super) fn empty(file: File) -> Self {
        Self::new(file, 0, Vec::new())
    }

    /// A cache whose records are the first `written` bytes of `file`, and then `tail`.
    pub(super) fn new(file: File, written: u64, tail: Vec<u8>) -> Self {
        let file = Arc::new(file);
        Self { file, written, tail }
    }

    /// The length of the file, and the records that are only in memory.
    pub(super) fn parts(&self) -> (u64, &[u8]) {
        (self.written, &self.tail)
    }

    pub(super) const fn file(&self) -> &Arc<File> {
        &self.file
    }

    /// Reads the last `bytes` of the file into the page cache, in the background. After a reboot, each write would
    /// otherwise wait for a small read from the disk, and those take far longer to load the same pages.
    pub(super) fn prefetch(&self, bytes: u64) {
        let file = Arc::downgrade(&self.file);
        let offsets = self.written.saturating_sub(bytes)..self.written;
        let _lookups_work_without = thread::Builder::new().name("prefetch".to_owned()).spawn(move || {
            let mut buffer = vec![0; PREFETCH_STEP_BYTES];
            offsets
                .step_by(PREFETCH_STEP_BYTES)
                .try_for_each(|offset| file.upgrade()?.read_at(&mut buffer, offset).ok().map(drop))
        });
    }

    /// Appends a record in memory, and returns its offset.
    pub(super) fn push(&mut self, index: u64, body: &[u8]) -> u64 {
        let start = self.tail.len();
        let length = u16::try_from(body.len()).expect("an entry has at most `MAX_ENTRY_BYTES`");
        for field in [[0; 4].as_slice(), &length.to_le_bytes(), &index.to_le_bytes(), body] {
            self.tail.extend_from_slice(field);
        }
        self.tail.resize(start.saturating_add(record_bytes(body.len())), 0);
        self.written.saturating_add(widen(start))
    }

    pub(super) fn write_if_full(&mut self, trees: &Journal) -> io::Result<()> {
        if self.tail.len() < TAIL_BYTES { Ok(()) } else { self.write(trees) }
    }

    /// Writes the records of full subtrees to the file, without an fsync.
    pub(super) fn write(&mut self, trees: &Journal) -> io::Result<()> {
        let mut end = 0;
        while let Some(record) = self.tail.get_mut(end..)
            && let Some((length, checksum)) = unpadded_length(record).zip(checksum(record, trees))
            && let Some(field) = record.first_chunk_mut()
        {
            *field = checksum;
            end = end.saturating_add(length.next_multiple_of(ALIGNMENT.into()));
        }
        let records = self.tail.get(..end).ok_or(io::ErrorKind::InvalidData)?;
        self.file.write_all_at(records, self.written)?;
        self.written = self.written.saturating_add(widen(end));
        self.tail.drain(..end);
        Ok(())
    }

    /// Calls `decode` with the index and the body of a record. Returns `None` if the record is damaged, unreadable, or
    /// not an entry of `trees`.
    pub(super) fn read<T>(
        &self,
        offset: u64,
        trees: &Journal,
        decode: impl FnOnce(u64, &[u8]) -> Option<T>,
    ) -> Option<T> {
        if let Some(in_tail) = offset.checked_sub(self.written) {
            let (index, body) = parse(self.tail.get(usize::try_from(in_tail).ok()?..)?)?;
            return decode(index, body);
        }
        let mut short = [0; FIRST_READ_BYTES];
        let mut long = Vec::new();
        let count = self.file.read_at(&mut short, offset).ok()?;
        let mut bytes = short.get(..count)?;
        let length = unpadded_length(bytes)?;
        if bytes.len() < length {
            long.resize(length, 0);
            self.file.read_exact_at(&mut long, offset).ok()?;
            bytes = &long;
        }
        let (index, body) = parse(bytes)?;
        bytes.starts_with(&checksum(bytes, trees)?).then(|| decode(index, body))?
    }
}
