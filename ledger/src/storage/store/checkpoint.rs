//! Checkpoints of a live store, and their conversion into the store of a new incarnation.
//!
//! A checkpoint is crash-consistent, with all derived data at one height. A copy that is given to a new incarnation
//! keeps none of the old one's votes or acknowledgements. Backups add a manifest on top of this.

use std::path::Path;

use quipu_crypto::id::{BlockId, Height, Incarnation, NetworkId};
use rocksdb::WriteBatch;

use super::db::Durability;
use super::schema::{Family, VoteRecord, meta};
use super::{OpenError, Store, StoreError, schema};
use crate::encoding::codec;

/// A store's identity and progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreSummary {
    /// The network that the chain belongs to.
    pub network: NetworkId,
    /// The incarnation of the node that owns the store.
    pub incarnation: Incarnation,
    /// The last block of the log.
    pub tip: BlockId,
    /// The last executed height.
    pub executed: Height,
    /// The height of the newest certificate, or 0 if there is none (block 0 needs none).
    pub certified: Height,
}

impl Store {
    /// Returns the store's identity and progress.
    ///
    /// # Errors
    /// If the newest certificate or the record of the executed height is corrupt.
    pub fn summary(&self) -> Result<StoreSummary, StoreError> {
        let newest = self.newest_certificate()?;
        Ok(StoreSummary {
            network: self.network(),
            incarnation: self.incarnation(),
            tip: self.tip(),
            executed: self.view()?.height(),
            certified: newest.map_or(Height::ZERO, |certificate| certificate.height),
        })
    }

    /// Creates a RocksDB checkpoint in `dir`, which must not exist, though its parent must. Writes may continue
    /// meanwhile. Files are hard-linked if possible, so a checkpoint on the same file system takes little space.
    ///
    /// # Errors
    /// If the database fails or `dir` cannot be written.
    pub fn checkpoint(&self, dir: &Path) -> Result<(), StoreError> {
        self.check_writable()?;
        self.0.database.checkpoint(dir)
    }

    /// Assigns the store in `dir` to a new `incarnation`, and clears the old one's vote, start counter, recovery
    /// target, last signed block, lock and peer watermarks.
    ///
    /// # Errors
    /// Like [`Self::open`], or if the write fails.
    pub fn reset_incarnation(dir: &Path, incarnation: Incarnation) -> Result<(), OpenError> {
        let store = Self::open(dir)?;
        let database = &store.0.database;
        let family = database.family(Family::Meta)?;
        let mut batch = WriteBatch::default();
        batch.put_cf(family, meta::INCARNATION, incarnation.0);
        for key in [meta::START, meta::RECOVER, meta::SIGNED, meta::LOCK] {
            batch.delete_cf(family, key);
        }
        for peer in store.peer_watermarks()?.into_keys() {
            batch.delete_cf(family, schema::peer_watermark_key(peer));
        }
        // Clear the vote, but keep the tip's term: the node must never campaign in a term below it.
        let vote = VoteRecord { term: store.tip().term, voted_for: None };
        batch.put_cf(family, meta::VOTE, codec::encode(&vote));
        database.write(batch, Durability::Synced)?;
        Ok(store.flush()?)
    }
}
