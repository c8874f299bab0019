//! Repair of corrupt blocks: finding the block to fetch, writing it back, and truncating a corrupt tail at startup.
//!
//! A replacement is accepted only if it has the expected hash. That comes from the tip or the next header or, if the
//! next header is corrupt too, from the block's own header. If none is readable, only block 0 can be repaired, by its
//! network id. A repair changes nothing else, and never moves the tip. Truncation at startup never removes executed
//! blocks. The consensus engine fetches replacements from peers.

use std::collections::BTreeMap;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height};
use rocksdb::WriteBatch;

use crate::chain::block::Block;
use crate::storage::store::db::{Database, Durability, read_error};
use crate::storage::store::error::{BlockCorruption, StoreError};
use crate::storage::store::schema::{Family, decode_height_key, height_key};
use crate::storage::store::{Store, decoded, log};

/// The end of the log, as found at startup.
pub(crate) struct LogEnd {
    /// The last stored header or, if that is corrupt, the last of the valid headers that follow the executed height.
    pub(crate) tip: BlockId,
    /// Whether there are corrupt records above `tip`.
    pub(crate) has_corrupt_tail: bool,
}

/// Finds the end of the log. If the last header is corrupt, scans upwards from `executed` to the last valid one.
pub(crate) fn read_end(database: &Database, executed: Height) -> Result<LogEnd, StoreError> {
    let mut headers = database.iterate(Family::Headers)?;
    headers.seek_to_last();
    let last = match (headers.item(), headers.status()) {
        (Some((key, _)), _) => Some(decoded(Family::Headers, key, decode_height_key(key))?),
        (None, Err(error)) => match read_error(Family::Headers, error) {
            error if error.is_transient() => return Err(error),
            _ => None,
        },
        (None, Ok(())) => return Err(log::missing_header(Height::ZERO)),
    };
    if let Some(last) = last {
        match log::read_id(database, last) {
            Ok(tip) => {
                return Ok(LogEnd { tip, has_corrupt_tail: false });
            }
            Err(error) if last <= executed || error.is_transient() => return Err(error),
            Err(_) => {}
        }
    }
    let mut tip = log::read_id(database, executed)?;
    loop {
        match log::read_id(database, tip.height.next()) {
            Ok(next) => tip = next,
            Err(error) if error.is_transient() => return Err(error),
            Err(_) => {
                return Ok(LogEnd { tip, has_corrupt_tail: true });
            }
        }
    }
}

/// Deletes all headers and bodies above `tip`.
pub(crate) fn truncate_corrupt_tail(database: &Database, tip: BlockId) -> Result<(), StoreError> {
    let mut batch = WriteBatch::default();
    let first = height_key(tip.height.next());
    for family in [Family::Headers, Family::Bodies] {
        // Opening has flushed everything into tables. An open-ended deletion would overlap every future table, and
        // `compactor` could never separate those from the corrupt one.
        let last = database.tables(family)?.into_iter().filter_map(|table| table.end_key).max();
        if let Some(last) = last.filter(|last| last.as_slice() >= first.as_slice()) {
            batch.delete_range_cf(database.family(family)?, first.to_vec(), [last.as_slice(), &[0]].concat());
        }
    }
    database.write(batch, Durability::Synced)
}

/// The hashes that the blocks repaired in one batch give for their predecessors, by height.
pub(crate) type ExpectedHashes = BTreeMap<Height, Hash>;

impl Store {
    /// Returns the height and hash of the block to fetch after corruption was found at `height`.
    ///
    /// That is the block itself, its predecessor if the link between them is broken, or a later block that must be
    /// repaired first to learn the hash. Returns `None` if nothing is corrupt any more, or no header gives the hash.
    pub fn to_restore(&self, height: Height) -> Option<(Height, Hash)> {
        let tip = self.tip();
        let mut at = height;
        while at <= tip.height {
            match self.expected_hash(at) {
                Some(hash) if self.is_intact(at, hash) => {
                    // This block is intact, so check whether its predecessor is the one that it links to.
                    let below = at.previous().filter(|_| at == height)?;
                    let parent_hash = self.header(at).ok().flatten()?.previous;
                    return (!self.is_intact(below, parent_hash)).then_some((below, parent_hash));
                }
                Some(hash) => return Some((at, hash)),
                None => at = at.next(),
            }
        }
        None
    }

    /// The hash that the block at `height` must have, if the tip or a readable header gives it.
    fn expected_hash(&self, height: Height) -> Option<Hash> {
        let tip = self.tip();
        if height >= tip.height {
            return (height == tip.height).then_some(tip.hash);
        }
        match self.header(height.next()) {
            Ok(Some(above)) => Some(above.previous),
            _ => self.block_id(height).ok().flatten().map(|id| id.hash),
        }
    }

    /// Whether the block at `height` is readable and has this hash. For a pruned or unfetched block, only the header
    /// counts.
    fn is_intact(&self, height: Height, hash: Hash) -> bool {
        match self.read_block(height) {
            Ok(Some(block)) => block.hash() == hash,
            Err(StoreError::NotHere { .. }) => matches!(self.block_id(height), Ok(Some(id)) if id.hash == hash),
            Ok(None) | Err(_) => false,
        }
    }

    /// Adds a replacement block to `batch`, if it has the expected hash.
    pub(crate) fn put_restored(
        &self,
        batch: &mut WriteBatch,
        block: &Block,
        tip: BlockId,
        expected_hashes: &mut ExpectedHashes,
    ) -> Result<(), StoreError> {
        let id = block.id();
        let expected = expected_hashes.get(&id.height).copied().or_else(|| self.expected_hash(id.height));
        // Headers 0 and 1 can be corrupt together, as they may share an SST block. The network id is a hash of the
        // whole genesis, so it identifies block 0.
        let is_genesis = id.height == Height::ZERO && expected.is_none() && block.header().network == self.network();
        if id.height > tip.height || (expected != Some(id.hash) && !is_genesis) {
            let environment_error = self.header(id.height.next()).err().filter(StoreError::is_environmental);
            return Err(environment_error.unwrap_or(StoreError::NotRestorable { block: id, expected }));
        }
        if let Some(below) = id.height.previous() {
            expected_hashes.insert(below, block.header().previous);
        }
        log::put_block(&self.0.database, batch, block)
    }
}

/// Attributes a read error to a block if a new copy of the block could help. It cannot if the process lacks file
/// descriptors, memory or permissions.
pub(crate) fn block_read_error(height: Height, error: StoreError) -> StoreError {
    match error {
        error if error.is_environmental() && !error.is_device_error() => error,
        StoreError::Database(text) => StoreError::DamagedBlock { height, damage: BlockCorruption::Unreadable(text) },
        StoreError::Disk(text) => StoreError::DamagedBlock { height, damage: BlockCorruption::NotRead(text) },
        other => other,
    }
}
