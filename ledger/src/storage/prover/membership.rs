//! Proof of which membership block is in force, for a client that knows only the genesis or an earlier membership.

use quipu_crypto::id::Height;

use crate::proofs::receipt::Certification;
use crate::storage::store::{Store, StoreError};

impl Store {
    /// The certification of the newest certified block that this node has executed. [`Certification::verify`] yields
    /// the membership block in force there. `since` is a block that the verifier trusts. Returns `None` if no block at
    /// or after `since` is certified.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub fn newest_certification(&self, since: Option<Height>) -> Result<Option<Certification>, StoreError> {
        let newest = self.certified_to(self.view()?.height())?;
        let newest = newest.filter(|newest| *newest >= since.unwrap_or_default());
        newest.map(|newest| self.certification(newest, newest, since)).transpose()
    }
}
