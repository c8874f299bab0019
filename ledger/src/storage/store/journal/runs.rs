//! The records of the column family `journal`. Each is a *run*: the key is the index of an entry, and the value is that
//! entry and some that follow, back to back. A run never continues across a multiple of [`RUN_ENTRIES`]. In store formats 3
//! and 4, every run has one entry.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use rocksdb::ReadOptions;
use serde::Deserialize;

use super::widen;
use crate::chain::operation::Version;
use crate::chain::state::StateKey;
use crate::encoding::codec;
use crate::encoding::limits::MAX_ENTRY_BYTES;
use crate::proofs::journal::{AppendedEntry, JournalEntry, KeyLink};
use crate::storage::store::db::overlay::BlockRecords;
use crate::storage::store::db::{bulk_read, read_error};
use crate::storage::store::schema::{self, Family, RUN_ENTRIES};
use crate::storage::store::{RawRecord, RawRecords, ReadView, RecordCorruption, StoreError, corrupt_record, decoded};

/// A [`JournalEntry`] that borrows from its encoding. Its keys are not validated: the state root vouches for them.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct EntryRef<'e> {
    pub(super) key: Option<&'e [u8]>,
    version: Version,
    value: Option<Hash>,
    pub(super) next: Option<&'e [u8]>,
    since: Height,
    height: Height,
    supersedes: Option<u64>,
    #[serde(skip)]
    pub(super) bytes: &'e [u8],
}

impl<'e> EntryRef<'e> {
    /// The entry at the start of `bytes`.
    pub(super) fn parse(bytes: &'e [u8]) -> Option<Self> {
        let (entry, rest) = postcard::take_from_bytes(bytes).ok()?;
        let bytes = bytes.get(..bytes.len().checked_sub(rest.len())?)?;
        (bytes.len() <= MAX_ENTRY_BYTES).then_some(Self { bytes, ..entry })
    }

    pub(super) fn to_entry(self) -> JournalEntry {
        JournalEntry {
            key: self.key.map(StateKey::from_valid_bytes),
            link: KeyLink {
                version: self.version,
                value: self.value,
                next: self.next.map(StateKey::from_valid_bytes),
                since: self.since,
            },
            height: self.height,
            supersedes: self.supersedes,
        }
    }

    pub(super) const fn starts_active(&self) -> bool {
        self.key.is_none() || self.value.is_some()
    }

    /// A block's entries form *groups*: the new entry of a key that stays, then the insertions and deletions between
    /// that key and the next one that stays. After each group, every active entry links to an existing key.
    pub(super) const fn starts_group(&self) -> bool {
        self.starts_active() && self.supersedes.is_some()
    }

    pub(crate) const fn appended(&self) -> AppendedEntry<'e> {
        AppendedEntry { bytes: self.bytes, is_active: self.starts_active(), supersedes: self.supersedes }
    }
}

/// Adds the runs of `entries` to `records`. `from` is the index of the first. Returns the entries as encoded in `buffer`.
pub(crate) fn put<'b>(
    records: &mut BlockRecords,
    from: u64,
    entries: &'b [JournalEntry],
    buffer: &'b mut Vec<u8>,
) -> Vec<EntryRef<'b>> {
    buffer.clear();
    buffer.reserve(entries.len().saturating_mul(160));
    let mut first = from;
    let mut start = 0;
    let end = from.saturating_add(widen(entries.len()));
    let mut lengths = Vec::with_capacity(entries.len());
    for (entry, next) in entries.iter().zip(from.saturating_add(1)..) {
        let before = buffer.len();
        codec::encode_into(entry, buffer);
        lengths.push(buffer.len().saturating_sub(before));
        if next == end || next.is_multiple_of(RUN_ENTRIES) {
            records.put(Family::Journal, &schema::index_key(first), buffer.get(start..));
            first = next;
            start = buffer.len();
        }
    }
    let mut rest = buffer.as_slice();
    let encoded = entries.iter().zip(lengths).map(|(entry, length)| EntryRef {
        key: entry.key.as_ref().map(StateKey::as_bytes),
        version: entry.link.version,
        value: entry.link.value,
        next: entry.link.next.as_ref().map(StateKey::as_bytes),
        since: entry.link.since,
        height: entry.height,
        supersedes: entry.supersedes,
        bytes: rest.split_off(..length).expect("it was just encoded"),
    });
    encoded.collect()
}

/// The index and the encoding of each entry of a run. The last item has all remaining bytes, so in a malformed
/// run it fails to decode.
fn entries_of(first: u64, run: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let mut rest = Some(run);
    (first..=first | (RUN_ENTRIES - 1)).map_while(move |index| {
        let bytes = rest.take()?;
        let entry = EntryRef::parse(bytes).filter(|_| !index.wrapping_add(1).is_multiple_of(RUN_ENTRIES));
        let (entry, others) = bytes.split_at(entry.map_or(bytes.len(), |entry| entry.bytes.len()));
        rest = Some(others).filter(|others| !others.is_empty());
        Some((index, entry))
    })
}

/// Turns runs into a record for each entry. A record whose key is no index stays as it is.
pub(crate) fn split<E>(runs: impl Iterator<Item = Result<RawRecord, E>>) -> impl Iterator<Item = Result<RawRecord, E>> {
    runs.flat_map(|record| {
        if let Ok((key, run)) = &record
            && let Ok(first) = schema::decode_index(key)
        {
            let entries = entries_of(first, run);
            return entries.map(|(index, entry)| Ok((schema::index_key(index).into(), entry.into()))).collect();
        }
        vec![record]
    })
}

/// The key of a run that starts at `index` or shortly before it.
pub(crate) const fn run_before(index: u64) -> [u8; 8] {
    schema::index_key(index & !(RUN_ENTRIES - 1))
}

impl ReadView<'_> {
    /// The journal entry at `index`.
    pub(crate) fn entry(&self, index: u64) -> Result<JournalEntry, StoreError> {
        let decode = |bytes: &[u8]| decoded(Family::Journal, &schema::index_key(index), JournalEntry::decode(bytes));
        // Most runs are full or have one entry, and two lookups cost less than a scan.
        for key in [run_before(index), schema::index_key(index)] {
            if let Some(run) = self.get_raw(Family::Journal, &key)?
                && let Some((_, bytes)) = entries_of(u64::from_be_bytes(key), &run).find(|(at, _)| *at == index)
            {
                return decode(bytes);
            }
        }
        decode(&self.entries(index, index.saturating_add(1))?.pop().unwrap_or_default())
    }

    /// The encoded journal entries with indexes in `from..to`.
    pub(crate) fn entries(&self, from: u64, to: u64) -> Result<Vec<Vec<u8>>, StoreError> {
        let mut runs = self.iterate(Family::Journal, ReadOptions::default())?;
        runs.seek(run_before(from));
        let mut entries = Vec::new();
        let mut next = from;
        while next < to {
            let run = runs.item().and_then(|(key, run)| Some((schema::decode_index(key).ok()?, run)));
            let Some((first, run)) = run.filter(|(first, _)| *first <= next) else {
                runs.status().map_err(|error| read_error(Family::Journal, error))?;
                return Err(corrupt_record(Family::Journal, &schema::index_key(next), RecordCorruption::Missing));
            };
            let wanted = entries_of(first, run).skip_while(|(index, _)| *index < next);
            entries.extend((next..to).zip(wanted).map(|(_, (_, entry))| entry.to_vec()));
            next = from.saturating_add(widen(entries.len()));
            if next < to {
                runs.next();
            }
        }
        Ok(entries)
    }

    /// A record for each journal entry from index `from` on.
    pub(crate) fn journal_entries(&self, from: u64) -> Result<RawRecords<'_>, StoreError> {
        Ok(RawRecords::of_entries(self.iterate(Family::Journal, bulk_read())?, &schema::index_key(from)))
    }

    /// The number of journal entries.
    pub(crate) fn journal_size(&self) -> Result<u64, StoreError> {
        let mut runs = self.iterate(Family::Journal, ReadOptions::default())?;
        runs.seek_to_last();
        let Some((key, run)) = runs.item() else {
            runs.status().map_err(|error| read_error(Family::Journal, error))?;
            return Ok(0);
        };
        let first = decoded(Family::Journal, key, schema::decode_index(key))?;
        Ok(first.saturating_add(widen(entries_of(first, run).count())))
    }

    /// The error for a key whose stored value or journal entries do not lead to the certified state root.
    pub(crate) fn unprovable_error(&self, key: &[u8]) -> StoreError {
        corrupt_record(Family::State, key, RecordCorruption::Dangling)
    }

    /// The error for a journal entry that the block at `height` should have appended, but that is missing.
    pub(crate) fn missing_entry_error(&self, height: Height) -> StoreError {
        corrupt_record(Family::Journal, &schema::height_key(height), RecordCorruption::Dangling)
    }
}
