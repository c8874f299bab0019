//! Keeps what the store knows to be missing: bodies, results, history and index of heights that a node passed over when
//! it took a state image ([`Gap`]), and bodies that were pruned.
//!
//! Invariants: headers and membership blocks are always there; what is missing is never taken for damage, nor for what
//! never was. A gap is closed from its upper end, each piece in one batch with what is left of the gap.

use quipu_crypto::id::{Height, TimeMs};
use rocksdb::WriteBatch;
use serde::{Deserialize, Serialize};

use crate::block::{Block, Executed};
use crate::codec;
use crate::store::db::Database;
use crate::store::error::StoreError;
use crate::store::schema::{Family, decode_height_key, meta};
use crate::store::{Store, read_meta};

/// Heights of which only the headers are here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The first of them.
    pub first: Height,
    /// The quadruple after the last of them, as a later header names it: what is fetched must lead to it.
    pub last: Executed,
}

/// All that is missing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Missing {
    pub(crate) gap: Option<Gap>,
    /// Bodies below this height were pruned.
    pub(crate) pruned: Height,
}

impl Missing {
    pub(crate) fn read(database: &Database) -> Result<Self, StoreError> {
        let gap = read_meta(database, meta::GAP, |bytes| codec::decode(bytes, 128))?;
        let pruned = read_meta(database, meta::PRUNED, decode_height_key)?;
        Ok(Self {
            gap,
            pruned: pruned.unwrap_or_default(),
        })
    }

    /// Where the body at `height` is known to be missing, the first height above it that has one.
    fn body(&self, height: Height) -> Option<Height> {
        let gap = self.gap.filter(|gap| (gap.first..=gap.last.height).contains(&height));
        let above = gap.map(|gap| gap.last.height.next());
        above
            .or_else(|| (height < self.pruned).then_some(self.pruned))
            .map(|from| from.max(self.pruned))
    }
}

impl Store {
    /// The heights of which only the headers are here, where there are some.
    #[must_use]
    pub fn gap(&self) -> Option<Gap> {
        self.missing().gap
    }

    /// The first height whose body was not pruned.
    #[must_use]
    pub fn pruned(&self) -> Height {
        self.missing().pruned
    }

    /// The error of a block whose body is not there: it was never here, or is here no more, or it is damaged.
    pub(crate) fn no_body(&self, height: Height, damage: StoreError) -> StoreError {
        match self.missing().body(height) {
            Some(from) => StoreError::NotHere { height, from },
            None => damage,
        }
    }

    /// How long after its block the id of a transaction may be remembered, by the membership of the chain that allows
    /// most, ms.
    ///
    /// # Errors
    /// Where a membership block cannot be read.
    pub fn longest_memory(&self) -> Result<u64, StoreError> {
        let mut longest = 0;
        let mut at = Some(self.tip().height);
        while let Some(height) = at {
            let in_force = self.header(height)?.map_or(Height::ZERO, |header| header.membership);
            let block = self.block(in_force)?;
            let parameters = block
                .as_ref()
                .and_then(Block::membership)
                .map(|membership| membership.parameters);
            let memory = parameters.map_or(0, |parameters| parameters.latest_expiry(TimeMs::ZERO).get());
            longest = longest.max(memory);
            at = in_force.previous();
        }
        Ok(longest)
    }

    /// Whether everything is known here that happened from `first` to `last`.
    ///
    /// # Errors
    /// [`StoreError::NotHere`] where some of it is not.
    pub fn check_known(&self, first: Height, last: Height) -> Result<(), StoreError> {
        match self.gap() {
            Some(gap) if gap.first <= last && first <= gap.last.height => Err(StoreError::NotHere {
                height: gap.first.max(first),
                from: gap.last.height.next(),
            }),
            _ => Ok(()),
        }
    }

    /// Puts what is left of the gap into a batch; the caller sets it when that is written.
    pub(crate) fn put_gap(&self, batch: &mut WriteBatch, gap: Option<Gap>) -> Result<(), StoreError> {
        let family = self.0.database.family(Family::Meta)?;
        match gap {
            Some(gap) => batch.put_cf(family, meta::GAP, codec::encode(&gap)),
            None => batch.delete_cf(family, meta::GAP),
        }
        Ok(())
    }
}
