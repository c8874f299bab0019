//! Batch verification of transaction signatures across blocks, which is the most expensive validity rule.
//!
//! The result is the same as that of verifying each signature separately. A caller may skip a transaction only if it
//! has verified exactly the same bytes: the id does not cover the signature, so a known id may come with an invalid
//! one.

use quipu_crypto::id::{Height, TransactionId};
use quipu_crypto::signature::{self, SignedHash};

use super::ProposerSignatures;
use crate::chain::block::Block;
use crate::chain::transaction::SignedTransaction;
#[doc(hidden)]
pub use crate::compat::in_rules_signatures::*;

/// The maximum number of signatures in a batch, which bounds memory use. Batching gains little beyond a few hundred.
pub const SIGNATURE_BATCH_SIZE: usize = 2048;

/// A transaction that makes its block invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("block {height}, transaction {position} ({id}): {fault}")]
pub struct BadTransaction {
    /// The height of the block.
    pub height: Height,
    /// The transaction's zero-based index in the block.
    pub position: u32,
    /// The transaction's id.
    pub id: TransactionId,
    /// Why the transaction is invalid.
    pub fault: TransactionValidationError,
}

/// The reason why a transaction makes its block invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransactionValidationError {
    /// The transaction was signed for another network.
    #[error("it was signed for another network")]
    WrongNetwork,
    /// The signature does not verify under the sender's key.
    #[error("the sender's signature is invalid")]
    WrongSignature,
}

impl TransactionValidationError {
    /// The stable, machine-readable code of this error.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::WrongNetwork => "transaction_of_other_network",
            Self::WrongSignature => "wrong_transaction_signature",
        }
    }
}

/// Checks the network and signature of every transaction in `blocks`.
///
/// # Errors
/// The first transaction that has an invalid signature or is for another network than its block.
pub fn check(blocks: &[&Block]) -> Result<(), BadTransaction> {
    check_unverified(blocks, |_| false)
}

/// Like [`check`], but skips the signature of each transaction for which `verified` returns true.
///
/// `verified` must compare the transaction's bytes, including the signature, not just its id.
///
/// # Errors
/// See [`check`].
pub fn check_unverified(
    blocks: &[&Block],
    mut verified: impl FnMut(&SignedTransaction) -> bool,
) -> Result<(), BadTransaction> {
    let mut batch: Vec<(TransactionLocation, SignedHash)> = Vec::new();
    for block in blocks {
        let header = block.header();
        for (position, transaction) in (0_u32..).zip(block.transactions()) {
            let location = TransactionLocation { height: header.height, position, id: transaction.id() };
            if transaction.body().network != header.network {
                // Verify the pending batch first, so that the earliest error is reported.
                verify_pending(&mut batch)?;
                return Err(location.with_error(TransactionValidationError::WrongNetwork));
            }
            if !verified(transaction) {
                batch.push((location, transaction.signed_hash()));
            }
            if batch.len() == SIGNATURE_BATCH_SIZE {
                verify_pending(&mut batch)?;
            }
        }
    }
    verify_pending(&mut batch)
}

/// Collects the signatures in `proposers` and those that [`check_unverified`] would verify. Returns `None` if a
/// transaction is for another network than its block.
///
/// The caller can verify them in one batch, which matters because a lone signature costs as much as five more in a
/// batch. If that fails, [`check_unverified`] and [`ProposerSignatures::check`] identify the invalid one.
pub fn collect_signatures(
    blocks: &[&Block],
    proposers: &ProposerSignatures,
    mut verified: impl FnMut(&SignedTransaction) -> bool,
) -> Option<Vec<SignedHash>> {
    let mut signed_hashes = proposers.signed_hashes().to_vec();
    for block in blocks {
        for transaction in block.transactions() {
            if transaction.body().network != block.header().network {
                return None;
            }
            if !verified(transaction) {
                signed_hashes.push(transaction.signed_hash());
            }
        }
    }
    Some(signed_hashes)
}

#[derive(Clone, Copy)]
struct TransactionLocation {
    height: Height,
    position: u32,
    id: TransactionId,
}

impl TransactionLocation {
    const fn with_error(self, error: TransactionValidationError) -> BadTransaction {
        BadTransaction { height: self.height, position: self.position, id: self.id, fault: error }
    }
}

fn verify_pending(batch: &mut Vec<(TransactionLocation, SignedHash)>) -> Result<(), BadTransaction> {
    let (locations, signed_hashes): (Vec<TransactionLocation>, Vec<SignedHash>) = batch.drain(..).unzip();
    if signature::verify_batch(&signed_hashes) {
        return Ok(());
    }
    let results = signature::verify_each(&signed_hashes);
    match locations.iter().zip(results).find(|(_, valid)| !valid) {
        Some((location, _)) => Err(location.with_error(TransactionValidationError::WrongSignature)),
        None => Ok(()),
    }
}
