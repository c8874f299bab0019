//! Keeps what is done about damaged blocks: which block of which hash stood where one cannot be read, writing it back,
//! and where the log ends when its last records are damaged.
//!
//! Invariants: a block is written back only where the chain names its hash: the header above it does, or the tip, or,
//! where that is damaged too, the sound header that is stored at its own height; where none of them can be read, block
//! 0 alone, for its network. Nothing else moves by it, the tip least of all. At opening the log is cut only behind what
//! is executed. Leaves asking the peers to the engine.

use std::collections::BTreeMap;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height};
use rocksdb::WriteBatch;

use crate::block::Block;
use crate::store::db::{Database, Durability, bulk_read, failed};
use crate::store::error::{BlockDamage, StoreError};
use crate::store::schema::{Family, decode_height_key, height_key};
use crate::store::{Store, decoded, log};

/// Where the log ends.
pub(crate) struct End {
    /// The last block whose header is sound, with all between it and what is executed.
    pub(crate) tip: BlockId,
    /// Whether records above it are damaged.
    pub(crate) damaged: bool,
}

/// Finds where the log ends: at its last header, or, where that is damaged, at the last sound one that is not below
/// `executed`.
pub(crate) fn read_end(database: &Database, executed: Height) -> Result<End, StoreError> {
    let mut headers = database.scan(Family::Headers, None, bulk_read())?;
    headers.seek_to_last();
    let last = match (headers.item(), headers.status()) {
        (Some((key, _)), _) => Some(decoded(Family::Headers, key, decode_height_key(key))?),
        (None, Err(error)) => match failed(Family::Headers, error) {
            error if error.may_pass() => return Err(error),
            _ => None,
        },
        (None, Ok(())) => return Err(log::missing(Height::ZERO)),
    };
    if let Some(last) = last {
        match log::read_id(database, last) {
            Ok(tip) => return Ok(End { tip, damaged: false }),
            Err(error) if last <= executed || error.may_pass() => return Err(error),
            Err(_) => {}
        }
    }
    let mut tip = log::read_id(database, executed)?;
    loop {
        match log::read_id(database, tip.height.next()) {
            Ok(next) => tip = next,
            Err(error) if error.may_pass() => return Err(error),
            Err(_) => return Ok(End { tip, damaged: true }),
        }
    }
}

/// Cuts off what stands above the tip.
pub(crate) fn cut_damaged(database: &Database, tip: BlockId) -> Result<(), StoreError> {
    let mut batch = WriteBatch::default();
    let first = height_key(tip.height.next());
    for family in [Family::Headers, Family::Bodies] {
        // Opening has flushed everything into tables. An open-ended deletion would overlap every future table, and
        // `compactor` could never separate those from the damaged one.
        let last = database
            .tables(family)?
            .into_iter()
            .filter_map(|table| table.end_key)
            .max();
        if let Some(last) = last.filter(|last| last.as_slice() >= first.as_slice()) {
            batch.delete_range_cf(
                database.family(family)?,
                first.to_vec(),
                [last.as_slice(), &[0]].concat(),
            );
        }
    }
    database.write(batch, Durability::Synced)
}

/// What the blocks that are written back in one batch say of those below them.
pub(crate) type Named = BTreeMap<Height, Hash>;

impl Store {
    /// Which block is to be written back, and its hash, where the one at `height` was found damaged: that one, or the
    /// one below it which it does not follow on, or one above it that must be sound first, so that the hash is known.
    /// `None` where nothing is damaged (any more), or where no header tells the hash.
    pub fn to_restore(&self, height: Height) -> Option<(Height, Hash)> {
        let tip = self.tip();
        let mut at = height;
        while at <= tip.height {
            match self.expected(at) {
                Some(hash) if self.is_sound(at, hash) => {
                    // The damage that was found is that the one below is another than it names.
                    let below = at.previous().filter(|_| at == height)?;
                    let named = self.header(at).ok().flatten()?.previous;
                    return (!self.is_sound(below, named)).then_some((below, named));
                }
                Some(hash) => return Some((at, hash)),
                None => at = at.next(),
            }
        }
        None
    }

    /// The hash that the chain has at `height`.
    fn expected(&self, height: Height) -> Option<Hash> {
        let tip = self.tip();
        if height >= tip.height {
            return (height == tip.height).then_some(tip.hash);
        }
        match self.header(height.next()) {
            Ok(Some(above)) => Some(above.previous),
            _ => self.block_id(height).ok().flatten().map(|id| id.hash),
        }
    }

    /// Whether the block at `height` can be read and has that hash; of one whose body is not kept here, the header.
    fn is_sound(&self, height: Height, hash: Hash) -> bool {
        match self.read_block(height) {
            Ok(Some(block)) => block.hash() == hash,
            Err(StoreError::NotHere { .. }) => matches!(self.block_id(height), Ok(Some(id)) if id.hash == hash),
            Ok(None) | Err(_) => false,
        }
    }

    /// Puts a block back where the chain names its hash.
    pub(crate) fn put_restored(
        &self,
        batch: &mut WriteBatch,
        block: &Block,
        tip: BlockId,
        named: &mut Named,
    ) -> Result<(), StoreError> {
        let id = block.id();
        let expected = named.get(&id.height).copied().or_else(|| self.expected(id.height));
        // What names block 0 may be damaged with it, in one block of a table; the network's id is a hash of all of it.
        let is_genesis = id.height == Height::ZERO && expected.is_none() && block.header().network == self.network();
        if id.height > tip.height || (expected != Some(id.hash) && !is_genesis) {
            let unread = self.header(id.height.next()).err().filter(StoreError::is_environmental);
            return Err(unread.unwrap_or(StoreError::NotRestorable { block: id, expected }));
        }
        if let Some(below) = id.height.previous() {
            named.insert(below, block.header().previous);
        }
        log::put_block(&self.0.database, batch, block)
    }
}

/// Attributes a read error to a block if a new copy of the block could help. It cannot if the process lacks file
/// descriptors, memory or permissions.
pub(crate) fn unreadable(height: Height, error: StoreError) -> StoreError {
    match error {
        error if error.is_environmental() && !error.is_device_error() => error,
        StoreError::Database(text) => StoreError::DamagedBlock {
            height,
            damage: BlockDamage::Unreadable(text),
        },
        StoreError::Disk(text) => StoreError::DamagedBlock {
            height,
            damage: BlockDamage::NotRead(text),
        },
        other => other,
    }
}
