//! Keeps how a store is copied while it is in use, and how such a copy becomes the store of another node.
//!
//! Invariants: a copy is what a crash at that moment would have left, with everything derived at one height; a copy for
//! another incarnation has promised nothing. Leaves where copies go, and what proves them whole, to `crate::backup`.

use std::path::Path;

use quipu_crypto::id::{BlockId, Height, Incarnation, NetworkId};
use rocksdb::WriteBatch;

use super::db::Durability;
use super::schema::{Family, VoteRecord, meta};
use super::{OpenError, Store, StoreError, schema};
use crate::codec;

/// Whose a store is, and how far it has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The network of its chain.
    pub network: NetworkId,
    /// The incarnation that it is the store of.
    pub incarnation: Incarnation,
    /// The last block of its log.
    pub tip: BlockId,
    /// The last height that it has executed.
    pub executed: Height,
    /// The height of its newest certificate; 0 for none, which block 0 does not need.
    pub certified: Height,
}

impl Store {
    /// Whose the store is, and how far it has come.
    ///
    /// # Errors
    /// Where a record of that is damaged.
    pub fn standing(&self) -> Result<Standing, StoreError> {
        let newest = self.newest_certificate()?;
        Ok(Standing {
            network: self.network(),
            incarnation: self.incarnation(),
            tip: self.tip(),
            executed: self.view()?.height(),
            certified: newest.map_or(Height::ZERO, |certificate| certificate.height),
        })
    }

    /// Makes a copy of the store in `dir`, which must not exist; the directory above it must. The store may be written
    /// meanwhile. Nothing is copied that can be linked, so `dir` costs little on the store's own file system.
    ///
    /// # Errors
    /// Where the database fails, or `dir` cannot be written.
    pub fn checkpoint(&self, dir: &Path) -> Result<(), StoreError> {
        self.check_writable()?;
        self.0.database.checkpoint(dir)
    }

    /// Makes the copy in `dir` the store of `incarnation`: nothing is left in it of what another one has promised, or
    /// has seen others promise.
    ///
    /// # Errors
    /// As [`Self::open`], or where it cannot be written.
    pub fn renew(dir: &Path, incarnation: Incarnation) -> Result<(), OpenError> {
        let store = Self::open(dir)?;
        let database = &store.0.database;
        let family = database.family(Family::Meta)?;
        let mut batch = WriteBatch::default();
        batch.put_cf(family, meta::INCARNATION, incarnation.0);
        for key in [meta::START, meta::RECOVER, meta::SIGNED] {
            batch.delete_cf(family, key);
        }
        for peer in store.promises()?.into_keys() {
            batch.delete_cf(family, schema::promise_key(peer));
        }
        // No vote of its own. The term is a fact of the chain: in an earlier one it must never stand for election.
        let vote = VoteRecord {
            term: store.tip().term,
            voted_for: None,
        };
        batch.put_cf(family, meta::VOTE, codec::encode(&vote));
        database.write(batch, Durability::Synced)?;
        Ok(store.flush()?)
    }
}
