//! The membership block that a client has read last, so that it downloads a large one only after a change.
//!
//! The block is not trusted. The client uses it only if a node names its hash as that of the current membership, so a lying
//! node gains nothing that it could not gain by sending the block.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quipu_ledger::block::Block;
use quipu_ledger::membership::Membership;

use super::known_network::{read_block, write_block};
use super::{Client, KnownNetwork};

/// A smaller block arrives in one round trip, so asking for its hash first would save nothing.
const MIN_BYTES: usize = 16 * 1024;

#[derive(Debug, Default)]
pub(super) struct MembershipCache {
    /// The verified membership with which the client has started.
    first: Option<Block>,
    file: Option<PathBuf>,
    /// `None` until the file has been read.
    last: Mutex<Option<Block>>,
    /// Whether a node has told this client that `last` is current.
    is_confirmed: AtomicBool,
}

impl Client {
    /// The result of this client's last successful [`Self::membership`] or a similar read. This sends no request.
    #[doc(hidden)] // For the command line.
    #[must_use]
    pub fn last_read_membership(&self) -> Option<Membership> {
        let cache = &self.0.last_membership;
        let is_confirmed = cache.is_confirmed.load(Ordering::Acquire);
        cache.last.lock().as_ref().filter(|_| is_confirmed)?.membership().cloned()
    }
}

impl MembershipCache {
    pub(super) fn of(network: &KnownNetwork) -> Self {
        Self {
            first: Some(network.membership_block().clone()),
            file: network.cache_file().map(|file| file.with_extension("unverified")),
            last: Mutex::default(),
            is_confirmed: AtomicBool::new(false),
        }
    }

    /// The block that is most likely to be current, if it is large.
    pub(super) fn get(&self) -> Option<Block> {
        let mut last = self.last.lock();
        if last.is_none() {
            let known = self.file.as_deref().and_then(read_block).into_iter().chain(self.first.clone());
            *last = known.max_by_key(|block| block.header().height);
        }
        last.clone().filter(|block| block.size() >= MIN_BYTES)
    }

    /// Records that a node has named the block of [`Self::get`] as current.
    pub(super) fn confirm(&self) {
        self.is_confirmed.store(true, Ordering::Release);
    }

    pub(super) fn set(&self, block: &Block) {
        *self.last.lock() = Some(block.clone());
        self.confirm();
        if let Some(file) = self.file.as_deref().filter(|_| block.size() >= MIN_BYTES)
            && let Err(error) = write_block(file, block)
        {
            tracing::warn!(
                file = %file.display(),
                %error,
                "could not cache the membership, so each new client downloads it; make the directory writable"
            );
        }
    }
}
