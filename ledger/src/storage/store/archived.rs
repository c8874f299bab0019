//! Reading pruned blocks from an archive.
//!
//! The archive belongs to a handle, not to the store. A node gives such a handle only to the code that serves clients,
//! so consensus, execution, repair and the scrubber cannot wait for the archive.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quipu_crypto::id::Height;

use super::schema::HeaderRecord;
use super::{Store, StoreError};
use crate::chain::block::Block;

/// The time after which a page ends early, because each of its entries may have cost a request to the archive. Clients
/// try another node after one second.
const PAGE_TIME: Duration = Duration::from_millis(500);

/// A source of the blocks that a store has pruned.
pub trait BlockArchive: Send + Sync {
    /// Returns the block at `height` within a bounded time. `is_own` tells whether a block matches the store's header
    /// and signature; no other block may be returned.
    ///
    /// # Errors
    /// A message for the client, if the archive is unreachable, lacks the block or has another one.
    fn block(&self, height: Height, is_own: &dyn Fn(&Block) -> bool) -> Result<Block, String>;
}

/// The time at which a page of a read ends early. There is none without an archive.
#[derive(Clone, Copy, Debug)]
pub struct PageDeadline(Option<Instant>);

impl PageDeadline {
    /// Whether the page should end, provided that it has made progress.
    #[must_use]
    pub fn has_passed(self) -> bool {
        self.0.is_some_and(|started| started.elapsed() >= PAGE_TIME)
    }
}

impl Store {
    /// Returns a handle that reads pruned blocks from `archive`. Other handles are not affected. Blocks that await
    /// backfill stay [`StoreError::NotHere`], because the store has no results for them.
    #[must_use]
    pub fn with_archive(&self, archive: Arc<dyn BlockArchive>) -> Self {
        Self(Arc::clone(&self.0), Some(archive))
    }

    /// Returns a handle that never waits for an archive.
    #[must_use]
    pub fn without_archive(&self) -> Self {
        Self(Arc::clone(&self.0), None)
    }

    /// Whether this handle reads pruned blocks from an archive.
    #[must_use]
    pub const fn has_archive(&self) -> bool {
        self.1.is_some()
    }

    /// Whether the stored header and signature at the height of `block` are those of `block`.
    ///
    /// # Errors
    /// If that header is corrupt or missing.
    pub fn has_header_of(&self, block: &Block) -> Result<bool, StoreError> {
        Ok(describes(&self.header_record(block.header().height)?, block))
    }

    /// Reads the block of `record` from the archive if the store has pruned it, and otherwise fails with `missing`.
    pub(super) fn read_archived(&self, record: &HeaderRecord, missing: StoreError) -> Result<Block, StoreError> {
        match (&self.1, &missing) {
            (Some(archive), &StoreError::NotHere { height, .. }) if self.check_known(height, height).is_ok() => archive
                .block(height, &|block| describes(record, block))
                .map_err(|reason| StoreError::archive_failed(height, &reason)),
            _ => Err(missing),
        }
    }

    /// Starts the clock for one page of a read that needs old blocks.
    #[must_use]
    pub fn page_deadline(&self) -> PageDeadline {
        PageDeadline((self.has_archive() && self.pruned() > Height::ZERO).then(Instant::now))
    }
}

/// The hash covers the body, because a [`Block`] always matches its header.
fn describes(record: &HeaderRecord, block: &Block) -> bool {
    block.hash() == record.hash && block.signature() == record.signature.as_ref()
}
