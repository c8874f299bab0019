//! One column family of the overlay: every version of its records, and an index that readers bring up to date.
//!
//! Execution never reads most families, so they are indexed only if a client does.

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::index::KeyIndex;
use super::records::{Records, widen};

/// The most records that a reader indexes while it holds the lock. That takes about a quarter of a millisecond.
const INDEX_STEP: usize = 512;

/// A key, and its value or `None` for a tombstone.
pub(crate) type OverlayRecord = (Vec<u8>, Option<Vec<u8>>);

/// The order in which keys are visited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Forward,
    Backward,
}

/// The records of a column family, shared between the executor and the readers.
#[derive(Debug, Default)]
pub(super) struct Column(RwLock<Contents>);

#[derive(Debug, Default)]
struct Contents {
    records: Records,
    /// The newest indexed record of each key.
    index: KeyIndex,
    /// For each indexed record, how many positions earlier its key's previous record is, or 0 if it has none.
    older: Vec<u32>,
}

/// Read access to the first records of a column.
pub(super) struct ColumnReader<'c> {
    contents: RwLockReadGuard<'c, Contents>,
    length: usize,
}

impl Column {
    /// Returns the new number of records.
    pub(super) fn append(&self, records: &Records) -> usize {
        let mut contents = self.0.write();
        contents.records.append(records);
        contents.records.len()
    }

    pub(super) fn clear(&mut self) {
        let contents = self.0.get_mut();
        contents.records.clear();
        (contents.index, contents.older) = Default::default();
    }

    /// Like [`Self::read`], if that has at most one step to index, and no other thread is in its way.
    pub(super) fn try_read(&self, length: usize) -> Option<ColumnReader<'_>> {
        let mut contents = self.0.try_read()?;
        if contents.older.len().saturating_add(INDEX_STEP) < length {
            return None;
        }
        if contents.older.len() < length {
            drop(contents);
            let mut writable = self.0.try_write()?;
            writable.index_step(length);
            contents = RwLockWriteGuard::downgrade(writable);
        }
        Some(ColumnReader { contents, length })
    }

    /// Indexes the first `length` records if necessary, and gives access to them.
    pub(super) fn read(&self, length: usize) -> ColumnReader<'_> {
        loop {
            let contents = self.0.read();
            if contents.older.len() >= length {
                return ColumnReader { contents, length };
            }
            drop(contents);
            self.0.write().index_step(length);
        }
    }

    /// Calls `visit` with the newest record of each key, in key order.
    pub(super) fn for_each_newest(&self, mut visit: impl FnMut(&[u8], Option<&[u8]>)) {
        let records = &self.0.read().records;
        for position in records.newest() {
            visit(records.key(position), records.value(position));
        }
    }
}

impl Contents {
    fn index_step(&mut self, length: usize) {
        for position in (self.older.len()..length).take(INDEX_STEP) {
            let older = self.index.insert(&self.records, position).unwrap_or(position);
            let distance = u32::try_from(position.saturating_sub(older));
            self.older.push(distance.expect("the index has 32-bit positions"));
        }
    }
}

impl ColumnReader<'_> {
    /// The value of `key`, or `Some(None)` for a tombstone.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let Contents { records, index, .. } = &*self.contents;
        Some(records.value(self.visible(index.get(records, key)?)?))
    }

    /// See [`super::OverlayView::neighbour`].
    pub(super) fn neighbour(&self, bound: Option<&[u8]>, direction: Direction) -> Option<OverlayRecord> {
        let Contents { records, index, .. } = &*self.contents;
        let visible = |newest| self.visible(newest);
        let position = match direction {
            Direction::Forward => index.ascending_from(records, bound?).find_map(visible),
            Direction::Backward => index.descending_below(records, bound).find_map(visible),
        }?;
        Some((records.key(position).to_vec(), records.value(position).map(<[u8]>::to_vec)))
    }

    /// Goes back from a record to the last one of its key that this reader may see.
    fn visible(&self, mut position: usize) -> Option<usize> {
        while position >= self.length {
            let distance = self.contents.older.get(position).filter(|distance| **distance > 0)?;
            position = position.checked_sub(widen(*distance))?;
        }
        Some(position)
    }
}
