//! The cache file: an append-only copy of the journal's entries. Reading one from it takes one system call, where
//! RocksDB would search its tables and decompress a block.
//!
//! A record is a CRC-32 of the next three fields (4 bytes), the length of the body (2), the journal index (8), the
//! body, and zeros up to a multiple of [`ALIGNMENT`]. Numbers are little-endian. Each cache has a random *salt* that
//! it XORs into its checksums, so the records of another store's cache count as damaged.

use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::thread;

use super::widen;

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
    pub(super) salt: u32,
    /// The bytes in the file.
    written: u64,
    /// The records that follow.
    tail: Vec<u8>,
}

/// The size of a record whose body has `length` bytes.
pub(super) fn record_bytes(length: usize) -> usize {
    length.saturating_add(HEADER_BYTES).next_multiple_of(ALIGNMENT.into())
}

impl Cache {
    pub(super) fn empty(file: File) -> Self {
        let [a, b, c, d, ..] = RandomState::new().hash_one(0).to_le_bytes();
        Self::new(file, 0, u32::from_le_bytes([a, b, c, d]))
    }

    /// A cache whose records are the first `length` bytes of `file`.
    pub(super) fn new(file: File, length: u64, salt: u32) -> Self {
        Self {
            file: Arc::new(file),
            salt,
            written: length,
            tail: Vec::new(),
        }
    }

    pub(super) const fn file(&self) -> &Arc<File> {
        &self.file
    }

    /// Reads the last `bytes` of the file into the page cache, in the background. After a reboot, each write would
    /// otherwise wait for a small read from the disk, and those take far longer to load the same pages.
    pub(super) fn prefetch(&self, bytes: u64) {
        let (file, offsets) = (
            Arc::downgrade(&self.file),
            self.written.saturating_sub(bytes)..self.written,
        );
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
        let (checksum, rest) = self.tail.split_at_mut(start).1.split_at_mut(4);
        checksum.copy_from_slice(&(crc32fast::hash(rest) ^ self.salt).to_le_bytes());
        self.tail.resize(start.saturating_add(record_bytes(body.len())), 0);
        self.written.saturating_add(widen(start))
    }

    pub(super) fn write_if_full(&mut self) -> io::Result<()> {
        if self.tail.len() < TAIL_BYTES {
            Ok(())
        } else {
            self.write()
        }
    }

    /// Writes the new records to the file, without an fsync.
    pub(super) fn write(&mut self) -> io::Result<()> {
        self.file.write_all_at(&self.tail, self.written)?;
        self.written = self.written.saturating_add(widen(self.tail.len()));
        self.tail.clear();
        Ok(())
    }

    /// Calls `decode` with the index and the body of a record. Returns `None` if the record is damaged or unreadable.
    pub(super) fn read<T>(&self, offset: u64, decode: impl FnOnce(u64, &[u8]) -> Option<T>) -> Option<T> {
        let (mut short, mut long) = ([0; FIRST_READ_BYTES], Vec::new());
        let mut bytes = match offset.checked_sub(self.written) {
            Some(in_tail) => self.tail.get(usize::try_from(in_tail).ok()?..)?,
            None => {
                let count = self.file.read_at(&mut short, offset).ok()?;
                short.get(..count)?
            }
        };
        let length = usize::from(u16::from_le_bytes(*bytes.get(4..)?.first_chunk()?)).checked_add(HEADER_BYTES)?;
        if bytes.len() < length {
            long.resize(length, 0);
            self.file.read_exact_at(&mut long, offset).ok()?;
            bytes = &long;
        }
        let (checksum, rest) = bytes.get(..length)?.split_first_chunk()?;
        let (index, body) = rest.get(2..)?.split_first_chunk()?;
        (crc32fast::hash(rest) ^ self.salt == u32::from_le_bytes(*checksum))
            .then(|| decode(u64::from_le_bytes(*index), body))?
    }
}
