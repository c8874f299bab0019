//! Merkle paths from a block to a later header's `chain_root`, and lookup of certified heights.
//!
//! The roots of complete subtrees are computed from the headers on first use, or by [`Store::prepare_chain_proofs`],
//! and cached in memory, at 32 bytes per 1,024 blocks. Only executed blocks are cached, so a truncation never
//! invalidates the cache.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_crypto::merkle::{self, Frontier};

use crate::chain::rules;
use crate::storage::store::db::cursor::Cursor;
use crate::storage::store::db::read_error;
use crate::storage::store::error::{BlockCorruption, StoreError};
use crate::storage::store::schema::{Family, decode_header_record, decode_height_key, height_key};
use crate::storage::store::{Store, decoded, log};

/// The number of blocks in a cached subtree. It is a power of two, so the subtree roots are nodes of the full tree and
/// can serve as the leaves of its upper part.
const SUBTREE_BLOCKS: u64 = 1024;

/// The roots of the complete subtrees, from block 0 on.
#[derive(Default)]
pub(crate) struct ChainSubtrees(Vec<Hash>);

impl Store {
    /// Reads the headers of all executed blocks and caches what proofs need of them, which the first proof would do
    /// otherwise. That takes seconds on a long chain. Proofs can be built meanwhile, and share the work.
    ///
    /// Reading takes locks that writers need, so do not call this on a thread of low priority. If a header is corrupt,
    /// nothing stays cached, and the error is left to the proof that needs the header.
    pub fn prepare_chain_proofs(&self) {
        let executed = self.0.position.lock().executed;
        let end = Height(executed.get().div_euclid(SUBTREE_BLOCKS).saturating_mul(SUBTREE_BLOCKS));
        let computed = self.frontier_below(end).ok().map(|frontier| rules::chain_root(&frontier));
        let expected = self.header(end).ok().flatten().map(|header| header.chain_root);
        // A root that was computed from a corrupt hash would outlast the repair of its header.
        if computed.is_none() || computed != expected {
            self.0.chain_subtrees.lock().0.clear();
        }
    }

    /// The Merkle path from the block at `height` to the `chain_root` of the executed block at `below`. Empty unless
    /// `height < below`.
    ///
    /// # Errors
    /// If a header is corrupt.
    pub(crate) fn chain_path(&self, height: Height, below: Height) -> Result<Vec<Hash>, StoreError> {
        self.branch_path(height, below, &[])
    }

    /// The Merkle path from the block at `height` to the `chain_root` of a header on a fork. That chain shares the
    /// blocks below `fork` with this one, and continues with the block hashes `fork_hashes`.
    ///
    /// # Errors
    /// If a header is corrupt.
    pub(crate) fn branch_path(
        &self,
        height: Height,
        fork: Height,
        fork_hashes: &[Hash],
    ) -> Result<Vec<Hash>, StoreError> {
        // A header needs no path to its own block, which is not among the leaves of its `chain_root`.
        if height >= fork.plus(u64::try_from(fork_hashes.len()).unwrap_or(u64::MAX)) {
            return Ok(Vec::new());
        }
        let executed = fork.min(self.0.position.lock().executed);
        let (mut subtree_roots, mut rest) = self.subtrees_below(executed)?;
        rest.extend(self.chain_leaves(executed.get(), fork.since(executed))?);
        rest.extend(fork_hashes.iter().map(rules::chain_leaf));
        let subtree = height.get().div_euclid(SUBTREE_BLOCKS);
        let offset = height.get().rem_euclid(SUBTREE_BLOCKS);
        let length = usize::try_from(SUBTREE_BLOCKS).unwrap_or(usize::MAX);
        let leaves = match usize::try_from(subtree).unwrap_or(usize::MAX).checked_sub(subtree_roots.len()) {
            None => self.chain_leaves(subtree.saturating_mul(SUBTREE_BLOCKS), SUBTREE_BLOCKS)?,
            Some(later) => rest.chunks(length).nth(later).unwrap_or_default().to_vec(),
        };
        subtree_roots.extend(rest.chunks(length).map(merkle::root));
        let parts =
            [(leaves, offset), (subtree_roots, subtree)].map(|(leaves, index)| merkle::prove_inclusion(&leaves, index));
        Ok(parts.into_iter().flatten().flat_map(|proof| proof.path).collect())
    }

    /// The Merkle frontier over the blocks below `height`, which must be executed.
    ///
    /// # Errors
    /// If a header is corrupt.
    pub(crate) fn frontier_below(&self, height: Height) -> Result<Frontier, StoreError> {
        let (subtree_roots, rest) = self.subtrees_below(height)?;
        let peaks = [subtree_roots, rest].into_iter().flat_map(|leaves| {
            let mut frontier = Frontier::new();
            leaves.into_iter().for_each(|leaf| frontier.push(leaf));
            frontier.peaks().to_vec()
        });
        Ok(Frontier::from_peaks(height.get(), peaks.collect()).unwrap_or_default())
    }

    /// The first height at or above `first` that has a certificate.
    ///
    /// # Errors
    /// If the database fails.
    pub(crate) fn certified_from(&self, first: Height) -> Result<Option<Height>, StoreError> {
        let mut records = self.0.database.iterate(Family::Certificates)?;
        records.seek(height_key(first));
        certified_at(&records)
    }

    /// The last height at or below `last` that has a certificate.
    ///
    /// # Errors
    /// If the database fails.
    pub(crate) fn certified_to(&self, last: Height) -> Result<Option<Height>, StoreError> {
        let mut records = self.0.database.iterate(Family::Certificates)?;
        records.seek_for_prev(height_key(last));
        certified_at(&records)
    }

    /// For the blocks below `height`, returns the roots of the complete subtrees and the remaining leaves.
    fn subtrees_below(&self, height: Height) -> Result<(Vec<Hash>, Vec<Hash>), StoreError> {
        debug_assert!(height <= self.0.position.lock().executed, "only executed blocks may be cached");
        let complete = height.get().div_euclid(SUBTREE_BLOCKS);
        // The lock is released after each subtree, so that a proof that needs few of them does not wait for all.
        let subtree_roots: Vec<Hash> = loop {
            let mut cache = self.0.chain_subtrees.lock();
            if let Some(roots) = cache.0.get(..usize::try_from(complete).unwrap_or(usize::MAX)) {
                break roots.to_vec();
            }
            let next = u64::try_from(cache.0.len()).unwrap_or(u64::MAX);
            let leaves = self.chain_leaves(next.saturating_mul(SUBTREE_BLOCKS), SUBTREE_BLOCKS)?;
            cache.0.push(merkle::root(&leaves));
        };
        let rest =
            self.chain_leaves(complete.saturating_mul(SUBTREE_BLOCKS), height.get().rem_euclid(SUBTREE_BLOCKS))?;
        Ok((subtree_roots, rest))
    }

    /// The leaves of `count` blocks from `first` on.
    fn chain_leaves(&self, first: u64, count: u64) -> Result<Vec<Hash>, StoreError> {
        let mut records = self.0.database.iterate(Family::Headers)?;
        records.seek(height_key(Height(first)));
        let mut leaves = Vec::new();
        for height in (first..).zip(0..count).map(|(height, _)| Height(height)) {
            let record = records.item().filter(|(key, _)| *key == height_key(height));
            let Some((_, record)) = record else {
                records.status().map_err(|error| read_error(Family::Headers, error))?;
                return Err(log::missing_header(height));
            };
            // The stored hash is not checked against its header, because the path's recipient verifies it against a
            // root.
            let record = decode_header_record(record)
                .map_err(|error| StoreError::DamagedBlock { height, damage: BlockCorruption::Record(error) })?;
            leaves.push(rules::chain_leaf(&record.hash));
            records.next();
        }
        Ok(leaves)
    }
}

fn certified_at(records: &Cursor<'_>) -> Result<Option<Height>, StoreError> {
    records.status().map_err(|error| read_error(Family::Certificates, error))?;
    let key = records.key();
    key.map(|key| decoded(Family::Certificates, key, decode_height_key(key))).transpose()
}
