//! Verification of a peer's claim to be ahead of this node.
//!
//! The proof is a sequence of headers that extends the locally committed chain and ends with a certificate. Nothing is
//! written to the store.

use std::sync::Arc;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;

use super::download::{chain_tip, committed_height};
use super::header_batch::VerifiedHeaders;
use super::{InvalidSyncData, StateSyncError};
use crate::chain::block::Header;
use crate::chain::membership::Membership;
use crate::chain::rules::{Ancestors, ChainTip};
use crate::storage::store::Store;
use crate::storage::sync::HeaderBatch;

/// The highest block that peers have proven final, with the verified headers that lead to it.
pub struct CertifiedTip {
    store: Store,
    tip: ChainTip,
    verified: VerifiedHeaders,
}

impl CertifiedTip {
    /// Starts at the last block that is committed in `store`.
    ///
    /// # Errors
    /// If the store fails.
    pub fn new(store: &Store) -> Result<Self, StateSyncError> {
        let from = committed_height(store)?.max(store.view()?.height());
        Ok(Self { store: store.clone(), tip: chain_tip(store, from)?, verified: VerifiedHeaders::default() })
    }

    /// The height up to which the chain is known to be final.
    #[must_use]
    pub fn height(&self) -> Height {
        self.tip.id().height
    }

    /// Verifies a batch of headers and advances to its end.
    ///
    /// # Errors
    /// [`InvalidSyncData::Headers`] if they do not extend the current tip, or are not certified.
    pub fn add(&mut self, batch: HeaderBatch) -> Result<(), StateSyncError> {
        let verified = batch.verify(&self.tip, self).map_err(InvalidSyncData::from)?;
        self.tip = verified.tip;
        self.verified.headers.extend(verified.decoded.headers);
        self.verified.memberships.extend(verified.decoded.memberships);
        Ok(())
    }
}

impl Ancestors for CertifiedTip {
    fn header(&self, height: Height) -> Option<(Hash, Header)> {
        let verified = self.verified.headers.get(&height).cloned();
        verified.or_else(|| Ancestors::header(&self.store, height))
    }

    fn membership(&self, height: Height) -> Option<Arc<Membership>> {
        let verified = self.verified.memberships.get(&height).cloned();
        verified.or_else(|| self.store.membership(height))
    }
}
