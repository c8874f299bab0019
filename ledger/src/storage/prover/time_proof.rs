//! Construction of time proofs. They need only headers, which are never pruned.

use quipu_crypto::id::Height;

use crate::proofs::receipt::ResultHeaderProof;
use crate::proofs::time_proof::TimeProof;
use crate::storage::store::{Store, StoreError};

impl Store {
    /// Builds the time proof for a state proof of the block at `height`, whose certified block is at `certified`.
    /// `None` unless that is a later block, which this store has executed.
    ///
    /// # Errors
    /// If a header is corrupt.
    pub fn time_proof(&self, height: Height, certified: Height) -> Result<Option<TimeProof>, StoreError> {
        if height >= certified || certified > self.view()?.height() {
            return Ok(None);
        }
        let next = height.next();
        let path = if next < certified { self.chain_path(next, certified)? } else { Vec::new() };
        let next = ResultHeaderProof { header: self.header_record(next)?.header, path };
        Ok(Some(TimeProof::new(self.header_record(height)?.header, next)))
    }
}
