//! Tracking of blocks that this node rejected because their execution commitment differs from its own.
//!
//! Invariant: the first tracked block has the mismatching commitment, and each later one extends the one before. A
//! single leader may simply be wrong. But if a quorum certifies one of these blocks, this node is wrong and must halt.

use quipu_consensus::block::Block as _;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height};
use quipu_ledger::block::{ExecutionCommitment, Header};
use quipu_ledger::certificate::Certificate;

use super::{Output, Replica};
use crate::evidence::divergence::Divergence;
use crate::limits::CACHED_BLOCKS;
use crate::protocol::block::ChainBlock;

/// A branch of rejected blocks, starting with one whose execution commitment differs from the local one.
#[derive(Debug)]
pub(super) struct MismatchedBranch {
    /// The execution commitment that this node computed.
    computed: ExecutionCommitment,
    /// The rejected headers in chain order: at least one, and at most as many as the message validator caches.
    headers: Vec<(Hash, Header)>,
}

impl MismatchedBranch {
    fn new(computed: ExecutionCommitment, first: &ChainBlock) -> Self {
        let headers = vec![(first.id().hash, first.block().header().clone())];
        Self { computed, headers }
    }

    fn contains(&self, hash: Hash) -> bool {
        self.headers.iter().any(|(tracked, _)| *tracked == hash)
    }

    fn first_height(&self) -> Height {
        self.headers.first().map_or(Height::ZERO, |(_, first)| first.height)
    }

    fn is_followed_by(&self, block: &ChainBlock) -> bool {
        let previous = block.block().header().previous;
        self.headers.last().is_some_and(|(last, _)| *last == previous)
    }

    /// Adds `block` if it extends the branch. The leader keeps sending blocks until its window is full.
    fn extend(&mut self, block: &ChainBlock) {
        if self.is_followed_by(block) && self.headers.len() < CACHED_BLOCKS {
            self.headers.push((block.id().hash, block.block().header().clone()));
        }
    }

    /// Returns the proof that this node has diverged, if `certificate` is for a block of the branch. The certificate
    /// must already be verified.
    fn to_divergence(&self, certificate: &Certificate) -> Option<Divergence> {
        let certified = self.headers.iter().position(|(hash, _)| *hash == certificate.hash)?;
        // The certificate may be for a descendant. The headers up to it link it by hash to the mismatching header.
        let mut branch = self.headers.iter().take(certified.saturating_add(1));
        let (_, named) = branch.next()?;
        Some(Divergence {
            found: self.computed,
            named: named.clone(),
            above: branch.map(|(_, header)| header.clone()).collect(),
            certificate: certificate.clone(),
        })
    }
}

impl Replica {
    /// Whether `block` is in the rejected branch.
    pub(super) fn is_mismatched(&self, block: BlockId) -> bool {
        self.mismatched.as_ref().is_some_and(|branch| branch.contains(block.hash))
    }

    /// Whether `block` is the last one of the rejected branch.
    pub(super) fn is_mismatched_tip(&self, block: BlockId) -> bool {
        let last = self.mismatched.as_ref().and_then(|branch| branch.headers.last());
        last.is_some_and(|(hash, _)| *hash == block.hash)
    }

    /// Tracks `blocks`, the first of which has a mismatching execution commitment. Does nothing if they start a new
    /// branch and the local commitment for that height is no longer retained.
    pub(super) fn track_mismatch(&mut self, blocks: &[ChainBlock]) {
        let Some(first) = blocks.first() else { return };
        let continues = |branch: &MismatchedBranch| branch.contains(first.id().hash) || branch.is_followed_by(first);
        if !self.mismatched.as_ref().is_some_and(continues) {
            let Some(computed) = self.execution_quorum.commitment_at(first.block().header().executed.height) else {
                return;
            };
            self.mismatched = Some(MismatchedBranch::new(*computed, first));
        }
        // Add the rest of the append, so that the branch has no gap when the leader sends more.
        self.mismatched.iter_mut().for_each(|branch| blocks.iter().for_each(|block| branch.extend(block)));
    }

    /// Extends the rejected branch with validated blocks from a peer, and checks the certificates that they carry.
    pub(super) fn extend_mismatched_branch(&mut self, blocks: &[ChainBlock], out: &mut Vec<Output>) {
        // A different block was committed at the rejected block's height, so the leader was wrong.
        self.mismatched.take_if(|branch| branch.first_height() <= self.committed.height);
        let Some(branch) = &mut self.mismatched else { return };
        blocks.iter().for_each(|block| branch.extend(block));
        for block in blocks {
            if let Some(certificate) = &block.block().body().certificate {
                self.halt_if_diverged(certificate, out);
            }
        }
    }

    /// Halts the node if a verified certificate is for a rejected block. Returns whether it is.
    pub(super) fn halt_if_diverged(&mut self, certificate: &Certificate, out: &mut Vec<Output>) -> bool {
        let divergence = self.mismatched.as_ref().and_then(|branch| branch.to_divergence(certificate));
        let diverged = divergence.is_some();
        if diverged {
            self.mismatched = None;
        }
        out.extend(divergence.map(|divergence| Output::Diverged(Box::new(divergence))));
        diverged
    }
}
