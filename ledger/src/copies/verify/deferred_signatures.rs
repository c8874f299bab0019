//! Deferred checks of proposer signatures, for headers that are read without their bodies.
//!
//! A valid certificate covers its block and all earlier ones, which makes their proposer signatures redundant. Every
//! header is therefore either covered by a certificate or has its signature checked. The number of deferred signatures
//! is bounded.

use std::collections::VecDeque;
use std::sync::Arc;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_crypto::signature::Signature;

use super::report::{AuditFinding, FindingKind};
use super::threads::VerifyPool;
use crate::chain::block::Header;
use crate::chain::certificate::{self, Certificate};
use crate::chain::membership::Membership;
use crate::chain::rules::{BlockValidationError, ProposerSignatures};

/// The number of signatures verified in one batch.
const BATCH_SIZE: usize = 512;
/// The maximum number of deferred batches: 32,768 signatures, or 5 MiB.
const MAX_BATCHES: usize = 64;

/// Proposer signatures that have not been checked yet.
#[derive(Default)]
pub(super) struct DeferredSignatures {
    /// The batches in order, each with the height of its last header.
    batches: VecDeque<(Height, ProposerSignatures)>,
    /// The newest certificate seen, with the header and membership needed to verify it.
    newest: Option<(Certificate, Header, Arc<Membership>)>,
}

impl DeferredSignatures {
    /// Defers the signature of a header that was proposed under `membership`.
    pub(super) fn push(
        &mut self,
        membership: &Membership,
        header: &Header,
        hash: Hash,
        signature: Option<Signature>,
    ) -> Result<(), BlockValidationError> {
        if self.batches.back().is_none_or(|(_, batch)| batch.len() >= BATCH_SIZE) {
            self.batches.push_back((header.height, ProposerSignatures::default()));
        }
        if let Some((last, batch)) = self.batches.back_mut() {
            batch.push(membership, header, hash, signature)?;
            *last = header.height;
        }
        Ok(())
    }

    /// Records an unverified certificate of the block with this header.
    pub(super) fn set_certificate(&mut self, certificate: Certificate, header: &Header, membership: &Arc<Membership>) {
        self.newest = Some((certificate, header.clone(), Arc::clone(membership)));
    }

    /// Whether no signatures are deferred.
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Whether the limit is reached, so that [`Self::verify`] must be called.
    pub(super) fn is_full(&self) -> bool {
        self.batches.len() >= MAX_BATCHES
    }

    /// Verifies the newest certificate, then the signatures that it does not cover. Returns the certified height and
    /// any findings.
    pub(super) fn verify(&mut self, threads: &VerifyPool) -> (Option<Height>, Vec<AuditFinding>) {
        let mut findings = Vec::new();
        let certified = self.newest.take().and_then(|(certificate, header, membership)| {
            match certificate::verify(&certificate, &header, &membership) {
                Ok(()) => Some(header.height),
                Err(error) => {
                    findings.push(
                        FindingKind::WrongCertificate.at_height(header.height, format!("its certificate: {error}")),
                    );
                    None
                }
            }
        });
        while self.batches.front().is_some_and(|(last, _)| Some(*last) <= certified) {
            self.batches.pop_front();
        }
        if let (Some((_, batch)), Some(certified)) = (self.batches.front_mut(), certified) {
            batch.discard_up_to(certified);
        }
        let checked = threads.map(self.batches.drain(..).collect(), |(_, batch)| batch.check());
        let invalid = checked.into_iter().find_map(Result::err);
        findings.extend(invalid.map(|(height, error)| AuditFinding::from_rule_violation(height, &error)));
        (certified, findings)
    }
}
