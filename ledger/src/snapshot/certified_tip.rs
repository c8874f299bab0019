//! Keeps how a node learns that others are ahead of it, without believing any of them: by headers that follow on what
//! it has committed itself, and end under a certificate.
//!
//! Invariant: nothing is written. Leaves what to do about it to the node.

use std::sync::Arc;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;

use super::download::{chain_tip, committed};
use super::header_batch::Known;
use super::{ArrivalError, Deceit};
use crate::block::Header;
use crate::membership::Membership;
use crate::rules::{Ancestors, ChainTip};
use crate::store::Store;
use crate::sync::HeaderRun;

/// The certified chain as far as it was shown.
pub struct Outlook {
    store: Store,
    tip: ChainTip,
    known: Known,
}

impl Outlook {
    /// Begins at the last block that is committed in `store`.
    ///
    /// # Errors
    /// Where the store fails.
    pub fn new(store: &Store) -> Result<Self, ArrivalError> {
        let from = committed(store)?.max(store.view()?.height());
        Ok(Self {
            store: store.clone(),
            tip: chain_tip(store, from)?,
            known: Known::default(),
        })
    }

    /// How far it was shown.
    #[must_use]
    pub fn height(&self) -> Height {
        self.tip.id().height
    }

    /// Takes the headers that follow.
    ///
    /// # Errors
    /// [`Deceit::Headers`] where they do not, or are not final.
    pub fn add(&mut self, run: HeaderRun) -> Result<(), ArrivalError> {
        let judged = run.judge(&self.tip, self).map_err(Deceit::from)?;
        self.tip = judged.tip;
        self.known.headers.extend(judged.known.headers);
        self.known.memberships.extend(judged.known.memberships);
        Ok(())
    }
}

impl Ancestors for Outlook {
    fn header(&self, height: Height) -> Option<(Hash, Header)> {
        let known = self.known.headers.get(&height).cloned();
        known.or_else(|| Ancestors::header(&self.store, height))
    }

    fn membership(&self, height: Height) -> Option<Arc<Membership>> {
        let known = self.known.memberships.get(&height).cloned();
        known.or_else(|| self.store.membership(height))
    }
}
