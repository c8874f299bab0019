//! The watermark file: a lower bound on this node's votes and acknowledgements, kept outside the store. At startup,
//! before anything is sent, it reveals a store that has lost writes, for example because an old copy was restored or a
//! bad disk truncated the log. The startup code and the engine decide how to recover.
//!
//! Invariants: whatever the file records was already durable in the store. The file has two slots that are written
//! alternately, so one is always intact. Each update is a single positioned write and is fsynced only occasionally, so
//! a power cut may lose the newest updates; the peers' records of this node cover that case. On a BFT chain peers
//! keep no such records, so the file is also fsynced whenever the term changes.
//!
//! The byte format is in `ledger/FORMAT.md`, section 10.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use quipu_consensus::message::Watermark;
use quipu_crypto::hash::{Context, HASH_LENGTH, Hash};
use quipu_crypto::id::{BlockId, Height, Incarnation, Term};
use quipu_ledger::atomic_file::{self, WriteOptions};

/// The name of the watermark file in the node directory.
pub const WATERMARK_FILE: &str = "watermark";
/// The version of the file format.
const VERSION: u32 = 1;
/// The size of a slot without its checksum, in bytes.
const SLOT_CONTENT_BYTES: usize = 100;
/// The size of a slot, in bytes.
const SLOT_BYTES: usize = SLOT_CONTENT_BYTES + HASH_LENGTH;
/// The offset of the second slot, in a different sector and page than the first.
const SECOND_SLOT_OFFSET: usize = 4096;
/// The size of the file, in bytes.
const FILE_BYTES: usize = 2 * SECOND_SLOT_OFFSET;

/// An error while opening the watermark file.
#[derive(Debug, thiserror::Error)]
pub enum WatermarkError {
    /// The file cannot be read or created.
    #[error("{}: {source}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Neither slot is intact.
    #[error(
        "{} is corrupt in both of its slots, so this node has lost its record of what it acknowledged. \
             Check the disk first. Then restore the file, or remove it: the node then relies on the other \
             nodes' records of what it acknowledged or, on a BFT chain, on its store alone",
        path.display()
    )]
    Damaged {
        /// The path of the file.
        path: PathBuf,
    },
    /// The file belongs to another data directory.
    #[error(
        "{} is the watermark of incarnation {found}, but this node is incarnation {here}: the files of two \
             nodes were mixed up; restore this node's own file",
        path.display()
    )]
    Foreign {
        /// The path of the file.
        path: PathBuf,
        /// The incarnation recorded in the file.
        found: Incarnation,
        /// The incarnation of this node.
        here: Incarnation,
    },
}

/// An open watermark file.
#[derive(Debug)]
pub struct WatermarkFile {
    file: File,
    incarnation: Incarnation,
    /// The sequence number of the last write.
    number: u64,
}

impl WatermarkFile {
    /// Opens the file in the node directory `dir`, or creates it. Also returns the recorded watermark if the file
    /// already existed.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the file is corrupt or belongs to another node.
    pub fn open(dir: &Path, incarnation: Incarnation) -> Result<(Self, Option<Watermark>), WatermarkError> {
        let path = dir.join(WATERMARK_FILE);
        let io_error = |source| WatermarkError::File { path: path.clone(), source };
        let file = match File::options().read(true).write(true).open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let file = create(&path, incarnation).map_err(io_error)?;
                let number = 0;
                let created = Self { file, incarnation, number };
                return Ok((created, None));
            }
            Err(error) => return Err(io_error(error)),
        };
        Self::load(file, path, incarnation)
    }

    /// Returns the recorded watermark, if `dir` has the file. It needs no write access.
    pub(crate) fn read(dir: &Path, incarnation: Incarnation) -> Result<Option<Watermark>, WatermarkError> {
        let path = dir.join(WATERMARK_FILE);
        match File::open(&path) {
            Ok(file) => Ok(Self::load(file, path, incarnation)?.1),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(WatermarkError::File { path, source }),
        }
    }

    fn load(file: File, path: PathBuf, incarnation: Incarnation) -> Result<(Self, Option<Watermark>), WatermarkError> {
        let io_error = |source| WatermarkError::File { path: path.clone(), source };
        let slots = [read_slot(&file, 0).map_err(io_error)?, read_slot(&file, 1).map_err(io_error)?];
        let last = slots.into_iter().flatten().max_by_key(|slot| slot.number);
        let Some(last) = last else {
            return Err(WatermarkError::Damaged { path });
        };
        if last.incarnation != incarnation {
            return Err(WatermarkError::Foreign { path, found: last.incarnation, here: incarnation });
        }
        let opened = Self { file, incarnation, number: last.number };
        Ok((opened, Some(last.watermark)))
    }

    /// Overwrites the older slot with a new watermark, without an fsync.
    ///
    /// # Errors
    /// Fails on an I/O error. The previous watermark remains intact.
    pub fn write(&mut self, watermark: &Watermark) -> io::Result<()> {
        let number = self.number.wrapping_add(1);
        let slot = WatermarkSlot { number, incarnation: self.incarnation, watermark: *watermark };
        self.file.write_all_at(&slot.encode(), offset(number))?;
        self.number = number;
        Ok(())
    }

    /// Fsyncs the file.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

/// Creates the file atomically and at its full size, so that later writes need no additional disk space.
fn create(path: &Path, incarnation: Incarnation) -> io::Result<File> {
    let first = WatermarkSlot { number: 0, incarnation, watermark: Watermark::default() };
    let mut bytes = first.encode().to_vec();
    bytes.resize(FILE_BYTES, 0);
    atomic_file::write(path, &bytes, WriteOptions::default())?;
    File::options().read(true).write(true).open(path)
}

/// Returns the file offset of the write with this sequence number.
const fn offset(number: u64) -> u64 {
    if number.is_multiple_of(2) { 0 } else { SECOND_SLOT_OFFSET as u64 }
}

/// Reads the slot that the write with sequence number `number` uses. Returns `None` if the slot is not intact.
fn read_slot(file: &File, number: u64) -> io::Result<Option<WatermarkSlot>> {
    let mut bytes = [0; SLOT_BYTES];
    match file.read_exact_at(&mut bytes, offset(number)) {
        Ok(()) => Ok(WatermarkSlot::decode(&bytes).filter(|slot| offset(slot.number) == offset(number))),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(error) => Err(error),
    }
}

/// The contents of one of the file's two slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct WatermarkSlot {
    number: u64,
    incarnation: Incarnation,
    watermark: Watermark,
}

impl WatermarkSlot {
    fn encode(&self) -> [u8; SLOT_BYTES] {
        let Watermark { start, vote, accepted, accepted_in } = &self.watermark;
        let content = [
            VERSION.to_be_bytes().as_slice(),
            &self.number.to_be_bytes(),
            &self.incarnation.0,
            &start.to_be_bytes(),
            &vote.0.to_be_bytes(),
            &accepted.height.0.to_be_bytes(),
            &accepted.term.0.to_be_bytes(),
            accepted.hash.as_bytes(),
            &accepted_in.0.to_be_bytes(),
        ]
        .concat();
        let checksum = Hash::of(Context::Watermark, &[&content]);
        let mut bytes = [0; SLOT_BYTES];
        bytes.iter_mut().zip(content.iter().chain(checksum.as_bytes())).for_each(|(to, from)| *to = *from);
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (content, checksum) = bytes.split_at_checked(SLOT_CONTENT_BYTES)?;
        if Hash::of(Context::Watermark, &[content]).as_bytes().as_slice() != checksum {
            return None;
        }
        let mut rest = content;
        if u32::from_be_bytes(take(&mut rest)?) != VERSION {
            return None;
        }
        let mut number = || take(&mut rest).map(u64::from_be_bytes);
        let sequence = number()?;
        let incarnation = Incarnation(take(&mut rest)?);
        let mut number = || take(&mut rest).map(u64::from_be_bytes);
        let start = number()?;
        let vote = Term(number()?);
        let height = Height(number()?);
        let term = Term(number()?);
        let hash = Hash::from_bytes(take(&mut rest)?);
        let accepted_in = Term(u64::from_be_bytes(take(&mut rest)?));
        Some(Self {
            number: sequence,
            incarnation,
            watermark: Watermark { start, vote, accepted: BlockId { height, term, hash }, accepted_in },
        })
    }
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, remaining) = rest.split_first_chunk::<N>()?;
    *rest = remaining;
    Some(*taken)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use proptest::prelude::*;

    use super::*;

    const HERE: Incarnation = Incarnation([7; 16]);

    fn watermark(height: u64) -> Watermark {
        Watermark {
            start: 3,
            vote: Term(5),
            accepted: BlockId { height: Height(height), term: Term(4), hash: Hash::from_bytes([9; 32]) },
            accepted_in: Term(5),
        }
    }

    fn slots() -> impl Strategy<Value = WatermarkSlot> {
        let numbers = any::<(u64, u64, u64, u64, u64, u64)>();
        (numbers, any::<[u8; 16]>(), any::<[u8; 32]>()).prop_map(|(numbers, incarnation, hash)| WatermarkSlot {
            number: numbers.0,
            incarnation: Incarnation(incarnation),
            watermark: Watermark {
                start: numbers.1,
                vote: Term(numbers.2),
                accepted: BlockId { height: Height(numbers.3), term: Term(numbers.4), hash: Hash::from_bytes(hash) },
                accepted_in: Term(numbers.5),
            },
        })
    }

    proptest! {
        #[test]
        fn a_slot_is_read_as_it_was_written_and_no_changed_one_is_read(
            slot in slots(), at in 0..SLOT_BYTES, change in 1..=255_u8, length in 0..SLOT_BYTES
        ) {
            let mut bytes = slot.encode();
            prop_assert_eq!(WatermarkSlot::decode(&bytes), Some(slot));
            prop_assert_eq!(WatermarkSlot::decode(&bytes[..length]), None);
            bytes[at] ^= change;
            prop_assert_eq!(WatermarkSlot::decode(&bytes), None);
        }

        #[test]
        fn random_bytes_do_not_decode_as_a_slot(bytes in proptest::collection::vec(any::<u8>(), 0..2 * SLOT_BYTES)) {
            prop_assert_eq!(WatermarkSlot::decode(&bytes), None);
        }

        #[test]
        fn the_last_whole_writing_counts_whatever_happened_to_the_other_slot(
            writings in 1..9_u64, torn in 0..SLOT_BYTES, change in 1..=255_u8
        ) {
            let dir = tempfile::tempdir().unwrap();
            let (mut file, before) = WatermarkFile::open(dir.path(), HERE).unwrap();
            prop_assert_eq!(before, None);
            for height in 1..=writings {
                file.write(&watermark(height)).unwrap();
            }
            let (mut file, last) = WatermarkFile::open(dir.path(), HERE).unwrap();
            prop_assert_eq!(last, Some(watermark(writings)));
            // Simulate a power cut during the next write.
            let next = writings.saturating_add(1);
            file.write(&watermark(next)).unwrap();
            let at = offset(next).saturating_add(torn as u64);
            let mut byte = [0];
            file.file.read_exact_at(&mut byte, at).unwrap();
            file.file.write_all_at(&[byte[0] ^ change], at).unwrap();
            let (_, last) = WatermarkFile::open(dir.path(), HERE).unwrap();
            prop_assert_eq!(last, Some(watermark(writings)));
        }
    }

    #[test]
    fn a_file_that_says_nothing_any_more_or_is_anothers_is_an_error_that_says_what_to_do() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(WATERMARK_FILE);
        let (mut file, _) = WatermarkFile::open(dir.path(), HERE).unwrap();
        file.write(&watermark(1)).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().len(), 8192);
        let there = Incarnation([8; 16]);
        let error = WatermarkFile::open(dir.path(), there).unwrap_err();
        assert!(matches!(error, WatermarkError::Foreign { found: HERE, .. }), "{error}");
        for bytes in [Vec::new(), vec![0; 100], vec![0; FILE_BYTES], vec![255; FILE_BYTES]] {
            fs::write(&path, bytes).unwrap();
            let error = WatermarkFile::open(dir.path(), HERE).unwrap_err();
            assert!(error.to_string().contains("or remove it"), "{error}");
        }
        fs::remove_file(&path).unwrap();
        assert_eq!(WatermarkFile::open(dir.path(), HERE).unwrap().1, None);
    }

    #[test]
    fn a_slot_in_the_place_of_the_other_does_not_count() {
        let dir = tempfile::tempdir().unwrap();
        let (mut file, _) = WatermarkFile::open(dir.path(), HERE).unwrap();
        file.write(&watermark(1)).unwrap();
        let mut bytes = [0; SLOT_BYTES];
        file.file.read_exact_at(&mut bytes, offset(1)).unwrap();
        file.file.write_all_at(&bytes, offset(0)).unwrap();
        file.file.write_all_at(&[0; SLOT_BYTES], offset(1)).unwrap();
        let error = WatermarkFile::open(dir.path(), HERE).unwrap_err();
        assert!(matches!(error, WatermarkError::Damaged { .. }), "{error}");
    }
}
