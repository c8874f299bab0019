//! The index of a journal: its Merkle trees, a cache of its entries, and the tree of its keys.
//!
//! Each lookup checks its answer: the record's checksum holds for this history, the entry is active, and the key lies
//! between the entry's key and its successor. Only one entry passes that, so neither a wrong key tree nor a wrong cache
//! can cause a wrong state root.

use std::io;
use std::iter::Peekable;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::RangeBounds;
use std::path::Path;

use quipu_crypto::id::Height;

use super::IndexError::{self, Damaged};
use super::cache::Cache;
use super::key_tree::KeyTree;
use super::runs::EntryRef;
use super::{leaf, widen, write_error};
use crate::chain::block::ExecutionCommitment;
use crate::chain::state::StateKey;
use crate::encoding::codec::DecodeError;
use crate::proofs::journal::{Journal, JournalEntry};
use crate::storage::store::schema::{self, Family};
use crate::storage::store::{RawRecord, RecordCorruption, StoreError, corrupt_record};

/// A build indexes about this many bytes of entries at a time.
const BATCH_BYTES: usize = 4 * 1024 * 1024;
/// Far more than the entries of any block take. It bounds the memory that a forged journal can claim.
const MAX_BATCH_BYTES: usize = 64 * 1024 * 1024;

pub(crate) struct JournalIndex {
    pub(super) trees: Journal,
    pub(super) cache: Cache,
    pub(super) keys: KeyTree,
    /// Whether `keys` has missed an update. Every lookup then fails.
    pub(super) is_damaged: bool,
}

/// A journal entry, and its position in the journal.
#[derive(Clone, Debug)]
pub(crate) struct IndexedEntry {
    pub(crate) index: u64,
    pub(crate) entry: JournalEntry,
}

impl IndexedEntry {
    /// The encoded key. It is empty for the sentinel, the entry that sorts before all keys.
    pub(crate) fn key(&self) -> &[u8] {
        self.entry.key.as_ref().map_or(&[], StateKey::as_bytes)
    }

    pub(crate) fn is_within(&self, end: Bound<&[u8]>) -> bool {
        is_within(self.key(), end)
    }

    /// Whether its key is the last one within `end`.
    pub(crate) fn is_last_within(&self, end: Bound<&[u8]>) -> bool {
        let next = self.entry.link.next.as_ref();
        self.is_within(end) && !next.is_some_and(|next| is_within(next.as_bytes(), end))
    }
}

fn is_within(key: &[u8], end: Bound<&[u8]>) -> bool {
    RangeBounds::<[u8]>::contains(&(Unbounded, end), key)
}

impl JournalIndex {
    pub(super) const fn new(trees: Journal, cache: Cache, keys: KeyTree) -> Self {
        Self { trees, cache, keys, is_damaged: false }
    }

    /// An empty index whose files are unlinked ones in `dir`.
    pub(super) fn temporary(dir: &Path, memory_limit: usize) -> Result<Self, StoreError> {
        let file = tempfile::tempfile_in(dir).map_err(|error| write_error(dir, &error))?;
        Ok(Self::new(Journal::empty(), Cache::empty(file), KeyTree::new(dir, memory_limit)))
    }

    /// Builds a temporary index from a record for each entry.
    pub(crate) fn of(
        entries: impl Iterator<Item = Result<RawRecord, StoreError>>,
        dir: &Path,
        memory_limit: usize,
    ) -> Result<Self, StoreError> {
        let mut index = Self::temporary(dir, memory_limit)?;
        let mut entries = entries.peekable();
        while index.append_some(&mut entries)? {}
        Ok(index)
    }

    pub(crate) const fn trees(&self) -> &Journal {
        &self.trees
    }

    /// Whether this is the journal that `executed` commits to. Without a commitment, it must be empty.
    pub(crate) fn matches(&self, executed: Option<ExecutionCommitment>) -> bool {
        match executed {
            None => self.trees.size() == 0,
            // The commitment of block 0 has no state root.
            Some(executed) if executed.height == Height::ZERO => self.trees.root() == Journal::default().root(),
            Some(executed) => self.trees.root() == executed.state_root,
        }
    }

    /// The active entry of the last key within `end`.
    pub(crate) fn last_within(&self, end: Bound<&[u8]>) -> Result<IndexedEntry, IndexError> {
        let (first_key, slots) = self.keys.leaf(end).filter(|_| !self.is_damaged).ok_or(Damaged)?;
        let guess = match end {
            Included(key) => leaf::guess(first_key, &slots, key),
            Excluded(key) => leaf::guess(first_key, &slots, key).saturating_sub(1),
            Unbounded => usize::MAX,
        };
        // A binary search that starts at the guess, and nearly always ends there.
        let mut candidates = 0..slots.len();
        let mut at = guess.min(slots.len().saturating_sub(1));
        while let Some(slot) = slots.get(at).filter(|_| candidates.contains(&at)) {
            let found = self.cache.read(leaf::offset(slot), &self.trees, |index, bytes| {
                let entry = EntryRef::parse(bytes)?.to_entry();
                self.trees.is_active(index).then_some(IndexedEntry { index, entry })
            });
            let found = found.ok_or(Damaged)?;
            if found.is_last_within(end) {
                return Ok(found);
            } else if found.is_within(end) {
                candidates.start = at.saturating_add(1);
            } else {
                candidates.end = at;
            }
            at = candidates.start.midpoint(candidates.end);
        }
        Err(Damaged)
    }

    /// Appends whole [groups](EntryRef::starts_group) of entries. Damage that this meets shows at the next lookup.
    pub(crate) fn append(&mut self, entries: &[EntryRef<'_>]) -> Result<(), StoreError> {
        let from = self.trees.size();
        self.trees.extend(entries.iter().map(EntryRef::appended));
        let updated = if self.is_damaged { Err(Damaged) } else { self.update_keys(from, entries) };
        self.is_damaged = updated.is_err();
        match updated {
            Ok(()) | Err(Damaged) => Ok(()),
            Err(IndexError::Store(error)) => Err(error),
        }
    }

    fn update_keys(&mut self, from: u64, entries: &[EntryRef<'_>]) -> Result<(), IndexError> {
        let mut indexes = from..;
        let mut slots = Vec::new();
        for group in entries.chunk_by(|_, entry| !entry.starts_group()) {
            slots.clear();
            for (entry, index) in group.iter().zip(&mut indexes).filter(|(entry, _)| entry.starts_active()) {
                let slot = leaf::slot(entry, self.cache.push(index, entry.bytes));
                slots.push(slot.ok_or_else(|| write_error(self.keys.dir(), &io::ErrorKind::FileTooLarge.into()))?);
            }
            let key_at =
                |offset| self.cache.read(offset, &self.trees, |_, bytes| EntryRef::parse(bytes)?.key.map(Box::from));
            self.keys.apply(group, &slots, key_at)?;
        }
        Ok(self.cache.write_if_full(&self.trees).map_err(|error| write_error(self.keys.dir(), &error))?)
    }

    /// Appends a batch from `records`, which has one for each entry. Returns false if there were none left.
    pub(super) fn append_some(
        &mut self,
        records: &mut Peekable<impl Iterator<Item = Result<RawRecord, StoreError>>>,
    ) -> Result<bool, StoreError> {
        let from = self.trees.size();
        let mut batch = Vec::new();
        let mut bytes = 0_usize;
        let damaged = |index, error| corrupt_record(Family::Journal, &schema::index_key(index), error);
        let continues_group = |record: &Result<RawRecord, StoreError>| {
            let entry = record.as_ref().ok().and_then(|(_, entry)| EntryRef::parse(entry));
            !entry.is_some_and(|entry| entry.starts_group())
        };
        while let Some(record) = records.next_if(|record| bytes < BATCH_BYTES || continues_group(record)) {
            let (key, entry) = record?;
            let index = from.saturating_add(widen(batch.len()));
            bytes = bytes.saturating_add(entry.len()).saturating_add(key.len());
            if *key != schema::index_key(index) {
                return Err(damaged(index, RecordCorruption::Missing));
            } else if bytes > MAX_BATCH_BYTES {
                return Err(damaged(index, RecordCorruption::Dangling));
            }
            batch.push(entry);
        }
        let entries = batch.iter().zip(from..).map(|(bytes, index)| {
            let entry = EntryRef::parse(bytes).filter(|entry| entry.bytes.len() == bytes.len());
            entry.ok_or_else(|| damaged(index, DecodeError::Malformed.into()))
        });
        self.append(&entries.collect::<Result<Vec<_>, _>>()?)?;
        Ok(!batch.is_empty())
    }
}
