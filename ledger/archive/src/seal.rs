//! The seal of a segment, which shows that its blocks are final and that the voters agreed on its outcomes.
//!
//! A header commits to the results of earlier blocks, and a certificate is for one block. The seal therefore has the
//! headers after the segment, up to a certified one that commits to the results of all of the segment's transactions.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::block::{Block, Header};
use quipu_ledger::certificate::{self, Certificate};
use quipu_ledger::codec;
use quipu_ledger::recorded::ChainContext;
use quipu_ledger::result::BlockResults;
use quipu_ledger::verify::{AuditFinding, FindingKind};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::error::at_block;

/// The maximum number of blocks between the end of a segment and the certificate that covers it.
pub(crate) const MAX_SEAL_BLOCKS: usize = 16 * 1024;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Seal {
    /// The blocks after the segment, up to the certified one.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_SEAL_BLOCKS>")]
    pub(crate) following: Vec<FollowingBlock>,
    /// The certificate of the last block. `None` only in a network that makes no certificates.
    pub(crate) certificate: Option<Certificate>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum FollowingBlock {
    Header(Box<Header>, BlockResults),
    /// A membership block is whole, because it decides who may sign the certificate.
    Membership(ByteBuf),
}

/// The results chain after each block of a segment, as its recorded outcomes give it.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecordedResults {
    /// Consecutive heights, from the block before the segment on.
    chain: Vec<(Height, Hash)>,
    /// The last block of the segment that has transactions.
    last_with_transactions: Height,
}

impl RecordedResults {
    pub(crate) fn new(start: Option<&ChainContext>) -> Self {
        Self {
            chain: Vec::from_iter(start.map(|start| (start.height(), start.results_chain()))),
            last_with_transactions: Height::ZERO,
        }
    }

    /// Adds the last block of `context`, and checks its header's commitment.
    pub(crate) fn push(&mut self, context: &ChainContext) -> Result<(), AuditFinding> {
        let header = context.tip().header();
        if header.has_transactions() {
            self.last_with_transactions = header.height;
        }
        self.chain.push((header.height, context.results_chain()));
        self.check(header)
    }

    /// Compares a header's commitment with the outcomes. One for an earlier segment cannot be checked here.
    fn check(&self, header: &Header) -> Result<(), AuditFinding> {
        let height = header.executed.height;
        let committed = header.executed.results_chain;
        let found = self.chain.binary_search_by_key(&height, |(height, _)| *height);
        match found.ok().and_then(|at| self.chain.get(at)) {
            Some((_, recorded)) if *recorded != committed => Err(wrong_results_chain(header.height, height)),
            _ => Ok(()),
        }
    }
}

/// The finding that the header at height `header` commits to other outcomes up to `executed` than the recorded ones.
#[must_use]
pub fn wrong_results_chain(header: Height, executed: Height) -> AuditFinding {
    let detail = format!("its results chain hash for height {executed} differs from the recorded outcomes");
    at_block(FindingKind::WrongExecuted, header, detail)
}

impl Seal {
    /// Checks the seal of the segment that ends with `end` and has `results`.
    pub(crate) fn check(&self, end: &ChainContext, mut results: RecordedResults) -> Result<(), AuditFinding> {
        let invalid = |reason: &dyn std::fmt::Display| {
            let detail = format!("the seal of the segment that ends here is invalid: {reason}");
            at_block(FindingKind::WrongCertificate, end.height(), detail)
        };
        let mut tip = end.tip().clone();
        let mut chain = end.results_chain();
        for following in &self.following {
            let (next, block_results) = match following {
                FollowingBlock::Header(header, results) => (tip.check_header(header, header.hash()), *results),
                FollowingBlock::Membership(bytes) => {
                    let block = Block::decode(bytes).map_err(|error| invalid(&error))?;
                    (tip.check_stored(&block), BlockResults::of(&[]))
                }
            };
            tip = next.map_err(|error| invalid(&error))?;
            chain = block_results.link(&chain);
            results.chain.push((tip.header().height, chain));
            results.check(tip.header())?;
        }
        if tip.header().executed.height < results.last_with_transactions {
            return Err(invalid(&"no header in it commits to the last outcomes"));
        }
        match &self.certificate {
            Some(certificate) => {
                certificate::verify(certificate, tip.header(), tip.membership()).map_err(|error| invalid(&error))
            }
            None if tip.membership().parameters.certificates => Err(invalid(&"it has no certificate")),
            None => Ok(()),
        }
    }
}
