//! Ordered reads of a column family that need only a bounded number of open files.
//!
//! A RocksDB iterator holds every level-0 table of its family open, whatever range it is asked for. A log family can
//! have thousands of them if no [compactor](super::compactor) has run on the store yet, and a store that is opened
//! read-only cannot be compacted. The keys of these families are consecutive 8-byte numbers, so a [`FamilyScan`] then
//! reads them by point lookups, which hold one table at a time. In `journal`, keys count as consecutive if they are at
//! most [`RUN_ENTRIES`] apart.
//!
//! Lookups find every run of consecutive numbers that includes the first or last key of a table or of the memtable.
//! Unlike an iterator, they miss a record that has a gap on both sides in the middle of a table, and a key there that
//! is not a number.

use rocksdb::{ColumnFamily, DB, DBRawIterator, Error, ReadOptions, ReadTier, Snapshot};

use super::options::is_log;
use crate::storage::store::schema::{Family, RUN_ENTRIES};

/// A column family to read.
#[derive(Clone, Copy)]
pub(crate) struct ScanSource<'d> {
    pub(crate) db: &'d DB,
    pub(crate) family: Family,
    pub(crate) handle: &'d ColumnFamily,
    pub(crate) snapshot: Option<&'d Snapshot<'d>>,
}

/// A key and its value.
type Item = (Vec<u8>, Vec<u8>);

/// A cursor. Its methods behave like those of [`DBRawIterator`].
pub(crate) enum FamilyScan<'d> {
    Iterator(DBRawIterator<'d>),
    Lookups(ScanSource<'d>, Result<Option<Item>, Error>),
}

impl<'d> ScanSource<'d> {
    /// Starts a scan, with an iterator unless that would open more than `max_tables` level-0 tables of a log family.
    pub(crate) fn scan(self, max_tables: usize, options: ReadOptions) -> FamilyScan<'d> {
        if self.needs_lookups(max_tables) {
            return FamilyScan::Lookups(self, Ok(None));
        }
        FamilyScan::Iterator(self.iterator(options))
    }

    /// Whether [`Self::scan`] would use point lookups.
    pub(crate) fn needs_lookups(self, max_tables: usize) -> bool {
        is_log(self.family) && self.level0_tables() > max_tables
    }

    pub(crate) fn level0_tables(self) -> usize {
        let tables = self.db.property_int_value_cf(self.handle, "rocksdb.num-files-at-level0");
        usize::try_from(tables.ok().flatten().unwrap_or(0)).unwrap_or(usize::MAX)
    }

    /// An iterator over the records that are not yet in a table.
    pub(crate) fn memtable(self) -> DBRawIterator<'d> {
        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::Memtable);
        self.iterator(options)
    }

    fn iterator(self, options: ReadOptions) -> DBRawIterator<'d> {
        match self.snapshot {
            Some(snapshot) => snapshot.raw_iterator_cf_opt(self.handle, options),
            None => self.db.raw_iterator_cf_opt(self.handle, options),
        }
    }

    fn get(self, key: &[u8]) -> Result<Option<Item>, Error> {
        let value = match self.snapshot {
            Some(snapshot) => snapshot.get_cf(self.handle, key),
            None => self.db.get_cf(self.handle, key),
        };
        Ok(value?.map(|value| (key.to_vec(), value)))
    }

    /// The record of the number `first` or, in `journal`, the first one that `step` finds near it.
    fn nearest(self, first: Option<u64>, step: impl Fn(u64) -> Option<u64>) -> Result<Option<Item>, Error> {
        let reach = if self.family == Family::Journal { RUN_ENTRIES } else { 1 };
        let mut numbers = std::iter::successors(first, |number| step(*number)).zip(0..reach);
        numbers.find_map(|(number, _)| self.get(&number.to_be_bytes()).transpose()).transpose()
    }

    /// The first and last key of every table, and `in_memtable`, in order. Some may be deleted.
    fn boundaries(self, in_memtable: Option<&[u8]>) -> Result<Vec<Vec<u8>>, Error> {
        let tables = self.db.live_files()?.into_iter();
        let tables = tables.filter(|table| table.column_family_name == self.family.name());
        let mut keys: Vec<_> = tables
            .flat_map(|table| [table.start_key, table.end_key])
            .flatten()
            .chain(in_memtable.map(<[u8]>::to_vec))
            .collect();
        keys.sort_unstable();
        Ok(keys)
    }

    /// The first record whose key is not below `from`.
    fn first_from(self, from: &[u8]) -> Result<Option<Item>, Error> {
        if let Some(item) = self.nearest(first_number_from(from), |number| number.checked_add(1))? {
            return Ok(Some(item));
        }
        // The memtable is read before the list of tables, so that a flush in between hides nothing.
        let mut memtable = self.memtable();
        memtable.seek(from);
        let boundaries = self.boundaries(memtable.key())?;
        let above = boundaries.iter().filter(|key| key.as_slice() >= from);
        self.end_of_run(above, |number| number.checked_sub(1).filter(|below| below.to_be_bytes().as_slice() >= from))
    }

    /// The last record whose key is at most `key`, if it is in the run that has `key` or in the last one.
    fn last_up_to(self, key: &[u8]) -> Result<Option<Item>, Error> {
        match self.get(key)? {
            Some(item) => Ok(Some(item)),
            None => Ok(self.last()?.filter(|(last, _)| last.as_slice() < key)),
        }
    }

    fn last(self) -> Result<Option<Item>, Error> {
        let mut memtable = self.memtable();
        memtable.seek_to_last();
        let boundaries = self.boundaries(memtable.key())?;
        self.end_of_run(boundaries.iter().rev(), |number| number.checked_add(1))
    }

    /// Finds the first of `keys` that has a record, and follows `step` from there for as long as there are records.
    fn end_of_run(
        self,
        mut keys: impl Iterator<Item = impl AsRef<[u8]>>,
        step: impl Fn(u64) -> Option<u64>,
    ) -> Result<Option<Item>, Error> {
        let Some(mut item) = keys.find_map(|key| self.get(key.as_ref()).transpose()).transpose()? else {
            return Ok(None);
        };
        while let Some(neighbour) = self.nearest(number(&item.0).and_then(&step), &step)? {
            item = neighbour;
        }
        Ok(Some(item))
    }
}

impl FamilyScan<'_> {
    pub(crate) const fn uses_lookups(&self) -> bool {
        matches!(self, Self::Lookups(..))
    }

    pub(crate) fn seek(&mut self, key: impl AsRef<[u8]>) {
        match self {
            Self::Iterator(iterator) => iterator.seek(key),
            Self::Lookups(source, current) => *current = source.first_from(key.as_ref()),
        }
    }

    pub(crate) fn seek_to_last(&mut self) {
        match self {
            Self::Iterator(iterator) => iterator.seek_to_last(),
            Self::Lookups(source, current) => *current = source.last(),
        }
    }

    /// Lookups do not go back across a gap.
    pub(crate) fn seek_for_prev(&mut self, key: impl AsRef<[u8]>) {
        match self {
            Self::Iterator(iterator) => iterator.seek_for_prev(key),
            Self::Lookups(source, current) => *current = source.last_up_to(key.as_ref()),
        }
    }

    /// Moves to the previous record, like [`Self::next`]. Lookups do not go back across a gap.
    pub(crate) fn prev(&mut self) {
        match self {
            Self::Iterator(iterator) if iterator.valid() => iterator.prev(),
            Self::Lookups(source, current @ Ok(Some(_))) => {
                let key = current.as_ref().ok().and_then(|item| number(&item.as_ref()?.0)?.checked_sub(1));
                *current = key.map_or(Ok(None), |key| source.get(&key.to_be_bytes()));
            }
            Self::Iterator(_) | Self::Lookups(..) => {}
        }
    }

    /// Moves to the next record. Does nothing at the end or after an error.
    pub(crate) fn next(&mut self) {
        match self {
            Self::Iterator(iterator) if iterator.valid() => iterator.next(),
            Self::Lookups(_, Ok(Some((key, _)))) => {
                let after = [key.as_slice(), &[0]].concat();
                self.seek(after);
            }
            Self::Iterator(_) | Self::Lookups(..) => {}
        }
    }

    pub(crate) fn item(&self) -> Option<(&[u8], &[u8])> {
        match self {
            Self::Iterator(iterator) => iterator.item(),
            Self::Lookups(_, Ok(Some((key, value)))) => Some((key, value)),
            Self::Lookups(..) => None,
        }
    }

    pub(crate) fn key(&self) -> Option<&[u8]> {
        self.item().map(|(key, _)| key)
    }

    pub(crate) fn status(&self) -> Result<(), Error> {
        match self {
            Self::Iterator(iterator) => iterator.status(),
            Self::Lookups(_, current) => current.as_ref().map(|_| ()).map_err(Error::clone),
        }
    }
}

fn number(key: &[u8]) -> Option<u64> {
    key.try_into().ok().map(u64::from_be_bytes)
}

/// The smallest number whose key is not below `from`.
fn first_number_from(from: &[u8]) -> Option<u64> {
    let padded = std::array::from_fn(|at| from.get(at).copied().unwrap_or(0));
    u64::from_be_bytes(padded).checked_add(u64::from(from.len() > 8))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rocksdb::WriteBatch;

    use super::*;
    use crate::storage::store::StoreOptions;
    use crate::storage::store::db::{Database, Durability, OpenMode};

    fn rest(scan: &mut FamilyScan<'_>) -> Vec<Item> {
        let mut items = Vec::new();
        while let Some((key, value)) = scan.item() {
            items.push((key.to_vec(), value.to_vec()));
            scan.next();
        }
        scan.status().unwrap();
        items
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(12))]

        /// Each step truncates the log, appends to it, and may flush.
        #[test]
        fn lookups_read_what_an_iterator_reads(
            steps in prop::collection::vec((0..4_u64, 0..5_u64, any::<bool>()), 1..10),
            from in prop::collection::vec(prop_oneof![5 => Just(0_u8), 1 => 0..20_u8], 0..10),
            (family, stride) in prop_oneof![Just((Family::Headers, 1)), (Just(Family::Journal), 1..=RUN_ENTRIES)],
        ) {
            let dir = tempfile::tempdir().unwrap();
            let database = Database::open(dir.path(), &StoreOptions::default(), &OpenMode::Create).unwrap();
            let source = database.scan_source(family).unwrap();
            let mut end = 0_u64;
            for ((cut, appended, flush), step) in steps.into_iter().zip(0_u8..) {
                let mut batch = WriteBatch::default();
                end = end.saturating_sub(cut.saturating_mul(stride));
                if cut > 0 {
                    batch.delete_range_cf(source.handle, end.to_be_bytes(), u64::MAX.to_be_bytes());
                }
                for _ in 0..appended {
                    batch.put_cf(source.handle, end.to_be_bytes(), [step]);
                    end = end.saturating_add(stride);
                }
                database.write(batch, Durability::Derived).unwrap();
                if flush {
                    database.flush().unwrap();
                }
                let scans = [source.scan(usize::MAX, ReadOptions::default()), FamilyScan::Lookups(source, Ok(None))];
                let [iterated, looked_up] = scans.map(|mut scan| {
                    scan.seek([]);
                    let all = rest(&mut scan);
                    scan.seek(&from);
                    let tail = rest(&mut scan);
                    scan.seek_to_last();
                    (all, tail, rest(&mut scan))
                });
                prop_assert_eq!(looked_up, iterated);
            }
        }
    }
}
