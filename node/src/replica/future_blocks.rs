//! The follower's check of block times.
//!
//! Block time never decreases, so one block from the far future would make every later transaction expire. A block that
//! is too far ahead of this node's clock is therefore accepted only if a certificate shows that a quorum has accepted
//! it. That certificate may arrive later than the block, so the replica remembers the hashes of the refused branch.

use std::collections::BTreeMap;

use quipu_consensus::block::Block as _;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height};
use quipu_ledger::block::Header;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::limits::MAX_TIME_AHEAD_MS;

use super::{Replica, StepContext};
use crate::limits::CACHED_BLOCKS;
use crate::protocol::block::ChainBlock;

/// The latest branch that ends too far ahead of this node's clock.
#[derive(Debug, Default)]
pub(super) struct FutureBranch {
    /// Each block is the parent of the next. There are at most as many as the message validator caches.
    hashes: BTreeMap<Height, Hash>,
    /// A certificate covers the blocks up to this height.
    certified: Height,
}

impl FutureBranch {
    fn contains(&self, height: Height, hash: Hash) -> bool {
        self.hashes.get(&height) == Some(&hash)
    }

    /// Whether `block` is in the branch.
    pub(super) fn has(&self, block: BlockId) -> bool {
        self.contains(block.height, block.hash)
    }

    /// Whether `block` is in the branch, and no certificate covers it yet.
    pub(super) fn awaits_certificate(&self, block: BlockId) -> bool {
        self.has(block) && block.height > self.certified
    }

    /// Records a verified certificate, if it is for a block of the branch.
    pub(super) fn on_certificate(&mut self, certificate: &Certificate) {
        if self.contains(certificate.height, certificate.hash) {
            self.certified = self.certified.max(certificate.height);
        }
    }

    /// Adds `block` in place of any other at its height, if its parent is in the branch. Otherwise it starts a new
    /// branch, if `may_start` is set.
    fn add(&mut self, block: &ChainBlock, may_start: bool) {
        let id = block.id();
        let parent = id.height.previous().unwrap_or_default();
        if self.has(id) {
            return;
        } else if self.contains(parent, block.block().header().previous) {
            // Drop the blocks that this one replaces. A certificate for one of them does not cover the new block.
            self.hashes.split_off(&id.height);
            self.certified = self.certified.min(parent);
        } else if may_start {
            *self = Self::default();
        } else {
            return;
        }
        if self.hashes.len() < CACHED_BLOCKS {
            self.hashes.insert(id.height, id.hash);
        }
    }
}

impl Replica {
    /// Remembers the validated `blocks`, which follow `previous`, if they end too far in the future.
    pub(super) fn track_future_blocks(&mut self, context: &StepContext<'_>, previous: BlockId, blocks: &[ChainBlock]) {
        let is_ahead = |last: &ChainBlock| self.is_too_far_ahead(context, last.block().header());
        if !blocks.last().is_some_and(is_ahead) || !self.has_certificates() {
            return;
        }
        let first = self.committed.height.next();
        let mut may_start = self.has_block(previous);
        self.future.hashes = self.future.hashes.split_off(&first);
        for block in blocks.iter().filter(|block| block.id().height >= first) {
            self.future.add(block, std::mem::take(&mut may_start));
            if let Some(certificate) = &block.block().body().certificate {
                self.future.on_certificate(certificate);
            }
        }
    }

    /// Whether this node must ignore `block` for now, because of its time. This holds for blocks of earlier terms too,
    /// or the next election would make them final. A network without certificates has to believe the sender's `commit`.
    pub(super) fn is_from_the_future(
        &self,
        context: &StepContext<'_>,
        block: &ChainBlock,
        parent: Option<&Header>,
        commit: BlockId,
    ) -> bool {
        let id = block.id();
        let header = block.block().header();
        // A block that repeats its parent's time does not move the chain's time, so a chain that is ahead can grow.
        let repeats_time = parent.is_some_and(|parent| parent.time == header.time);
        if repeats_time || !self.is_too_far_ahead(context, header) || self.has_block(id) {
            false
        } else if self.has_certificates() {
            !self.future.has(id) || self.future.awaits_certificate(id)
        } else {
            id.height > commit.height
        }
    }

    pub(super) fn is_too_far_ahead(&self, context: &StepContext<'_>, header: &Header) -> bool {
        header.time.since(self.time(context.now)) > MAX_TIME_AHEAD_MS
    }
}
