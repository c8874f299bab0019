//! Keeps how a gap is closed: blocks and their results come from peers, from the upper end down, and are judged by what
//! the certified headers say of both.
//!
//! Invariants: a body is the one that its header names; results are taken in pieces between two heights whose results
//! chain a header names, and only where they lead from the one to the other; so nobody who sends them is believed.
//! What a height did to the state no result tells: where no header names its digest and root, they stay zero.

use std::collections::BTreeMap;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;

use super::{ArrivalError, Deceit};
use crate::block::{Block, Executed, Header};
use crate::result::{self, Outcome, TransactionResult};
use crate::store::schema::ResultsRecord;
use crate::store::{Gap, PastRecord, Store, StoreError};
use crate::sync::PastBlock;
use crate::transaction::SignedTransaction;

impl Store {
    /// Executed blocks from `last` down to `first`, with their results: as many as fit into `max_bytes`, but one.
    ///
    /// # Errors
    /// [`StoreError::NotHere`] where `last` is not kept here, or what is damaged.
    pub fn past(&self, first: Height, last: Height, max_bytes: usize) -> Result<Vec<PastBlock>, StoreError> {
        let view = self.view()?;
        let mut past = Vec::new();
        let (mut bytes, mut height) = (0_usize, last);
        while height >= first && bytes < max_bytes {
            let block = match self.block(height) {
                Err(StoreError::NotHere { .. }) if !past.is_empty() => break,
                block => block?,
            };
            let results = view.results(height)?;
            let (Some(block), Some(results)) = (block, results) else {
                break;
            };
            bytes = bytes
                .saturating_add(block.size())
                .saturating_add(results.outcomes.len());
            past.push(PastBlock {
                block: block.encode(),
                outcomes: results.outcomes,
            });
            let Some(below) = height.previous() else { break };
            height = below;
        }
        Ok(past)
    }
}

/// Closes the gap of a store.
pub struct Past {
    store: Store,
    /// Blocks that came and cannot be judged before those below them are here, from the top down.
    pending: Vec<(Block, Vec<Outcome>)>,
}

impl Past {
    /// For this store.
    #[must_use]
    pub const fn new(store: Store) -> Self {
        let pending = Vec::new();
        Self { store, pending }
    }

    /// The heights that are wanted next, the last of them first; none where there is no gap.
    #[must_use]
    pub fn wanted(&self) -> Option<(Height, Height)> {
        let gap = self.store.gap()?;
        let last = self.pending.last().map(|(block, _)| block.header().height);
        let last = last.map_or(Some(gap.last.height), Height::previous)?;
        Some((gap.first, last))
    }

    /// Forgets what waits for its judgement: what follows comes from somebody else.
    pub fn forget(&mut self) {
        self.pending.clear();
    }

    /// Takes blocks, from the one that is wanted down.
    ///
    /// # Errors
    /// [`ArrivalError::Deceit`] where the chain has others, or others came of them; then all that waited is forgotten.
    pub fn add(&mut self, past: Vec<PastBlock>) -> Result<(), ArrivalError> {
        self.take(past).inspect_err(|_| self.forget())
    }

    fn take(&mut self, past: Vec<PastBlock>) -> Result<(), ArrivalError> {
        for PastBlock { block, outcomes } in past {
            let Some((first, height)) = self.wanted().filter(|(first, last)| first <= last) else {
                break;
            };
            let block = expect_block(&self.store, height, &block)?;
            if outcomes.len() != block.transactions().len() {
                return Err(Deceit::Results { height }.into());
            }
            self.pending.push((block, outcomes));
            let gap = self.store.gap().ok_or(Deceit::Results { height })?;
            let below = self.below(&gap)?;
            if height == below.height.next().max(first) {
                self.settle(gap, below)?;
            }
        }
        Ok(())
    }

    /// The next lower height whose quadruple is known: the header of the gap's last block names one, or what lies below
    /// the gap is known by itself.
    fn below(&self, gap: &Gap) -> Result<Executed, StoreError> {
        let named = header(&self.store, gap.last.height)?.executed;
        let Some(under) = gap.first.previous().filter(|under| *under >= named.height) else {
            return Ok(named);
        };
        Ok(self.store.executed_at(under)?.unwrap_or(named))
    }

    /// Judges the results between two known quadruples, and stores the blocks.
    fn settle(&mut self, gap: Gap, below: Executed) -> Result<(), ArrivalError> {
        let mut blocks = std::mem::take(&mut self.pending);
        blocks.reverse();
        let states = states(&self.store, below, gap.last)?;
        let mut chain = below.results_chain;
        let mut records = Vec::with_capacity(blocks.len());
        for (block, outcomes) in blocks {
            let height = block.header().height;
            let ids = block.transactions().iter().map(SignedTransaction::id);
            let results = ids
                .zip(&outcomes)
                .map(|(id, outcome)| TransactionResult { id, outcome: *outcome });
            chain = result::results_chain(&chain, &results.collect::<Vec<_>>());
            let (state_digest, state_root) = states.get(&height).copied().unwrap_or_default();
            let executed = Executed {
                height,
                state_digest,
                results_chain: chain,
                state_root,
            };
            let results = ResultsRecord { executed, outcomes };
            records.push(PastRecord { block, results });
        }
        if chain != gap.last.results_chain {
            let height = gap.last.height;
            return Err(Deceit::Results { height }.into());
        }
        let rest = (below.height >= gap.first).then_some(Gap { last: below, ..gap });
        Ok(self.store.put_past(&records, rest)?)
    }
}

/// The block that the chain has at `height`, where `bytes` are it.
pub(super) fn expect_block(store: &Store, height: Height, bytes: &[u8]) -> Result<Block, ArrivalError> {
    let block = Block::decode(bytes).map_err(|_| Deceit::Block { height })?;
    if store.block_id(height)? != Some(block.id()) {
        return Err(Deceit::Block { height }.into());
    }
    Ok(block)
}

pub(super) fn header(store: &Store, height: Height) -> Result<Header, StoreError> {
    let damage = crate::store::BlockDamage::NoHeader;
    store.header(height)?.ok_or(StoreError::DamagedBlock { height, damage })
}

/// Digest and root of the state after the heights above `below` up to `last`, as far as headers name them, or the next
/// one known is that of a block without transactions.
fn states(store: &Store, below: Executed, last: Executed) -> Result<BTreeMap<Height, (Hash, Hash)>, StoreError> {
    let mut states = BTreeMap::from([(last.height, (last.state_digest, last.state_root))]);
    let mut height = below.height.next();
    loop {
        let named = header(store, height)?.executed;
        if named.height >= last.height {
            break;
        }
        states.insert(named.height, (named.state_digest, named.state_root));
        height = height.next();
    }
    let mut height = last.height;
    while let Some(under) = height.previous().filter(|under| *under > below.height) {
        if let Some(state) = states.get(&height).copied()
            && !header(store, height)?.has_transactions()
        {
            states.entry(under).or_insert(state);
        }
        height = under;
    }
    Ok(states)
}
