//! Applies the precheck to a draft. A failure that it foresees has the remedies of a real one, but they need no proof.

use quipu_ledger::operation::Operation;
use quipu_ledger::result::{Outcome, Reason};

use super::decision::{Failure, Remedy, Retries, Step};
use super::draft::Content;
use super::driver::failed_part;
use crate::backoff::Backoff;
use crate::rules::RulesError;
use crate::{Draft, FailureCheck, SendError, WriteError, Writer};

impl Writer {
    /// Returns a draft that the ledger would apply now: this one, or one with current claims and declared reads.
    pub(super) async fn prechecked(&self, mut draft: Draft, mut retries: Retries) -> Result<Draft, SendError> {
        let mut backoff = Backoff::new(self.timeout);
        loop {
            draft.undeclarable.take().map_or(Ok(()), Err)?;
            let checked = match &draft.content {
                Content::Unsigned(operations) => self.precheck_unsigned(operations).await,
                Content::Signed(signed, _) => self.client.precheck(signed, self.timeout).await,
            };
            let (reason, detail, rule) = match checked {
                Ok(()) => return Ok(draft),
                Err(SendError::Unsent(WriteError::Rules(RulesError::WouldFail { reason, detail, rule }))) => {
                    (reason, detail, rule)
                }
                Err(error) => return Err(error),
            };
            let own = draft.claims..draft.given;
            let failure = Failure::new(detail, failed_part(Outcome::Failed(reason), draft.operations(), own.clone()));
            let is_unsigned = matches!(draft.content, Content::Unsigned(_));
            match retries.decide(failure, Some(FailureCheck::Failed)) {
                Step::Retry(Remedy::DeclareAgain | Remedy::ClaimAgain) if is_unsigned => {
                    self.client.forget_rules();
                    let operations = draft.operations().get(own).unwrap_or_default().to_vec();
                    draft = self.draft(&operations).await?;
                }
                Step::Retry(Remedy::WaitForLock) if backoff.wait().await => {}
                _ => {
                    let reason = without_claims(reason, draft.claims);
                    return Err(RulesError::WouldFail { reason, detail, rule }.into());
                }
            }
        }
    }

    /// Like [`Client::precheck`](crate::Client::precheck), for a transaction of this writer with exactly these operations.
    pub(crate) async fn precheck_unsigned(&self, operations: &[Operation]) -> Result<(), SendError> {
        let body = self.body(operations.to_vec(), None)?;
        match Box::pin(self.client.foresee_failure(&body, self.timeout)).await? {
            Some(failure) => Err(failure.into()),
            None => Ok(()),
        }
    }
}

/// Counts from the caller's first operation, because no transaction shows the claims before it.
fn without_claims(mut reason: Reason, claims: usize) -> Reason {
    if let Reason::NotPermitted { operation } | Reason::RequirementFailed { operation } = &mut reason {
        *operation = operation.saturating_sub(u32::try_from(claims).unwrap_or(u32::MAX));
    }
    reason
}
