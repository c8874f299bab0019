//! Pruning of old block bodies, which take most of a chain's space.
//!
//! Headers, membership blocks, results, key history entries and the transaction index are never pruned. Whatever height
//! the node asks for, a body is also kept if:
//!
//! - its transactions may be unexpired, so that a syncing peer needs it to rebuild the replay-protection set;
//! - it might have to be executed again after a crash;
//! - no certificate covers it; or
//! - a snapshot that is being served needs it ([`SnapshotPin`]).

use std::ops::Range;

use quipu_crypto::id::{Height, TimeMs};
use rocksdb::WriteBatch;

use super::repair::block_read_error;
use crate::chain::block::Block;
use crate::execution::execute::replay_boundary;
use crate::storage::store::db::Database;
use crate::storage::store::error::{BlockCorruption, StoreError};
use crate::storage::store::schema::{Family, height_key, meta};
use crate::storage::store::{Store, log};

/// One step of pruning ends once it has this many bytes of membership blocks to write again, because all other writers
/// wait until that write is flushed.
const STEP_BYTES: usize = 2 * 1024 * 1024;

/// A guard that protects the blocks needed by a served snapshot from pruning.
pub(crate) struct SnapshotPin<'s> {
    store: &'s Store,
    height: Height,
}

impl Drop for SnapshotPin<'_> {
    fn drop(&mut self) {
        let mut pins = self.store.0.snapshot_pins.lock();
        if let Some(at) = pins.iter().position(|height| *height == self.height) {
            pins.swap_remove(at);
        }
    }
}

/// The batch that deletes the bodies at `heights`, and writes those of membership blocks again.
pub(crate) fn deletion(database: &Database, heights: Range<Height>) -> Result<WriteBatch, StoreError> {
    partial_deletion(database, heights, usize::MAX).map(|(batch, _)| batch)
}

/// The [`deletion`] of the start of `heights`, and the first height that it does not cover. It ends before the next
/// membership block once those that it writes have `max_bytes`.
fn partial_deletion(
    database: &Database,
    heights: Range<Height>,
    max_bytes: usize,
) -> Result<(WriteBatch, Height), StoreError> {
    let read = |family, height, damage| {
        let record = database.get(family, &height_key(height));
        let record = record.map_err(|error| block_read_error(height, error))?;
        record.ok_or(StoreError::DamagedBlock { height, damage })
    };
    let header = |height| log::check_header(height, &read(Family::Headers, height, BlockCorruption::NoHeader)?);
    let mut memberships = Vec::new();
    let mut at = heights.end.previous();
    while let Some(above) = at.filter(|height| heights.contains(height)) {
        let height = header(above)?.1.membership;
        if heights.contains(&height) {
            memberships.push(height);
        }
        at = height.previous();
    }

    let mut kept = Vec::new();
    let mut bytes = 0_usize;
    let mut end = heights.end;
    for height in memberships.into_iter().rev() {
        if bytes >= max_bytes {
            end = height;
            break;
        }
        let (record, _) = header(height)?;
        let body = read(Family::Bodies, height, BlockCorruption::NoBody)?;
        let block = Block::from_parts(record.header, record.signature, body).map_err(|error| {
            let damage = BlockCorruption::Block(error);
            StoreError::DamagedBlock { height, damage }
        })?;
        bytes = bytes.saturating_add(block.size());
        kept.push((height, block.body_bytes().to_vec()));
    }

    let bodies = database.family(Family::Bodies)?;
    let mut batch = WriteBatch::default();
    batch.delete_range_cf(bodies, height_key(heights.start), height_key(end));
    for (height, body) in kept {
        batch.put_cf(bodies, height_key(height), body);
    }
    Ok((batch, end))
}

impl Store {
    /// Protects the blocks needed by a snapshot at `height` until the guard is dropped.
    pub(crate) fn pin_snapshot(&self, height: Height) -> SnapshotPin<'_> {
        self.0.snapshot_pins.lock().push(height);
        SnapshotPin { store: self, height }
    }

    /// The last block with transactions at or below `height`, or block 0. The state is the same from there to `height`.
    pub(crate) fn last_change(&self, mut height: Height) -> Result<Height, StoreError> {
        while let Some(below) = height.previous() {
            if self.header(height)?.is_none_or(|header| header.has_transactions()) {
                break;
            }
            height = below;
        }
        Ok(height)
    }

    /// The first block that a peer needs in order to sync from a snapshot at `height`.
    fn first_needed(&self, height: Height) -> Result<Height, StoreError> {
        let snapshot_height = self.last_change(height)?;
        let boundary = replay_boundary(self.time_at(snapshot_height)?);
        let first = self.first_since(TimeMs(boundary.get().saturating_sub(self.replay_window_ms()?)))?;
        // Results are verified in ranges between heights that headers commit to, so keep the whole range containing
        // `first`.
        let header = self.header(first)?.ok_or_else(|| log::missing_header(first))?;
        Ok(snapshot_height.min(first).min(header.executed.height.next()))
    }

    /// The height below which [`Self::prune`] would remove the bodies now, if asked for those below `below`.
    ///
    /// # Errors
    /// If a header or a certificate is corrupt.
    pub fn prunable(&self, below: Height) -> Result<Height, StoreError> {
        self.prunable_at(self.view()?.height(), below)
    }

    fn prunable_at(&self, executed: Height, below: Height) -> Result<Height, StoreError> {
        let oldest = self.0.snapshot_pins.lock().iter().copied().min();
        let needed = self.first_needed(oldest.unwrap_or(executed).min(executed))?;
        Ok(below.min(needed).min(self.first_uncertified()?))
    }

    /// Removes the bodies below `below`, except those that must be kept. Returns the first unpruned height. The removed
    /// bodies are not read, so they may be corrupt. Their space is freed in the background.
    ///
    /// # Errors
    /// If a header or a membership block is corrupt, or the database fails. Some of the bodies may have been removed by
    /// then. A failed write poisons the store.
    pub fn prune(&self, below: Height) -> Result<Height, StoreError> {
        let executed = self.view()?.height();
        // Make the executed height durable, so that a crash cannot require pruned blocks to be executed again.
        self.flush()?;
        let below = self.prunable_at(executed, below)?;
        let mut from = self.pruned();
        if below <= from {
            return Ok(from);
        }
        let database = &self.0.database;
        while from < below {
            let (mut batch, end) = partial_deletion(database, from..below, STEP_BYTES)?;
            batch.put_cf(database.family(Family::Meta)?, meta::PRUNED, height_key(end));
            // Set this before deleting, so that a concurrent reader gets either the block or `NotHere`.
            self.0.missing.lock().pruned = end;
            database.write_apart(batch).map_err(|error| self.poison(error))?;
            self.note_pruned(end);
            from = end;
        }
        // Flushing the bodies has started new WAL files. The old ones stay until the other families are flushed too.
        self.flush()?;
        Ok(below)
    }

    /// The first height that no certificate covers. Such blocks keep their bodies, because only the votes in them prove
    /// that their leader was elected. Returns `Height::MAX` in a network without certificates.
    fn first_uncertified(&self) -> Result<Height, StoreError> {
        let in_force = self.header(self.tip().height)?.map_or(Height::ZERO, |tip| tip.membership);
        let in_force = self.block(in_force)?;
        let membership = in_force.as_ref().and_then(Block::membership);
        if membership.is_some_and(|membership| !membership.parameters.certificates) {
            return Ok(Height::MAX);
        }
        let newest = self.newest_certificate()?;
        Ok(newest.map_or(Height::ZERO, |newest| newest.height.next()))
    }

    /// The first block whose time is at least `time`, or the tip if all are older. Block times never decrease.
    ///
    /// # Errors
    /// If a header is corrupt.
    pub fn first_since(&self, time: TimeMs) -> Result<Height, StoreError> {
        let mut older = Height::ZERO;
        let mut since = self.tip().height;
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
        Ok(self.header(height)?.ok_or_else(|| log::missing_header(height))?.time)
    }
}
