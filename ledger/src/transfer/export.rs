//! Keeps how the chain of a store comes into an export.
//!
//! Invariants: nothing is written into the copy; what is exported is final as far as the copy knows, every block of it
//! is there and follows on the one before. Leaves signatures, results and state to whoever verifies the export.

use std::collections::VecDeque;
use std::io;
use std::path::Path;

use quipu_crypto::id::{BlockId, Height};
use tempfile::TempDir;

use crate::block::Block;
use crate::certificate::Certificate;
use crate::limits::RUN_BYTES;
use crate::result::Outcome;
use crate::store::{BlockDamage, OpenError, Store, StoreError};
use crate::verify::{self, Finding, Refusal, VerifyError};

/// A copy whose chain can be exported.
pub struct Chain {
    store: Store,
    last: BlockId,
    /// The newest one, which no block may carry yet.
    certificate: Option<Certificate>,
    /// Where the database writes what it has to say.
    _scratch: TempDir,
}

/// Why the chain of a copy cannot be exported.
#[derive(Debug, thiserror::Error)]
pub enum ChainError {
    /// There is no copy, or it cannot be used now.
    #[error(transparent)]
    Place(VerifyError),
    /// It is damaged beyond reading.
    #[error("{0}")]
    Damaged(Finding),
    /// It does not open.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The system gave no room for what the database writes beside it.
    #[error("the scratch directory cannot be used: {0}")]
    Scratch(io::Error),
    /// Old transactions were pruned.
    #[error("the transactions of the blocks below {from} are not in this copy: its node has pruned them")]
    Pruned {
        /// The first block that has them.
        from: Height,
    },
    /// The node passed over blocks, and had not fetched all of them yet.
    #[error("blocks {first} to {last} are not in this copy: its node had yet to fetch them from others")]
    Gap {
        /// The first of them.
        first: Height,
        /// The last of them.
        last: Height,
    },
    /// The chain is shorter than what is known of it.
    #[error("the copy ends at block {tip}, but knows that block {known} is final: its end is lost")]
    Truncated {
        /// The last block.
        tip: Height,
        /// The last one that is known to be final.
        known: Height,
    },
    /// A majority has signed another block than the one that is there.
    #[error("the copy has another block {height} than the one that a majority has signed")]
    OtherBlock {
        /// Its height.
        height: Height,
    },
}

impl From<StoreError> for ChainError {
    fn from(error: StoreError) -> Self {
        Self::Open(error.into())
    }
}

impl Chain {
    /// Opens the copy in `dir`: a stopped node's directory, its data directory, or a backup.
    ///
    /// # Errors
    /// Where there is none, or not all of its chain.
    pub fn open(dir: &Path) -> Result<Self, ChainError> {
        let place = verify::find(dir).map_err(|refusal| match refusal {
            Refusal::Error(error) => ChainError::Place(error),
            Refusal::Damage(finding) => ChainError::Damaged(finding),
        })?;
        let scratch = tempfile::tempdir().map_err(ChainError::Scratch)?;
        let store = Store::open_read_only(&place, scratch.path())?;
        if let Some(gap) = store.gap() {
            let (first, last) = (gap.first, gap.last.height);
            return Err(ChainError::Gap { first, last });
        }
        if store.pruned() > Height::ZERO {
            return Err(ChainError::Pruned { from: store.pruned() });
        }
        let certificate = store.newest_certificate()?;
        let certified = certificate.as_ref().map_or(Height::ZERO, |newest| newest.height);
        let known = certified.max(store.commit_hint()?).max(store.view()?.height());
        let tip = store.tip().height;
        let last = store.block_id(known)?.ok_or(ChainError::Truncated { tip, known })?;
        if let Some(newest) = &certificate
            && store.block_id(certified)?.is_none_or(|id| id.hash != newest.hash)
        {
            return Err(ChainError::OtherBlock { height: certified });
        }
        Ok(Self {
            store,
            last,
            certificate,
            _scratch: scratch,
        })
    }

    /// The last block that is known to be final: the last one of the export.
    #[must_use]
    pub const fn last(&self) -> BlockId {
        self.last
    }

    /// What the export holds, in order: all blocks, the one that the newest certificate is of with that.
    #[must_use]
    pub fn blocks(&self) -> Blocks<'_> {
        Blocks {
            chain: self,
            run: VecDeque::new(),
            next: Some(Height::ZERO),
        }
    }

    /// What came of the transactions of a block; none where the copy has not executed it.
    ///
    /// # Errors
    /// Where the record is damaged.
    pub fn outcomes(&self, height: Height) -> Result<Option<Vec<Outcome>>, StoreError> {
        let results = self.store.view()?.results(height)?;
        Ok(results.map(|results| results.outcomes))
    }
}

/// The chain of a copy, read as it is asked for. Ends with the first error.
pub struct Blocks<'s> {
    chain: &'s Chain,
    /// Blocks that were read already.
    run: VecDeque<Block>,
    /// The height after those; none at the end.
    next: Option<Height>,
}

impl Blocks<'_> {
    /// Reads blocks from `first` on.
    fn read(&mut self, first: Height) -> Result<(), StoreError> {
        let last = self.chain.last.height;
        let (_, blocks) = self.chain.store.blocks(first, last, RUN_BYTES)?;
        let read = blocks.last().map(|block| block.header().height);
        let read = read.ok_or(StoreError::DamagedBlock {
            height: first,
            damage: BlockDamage::NoHeader,
        })?;
        self.next = (read < last).then_some(read.next());
        self.run = blocks.into();
        Ok(())
    }
}

impl<'s> Iterator for Blocks<'s> {
    type Item = Result<(Block, Option<&'s Certificate>), StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(first) = self.next.filter(|_| self.run.is_empty())
            && let Err(error) = self.read(first)
        {
            self.next = None;
            return Some(Err(error));
        }
        let block = self.run.pop_front()?;
        let newest = self.chain.certificate.as_ref();
        let certificate = newest.filter(|newest| newest.height == block.header().height);
        Some(Ok((block, certificate)))
    }
}
