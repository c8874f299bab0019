//! Verification of blocks and outcomes from an untrusted source, without executing them.
//!
//! A header commits to the outcomes of earlier blocks, and its certificate comes later still. So a block is *pending*
//! until it is certified and, if it has transactions, a certified header commits to their outcomes.
//!
//! Every voter checks the transactions' signatures before it signs a block, and the outcomes rest on the same quorum.
//! These signatures are therefore checked only in a network without certificates.

use std::collections::VecDeque;
use std::fmt::Display;

use quipu_crypto::id::Height;
use quipu_ledger::block::{Block, Items};
use quipu_ledger::certificate::{self, Certificate};
use quipu_ledger::governance::Level;
use quipu_ledger::membership::MembershipRecord;
use quipu_ledger::recorded::{ChainContext, ContextError, RecordedBlock};
use quipu_ledger::rules::{BlockValidationError, signatures};

/// The limits on pending blocks. A leader asks for a certificate every 20 ms, and again after 3 s if it gets none.
const MAX_PENDING_BLOCKS: usize = 65_536;
const MAX_PENDING_BYTES: usize = 256 * 1024 * 1024;

/// Why a [`Verifier`] did not accept a block or a certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum VerifyError {
    /// The block at this height, its certificate or the outcomes up to it are wrong.
    #[error("block {0} is not valid: {1}")]
    Invalid(Height, String),
    /// The source's chain lacks the verified block at this height.
    #[error("its chain does not contain the mirror's block {0}")]
    OtherChain(Height),
    /// The chain has a valid upgrade to a level that this program lacks.
    #[error("the chain moves to protocol level {0}, which this version does not implement")]
    UpgradeNeeded(Level),
    /// The source gives no certificate for the block at this height. That does not show that the block is wrong.
    #[error("no certified header commits to block {0} and its outcomes yet")]
    NotCertified(Height),
}

/// Checks consecutive blocks, and releases each once it is final. It performs no I/O.
#[derive(Debug)]
pub struct Verifier {
    /// The context after the last block that was released.
    verified: ChainContext,
    /// The following blocks, each with the context after it.
    pending: VecDeque<(RecordedBlock, ChainContext)>,
    pending_bytes: usize,
    /// The last block that is known to be final. Never below `verified`.
    certified: Height,
    /// The height up to which that block's header commits to the outcomes.
    covered: Height,
}

pub(crate) fn invalid(height: Height, reason: impl Display) -> VerifyError {
    VerifyError::Invalid(height, reason.to_string())
}

pub(crate) fn has_certificates(context: &ChainContext) -> bool {
    context.tip().membership().parameters.certificates
}

impl Verifier {
    /// Continues after the genesis block, or after a block that a verifier has released.
    #[must_use]
    pub const fn new(verified: ChainContext) -> Self {
        Self {
            certified: verified.height(),
            covered: verified.height(),
            verified,
            pending: VecDeque::new(),
            pending_bytes: 0,
        }
    }

    /// The context after the last block that was released.
    #[must_use]
    pub const fn verified(&self) -> &ChainContext {
        &self.verified
    }

    /// The context after the last block that was accepted, which may be pending.
    #[must_use]
    pub fn tip(&self) -> &ChainContext {
        self.pending.back().map_or(&self.verified, |(_, context)| context)
    }

    /// Checks the next block, and the certificates that it carries. Call [`Self::release`] afterwards.
    ///
    /// # Errors
    /// [`VerifyError`]. The block is then not added, but earlier ones may have become final.
    pub fn push(&mut self, recorded: RecordedBlock) -> Result<(), VerifyError> {
        let block = recorded.block();
        let height = self.tip().height().next();
        match self.tip().tip().check_stored(block) {
            Err(BlockValidationError::WrongPrevious { .. }) if self.pending.is_empty() => {
                return Err(VerifyError::OtherChain(self.verified.height()));
            }
            checked => checked.map_err(|error| invalid(height, error))?,
        };
        self.check_carried_certificates(block)?;
        // Outcomes below `verified` were compared before their blocks were released.
        let executed = block.header().executed;
        if let Some(context) = self.context_at(executed.height)
            && context.results_chain() != executed.results_chain
        {
            let reason = format!("the outcomes up to it differ from those that header {height} commits to");
            return Err(invalid(executed.height, reason));
        }
        let bytes = self.pending_bytes.saturating_add(block.size());
        if self.pending.len() >= MAX_PENDING_BLOCKS || bytes > MAX_PENDING_BYTES {
            return Err(VerifyError::NotCertified(self.verified.height().next()));
        }
        let after = ChainContext::after(Some(self.tip()), &recorded).map_err(|error| match error {
            ContextError::UpgradeNeeded(level) => VerifyError::UpgradeNeeded(level),
            other => invalid(height, other),
        })?;
        if !has_certificates(self.tip()) {
            signatures::check(&[block]).map_err(|error| invalid(height, error))?;
            self.certified = height;
            self.covered = executed.height;
        }
        self.pending_bytes = bytes;
        self.pending.push_back((recorded, after));
        Ok(())
    }

    /// Checks the certificate of an accepted block. It is ignored if that block is known to be final.
    ///
    /// # Errors
    /// [`VerifyError::Invalid`].
    pub fn certify(&mut self, certificate: &Certificate) -> Result<(), VerifyError> {
        let height = certificate.height;
        if height <= self.certified {
            return Ok(());
        }
        let tip = self.context_at(height).map(ChainContext::tip);
        let tip = tip.ok_or_else(|| invalid(height, "its certificate precedes it"))?;
        certificate::verify(certificate, tip.header(), tip.membership())
            .map_err(|error| invalid(height, BlockValidationError::Certificate(error)))?;
        self.covered = tip.header().executed.height;
        self.certified = height;
        Ok(())
    }

    /// Returns the next block if it and its outcomes are final, with the context after it.
    pub fn release(&mut self) -> Option<(RecordedBlock, ChainContext)> {
        let (recorded, after) = self.pending.pop_front_if(|(next, _)| {
            next.height() <= self.certified && (next.outcomes().is_empty() || next.height() <= self.covered)
        })?;
        self.pending_bytes = self.pending_bytes.saturating_sub(recorded.block().size());
        self.verified = after.clone();
        Some((recorded, after))
    }

    fn check_carried_certificates(&mut self, block: &Block) -> Result<(), VerifyError> {
        if let Some(certificate) = &block.body().certificate {
            self.certify(certificate)?;
        }
        // The new voters may certify alone only after the old ones have certified the change.
        if let Items::Membership(record) = &block.body().items
            && let MembershipRecord::Final { joint, certificate, .. } = record.as_ref()
        {
            self.certify(certificate)?;
            if self.certified < *joint {
                return Err(invalid(block.header().height, "it ends an uncertified membership change"));
            }
        }
        Ok(())
    }

    fn context_at(&self, height: Height) -> Option<&ChainContext> {
        match height.get().checked_sub(self.verified.height().get())?.checked_sub(1) {
            Some(index) => Some(&self.pending.get(usize::try_from(index).ok()?)?.1),
            None => Some(&self.verified),
        }
    }
}
