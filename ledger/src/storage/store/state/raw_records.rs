//! Undecoded records, as store format 3 has them whatever the store's own format is.
//!
//! Runs of the journal are split into entries. `places` and `pieces` are derived from the whole journal, which is slow.

use std::borrow::Borrow;
use std::ops::Bound;

use crate::proofs::journal::Subtree;
use crate::storage::store::db::cursor::Cursor;
use crate::storage::store::db::{bulk_read, read_error};
use crate::storage::store::journal::{IndexedEntry, JournalIndex, runs};
use crate::storage::store::schema::{self, Family};
use crate::storage::store::{ReadView, Store, StoreError};

/// A key and its value.
pub(crate) type RawRecord = (Box<[u8]>, Box<[u8]>);

/// An iterator over the undecoded keys and values of a column family, in key order.
pub struct RawRecords<'s>(Box<dyn Iterator<Item = Result<RawRecord, StoreError>> + Send + Sync + 's>);

impl Iterator for RawRecords<'_> {
    type Item = Result<(Box<[u8]>, Box<[u8]>), StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next()
    }
}

impl<'s> RawRecords<'s> {
    pub(crate) fn none() -> Self {
        Self(Box::new(std::iter::empty()))
    }

    fn stored(family: Family, mut cursor: Cursor<'s>, from: &[u8]) -> Self {
        cursor.seek(from);
        let mut cursor = Some(cursor);
        Self(Box::new(std::iter::from_fn(move || {
            let Some(record) = cursor.as_ref()?.item().map(|(key, value)| (key.into(), value.into())) else {
                return cursor.take()?.status().err().map(|error| Err(read_error(family, error)));
            };
            cursor.as_mut()?.next();
            Some(Ok(record))
        })))
    }

    /// A record for each entry of the journal.
    pub(crate) fn of_entries(runs: Cursor<'s>, from: &[u8]) -> Self {
        let start = from.first_chunk().map(|index| runs::run_before(u64::from_be_bytes(*index)));
        let runs = Self::stored(Family::Journal, runs, start.as_ref().map_or(from, |start| start));
        Self(Box::new(runs::split(runs))).skip_to(from)
    }

    /// The records of `places` or of `pieces`.
    pub(crate) fn derived(family: Family, index: impl Borrow<JournalIndex> + Send + Sync + 's) -> Self {
        let subtrees = index.borrow().trees().subtrees().to_vec();
        Self::derived_by(family, subtrees, move |end| Ok(index.borrow().last_within(end)?))
    }

    fn derived_by(
        family: Family,
        subtrees: Vec<Subtree>,
        last_within: impl Fn(Bound<&[u8]>) -> Result<IndexedEntry, StoreError> + Send + Sync + 's,
    ) -> Self {
        if family == Family::Pieces {
            let subtrees = (0..).zip(subtrees);
            let records =
                subtrees.map(|(number, subtree)| Ok((schema::index_key(number).into(), subtree.to_bytes().into())));
            return Self(Box::new(records));
        }
        let mut next = (!subtrees.is_empty()).then(Vec::new);
        Self(Box::new(std::iter::from_fn(move || {
            let found = last_within(Bound::Included(&next.take()?));
            Some(found.map(|found| {
                next = found.entry.link.next.as_ref().map(|next| next.as_bytes().to_vec());
                (found.key().into(), schema::encode_place(found.index, &found.entry.link).into())
            }))
        })))
    }

    fn skip_to(self, from: &[u8]) -> Self {
        let from: Box<[u8]> = from.into();
        Self(Box::new(self.skip_while(move |record| record.as_ref().is_ok_and(|(key, _)| *key < from))))
    }

    fn new(
        store: &Store,
        family: Family,
        from: &[u8],
        cursor: impl Fn(Family) -> Result<Cursor<'s>, StoreError>,
    ) -> Result<Self, StoreError> {
        Ok(match family {
            Family::Journal => Self::of_entries(cursor(family)?, from),
            Family::Places | Family::Pieces if schema::has_runs(store.format_version()?) => {
                let entries = Self::of_entries(cursor(Family::Journal)?, &[]);
                let index = JournalIndex::of(entries, store.0.database.work_dir(), store.index_memory())?;
                Self::derived(family, index).skip_to(from)
            }
            _ => Self::stored(family, cursor(family)?, from),
        })
    }
}

impl Store {
    /// Iterates over the current records of a column family, in key order. They are those of store format 3, also in a
    /// later format, where `places` and `pieces` take a pass over the whole journal.
    ///
    /// # Errors
    /// If the database fails.
    pub fn records(&self, family: Family) -> Result<RawRecords<'_>, StoreError> {
        // A verifier executes no block while it reads records, so it needs no second index.
        if matches!(family, Family::Places | Family::Pieces)
            && self.0.database.is_scratch()
            && self.view()?.journal_size()? > 0
        {
            let subtrees = self.read_index(|index| Ok(index.trees().subtrees().to_vec()))?;
            return Ok(RawRecords::derived_by(family, subtrees, |end| self.read_index(|index| index.last_within(end))));
        }
        RawRecords::new(self, family, &[], |family| self.0.database.iterate(family))
    }
}

impl ReadView<'_> {
    /// Like [`Store::records`], at the view's height.
    ///
    /// # Errors
    /// If the database fails.
    pub fn records(&self, family: Family) -> Result<RawRecords<'_>, StoreError> {
        self.records_from(family, &[])
    }

    /// Like [`Self::records`], from key `from` on.
    ///
    /// # Errors
    /// If the database fails.
    pub fn records_from(&self, family: Family, from: &[u8]) -> Result<RawRecords<'_>, StoreError> {
        RawRecords::new(self.store(), family, from, |family| self.iterate(family, bulk_read()))
    }
}
