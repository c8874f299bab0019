//! Keeps how a receipt is made from a store: which headers and paths are the fewest that prove it.
//!
//! Invariants: it reads executed blocks alone, so it stays true; its cost does not grow with the chain, but for a
//! logarithm and the voters who were replaced. Leaves judging to whoever gets it: a damaged store may make a false one.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TransactionId};
use quipu_crypto::merkle;

use crate::block::{Block, Header};
use crate::prover::voter_path::Way;
use crate::receipt::{Certification, Footing, Naming, RECEIPT_VERSION, Receipt, Since};
use crate::result::{BlockResults, TransactionResult};
use crate::store::{BlockDamage, FoundTransaction, ReadView, Store, StoreError};
use crate::transaction::SignedTransaction;

/// So many links of the results chain are shorter than another header with its path.
const FEW_LINKS: u64 = 16;

/// What a receipt is to reach beyond its transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reach {
    /// The newest certified block, rather than the first that proves the transaction: it tells who votes now.
    pub newest: bool,
    /// A block that the reader trusts: the way to the voters begins there, rather than with block 0.
    pub since: Option<Height>,
}

/// What came of making a receipt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Assembled {
    /// Here it is.
    Receipt(Box<Receipt>),
    /// The transaction is in no executed block.
    Unknown,
    /// No certificate covers yet what it would have to.
    NotCertified,
}

impl Store {
    /// The receipt of a transaction.
    ///
    /// # Errors
    /// [`StoreError::NotHere`] where this node did not keep its block, or does not know so far back; else where a
    /// record is damaged.
    pub fn receipt(&self, id: TransactionId, reach: Reach) -> Result<Assembled, StoreError> {
        let view = self.view()?;
        let Some(found) = view.transaction(id)? else {
            self.check_known(Height::ZERO, Height::MAX)?;
            return Ok(Assembled::Unknown);
        };
        let Some(naming) = self.first_naming(found.version.height, view.height())? else {
            return Ok(Assembled::NotCertified);
        };
        let lowest = naming.max(reach.since.unwrap_or_default());
        let certified = if reach.newest {
            self.certified_to(view.height())?
        } else {
            self.certified_from(lowest)?
        };
        match certified.filter(|certified| (lowest..=view.height()).contains(certified)) {
            Some(certified) => {
                let receipt = self.prove(&view, found, naming, certified, reach.since)?;
                Ok(Assembled::Receipt(Box::new(receipt)))
            }
            None => Ok(Assembled::NotCertified),
        }
    }

    /// The first block up to `last` whose header says what came of `height`. What headers name never falls.
    pub(crate) fn first_naming(&self, height: Height, last: Height) -> Result<Option<Height>, StoreError> {
        if self.header_at(last)?.executed.height < height {
            return Ok(None);
        }
        let naming = self.first_header(height, last, |header| header.executed.height >= height)?;
        Ok(Some(naming))
    }

    /// Puts together what leads from the transaction to the block at `certified`, over the one at `naming` where that
    /// is shorter.
    fn prove(
        &self,
        view: &ReadView<'_>,
        found: FoundTransaction,
        naming: Height,
        certified: Height,
        since: Option<Height>,
    ) -> Result<Receipt, StoreError> {
        let height = found.version.height;
        let top = self.header_at(certified)?;
        let naming = if top.executed.height.since(height) > FEW_LINKS {
            naming
        } else {
            certified
        };
        let block = self.block_at(height)?;
        let position = u64::from(found.version.position);
        let place = merkle::prove_inclusion(&result_leaves(view, &block)?, position);
        let transaction = usize::try_from(position).map(|position| block.transactions().get(position));
        let (Ok(Some(transaction)), Some(place)) = (transaction, place) else {
            return Err(missing(height));
        };
        let below = height.previous().unwrap_or_default();
        let before = view.results(below)?.ok_or_else(|| missing(below))?;
        let mut after = Vec::new();
        let (mut at, last) = (height, self.header_at(naming)?.executed.height);
        while at < last {
            at = at.next();
            after.push(self.block_results(view, at)?);
        }
        Ok(Receipt {
            version: RECEIPT_VERSION,
            transaction: transaction.bytes().to_vec(),
            outcome: found.result.outcome,
            place,
            before: before.executed.results_chain,
            after,
            certification: self.certification(naming, certified, since)?,
        })
    }

    /// What shows that the quadruple in the header at `naming` is certified by the block at `certified`, to a reader
    /// who trusts the one at `since`.
    pub(crate) fn certification(
        &self,
        naming: Height,
        certified: Height,
        since: Option<Height>,
    ) -> Result<Certification, StoreError> {
        let naming = if naming < certified {
            let (header, path) = (self.header_record(naming)?.header, self.chain_path(naming, certified)?);
            Some(Naming { header, path })
        } else {
            None
        };
        let certificate = self.certificate(certified)?.ok_or_else(|| missing(certified))?;
        let begin = match since {
            Some(since) => self.header_at(since)?.membership,
            None => Height::ZERO,
        };
        let mut way = Way::from(self, begin)?;
        Ok(Certification {
            naming,
            certified: way.attest(&certificate)?,
            since: since.map(|since| self.since(since)).transpose()?,
            steps: way.into_steps(),
        })
    }

    fn since(&self, height: Height) -> Result<Since, StoreError> {
        Ok(Since {
            footing: self.footing(height)?,
            roll: self.roll(height)?,
        })
    }

    pub(crate) fn footing(&self, height: Height) -> Result<Footing, StoreError> {
        let in_force = self.header_at(height)?.membership;
        let path = if in_force > Height::ZERO {
            self.chain_path(in_force, height)?
        } else {
            Vec::new()
        };
        let header = self.header_record(height)?.header;
        Ok(Footing { header, path })
    }

    fn block_results(&self, view: &ReadView<'_>, height: Height) -> Result<BlockResults, StoreError> {
        if !self.header_at(height)?.has_transactions() {
            return Ok(BlockResults::of(&[]));
        }
        Ok(BlockResults::of(&result_leaves(view, &self.block_at(height)?)?))
    }

    pub(crate) fn header_at(&self, height: Height) -> Result<Header, StoreError> {
        self.header(height)?.ok_or_else(|| missing(height))
    }

    pub(crate) fn block_at(&self, height: Height) -> Result<Block, StoreError> {
        self.block(height)?.ok_or_else(|| missing(height))
    }
}

fn result_leaves(view: &ReadView<'_>, block: &Block) -> Result<Vec<Hash>, StoreError> {
    let height = block.header().height;
    let outcomes = view.results(height)?.ok_or_else(|| missing(height))?.outcomes;
    let results = block.transactions().iter().zip(outcomes);
    let leaf = |(transaction, outcome): (&SignedTransaction, _)| {
        let id = transaction.id();
        TransactionResult { id, outcome }.leaf()
    };
    Ok(results.map(leaf).collect())
}

/// Without the block at `height`, nothing can be shown.
pub(crate) fn missing(height: Height) -> StoreError {
    StoreError::DamagedBlock {
        height,
        damage: BlockDamage::NoHeader,
    }
}
