//! Keeps where the state journal lies: its entries in order, the current one of each key, and its pieces.
//!
//! Invariants: entries are written once; a place says what the entry that it names says, so that a write never reads
//! the journal itself; all of it is written in the batch of the block that it follows from. Leaves which entries those
//! are to `crate::journal`.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_crypto::merkle::Frontier;
use rocksdb::{DBRawIterator, ReadOptions};

use super::batch::{Derived, Known};
use super::pre_state::ReadPlaces;
use crate::execute::Change;
use crate::journal::{self, Entry, Journal, PIECE, Piece, Place, Places};
use crate::operation::Version;
use crate::state::StateKey;
use crate::store::db::{Database, bulk_read, failed};
use crate::store::error::{RecordDamage, StoreError};
use crate::store::replay::overlay::Near;
use crate::store::replay::write_only::Left;
use crate::store::schema::Family;
use crate::store::{ReadView, damaged, decoded, required, schema};

/// Reads the journal as it is after the last executed block. `left` is there where its entries are not.
pub(crate) fn open(database: &Database, left: Option<&Left>) -> Result<Journal, StoreError> {
    let pieces = read_pieces(database.iterate(Family::Pieces)?)?;
    if let Some(left) = left {
        return Ok(Journal::restore(pieces, left.open.clone()));
    }
    let mut open = Frontier::new();
    if pieces.last().is_some_and(|piece| piece.root == Hash::ZERO) {
        let last = u64::try_from(pieces.len()).unwrap_or(u64::MAX).saturating_sub(1);
        let mut entries = database.scan(Family::Journal, None, bulk_read())?;
        entries.seek(schema::index_key(last.saturating_mul(PIECE)));
        while let Some((_, entry)) = entries.item() {
            open.push(Entry::leaf(entry));
            entries.next();
        }
        entries.status().map_err(|error| failed(Family::Journal, error))?;
    }
    Ok(Journal::restore(pieces, open))
}

fn read_pieces(mut records: DBRawIterator<'_>) -> Result<Vec<Piece>, StoreError> {
    let mut pieces: Vec<Piece> = Vec::new();
    records.seek_to_first();
    while let Some((key, value)) = records.item() {
        let missing = || damaged(Family::Pieces, key, RecordDamage::Missing);
        let number = decoded(Family::Pieces, key, schema::decode_index(key))?;
        if usize::try_from(number) != Ok(pieces.len()) {
            return Err(missing());
        }
        pieces.push(Piece::from_bytes(value).ok_or_else(missing)?);
        records.next();
    }
    records.status().map_err(|error| failed(Family::Pieces, error))?;
    Ok(pieces)
}

/// Begins a journal, with the entry that every one begins with.
pub(crate) fn begin(derived: &mut Derived) -> Result<Journal, StoreError> {
    let mut journal = Journal::restore(Vec::new(), Frontier::new());
    put(derived, &mut journal, &[Entry::first()])?;
    Ok(journal)
}

/// Appends what a block's changes add.
pub(crate) fn advance(
    derived: &mut Derived,
    journal: &mut Journal,
    height: Height,
    changes: &[Change<'_>],
    read: ReadPlaces,
) -> Result<(), StoreError> {
    if changes.is_empty() {
        return Ok(());
    }
    let entries = {
        let (known, order) = (derived.known(), None);
        journal::entries(&mut Stored { known, read, order }, height, changes)?
    };
    // The next key is not above where its place was lost, and only the one below knew of it. That would give this node
    // a journal of its own, and no word of the cause.
    let mut keys = entries
        .iter()
        .filter_map(|entry| Some((entry.key.as_ref()?, entry.link.next.as_ref()?)));
    if let Some((_, lost)) = keys.find(|(key, next)| key >= next) {
        return Err(damaged(Family::Places, lost.as_bytes(), RecordDamage::Missing));
    }
    put(derived, journal, &entries)
}

/// Appends entries, and keeps the current one of each key.
pub(crate) fn put(derived: &mut Derived, journal: &mut Journal, entries: &[Entry]) -> Result<(), StoreError> {
    let encoded: Vec<Vec<u8>> = entries.iter().map(Entry::encode).collect();
    let records = encoded.iter().zip(journal.size()..);
    derived.put_unread(
        Family::Journal,
        records.map(|(bytes, index)| (schema::index_key(index), bytes)),
    )?;
    let places = entries.iter().zip(journal.size()..).map(|(entry, index)| {
        let place = entry.holds().then(|| schema::encode_place(index, &entry.link));
        (place_key(entry.key.as_ref()), place)
    });
    derived.put(Family::Places, places)?;
    let pieces = journal.append(entries.iter().zip(encoded.iter().map(Vec::as_slice)));
    let pieces = pieces
        .into_iter()
        .map(|(number, piece)| (schema::index_key(number), Some(piece.to_bytes())));
    derived.put(Family::Pieces, pieces)
}

/// A key as `places` has it: nothing for what is before all keys.
fn place_key(key: Option<&StateKey>) -> &[u8] {
    key.map_or(&[], StateKey::as_bytes)
}

fn read_place(key: &[u8], value: &[u8]) -> Result<(Option<StateKey>, Place), StoreError> {
    let place = decoded(Family::Places, key, schema::decode_place(value))?;
    let key = (!key.is_empty()).then(|| decoded(Family::Places, key, StateKey::from_bytes(key)));
    Ok((key.transpose()?, place))
}

/// The current entries as the database has them.
struct Stored<'d> {
    known: Known<'d>,
    /// All that execution has found, or none where it has not looked.
    read: ReadPlaces,
    /// For all that a block asks by order; made when it first does.
    order: Option<DBRawIterator<'d>>,
}

impl Places for Stored<'_> {
    type Error = StoreError;

    fn places(&mut self, keys: &[&StateKey]) -> Result<Vec<Option<Place>>, StoreError> {
        if keys.iter().all(|key| self.read.contains_key(key)) {
            return Ok(keys.iter().map(|key| self.read.remove(key)).collect());
        }
        self.known.get_many(Family::Places, keys, |key, value| {
            // Only keys that have a value are asked for. Taken as new, one would give this node a journal of its own.
            let value = required(value, Family::Places, key.as_bytes())?;
            decoded(Family::Places, key.as_bytes(), schema::decode_place(value)).map(Some)
        })
    }

    fn below(&mut self, key: &StateKey) -> Result<(Option<StateKey>, Place), StoreError> {
        let family = Family::Places;
        let near = self.known.near.and_then(|near| near.below(family, key.as_bytes()));
        if let Some((key, value)) = near.filter(|_| self.known.near.is_some_and(Near::is_all)) {
            return read_place(key, value);
        }
        let order = match &mut self.order {
            Some(order) => order,
            None => self.order.insert(self.known.database.order(family)?),
        };
        order.seek_for_prev(key);
        // Down to the one that is in memory: what was taken away there is still in the database.
        let beyond = |found: &[u8]| near.is_none_or(|(near, _)| found > near);
        let hidden = |found: &[u8]| self.known.near.is_some_and(|near| near.hides(family, found));
        while order
            .key()
            .is_some_and(|found| found == key.as_bytes() || (beyond(found) && hidden(found)))
        {
            order.prev();
        }
        order.status().map_err(|error| failed(family, error))?;
        let stored = order.item().filter(|(found, _)| beyond(found));
        let (found, value) = stored
            .or(near)
            .ok_or_else(|| damaged(family, key.as_bytes(), RecordDamage::Missing))?;
        read_place(found, value)
    }
}

impl ReadView<'_> {
    /// An entry of the journal.
    pub(crate) fn entry(&self, index: u64) -> Result<Entry, StoreError> {
        let key = schema::index_key(index);
        let bytes = self.get_raw(Family::Journal, &key)?;
        let bytes = bytes.ok_or_else(|| damaged(Family::Journal, &key, RecordDamage::Missing))?;
        decoded(Family::Journal, &key, Entry::decode(&bytes))
    }

    /// The encodings of the entries from one index to before another.
    pub(crate) fn entries(&self, from: u64, to: u64) -> Result<Vec<Vec<u8>>, StoreError> {
        let mut records = self.scan_family(Family::Journal, ReadOptions::default())?;
        records.seek(schema::index_key(from));
        let mut entries = Vec::new();
        for index in from..to {
            let key = schema::index_key(index);
            let Some((_, entry)) = records.item().filter(|(found, _)| *found == key) else {
                records.status().map_err(|error| failed(Family::Journal, error))?;
                return Err(damaged(Family::Journal, &key, RecordDamage::Missing));
            };
            entries.push(entry.to_vec());
            records.next();
        }
        Ok(entries)
    }

    /// Number of entries.
    pub(crate) fn journal_size(&self) -> Result<u64, StoreError> {
        let mut records = self.scan_family(Family::Journal, ReadOptions::default())?;
        records.seek_to_last();
        let Some(key) = records.key() else {
            records.status().map_err(|error| failed(Family::Journal, error))?;
            return Ok(0);
        };
        Ok(decoded(Family::Journal, key, schema::decode_index(key))?.saturating_add(1))
    }

    /// All pieces.
    pub(crate) fn pieces(&self) -> Result<Vec<Piece>, StoreError> {
        read_pieces(self.iterate(Family::Pieces, ReadOptions::default())?)
    }

    /// The first block after `height` that wrote a key.
    pub(crate) fn first_written(&self, key: &StateKey, height: Height) -> Result<Option<Height>, StoreError> {
        let first = Version {
            height: height.next(),
            position: 0,
        };
        let mut records = self.iterate(Family::History, ReadOptions::default())?;
        records.seek(schema::history_key(key, first));
        let prefix = schema::history_prefix(key);
        let Some(found) = records.key().filter(|found| found.starts_with(&prefix)) else {
            records.status().map_err(|error| failed(Family::History, error))?;
            return Ok(None);
        };
        let (_, version) = decoded(Family::History, found, schema::decode_history_key(found))?;
        Ok(Some(version.height))
    }

    /// Where an entry is missing that a block must have appended.
    pub(crate) fn no_entry(&self, height: Height) -> StoreError {
        damaged(Family::Journal, &schema::height_key(height), RecordDamage::Dangling)
    }

    /// The current entry of the last key that is not above `key`.
    pub(crate) fn place(&self, key: &[u8]) -> Result<Place, StoreError> {
        let mut records = self.iterate(Family::Places, ReadOptions::default())?;
        records.seek_for_prev(key);
        match records.item() {
            Some((key, value)) => decoded(Family::Places, key, schema::decode_place(value)),
            None => {
                records.status().map_err(|error| failed(Family::Places, error))?;
                Err(damaged(Family::Places, key, RecordDamage::Missing))
            }
        }
    }
}
