//! Cache of past memberships, which give the names of members and nodes at a height.
//!
//! Every header references the membership block in force. A node has all membership blocks, even if it prunes or has
//! joined from a snapshot.

use std::sync::Arc;

use parking_lot::Mutex;
use quipu_client::protocol::Unavailable;
use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::membership::Membership;

use crate::api::service::ClientService;
use crate::collections::sized_cache::SizedCache;
use crate::membership::size::{self, CACHED_MEMBERSHIP_BYTES};

/// The most recently loaded memberships, keyed by the height of their block.
pub(super) struct MembershipCache {
    service: Arc<ClientService>,
    cached: Mutex<SizedCache<Arc<Membership>>>,
}

impl MembershipCache {
    pub(super) fn new(service: Arc<ClientService>) -> Self {
        let cached = Mutex::new(SizedCache::new(CACHED_MEMBERSHIP_BYTES));
        Self { service, cached }
    }

    /// The membership that was in force at the executed block at `height`, or `None` if this node lacks its header.
    pub(super) fn in_force_at(&self, height: Height) -> Result<Option<Arc<Membership>>, Unavailable> {
        let header = self.service.read_store(|| self.service.store.header(height))?;
        header.map(|header| self.get(header.membership)).transpose()
    }

    /// The height of the last membership block below `height`. The block just below `height` must be executed.
    pub(super) fn height_before(&self, height: Height) -> Result<Option<Height>, Unavailable> {
        let Some(previous) = height.previous() else {
            return Ok(None);
        };
        let header = self.service.read_store(|| self.service.store.header(previous))?;
        Ok(header.map(|header| header.membership))
    }

    /// The membership in the block at `height`, which must be an executed membership block.
    pub(super) fn get(&self, height: Height) -> Result<Arc<Membership>, Unavailable> {
        if let Some(membership) = self.cached.lock().get(height) {
            return Ok(membership);
        }
        let block = self.service.read_store(|| self.service.store.block(height))?;
        let membership = block.as_ref().and_then(Block::membership).cloned().map(Arc::new);
        let membership = membership.ok_or_else(|| Unavailable::Store(format!("block {height} has no membership")))?;
        let bytes = size::charge(size::of(&membership));
        self.cached.lock().insert(height, Arc::clone(&membership), bytes);
        Ok(membership)
    }
}
