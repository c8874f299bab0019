//! Keeps how old bodies are removed: they are most of what a chain takes.
//!
//! Invariants: headers, membership blocks, results, histories' positions and the index of transactions stay; so do the
//! bodies whose transactions may still be remembered, of which another node makes its replay memory, those that a crash
//! may have executed again, and those that no certificate covers. What belongs to a state image stays for as long as
//! that is offered ([`Offered`]). Leaves how much to keep to the node.

use quipu_crypto::id::{Height, TimeMs};
use rocksdb::WriteBatch;

use crate::block::Block;
use crate::execute::replay_boundary;
use crate::store::db::Durability;
use crate::store::error::StoreError;
use crate::store::schema::{Family, height_key, meta};
use crate::store::{Store, log};

/// A state image that is offered to others.
pub(crate) struct Offered<'s> {
    store: &'s Store,
    height: Height,
}

impl Drop for Offered<'_> {
    fn drop(&mut self) {
        let mut offered = self.store.offered();
        if let Some(at) = offered.iter().position(|height| *height == self.height) {
            offered.swap_remove(at);
        }
    }
}

impl Store {
    /// Keeps the blocks that belong to an image of the state after `height`.
    pub(crate) fn offer(&self, height: Height) -> Offered<'_> {
        self.offered().push(height);
        Offered { store: self, height }
    }

    /// The last block with transactions up to `height`: from there on the state is the same.
    pub(crate) fn last_change(&self, mut height: Height) -> Result<Height, StoreError> {
        while let Some(below) = height.previous() {
            if self.header(height)?.is_none_or(|header| header.has_transactions()) {
                break;
            }
            height = below;
        }
        Ok(height)
    }

    /// The first block that is needed to make a node of an image of the state after `height`.
    fn first_needed(&self, height: Height) -> Result<Height, StoreError> {
        let image = self.last_change(height)?;
        let boundary = replay_boundary(self.time_at(image)?);
        let first = self.first_since(TimeMs(boundary.get().saturating_sub(self.longest_memory()?)))?;
        // Results are judged in pieces between two heights that headers name: the piece with `first` must be whole.
        let header = self.header(first)?.ok_or_else(|| log::missing(first))?;
        Ok(image.min(first).min(header.executed.height.next()))
    }

    /// Removes the bodies below `below`, as far as they may go; answers with the first height that has its body still.
    ///
    /// # Errors
    /// Where a table is damaged, or the database fails. A failed write poisons the store.
    pub fn prune(&self, below: Height) -> Result<Height, StoreError> {
        let executed = self.view()?.height();
        // What is executed now is in the tables then: no crash takes it back.
        self.flush()?;
        let oldest = self.offered().iter().copied().min();
        let needed = self.first_needed(oldest.unwrap_or(executed).min(executed))?;
        let below = below.min(needed).min(self.proven()?);
        let from = self.pruned();
        if below <= from {
            return Ok(from);
        }
        let database = &self.0.database;
        let (first, end) = (height_key(from), height_key(below));
        // Merging a damaged table would end every write for good.
        database.check_tables(Family::Bodies, (&first, &end), || true)?;
        let (bodies, mut batch) = (database.family(Family::Bodies)?, WriteBatch::default());
        batch.delete_range_cf(bodies, first, end);
        let mut at = below.previous();
        while let Some(height) = at.filter(|height| *height >= from) {
            let in_force = self.header(height)?.map_or(Height::ZERO, |header| header.membership);
            if in_force >= from {
                let block = self.block(in_force)?.ok_or_else(|| log::missing(in_force))?;
                batch.put_cf(bodies, height_key(in_force), block.body_bytes());
            }
            at = in_force.previous();
        }
        batch.put_cf(database.family(Family::Meta)?, meta::PRUNED, end);
        // Whoever reads meanwhile finds the block, or hears that it is not here.
        self.missing().pruned = below;
        let written = database.write(batch, Durability::Synced);
        written.map_err(|error| self.poison(error))?;
        // From the first: a stop may have cut off the merge before.
        database.compact(Family::Bodies, &height_key(Height::ZERO), &end)?;
        Ok(below)
    }

    /// The first block that no certificate covers: without its votes, nothing would show that its leader was elected.
    /// Where there are no certificates, nobody waits for one.
    fn proven(&self) -> Result<Height, StoreError> {
        let in_force = self
            .header(self.tip().height)?
            .map_or(Height::ZERO, |tip| tip.membership);
        let in_force = self.block(in_force)?;
        let membership = in_force.as_ref().and_then(Block::membership);
        if membership.is_some_and(|membership| !membership.parameters.certificates) {
            return Ok(Height::MAX);
        }
        let newest = self.newest_certificate()?;
        Ok(newest.map_or(Height::ZERO, |newest| newest.height.next()))
    }

    /// The first block that is not older than `time`, the tip where all are. Times never fall.
    ///
    /// # Errors
    /// Where a header is damaged.
    pub fn first_since(&self, time: TimeMs) -> Result<Height, StoreError> {
        let (mut older, mut since) = (Height::ZERO, self.tip().height);
        while since.since(older) > 1 {
            let middle = older.plus(since.since(older).div_euclid(2));
            if self.time_at(middle)? < time {
                older = middle;
            } else {
                since = middle;
            }
        }
        Ok(if self.time_at(older)? < time { since } else { older })
    }

    fn time_at(&self, height: Height) -> Result<TimeMs, StoreError> {
        Ok(self.header(height)?.ok_or_else(|| log::missing(height))?.time)
    }
}
