//! Tracking of data that is absent by design: the blocks that state sync skipped ([`Gap`]), and pruned bodies.
//!
//! Headers and membership blocks are always stored. Reading absent data gives [`StoreError::NotHere`], never a
//! corruption error or an empty result. Backfill closes a gap from the top, and updates the gap in the same batch as
//! the blocks.

use quipu_crypto::id::{BlockId, Height, TimeMs};
use rocksdb::WriteBatch;
use serde::{Deserialize, Serialize};

use crate::chain::block::{Block, ExecutionCommitment};
use crate::encoding::codec;
use crate::storage::store::db::Database;
use crate::storage::store::error::StoreError;
use crate::storage::store::schema::{Family, decode_height_key, meta};
use crate::storage::store::{Store, read_meta};

/// A range of heights that state sync skipped. Their bodies, results, key history and index entries await backfill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The first height of the range.
    pub first: Height,
    /// The execution commitment at the last height of the range, taken from a later header or from the voters' reports.
    /// Backfilled results must match it.
    pub last: ExecutionCommitment,
}

/// The ranges that the store lacks because of state sync or pruning.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MissingRanges {
    pub(crate) gap: Option<Gap>,
    /// Bodies below this height were pruned.
    pub(crate) pruned: Height,
}

impl MissingRanges {
    pub(crate) fn read(database: &Database) -> Result<Self, StoreError> {
        let gap = read_meta(database, meta::GAP, |bytes| codec::decode(bytes, 128))?;
        let pruned = read_meta(database, meta::PRUNED, decode_height_key)?;
        Ok(Self { gap, pruned: pruned.unwrap_or_default() })
    }

    /// If the body at `height` lies in an absent range, returns the first height above that range.
    fn next_available_body(&self, height: Height) -> Option<Height> {
        let gap = self.gap.filter(|gap| (gap.first..=gap.last.height).contains(&height));
        let above = gap.map(|gap| gap.last.height.next());
        above.or_else(|| (height < self.pruned).then_some(self.pruned)).map(|from| from.max(self.pruned))
    }
}

impl Store {
    /// The range of heights that awaits backfill, if any.
    #[must_use]
    pub fn gap(&self) -> Option<Gap> {
        self.0.missing.lock().gap
    }

    /// The first height whose body was not pruned.
    #[must_use]
    pub fn pruned(&self) -> Height {
        self.0.missing.lock().pruned
    }

    /// The error for a missing body: [`StoreError::NotHere`] if it was pruned or is in the gap, and `corruption`
    /// otherwise.
    pub(crate) fn missing_body_error(&self, height: Height, corruption: StoreError) -> StoreError {
        match self.0.missing.lock().next_available_body(height) {
            Some(from) => StoreError::NotHere { height, from },
            None => corruption,
        }
    }

    /// The longest time that a transaction can outlive its block under any membership of the chain, in milliseconds.
    /// This bounds the blocks needed to rebuild the replay-protection set. Only the membership blocks that
    /// were appended since the last call are read.
    ///
    /// # Errors
    /// If a membership block cannot be read.
    pub fn replay_window_ms(&self) -> Result<u64, StoreError> {
        let cached = *self.0.replay_window.lock();
        let tip = self.tip();
        let mut newest: Option<BlockId> = None;
        let mut longest = 0_u64;
        let mut at = Some(tip.height);
        while let Some(height) = at {
            let membership_height = self.header(height)?.map_or(Height::ZERO, |header| header.membership);
            let id = self.block_id(membership_height)?;
            newest = newest.or(id);
            if let Some((_, window_ms)) = cached.filter(|(known, _)| Some(*known) == id) {
                longest = longest.max(window_ms);
                break;
            }
            let block = self.block(membership_height)?;
            let parameters = block.as_ref().and_then(Block::membership).map(|membership| membership.parameters);
            let window_ms = parameters.map_or(0, |parameters| parameters.latest_expiry(TimeMs::ZERO).get());
            longest = longest.max(window_ms);
            at = membership_height.previous();
        }
        // If the log was truncated meanwhile, some reads may have found nothing, or blocks of another branch.
        if self.block_id(tip.height)? == Some(tip) {
            *self.0.replay_window.lock() = newest.map(|id| (id, longest));
        } else if self.tip() != tip {
            return self.replay_window_ms();
        }
        Ok(longest)
    }

    /// Checks that no height in `first..=last` lies in the gap.
    ///
    /// # Errors
    /// [`StoreError::NotHere`] if one does.
    pub fn check_known(&self, first: Height, last: Height) -> Result<(), StoreError> {
        match self.gap() {
            Some(gap) if gap.first <= last && first <= gap.last.height => {
                Err(StoreError::NotHere { height: gap.first.max(first), from: gap.last.height.next() })
            }
            _ => Ok(()),
        }
    }

    /// Adds the new gap to `batch`. The caller updates the in-memory copy after writing the batch.
    pub(crate) fn put_gap(&self, batch: &mut WriteBatch, gap: Option<Gap>) -> Result<(), StoreError> {
        let family = self.0.database.family(Family::Meta)?;
        match gap {
            Some(gap) => batch.put_cf(family, meta::GAP, codec::encode(&gap)),
            None => batch.delete_cf(family, meta::GAP),
        }
        Ok(())
    }
}
