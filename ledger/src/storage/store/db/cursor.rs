//! Ordered reads that merge the [overlay](super::overlay) with the records in RocksDB.

use std::ops::Range;

use rocksdb::Error;

use super::overlay::{Direction, OverlayRecord, OverlayView};
use super::scan::FamilyScan;
use crate::storage::store::schema::Family;

/// A cursor over a column family. Its methods behave like those of [`rocksdb::DBRawIterator`].
pub(crate) struct Cursor<'d> {
    stored: FamilyScan<'d>,
    overlay: OverlayView,
    family: Family,
    /// The bounds with which `stored` was created, if any.
    bounds: Option<Range<Vec<u8>>>,
    direction: Direction,
    /// The overlay's first record at or after the cursor, in `direction`. `stored` is placed likewise.
    ahead: Option<OverlayRecord>,
    /// Whether the cursor is at `ahead`, which is then no tombstone.
    is_in_overlay: bool,
}

impl<'d> Cursor<'d> {
    pub(super) const fn new(stored: FamilyScan<'d>, overlay: OverlayView, family: Family) -> Self {
        Self { stored, overlay, family, bounds: None, direction: Direction::Forward, ahead: None, is_in_overlay: false }
    }

    /// Applies the bounds of the RocksDB iterator to the overlay too. The caller must not seek outside of them.
    pub(super) fn within(self, bounds: Range<Vec<u8>>) -> Self {
        let bounds = Some(bounds);
        Self { bounds, ..self }
    }

    pub(crate) fn seek(&mut self, key: impl AsRef<[u8]>) {
        self.stored.seek(&key);
        self.start(Some(key.as_ref()), Direction::Forward);
    }

    pub(crate) fn seek_for_prev(&mut self, key: impl AsRef<[u8]>) {
        self.stored.seek_for_prev(&key);
        self.start(Some(&successor(key.as_ref())), Direction::Backward);
    }

    pub(crate) fn seek_to_first(&mut self) {
        let start = self.bounds.as_ref().map(|bounds| bounds.start.clone());
        self.seek(start.unwrap_or_default());
    }

    pub(crate) fn seek_to_last(&mut self) {
        self.stored.seek_to_last();
        let end = self.bounds.as_ref().map(|bounds| bounds.end.clone());
        self.start(end.as_deref(), Direction::Backward);
    }

    /// Does nothing at the end, or after an error.
    pub(crate) fn next(&mut self) {
        self.step(Direction::Forward);
    }

    /// Does nothing at the end, or after an error.
    pub(crate) fn prev(&mut self) {
        self.step(Direction::Backward);
    }

    pub(crate) fn item(&self) -> Option<(&[u8], &[u8])> {
        match &self.ahead {
            Some((key, value)) if self.is_in_overlay => Some((key, value.as_deref()?)),
            _ => self.stored.item(),
        }
    }

    pub(crate) fn key(&self) -> Option<&[u8]> {
        self.item().map(|(key, _)| key)
    }

    pub(crate) fn status(&self) -> Result<(), Error> {
        self.stored.status()
    }

    fn start(&mut self, bound: Option<&[u8]>, direction: Direction) {
        self.direction = direction;
        self.look_ahead(bound);
        self.settle();
    }

    fn step(&mut self, direction: Direction) {
        let Some(key) = self.key() else { return };
        if direction != self.direction {
            let key = key.to_vec();
            match direction {
                Direction::Forward => self.seek(key),
                Direction::Backward => self.seek_for_prev(key),
            }
        }
        if self.is_in_overlay {
            self.pass_overlay_record();
        } else {
            self.pass_stored_record();
        }
        self.settle();
    }

    /// Moves on to the first record that is not deleted.
    fn settle(&mut self) {
        self.is_in_overlay = false;
        loop {
            let stored = self.stored.key();
            if let Some(deleted) = stored.and_then(|key| self.overlay.deleted_range(self.family, key)) {
                match self.direction {
                    Direction::Forward => self.stored.seek(&deleted.end),
                    Direction::Backward => self.stored.prev(),
                }
                continue;
            }
            let Some((key, value)) = &self.ahead else { return };
            let is_stored_first = match (stored, self.direction) {
                (Some(stored), Direction::Forward) => stored < key.as_slice(),
                (Some(stored), Direction::Backward) => stored > key.as_slice(),
                // After an error, the next record is unknown.
                (None, _) => self.stored.status().is_err(),
            };
            if is_stored_first {
                return;
            }
            if value.is_some() && self.overlay.deleted_range(self.family, key).is_none() {
                self.is_in_overlay = true;
                return;
            }
            self.pass_overlay_record();
        }
    }

    /// Moves past `ahead`, and past the stored record that it replaces.
    fn pass_overlay_record(&mut self) {
        let Some((mut key, _)) = self.ahead.take() else { return };
        if self.stored.key() == Some(&key) {
            self.pass_stored_record();
        }
        if self.direction == Direction::Forward {
            key.push(0);
        }
        self.look_ahead(Some(&key));
    }

    fn pass_stored_record(&mut self) {
        match self.direction {
            Direction::Forward => self.stored.next(),
            Direction::Backward => self.stored.prev(),
        }
    }

    fn look_ahead(&mut self, bound: Option<&[u8]>) {
        let found = self.overlay.neighbour(self.family, bound, self.direction);
        self.ahead = found.filter(|(key, _)| self.bounds.as_ref().is_none_or(|bounds| bounds.contains(key)));
    }
}

/// The smallest key above `key`.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
