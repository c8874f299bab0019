//! Keeps the blocks that this node refuses for the result of execution that they name, in the order of their chain.
//!
//! Invariant: the first names another quadruple than this node has found, and each follows on the one before. Any
//! leader may be wrong there; where a majority has signed one of them, this node is, and must stop.

use quipu_consensus::block::Block as _;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::block::{Executed, Header};
use quipu_ledger::certificate::Certificate;

use super::{Action, Replica};
use crate::evidence::divergence::Divergence;
use crate::limits::REMEMBERED_BLOCKS;
use crate::protocol::block::ChainBlock;

/// See the module.
#[derive(Debug)]
pub(super) struct Refused {
    /// What this node has found.
    found: Executed,
    /// The refused blocks, at least one and at most as many as the inspector remembers.
    headers: Vec<(Hash, Header)>,
}

impl Refused {
    fn of(found: Executed, first: &ChainBlock) -> Self {
        let headers = vec![(first.id().hash, first.block().header().clone())];
        Self { found, headers }
    }

    fn holds(&self, hash: Hash) -> bool {
        self.headers.iter().any(|(held, _)| *held == hash)
    }

    fn first_height(&self) -> Height {
        self.headers.first().map_or(Height::ZERO, |(_, first)| first.height)
    }

    fn is_followed_by(&self, block: &ChainBlock) -> bool {
        let previous = block.block().header().previous;
        self.headers.last().is_some_and(|(last, _)| *last == previous)
    }

    /// The leader sends on, until its window is full.
    fn follow(&mut self, block: &ChainBlock) {
        if self.is_followed_by(block) && self.headers.len() < REMEMBERED_BLOCKS {
            self.headers.push((block.id().hash, block.block().header().clone()));
        }
    }

    /// What shows this node to be wrong, if that certificate, which is valid, does.
    fn diverges(&self, certificate: &Certificate) -> Option<Divergence> {
        let certified = self.headers.iter().position(|(hash, _)| *hash == certificate.hash)?;
        let mut branch = self.headers.iter().take(certified.saturating_add(1));
        let (_, named) = branch.next()?;
        Some(Divergence {
            found: self.found,
            named: named.clone(),
            above: branch.map(|(_, header)| header.clone()).collect(),
            certificate: certificate.clone(),
        })
    }
}

impl Replica {
    /// The first of `blocks` names another quadruple than this node has found, if it still knows that one.
    pub(super) fn refuse_from(&mut self, blocks: &[ChainBlock]) {
        let Some(first) = blocks.first() else { return };
        let goes_on = |refused: &Refused| refused.holds(first.id().hash) || refused.is_followed_by(first);
        if !self.refused.as_ref().is_some_and(goes_on) {
            let Some(found) = self.agreement.at(first.block().header().executed.height) else {
                return;
            };
            self.refused = Some(Refused::of(*found, first));
        }
        // The rest of the message, so that the branch has no gap where the leader sends on.
        self.refused
            .iter_mut()
            .for_each(|refused| blocks.iter().for_each(|block| refused.follow(block)));
    }

    /// A leader has sent these blocks, which the inspector found good, with the certificates in them.
    pub(super) fn follow_refused(&mut self, blocks: &[ChainBlock], out: &mut Vec<Action>) {
        // What was refused has lost its place to another block: the leader was wrong.
        self.refused
            .take_if(|refused| refused.first_height() <= self.committed.height);
        let Some(refused) = &mut self.refused else { return };
        blocks.iter().for_each(|block| refused.follow(block));
        for block in blocks {
            if let Some(certificate) = &block.block().body().certificate {
                self.certified_refused(certificate, out);
            }
        }
    }

    /// A valid certificate; answers with whether it is of a refused block.
    pub(super) fn certified_refused(&mut self, certificate: &Certificate, out: &mut Vec<Action>) -> bool {
        let found = self.refused.as_ref().and_then(|refused| refused.diverges(certificate));
        let diverged = found.is_some();
        if diverged {
            self.refused = None;
        }
        out.extend(found.map(|found| Action::Diverged(Box::new(found))));
        diverged
    }
}
