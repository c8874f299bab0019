//! Construction of compact receipts from a store.
//!
//! Only executed blocks are read, so a receipt stays valid. The cost is logarithmic in the length of the chain, plus
//! the number of voter replacements. The receipt is not verified here, so a corrupt store may produce an invalid one.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TransactionId};
use quipu_crypto::merkle;

use crate::chain::block::{Block, Header};
use crate::chain::result::{BlockResults, TransactionResult};
use crate::chain::transaction::SignedTransaction;
use crate::proofs::receipt::{
    Certification, MembershipAnchor, RECEIPT_VERSION, Receipt, ResultHeaderProof, TrustedCheckpoint,
};
use crate::storage::prover::voter_path::VoterPath;
use crate::storage::store::{BlockCorruption, FoundTransaction, ReadView, Store, StoreError};

/// Up to this many links of the results chain take less space than an extra header with its Merkle path.
const MAX_DIRECT_LINKS: u64 = 16;

/// Options for building a receipt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReceiptOptions {
    /// Use the newest certificate, and thus the current voters, instead of the first one that proves the transaction.
    pub newest: bool,
    /// The height of a block that the verifier trusts. Voter set transitions start there instead of at the genesis.
    pub since: Option<Height>,
}

/// The outcome of building a receipt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AssembledReceipt {
    /// The receipt was built.
    Receipt(Box<Receipt>),
    /// The transaction is not in any executed block.
    Unknown,
    /// No suitable certificate covers the transaction's result yet.
    NotCertified,
}

impl Store {
    /// Builds the receipt of a transaction.
    ///
    /// # Errors
    /// [`StoreError::NotHere`] if this node has pruned the block or lacks that part of the history, or another error if
    /// a record is corrupt.
    pub fn receipt(&self, id: TransactionId, options: ReceiptOptions) -> Result<AssembledReceipt, StoreError> {
        let view = self.view()?;
        let Some(found) = view.transaction(id)? else {
            self.check_known(Height::ZERO, Height::MAX)?;
            return Ok(AssembledReceipt::Unknown);
        };
        let Some(result_height) = self.first_result_header(found.version.height, view.height())? else {
            return Ok(AssembledReceipt::NotCertified);
        };
        let lowest = result_height.max(options.since.unwrap_or_default());
        let certified = if options.newest { self.certified_to(view.height())? } else { self.certified_from(lowest)? };
        match certified.filter(|certified| (lowest..=view.height()).contains(certified)) {
            Some(certified) => {
                let receipt = self.build_receipt(&view, found, result_height, certified, options.since)?;
                Ok(AssembledReceipt::Receipt(Box::new(receipt)))
            }
            None => Ok(AssembledReceipt::NotCertified),
        }
    }

    /// The first block up to `last` whose execution commitment covers `height`. Executed heights never decrease along
    /// the chain, which allows a binary search.
    pub(crate) fn first_result_header(&self, height: Height, last: Height) -> Result<Option<Height>, StoreError> {
        if self.header_at(last)?.executed.height < height {
            return Ok(None);
        }
        let result_height = self.first_header_where(height, last, |header| header.executed.height >= height)?;
        Ok(Some(result_height))
    }

    /// Builds a receipt that ends at the block at `certified`. It goes through the result header at `result_height`
    /// only if that makes it smaller.
    fn build_receipt(
        &self,
        view: &ReadView<'_>,
        found: FoundTransaction,
        result_height: Height,
        certified: Height,
        since: Option<Height>,
    ) -> Result<Receipt, StoreError> {
        let height = found.version.height;
        let certified_header = self.header_at(certified)?;
        let result_height =
            if certified_header.executed.height.since(height) > MAX_DIRECT_LINKS { result_height } else { certified };
        let block = self.block_at(height)?;
        let position = u64::from(found.version.position);
        let inclusion = merkle::prove_inclusion(&result_leaves(view, &block)?, position);
        let transaction = usize::try_from(position).map(|position| block.transactions().get(position));
        let (Ok(Some(transaction)), Some(inclusion)) = (transaction, inclusion) else {
            return Err(missing_header_error(height));
        };
        let below = height.previous().unwrap_or_default();
        let before = view.results(below)?.ok_or_else(|| missing_header_error(below))?;
        let mut after = Vec::new();
        let mut at = height;
        let last = self.header_at(result_height)?.executed.height;
        while at < last {
            at = at.next();
            after.push(self.block_results(view, at)?);
        }
        Ok(Receipt {
            version: RECEIPT_VERSION,
            transaction: transaction.bytes().to_vec(),
            outcome: found.result.outcome,
            place: inclusion,
            before: before.executed.results_chain,
            after,
            certification: self.certification(result_height, certified, since)?,
        })
    }

    /// Builds proof that the certificate at height `certified` covers the header at `result_height`, for a verifier
    /// that trusts the block at `since` or else the genesis.
    pub(crate) fn certification(
        &self,
        result_height: Height,
        certified: Height,
        since: Option<Height>,
    ) -> Result<Certification, StoreError> {
        let result_header = if result_height < certified {
            let header = self.header_record(result_height)?.header;
            let path = self.chain_path(result_height, certified)?;
            Some(ResultHeaderProof { header, path })
        } else {
            None
        };
        let certificate = self.certificate(certified)?.ok_or_else(|| missing_header_error(certified))?;
        let start = match since {
            Some(since) => self.header_at(since)?.membership,
            None => Height::ZERO,
        };
        let mut voter_path = VoterPath::starting_at(self, start)?;
        Ok(Certification {
            naming: result_header,
            certified: voter_path.certified_header(&certificate)?,
            since: since.map(|since| self.trusted_checkpoint(since)).transpose()?,
            steps: voter_path.into_steps(),
        })
    }

    fn trusted_checkpoint(&self, height: Height) -> Result<TrustedCheckpoint, StoreError> {
        Ok(TrustedCheckpoint { footing: self.membership_anchor(height)?, roll: self.voter_set_proof_at(height)? })
    }

    pub(crate) fn membership_anchor(&self, height: Height) -> Result<MembershipAnchor, StoreError> {
        let in_force = self.header_at(height)?.membership;
        let path = if in_force > Height::ZERO { self.chain_path(in_force, height)? } else { Vec::new() };
        let header = self.header_record(height)?.header;
        Ok(MembershipAnchor { header, path })
    }

    fn block_results(&self, view: &ReadView<'_>, height: Height) -> Result<BlockResults, StoreError> {
        if !self.header_at(height)?.has_transactions() {
            return Ok(BlockResults::of(&[]));
        }
        Ok(BlockResults::of(&result_leaves(view, &self.block_at(height)?)?))
    }

    pub(crate) fn header_at(&self, height: Height) -> Result<Header, StoreError> {
        self.header(height)?.ok_or_else(|| missing_header_error(height))
    }

    pub(crate) fn block_at(&self, height: Height) -> Result<Block, StoreError> {
        self.block(height)?.ok_or_else(|| missing_header_error(height))
    }
}

fn result_leaves(view: &ReadView<'_>, block: &Block) -> Result<Vec<Hash>, StoreError> {
    let height = block.header().height;
    let outcomes = view.results(height)?.ok_or_else(|| missing_header_error(height))?.outcomes;
    let results = block.transactions().iter().zip(outcomes);
    let leaf = |(transaction, outcome): (&SignedTransaction, _)| {
        let id = transaction.id();
        TransactionResult { id, outcome }.leaf()
    };
    Ok(results.map(leaf).collect())
}

/// The error for a block that a proof needs but the store lacks.
pub(crate) fn missing_header_error(height: Height) -> StoreError {
    StoreError::DamagedBlock { height, damage: BlockCorruption::NoHeader }
}
