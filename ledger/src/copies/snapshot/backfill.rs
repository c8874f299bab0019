//! Backfill: closing a store's gap with blocks and results from peers, newest first.
//!
//! Peers are not trusted. Each body must match its certified header. Results are verified in ranges between two heights
//! whose execution commitments are known: they must extend the results chain from the one to the other.
//!
//! Results do not reveal the state digest and state root, so these stay zero at heights for which no header implies
//! them.

use std::collections::BTreeMap;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;

use super::{InvalidSyncData, StateSyncError};
use crate::chain::block::{Block, ExecutionCommitment, Header};
use crate::chain::result::{self, Outcome, TransactionResult};
use crate::chain::transaction::SignedTransaction;
use crate::storage::store::schema::ResultsRecord;
use crate::storage::store::{BackfillRecord, Gap, Store, StoreError};
use crate::storage::sync::BackfillBlock;

/// Verified blocks are written once they and their transactions number this many, or the response ends. Execution waits
/// for each write, so writes must be neither as frequent as tiny blocks nor very large.
const WRITE_ITEMS: usize = 2048;

impl Store {
    /// Reads executed blocks with their outcomes, from `last` down to `first`. Stops once `max_bytes` is reached, so
    /// the final block may exceed that limit.
    ///
    /// # Errors
    /// [`StoreError::NotHere`] if block `last` was pruned or not fetched yet. Other errors if a block or record is
    /// corrupt.
    pub fn backfill_blocks(
        &self,
        first: Height,
        last: Height,
        max_bytes: usize,
    ) -> Result<Vec<BackfillBlock>, StoreError> {
        let view = self.view()?;
        let mut blocks = Vec::new();
        let mut bytes = 0_usize;
        let mut height = last;
        while height >= first && bytes < max_bytes {
            let block = match self.block(height) {
                Err(StoreError::NotHere { .. }) if !blocks.is_empty() => break,
                block => block?,
            };
            let results = view.results(height)?;
            let (Some(block), Some(results)) = (block, results) else {
                break;
            };
            bytes = bytes.saturating_add(block.size()).saturating_add(results.outcomes.len());
            blocks.push(BackfillBlock { block: block.encode(), outcomes: results.outcomes });
            let Some(below) = height.previous() else { break };
            height = below;
        }
        Ok(blocks)
    }
}

/// Verifies old blocks from peers and writes them into a store's gap.
pub struct Backfill {
    store: Store,
    /// Received blocks, in descending order, whose results cannot be verified until the blocks below them arrive.
    pending: Vec<(Block, Vec<Outcome>)>,
}

/// Verified blocks from the top of the store's gap that are not stored yet.
struct VerifiedBlocks {
    /// In descending order of height.
    records: Vec<BackfillRecord>,
    /// The number of these blocks plus that of their transactions.
    items: usize,
    /// The gap that remains once they are stored.
    gap: Option<Gap>,
}

impl VerifiedBlocks {
    /// Stores the blocks and the remaining gap in one atomic write.
    fn write(&mut self, store: &Store) -> Result<(), StoreError> {
        let mut records = std::mem::take(&mut self.records);
        self.items = 0;
        if records.is_empty() {
            return Ok(());
        }
        records.reverse();
        store.put_backfill(&records, self.gap)
    }
}

impl Backfill {
    /// Creates a backfill for `store`.
    #[must_use]
    pub const fn new(store: Store) -> Self {
        let pending = Vec::new();
        Self { store, pending }
    }

    /// The inclusive range of heights to request next, or `None` if there is no gap. Blocks must arrive highest first.
    #[must_use]
    pub fn wanted(&self) -> Option<(Height, Height)> {
        self.wanted_in(&self.store.gap()?)
    }

    fn wanted_in(&self, gap: &Gap) -> Option<(Height, Height)> {
        let last = self.pending.last().map(|(block, _)| block.header().height);
        let last = last.map_or(Some(gap.last.height), Height::previous)?;
        Some((gap.first, last))
    }

    /// Discards blocks whose results are not verified yet. Call this when switching peers, so that the new peer is not
    /// blamed for them.
    pub fn forget(&mut self) {
        self.pending.clear();
    }

    /// Verifies and stores blocks, given in descending order from the top of the requested range.
    ///
    /// # Errors
    /// [`StateSyncError::Deceit`] if a block or its results do not match the headers. Any error discards all pending
    /// blocks.
    pub fn add(&mut self, blocks: Vec<BackfillBlock>) -> Result<(), StateSyncError> {
        let mut verified = VerifiedBlocks { records: Vec::new(), items: 0, gap: self.store.gap() };
        let added = self.add_blocks(blocks, &mut verified);
        // The ranges above an invalid block are valid, so they are stored in any case.
        let written = verified.write(&self.store).map_err(StateSyncError::from);
        written.and(added).inspect_err(|_| self.forget())
    }

    fn add_blocks(&mut self, blocks: Vec<BackfillBlock>, verified: &mut VerifiedBlocks) -> Result<(), StateSyncError> {
        for BackfillBlock { block, outcomes } in blocks {
            let Some(gap) = verified.gap else { break };
            let Some((first, height)) = self.wanted_in(&gap).filter(|(first, last)| first <= last) else {
                break;
            };
            let block = expect_block(&self.store, height, &block)?;
            if outcomes.len() != block.transactions().len() {
                return Err(InvalidSyncData::Results { height }.into());
            }
            self.pending.push((block, outcomes));
            let below = self.commitment_below(&gap)?;
            if height == below.height.next().max(first) {
                let records = self.verify_pending(gap, below)?;
                let items: usize = records.iter().map(|record| record.results.outcomes.len().saturating_add(1)).sum();
                verified.items = verified.items.saturating_add(items);
                verified.records.extend(records.into_iter().rev());
                verified.gap = (below.height >= gap.first).then_some(Gap { last: below, ..gap });
            }
            if verified.items >= WRITE_ITEMS {
                verified.write(&self.store)?;
            }
        }
        Ok(())
    }

    /// The next known execution commitment below the top of the gap: the one in the header of the gap's last block or,
    /// if that lies below the gap, the stored one just under the gap.
    fn commitment_below(&self, gap: &Gap) -> Result<ExecutionCommitment, StoreError> {
        let commitment = header(&self.store, gap.last.height)?.executed;
        let Some(previous) = gap.first.previous().filter(|previous| *previous >= commitment.height) else {
            return Ok(commitment);
        };
        Ok(self.store.executed_at(previous)?.unwrap_or(commitment))
    }

    /// Verifies the pending results between the commitments `below` and `gap.last`, and returns the blocks in ascending
    /// order.
    fn verify_pending(&mut self, gap: Gap, below: ExecutionCommitment) -> Result<Vec<BackfillRecord>, StateSyncError> {
        let mut blocks = std::mem::take(&mut self.pending);
        blocks.reverse();
        let states = known_state_hashes(&self.store, below, gap.last)?;
        let mut chain = below.results_chain;
        let mut records = Vec::with_capacity(blocks.len());
        for (block, outcomes) in blocks {
            let height = block.header().height;
            let ids = block.transactions().iter().map(SignedTransaction::id);
            let results = ids.zip(&outcomes).map(|(id, outcome)| TransactionResult { id, outcome: *outcome });
            chain = result::results_chain(&chain, &results.collect::<Vec<_>>());
            let (state_digest, state_root) = states.get(&height).copied().unwrap_or_default();
            let executed = ExecutionCommitment { height, state_digest, results_chain: chain, state_root };
            let results = ResultsRecord { executed, outcomes };
            records.push(BackfillRecord { block, results });
        }
        if chain != gap.last.results_chain {
            let height = gap.last.height;
            return Err(InvalidSyncData::Results { height }.into());
        }
        Ok(records)
    }
}

/// Decodes a block and checks that it matches the stored header at `height`.
pub(super) fn expect_block(store: &Store, height: Height, bytes: &[u8]) -> Result<Block, StateSyncError> {
    let block = Block::decode(bytes).map_err(|_| InvalidSyncData::Block { height })?;
    if store.block_id(height)? != Some(block.id()) {
        return Err(InvalidSyncData::Block { height }.into());
    }
    Ok(block)
}

pub(super) fn header(store: &Store, height: Height) -> Result<Header, StoreError> {
    let corruption = crate::storage::store::BlockCorruption::NoHeader;
    store.header(height)?.ok_or(StoreError::DamagedBlock { height, damage: corruption })
}

/// The state digest and state root at heights in `below.height + 1..=last.height`, as far as they are known: from a
/// header's commitment, or from the next height if that block has no transactions.
fn known_state_hashes(
    store: &Store,
    below: ExecutionCommitment,
    last: ExecutionCommitment,
) -> Result<BTreeMap<Height, (Hash, Hash)>, StoreError> {
    let mut states = BTreeMap::from([(last.height, (last.state_digest, last.state_root))]);
    let mut height = below.height.next();
    // No header names `last` if it comes from the voters' reports.
    while height <= store.tip().height {
        let commitment = header(store, height)?.executed;
        if commitment.height >= last.height {
            break;
        }
        states.insert(commitment.height, (commitment.state_digest, commitment.state_root));
        height = height.next();
    }
    let mut height = last.height;
    while let Some(previous) = height.previous().filter(|previous| *previous > below.height) {
        if let Some(state) = states.get(&height).copied()
            && !header(store, height)?.has_transactions()
        {
            states.entry(previous).or_insert(state);
        }
        height = previous;
    }
    Ok(states)
}
