//! Keeps the records that a verifier's execution reads again in memory, until there are too many: most of them are
//! overwritten or forgotten soon, and none of them outlives the verification.
//!
//! Invariants: what is here hides what the database has under the same key. It goes down as a whole and in order of
//! keys, the progress last: a store in which only a part has arrived has no [`meta::LATTICE`], so nobody takes it up.

mod column;
mod key;

use std::borrow::Borrow;
use std::collections::BTreeMap;

use column::Waiting;
use rocksdb::WriteBatch;

use crate::store::db::{Database, Durability};
use crate::store::error::StoreError;
use crate::store::schema::{Family, meta};

/// Bytes that may wait here, with what memory takes for each record.
const ROOM: usize = 512 * 1024 * 1024;
/// What a record takes beside its bytes.
const EACH: usize = 80;
/// Bytes that go down in one piece.
const PIECE: usize = 4 * 1024 * 1024;

/// None where the record was taken away.
type Value = Option<Box<[u8]>>;

/// Records that wait.
#[derive(Debug, Default)]
pub(crate) struct Near {
    families: BTreeMap<Family, Waiting>,
    bytes: usize,
    /// What was forgotten of a family: from one key to before another. Nothing comes there any more.
    forgotten: Vec<(Family, [Box<[u8]>; 2])>,
    /// Whether the database has records that were derived.
    beneath: bool,
}

impl Near {
    /// Above a database that has such records or not.
    pub(crate) fn new(beneath: bool) -> Self {
        Self {
            beneath,
            ..Self::default()
        }
    }

    /// Whether the database has nothing of what was derived.
    pub(crate) fn is_all(&self) -> bool {
        !self.beneath
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= ROOM
    }

    /// Puts records, takes away those without a value.
    pub(crate) fn put<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &mut self,
        family: Family,
        records: impl IntoIterator<Item = (K, Option<V>)>,
    ) {
        let waiting = self.families.entry(family).or_insert_with(|| Waiting::of(family));
        for (key, value) in records {
            let (key, value) = (key.as_ref(), value.as_ref().map(|value| Box::from(value.as_ref())));
            let before = if value.is_some() || self.beneath {
                self.bytes = self.bytes.saturating_add(size(key, &value));
                waiting.insert(key, value)
            } else {
                waiting.remove(key)
            };
            let before = before.map_or(0, |before| size(key, &before));
            self.bytes = self.bytes.saturating_sub(before);
        }
    }

    /// Forgets all from one key to before another, where nothing is asked for nor put any more.
    pub(crate) fn remove(&mut self, family: Family, from: &[u8], to: &[u8]) {
        if self.beneath {
            self.forgotten.push((family, [from.into(), to.into()]));
        }
        if let Some(waiting) = self.families.get_mut(&family) {
            let gone = waiting.take(from, to);
            let gone = gone.iter().map(|(key, value)| size(key.borrow(), value));
            self.bytes = self.bytes.saturating_sub(gone.sum());
        }
    }

    /// What is known here of a key: `None` where the database has to say it.
    pub(crate) fn get(&self, family: Family, key: &[u8]) -> Option<Option<&[u8]>> {
        match self.families.get(&family).and_then(|waiting| waiting.get(key)) {
            Some(value) => Some(value.as_deref()),
            None => (!self.beneath).then_some(None),
        }
    }

    /// The last record below a key that is here, in a family that lies in order.
    pub(crate) fn below(&self, family: Family, key: &[u8]) -> Option<(&[u8], &[u8])> {
        self.families.get(&family)?.below(key)
    }

    /// Whether a record is here, or was taken away here: what the database has of it is old.
    pub(crate) fn hides(&self, family: Family, key: &[u8]) -> bool {
        let waiting = self.families.get(&family);
        waiting.is_some_and(|waiting| waiting.get(key).is_some())
    }

    /// All records of a family in order of keys; none where the database has some as well.
    pub(crate) fn records(&self, family: Family) -> Option<impl Iterator<Item = (&[u8], &[u8])>> {
        let waiting = self.families.get(&family).into_iter().flat_map(Waiting::sorted);
        let records = waiting.filter_map(|(key, value)| Some((key, value.as_deref()?)));
        (!self.beneath).then_some(records)
    }

    /// Brings all of it down into the database.
    pub(crate) fn settle(&mut self, database: &Database) -> Result<(), StoreError> {
        // Every block leaves some: without it there is nothing.
        let Some(progress) = self.families.remove(&Family::Meta) else {
            return Ok(());
        };
        let mut batch = WriteBatch::default();
        batch.delete_cf(database.family(Family::Meta)?, meta::LATTICE);
        for (family, [from, to]) in std::mem::take(&mut self.forgotten) {
            batch.delete_range_cf(database.family(family)?, from, to);
        }
        let families = std::mem::take(&mut self.families);
        for (family, waiting) in families.into_iter().chain([(Family::Meta, progress)]) {
            let handle = database.family(family)?;
            for (key, value) in waiting.sorted() {
                match value {
                    Some(value) => batch.put_cf(handle, key, value),
                    None => batch.delete_cf(handle, key),
                }
                if family != Family::Meta && batch.size_in_bytes() >= PIECE {
                    database.write(std::mem::take(&mut batch), Durability::Derived)?;
                }
            }
        }
        (self.bytes, self.beneath) = (0, true);
        database.write(batch, Durability::Derived)
    }
}

/// About what a record takes.
fn size(key: &[u8], value: &Value) -> usize {
    let value = value.as_ref().map_or(0, |value| value.len());
    key.len().saturating_add(value).saturating_add(EACH)
}

#[cfg(test)]
mod tests;
