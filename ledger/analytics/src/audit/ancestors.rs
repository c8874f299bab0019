//! The earlier blocks that the map of a segment needs in order to verify certificates.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_archive::{Archive, ArchiveError};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::block::{Block, Header};
use quipu_ledger::membership::Membership;
use quipu_ledger::recorded::ChainContext;
use quipu_ledger::rules::Ancestors;

/// The headers of the segment so far. Anything else is fetched from the archive, and is a claim that `replay` compares
/// with what the map of that block's own segment found.
pub(super) struct SegmentAncestors<'a> {
    archive: &'a Archive,
    headers: BTreeMap<Height, (Hash, Header)>,
    /// The last block that passed validation.
    tip: Height,
    fetched: RefCell<Vec<Result<(Height, Hash), ArchiveError>>>,
}

impl<'a> SegmentAncestors<'a> {
    pub(super) fn new(archive: &'a Archive) -> Self {
        Self { archive, headers: BTreeMap::new(), tip: Height::ZERO, fetched: RefCell::default() }
    }

    pub(super) fn push(&mut self, context: &ChainContext) {
        let tip = context.tip();
        self.tip = context.height();
        self.headers.insert(self.tip, (tip.id().hash, tip.header().clone()));
    }

    /// The height and hash of each block that was fetched since the last call.
    pub(super) fn take_fetched(&mut self) -> Result<Vec<(Height, Hash)>, ArchiveError> {
        self.fetched.take().into_iter().collect()
    }

    fn fetch(&self, height: Height) -> Option<Block> {
        if height > self.tip {
            return None;
        }
        let mut fetched = self.fetched.borrow_mut();
        match self.archive.segment(height).and_then(|segment| segment.block(height)) {
            Ok(recorded) => {
                fetched.push(Ok((height, recorded.block().hash())));
                return Some(recorded.block().clone());
            }
            // The map of that segment reports it, which ends the chain before this one.
            Err(ArchiveError::Damaged(_)) => {}
            Err(error) => fetched.push(Err(error)),
        }
        None
    }
}

impl Ancestors for SegmentAncestors<'_> {
    fn header(&self, height: Height) -> Option<(Hash, Header)> {
        let fetch = || self.fetch(height).map(|block| (block.hash(), block.header().clone()));
        self.headers.get(&height).cloned().or_else(fetch)
    }

    fn membership(&self, height: Height) -> Option<Arc<Membership>> {
        self.fetch(height)?.membership().cloned().map(Arc::new)
    }
}
