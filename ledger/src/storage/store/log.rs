//! The log side of the store: blocks, certificates and Raft's durable state. One thread writes them, in group commits.
//!
//! Heights are consecutive, each block links to the previous one, terms never decrease, and executed blocks are never
//! truncated. A change that would break this poisons the store. So does a failed write: it is not retried, because the
//! disk's contents are unknown after a failed fsync. Blocks are checked for corruption when they are read.

pub(crate) mod chain_proofs;
pub(crate) mod gap;
mod headers_only;
pub(crate) mod prune;
pub(crate) mod repair;
pub(crate) mod uncached_reader;

use std::collections::BTreeMap;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{BlockId, Height, Slot, Term};
use quipu_crypto::merkle::Frontier;
use rocksdb::WriteBatch;

use self::repair::{ExpectedHashes, block_read_error};
use super::db::{Database, Durability};
use super::error::{BlockCorruption, StoreError};
use super::schema::{
    Family, HeaderRecord, PeerWatermarkRecord, SignedRecord, VoteRecord, decode_header_record, decode_height_key,
    height_key, meta,
};
use super::{Store, decoded, level, read_meta, schema};
use crate::chain::block::{Block, Header};
use crate::chain::certificate::Certificate;
use crate::chain::rules;
use crate::encoding::codec;
use crate::encoding::limits::{MAX_CERTIFICATE_BYTES, MAX_HEADER_BYTES};

/// A change to the log or to Raft's durable state.
#[derive(Clone, Debug)]
pub enum LogChange {
    /// Sets the node's current term and its vote in that term.
    Vote(VoteRecord),
    /// Removes the blocks from this height on.
    Truncate {
        /// The first height to remove.
        from: Height,
    },
    /// Appends a block.
    Append(Block),
    /// Repairs a corrupt block by overwriting it with a valid copy.
    Restore(Block),
    /// Records a height that is known to be committed.
    CommitHint(Height),
    /// Stores a commit certificate under the height that it certifies.
    Certify(Certificate),
    /// Records a peer's watermark, which lets the peer detect lost writes when it restarts.
    Remember {
        /// The peer whose watermark it is.
        peer: Slot,
        /// The highest values seen from that peer.
        promise: PeerWatermarkRecord,
    },
    /// Sets the node's start counter.
    Start(u64),
    /// Sets the block that the node must reach to finish amnesia recovery. `None` ends the recovery.
    Recover(Option<BlockId>),
    /// Records a block that the node signs for a certificate. Must be durable before the signature is sent.
    Signed(SignedRecord),
}

/// Adds a block's header and body to `batch`.
pub(super) fn put_block(database: &Database, batch: &mut WriteBatch, block: &Block) -> Result<(), StoreError> {
    let key = height_key(block.header().height);
    batch.put_cf(database.family(Family::Bodies)?, key, block.body_bytes());
    put_header(database, batch, block)
}

pub(super) fn put_header(database: &Database, batch: &mut WriteBatch, block: &Block) -> Result<(), StoreError> {
    let id = block.id();
    let record =
        HeaderRecord { hash: id.hash, signature: block.signature().copied(), header: block.header_bytes().to_vec() };
    let key = height_key(id.height);
    batch.put_cf(database.family(Family::Headers)?, key, codec::encode(&record));
    Ok(())
}

/// The id of the block whose header is stored at `height`.
pub(super) fn read_id(database: &Database, height: Height) -> Result<BlockId, StoreError> {
    let bytes = database.get(Family::Headers, &height_key(height));
    let bytes = bytes.map_err(|error| block_read_error(height, error))?;
    let (record, header) = check_header(height, &bytes.ok_or_else(|| missing_header(height))?)?;
    Ok(id_of(&header, record.hash))
}

pub(super) fn missing_header(height: Height) -> StoreError {
    StoreError::DamagedBlock { height, damage: BlockCorruption::NoHeader }
}

fn id_of(header: &Header, hash: Hash) -> BlockId {
    BlockId { height: header.height, term: header.term, hash }
}

/// Decodes a header record, and checks the header against the stored hash and against `height`.
pub(super) fn check_header(height: Height, bytes: &[u8]) -> Result<(HeaderRecord, Header), StoreError> {
    let damaged = |damage| StoreError::DamagedBlock { height, damage };
    let record = decode_header_record(bytes).map_err(|error| damaged(BlockCorruption::Record(error)))?;
    if Hash::of(Context::Header, &[&record.header]) != record.hash {
        return Err(damaged(BlockCorruption::Hash));
    }
    let header: Header =
        codec::decode(&record.header, MAX_HEADER_BYTES).map_err(|error| damaged(BlockCorruption::Record(error)))?;
    if header.height != height {
        return Err(damaged(BlockCorruption::Height(header.height)));
    }
    Ok((record, header))
}

impl Store {
    /// Applies `changes` in order, as one atomic batch. If `sync` is set, they are fsynced before this returns. So
    /// are changes that affect [`Self::required_level`].
    ///
    /// # Errors
    /// Any error poisons the store. The process should report it and exit.
    pub fn write_log(&self, changes: &[LogChange], sync: bool) -> Result<(), StoreError> {
        self.write_log_with_lock(changes, None, sync)
    }

    /// Like [`Self::write_log`]. If `lock` is given, the same batch replaces [`Self::lock`] with it.
    ///
    /// # Errors
    /// Any error poisons the store. The process should report it and exit.
    pub fn write_log_with_lock(
        &self,
        changes: &[LogChange],
        lock: Option<&[u8]>,
        sync: bool,
    ) -> Result<(), StoreError> {
        self.check_writable()?;
        self.write_changes(changes, lock, sync).map_err(|error| self.poison(error))
    }

    fn write_changes(&self, changes: &[LogChange], lock: Option<&[u8]>, sync: bool) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        if let Some(lock) = lock {
            batch.put_cf(self.0.database.family(Family::Meta)?, meta::LOCK, lock);
        }
        let mut tip = self.tip();
        // The blocks appended in this batch, which a later truncation in the same batch cannot read from the database.
        let mut appended: BTreeMap<Height, BlockId> = BTreeMap::new();
        let mut expected_hashes = ExpectedHashes::new();
        for change in changes {
            match change {
                LogChange::Append(block) => {
                    check_next(block, tip)?;
                    put_block(&self.0.database, &mut batch, block)?;
                    tip = block.id();
                    appended.insert(tip.height, tip);
                }
                LogChange::Restore(block) => self.put_restored(&mut batch, block, tip, &mut expected_hashes)?,
                LogChange::Truncate { from } => tip = self.truncate(&mut batch, *from, tip, &appended)?,
                LogChange::Certify(certificate) => {
                    let family = self.0.database.family(Family::Certificates)?;
                    batch.put_cf(family, height_key(certificate.height), codec::encode(certificate));
                }
                LogChange::Vote(_)
                | LogChange::CommitHint(_)
                | LogChange::Remember { .. }
                | LogChange::Start(_)
                | LogChange::Recover(_)
                | LogChange::Signed(_) => self.put_raft_state(&mut batch, change)?,
            }
        }
        self.write_with_upgrades(batch, changes, sync)?;
        self.0.position.lock().tip = tip;
        Ok(())
    }

    /// Writes the batch of `changes`, together with the record of the upgrades that they append or truncate.
    fn write_with_upgrades(&self, mut batch: WriteBatch, changes: &[LogChange], sync: bool) -> Result<(), StoreError> {
        let database = &self.0.database;
        let may_change_level = changes.iter().any(|change| match change {
            LogChange::Append(block) => level::may_upgrade(block),
            other => matches!(other, LogChange::Truncate { .. }),
        });
        if may_change_level {
            let mut recorded = self.0.upgrades.lock();
            let upgrades = self.upgrades_after(changes, recorded.clone())?;
            if upgrades != *recorded {
                level::put_upgrades(database, &mut batch, &upgrades)?;
                database.write(batch, Durability::Synced)?;
                *recorded = upgrades;
                return Ok(());
            }
        }
        database.write(batch, if sync { Durability::Synced } else { Durability::Logged })
    }

    fn put_raft_state(&self, batch: &mut WriteBatch, change: &LogChange) -> Result<(), StoreError> {
        let family = self.0.database.family(Family::Meta)?;
        match change {
            LogChange::Vote(vote) => batch.put_cf(family, meta::VOTE, codec::encode(vote)),
            LogChange::CommitHint(height) => batch.put_cf(family, meta::COMMIT, height_key(*height)),
            LogChange::Start(count) => batch.put_cf(family, meta::START, count.to_be_bytes()),
            LogChange::Recover(Some(target)) => batch.put_cf(family, meta::RECOVER, codec::encode(target)),
            LogChange::Recover(None) => batch.delete_cf(family, meta::RECOVER),
            LogChange::Signed(signed) => batch.put_cf(family, meta::SIGNED, codec::encode(signed)),
            LogChange::Remember { peer, promise } => {
                batch.put_cf(family, schema::peer_watermark_key(*peer), codec::encode(promise));
            }
            LogChange::Append(_) | LogChange::Restore(_) | LogChange::Truncate { .. } | LogChange::Certify(_) => {}
        }
        Ok(())
    }

    /// Adds the removal of the blocks from `from` on, and of their certificates, to `batch`, and returns the new tip.
    fn truncate(
        &self,
        batch: &mut WriteBatch,
        from: Height,
        tip: BlockId,
        appended: &BTreeMap<Height, BlockId>,
    ) -> Result<BlockId, StoreError> {
        if from > tip.height {
            return Ok(tip);
        }
        let executed = self.0.position.lock().executed;
        let error = StoreError::Truncation { from, executed, tip };
        let Some(last) = from.previous().filter(|last| *last >= executed) else {
            return Err(error);
        };
        let first = height_key(from);
        let end = height_key(tip.height.next());
        for family in [Family::Headers, Family::Bodies, Family::Certificates] {
            batch.delete_range_cf(self.0.database.family(family)?, first, end);
        }
        match appended.get(&last) {
            Some(id) => Ok(*id),
            None => self.block_id(last)?.ok_or(error),
        }
    }

    /// The last block of the log.
    #[must_use]
    pub fn tip(&self) -> BlockId {
        self.0.position.lock().tip
    }

    /// Reads the block at `height`, and checks its integrity and that the next header links to it. Returns `None` above
    /// the tip.
    ///
    /// # Errors
    /// If the block is corrupt or missing, or the next header does not link to it, which means that one of the two is
    /// stale.
    pub fn block(&self, height: Height) -> Result<Option<Block>, StoreError> {
        let Some(block) = self.read_block(height)? else {
            return Ok(None);
        };
        let above = height.next();
        let follows = match self.read_header(above) {
            Ok(Some((_, header))) => header.previous == block.hash(),
            // There is no next header, or it is corrupt, which is reported when that block is read.
            Ok(None) | Err(_) => true,
        };
        if follows {
            return Ok(Some(block));
        }
        if self.block_id(height)? != Some(block.id()) {
            // Both blocks were replaced between the two reads.
            return self.block(height);
        }
        let height = above;
        let damage = BlockCorruption::Chain;
        Err(StoreError::DamagedBlock { height, damage })
    }

    /// Reads the block at `height` and checks its integrity, but not the link from the next block.
    pub(super) fn read_block(&self, height: Height) -> Result<Option<Block>, StoreError> {
        let Some((record, _)) = self.read_header(height)? else {
            return Ok(None);
        };
        let damaged = |damage| StoreError::DamagedBlock { height, damage };
        let body = self.0.database.get(Family::Bodies, &height_key(height));
        let Some(body) = body.map_err(|error| block_read_error(height, error))? else {
            let missing = self.missing_body_error(height, damaged(BlockCorruption::NoBody));
            return self.read_archived(&record, missing).map(Some);
        };
        let block = Block::from_parts(record.header, record.signature, body);
        block.map(Some).map_err(|error| damaged(BlockCorruption::Block(error)))
    }

    /// Reads the header at `height`. Returns `None` above the tip.
    ///
    /// # Errors
    /// If the header is corrupt or missing.
    pub fn header(&self, height: Height) -> Result<Option<Header>, StoreError> {
        Ok(self.read_header(height)?.map(|(_, header)| header))
    }

    /// The id of the block at `height`, or `None` above the tip.
    ///
    /// # Errors
    /// If its header is corrupt or missing.
    pub fn block_id(&self, height: Height) -> Result<Option<BlockId>, StoreError> {
        let header = self.read_header(height)?;
        Ok(header.map(|(record, header)| id_of(&header, record.hash)))
    }

    /// The stored record of the header at `height`, with its hash and signature.
    pub(crate) fn header_record(&self, height: Height) -> Result<HeaderRecord, StoreError> {
        let (record, _) = self.read_header(height)?.ok_or_else(|| missing_header(height))?;
        Ok(record)
    }

    fn read_header(&self, height: Height) -> Result<Option<(HeaderRecord, Header)>, StoreError> {
        let tip = self.tip().height; // read first, so that a concurrently appended block is not reported missing
        let bytes = self.0.database.get(Family::Headers, &height_key(height));
        match bytes.map_err(|error| block_read_error(height, error))? {
            Some(bytes) => check_header(height, &bytes).map(Some),
            None if height > tip => Ok(None),
            None => Err(missing_header(height)),
        }
    }

    /// Reads the blocks from `first` to `last` or the tip, for replication: as many as fit in `max_bytes`, but at least
    /// one. Also returns the id of the block before `first`.
    ///
    /// # Errors
    /// If a block is corrupt or missing, or does not link to the previous one.
    pub fn blocks(
        &self,
        first: Height,
        last: Height,
        max_bytes: usize,
    ) -> Result<(Option<BlockId>, Vec<Block>), StoreError> {
        let previous = first.previous().map(|parent| self.block_id(parent)).transpose()?.flatten();
        let mut parent = previous.map_or(Hash::ZERO, |id| id.hash);
        let mut blocks = Vec::new();
        let mut bytes = 0_usize;
        let mut height = first;
        while height <= last {
            let Some(block) = self.read_block(height)? else { break };
            if block.header().previous != parent {
                let damage = BlockCorruption::Chain;
                return Err(StoreError::DamagedBlock { height, damage });
            }
            bytes = bytes.saturating_add(block.size());
            if bytes > max_bytes && !blocks.is_empty() {
                break;
            }
            parent = block.hash();
            blocks.push(block);
            height = height.next();
        }
        Ok((previous, blocks))
    }

    /// Each term of the chain with its first height, in order. Terms never decrease, so a binary search reads few
    /// headers.
    ///
    /// # Errors
    /// If the database fails.
    pub fn terms(&self) -> Result<Vec<(Term, Height)>, StoreError> {
        let tip = self.tip();
        // Until it is repaired, a corrupt header is assumed to have the term of the next readable one.
        let term_at = |mut height: Height| -> Result<Term, StoreError> {
            loop {
                match self.header(height) {
                    Ok(Some(header)) => return Ok(header.term),
                    Ok(None) => return Ok(tip.term),
                    Err(error @ StoreError::DamagedBlock { .. }) if !error.is_environmental() => height = height.next(),
                    Err(error) => return Err(error),
                }
            }
        };
        let mut terms = vec![(term_at(Height::ZERO)?, Height::ZERO)];
        while let Some((term, first)) = terms.last().copied().filter(|(term, _)| *term < tip.term) {
            let start = next_term(term, first, tip.height, &term_at)?;
            terms.push((term_at(start)?, start));
        }
        Ok(terms)
    }

    /// The stored certificate of the block at `height`, if there is one.
    ///
    /// # Errors
    /// If the record is corrupt.
    pub fn certificate(&self, height: Height) -> Result<Option<Certificate>, StoreError> {
        let key = height_key(height);
        let bytes = self.0.database.get(Family::Certificates, &key)?;
        bytes.map(|bytes| decoded(Family::Certificates, &key, codec::decode(&bytes, MAX_CERTIFICATE_BYTES))).transpose()
    }

    /// The stored certificate with the greatest height.
    ///
    /// # Errors
    /// If the record is corrupt.
    pub fn newest_certificate(&self) -> Result<Option<Certificate>, StoreError> {
        let mut records = self.0.database.iterate(Family::Certificates)?;
        records.seek_to_last();
        let last =
            records.item().map(|(key, _)| decoded(Family::Certificates, key, decode_height_key(key))).transpose()?;
        records.status()?;
        last.map_or(Ok(None), |height| self.certificate(height))
    }

    /// The node's current term and its vote in that term.
    ///
    /// # Errors
    /// If the record is corrupt.
    pub fn vote(&self) -> Result<VoteRecord, StoreError> {
        let vote = read_meta(&self.0.database, meta::VOTE, |bytes| codec::decode(bytes, 32))?;
        Ok(vote.unwrap_or_default())
    }

    /// The last height recorded as committed. The true commit height may be greater.
    ///
    /// # Errors
    /// If the record is corrupt.
    pub fn commit_hint(&self) -> Result<Height, StoreError> {
        let hint = read_meta(&self.0.database, meta::COMMIT, decode_height_key)?;
        Ok(hint.unwrap_or_default())
    }

    /// The node's start counter, or 0 if none is recorded.
    ///
    /// # Errors
    /// If the record is corrupt.
    pub fn starts(&self) -> Result<u64, StoreError> {
        let start = read_meta(&self.0.database, meta::START, decode_height_key)?;
        Ok(start.map_or(0, Height::get))
    }

    /// The block that an unfinished amnesia recovery must reach, if one is in progress.
    ///
    /// # Errors
    /// If the record is corrupt.
    pub fn recovering(&self) -> Result<Option<BlockId>, StoreError> {
        read_meta(&self.0.database, meta::RECOVER, |bytes| codec::decode(bytes, 64))
    }

    /// The last block that the node signed for a certificate.
    ///
    /// # Errors
    /// If the record is corrupt.
    pub fn signed(&self) -> Result<Option<SignedRecord>, StoreError> {
        read_meta(&self.0.database, meta::SIGNED, |bytes| codec::decode(bytes, 96))
    }

    /// The BFT engine's lock: the encoded certificate of the block that the node votes for. The store does not
    /// interpret it.
    ///
    /// # Errors
    /// If the database fails.
    pub fn lock(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.0.database.get(Family::Meta, meta::LOCK)
    }

    /// The recorded watermarks of peers, by slot.
    ///
    /// # Errors
    /// If a record is corrupt.
    pub fn peer_watermarks(&self) -> Result<BTreeMap<Slot, PeerWatermarkRecord>, StoreError> {
        let mut watermarks = BTreeMap::new();
        let mut records = self.0.database.iterate(Family::Meta)?;
        records.seek(meta::PROMISE);
        while let Some((key, value)) = records.item().filter(|(key, _)| key.starts_with(meta::PROMISE)) {
            let slot = decoded(Family::Meta, key, schema::decode_peer_watermark_key(key))?;
            let watermark = decoded(Family::Meta, key, schema::decode_peer_watermark(value))?;
            watermarks.insert(slot, watermark);
            records.next();
        }
        records.status()?;
        Ok(watermarks)
    }

    /// The Merkle frontier over blocks 0 to the tip, as needed by [`rules::ChainTip::restore`].
    ///
    /// # Errors
    /// If a header or the stored frontier is corrupt.
    pub fn frontier(&self) -> Result<Frontier, StoreError> {
        self.frontier_to(self.tip().height)
    }

    /// The Merkle frontier over the hashes of blocks 0 to `last`. If `last` is at or above the executed height, this
    /// extends the stored frontier; otherwise it reads every header up to `last`.
    ///
    /// # Errors
    /// If a header or the stored frontier is corrupt.
    pub fn frontier_to(&self, last: Height) -> Result<Frontier, StoreError> {
        let stored = read_meta(&self.0.database, meta::FRONTIER, schema::decode_frontier)?;
        let mut frontier = stored.filter(|stored| stored.count() <= last.next().get()).unwrap_or_default();
        while frontier.count() <= last.get() {
            let Some(id) = self.block_id(Height(frontier.count()))? else {
                break;
            };
            push_chain_leaf(&mut frontier, &id.hash);
        }
        Ok(frontier)
    }
}

/// Appends a block's hash to the tree under `chain_root`.
pub(super) fn push_chain_leaf(frontier: &mut Frontier, hash: &Hash) {
    frontier.push(rules::chain_leaf(hash));
}

pub(super) fn check_next(block: &Block, tip: BlockId) -> Result<(), StoreError> {
    let header = block.header();
    if header.height != tip.height.next() || header.previous != tip.hash || header.term < tip.term {
        return Err(StoreError::NotNext { block: block.id(), tip });
    }
    Ok(())
}

/// The first height above `first` whose term is greater than `term`, by galloping and then binary search. The tip's
/// term must be greater than `term`.
fn next_term(
    term: Term,
    first: Height,
    tip: Height,
    term_at: &impl Fn(Height) -> Result<Term, StoreError>,
) -> Result<Height, StoreError> {
    let mut low = first;
    let mut step = 1_u64;
    let mut high = tip;
    loop {
        let probe = low.plus(step).min(tip);
        if term_at(probe)? > term {
            high = high.min(probe);
            break;
        }
        low = probe;
        step = step.saturating_mul(2);
    }
    while high.since(low) > 1 {
        let middle = low.plus(high.since(low).div_euclid(2));
        if term_at(middle)? > term {
            high = middle;
        } else {
            low = middle;
        }
    }
    Ok(high)
}
