//! Carries a write to its end: signs it, submits it, and after a failure does what [`Retries::decide`] says.

use std::ops::Range;

use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::policy::Detail;
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::transaction::SignedTransaction;

use super::decision::{Failure, Part, Remedy, Retries, Step};
use super::draft::Content;
use crate::backoff::Backoff;
use crate::client::record_in;
use crate::protocol::TransactionStatus;
use crate::rules::{RuleRefusal, RulesError};
use crate::{
    Claimed, ClientError, Draft, FailureCheck, Note, ProofError, ReadError, SendError, SignedWrite, WriteError, Writer,
};

/// The last transaction of a write. It is in the chain, with any outcome.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Delivery {
    /// The transaction.
    pub transaction: SignedTransaction,
    /// Its outcome, as a node reports it.
    pub status: TransactionStatus,
    /// The precise cause, if a policy refused it and a node knows why.
    pub detail: Option<Detail>,
    /// The application rule that refused it.
    pub rule: Option<RuleRefusal>,
    /// Why no other transaction has replaced it.
    pub ending: Ending,
    /// As in the [`Draft`].
    claims: usize,
    given: usize,
    is_new: bool,
}

/// Why a [`Writer`] has stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ending {
    /// The transaction was applied, its failure has no remedy, or the remedies or the time have run out.
    Final,
    /// A receipt proves a failure that the caller has named in [`Draft::proving`], so the caller may sign again.
    Proven,
    /// The failure has a remedy, but no receipt proves it. A second signature could apply the operations twice.
    Unproven,
    /// No node has told the cause of the failure, so it may have had a remedy.
    Unexplained(ClientError),
    /// A receipt proves the failure, but the keys that the rules read now cannot be declared.
    Undeclarable(RulesError),
}

impl Delivery {
    /// The operations without the declared reads.
    #[must_use]
    pub fn claimed(&self) -> Claimed {
        Claimed::first_of(self.operations(), self.given, self.claims)
    }

    /// The operation at which the transaction has failed.
    #[must_use]
    pub fn failed_operation(&self) -> Option<&Operation> {
        self.operations().get(self.failed_index()?)
    }

    pub(crate) fn failed_index(&self) -> Option<usize> {
        failed_index(self.status.outcome)
    }

    fn operations(&self) -> &[Operation] {
        &self.transaction.body().operations
    }

    /// The operations that the caller has given.
    pub(super) fn own_operations(&self) -> &[Operation] {
        self.operations().get(self.claims..self.given).unwrap_or_default()
    }

    fn failure(&self) -> Failure {
        Failure::new(self.detail, failed_part(self.status.outcome, self.operations(), self.claims..self.given))
    }

    /// The operations, with the opposite of the declared read if the transaction has failed at one.
    fn inverted(&self) -> Vec<Operation> {
        let mut operations = self.operations().to_vec();
        let index = self.failed_index().filter(|index| *index >= self.given);
        if let Some(Operation::Require { condition, .. }) = index.and_then(|index| operations.get_mut(index)) {
            *condition = match condition {
                Condition::Absent => Condition::Present,
                _ => Condition::Absent,
            };
        }
        operations
    }
}

fn failed_index(outcome: Outcome) -> Option<usize> {
    match outcome {
        Outcome::Failed(Reason::NotPermitted { operation } | Reason::RequirementFailed { operation }) => {
            usize::try_from(operation).ok()
        }
        _ => None,
    }
}

/// Where a transaction with these operations has failed. `own` are the indexes of the caller's operations.
pub(super) fn failed_part(outcome: Outcome, operations: &[Operation], own: Range<usize>) -> Part {
    let is_unmet = matches!(outcome, Outcome::Failed(Reason::RequirementFailed { .. }));
    match failed_index(outcome).map(|index| (index, operations.get(index))) {
        Some((index, _)) if is_unmet && index < own.start => Part::Claim,
        Some((index, _)) if is_unmet && index >= own.end => Part::Read,
        Some((_, Some(Operation::Put { .. }))) => Part::Put,
        _ => Part::Other,
    }
}

/// What one write keeps from attempt to attempt.
struct Progress {
    retries: Retries,
    /// Limits the wait for locks.
    backoff: Backoff,
    has_waited: bool,
}

impl Writer {
    /// Sends a draft, and waits for its outcome. The timeout includes the lookups of [`Self::draft`].
    ///
    /// It signs a new transaction in three cases, each time only after [a proof](crate::Client::check_failure) that the
    /// last one has failed:
    /// - An intent has locked a key. It waits for the release with reads, until the timeout.
    /// - The declared reads were outdated, up to [`MAX_ATTEMPTS`](crate::rules::MAX_ATTEMPTS) transactions in all.
    /// - Its [claims](Self::with_claims) were outdated, once.
    ///
    /// With a [precheck](Self::with_precheck), each of these transactions must pass it.
    ///
    /// # Errors
    /// [`SendError`], which concerns the last transaction. All earlier ones have provably failed.
    pub async fn send(&self, draft: Draft) -> Result<Delivery, SendError> {
        let mut progress = Progress { retries: draft.retries, backoff: Backoff::new(self.timeout), has_waited: false };
        let mut delivery = self.attempt(draft, progress.retries).await?;
        while delivery.status.outcome != Outcome::Applied {
            let retry = async {
                match self.recover(&mut delivery, &mut progress).await? {
                    Some(draft) => self.attempt(draft, progress.retries).await.map(Some),
                    None => Ok(None),
                }
            };
            match Box::pin(retry).await {
                Ok(Some(next)) => delivery = next,
                // With other reads, the transaction may exceed a limit.
                Ok(None) | Err(SendError::Invalid(_)) => break,
                // This error would claim that nothing was sent, but the last transaction is in the chain.
                Err(SendError::Unsent(WriteError::Rules(RulesError::WouldFail { .. }))) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(delivery)
    }

    /// Has one transaction executed. `retries` are the remedies for a failure that the precheck foresees.
    async fn attempt(&self, mut draft: Draft, retries: Retries) -> Result<Delivery, SendError> {
        if self.prechecks {
            draft = Box::pin(self.prechecked(draft, retries)).await?;
        }
        draft.undeclarable.map_or(Ok(()), Err)?;
        let ((transaction, status), is_new) = match draft.content {
            Content::Unsigned(operations) => (self.sign_and_submit(operations, draft.lookups).await?, true),
            Content::Signed(signed, is_new) => {
                let timeout = self.screen(&signed.body().operations, self.timeout).await?;
                let status = self.client.submit_until_final(&signed, is_new, timeout).await?;
                ((signed, status), is_new)
            }
        };
        Ok(Delivery {
            transaction,
            status,
            detail: None,
            rule: None,
            ending: Ending::Final,
            claims: draft.claims,
            given: draft.given,
            is_new,
        })
    }

    /// Reads why a transaction has failed. Returns its replacement, or else completes the delivery.
    async fn recover(&self, failed: &mut Delivery, progress: &mut Progress) -> Result<Option<Draft>, SendError> {
        if failed.transaction.body().sender != self.key.public() {
            progress.retries = Retries::NONE;
        }
        match (self.client.refusal(&failed.status, failed.operations(), self.timeout)).await {
            Ok(cause) => (failed.detail, failed.rule) = cause,
            Err(ReadError::Client(error)) if progress.retries.locks => {
                failed.ending = Ending::Unexplained(error);
                return Ok(None);
            }
            Err(_) => {}
        }
        let are_rules_outdated = failed.detail.is_some() && failed.failure().has_outdated_reads();
        if are_rules_outdated {
            self.client.forget_rules();
        }
        let mut proof = None;
        failed.ending = loop {
            match progress.retries.decide(failed.failure(), proof) {
                Step::Done => break Ending::Final,
                // The ledger checks locks before ids, so a repeated payment can fail at a lock. It needs no remedy.
                Step::Prove if matches!(self.find_earlier(failed.own_operations()).await, Ok(Some(_))) => {
                    break Ending::Final;
                }
                Step::Prove => proof = Some(self.prove(failed, progress).await),
                Step::Applied(version) => {
                    failed.status.outcome = Outcome::Applied;
                    failed.status.version = version;
                    failed.detail = None;
                    failed.rule = None;
                    break Ending::Final;
                }
                Step::Unknown => break Ending::Unproven,
                Step::Retry(Remedy::ByCaller) => break Ending::Proven,
                Step::Retry(remedy) => {
                    if remedy == Remedy::WaitForLock && !self.await_release(failed, progress).await {
                        break Ending::Final;
                    }
                    if progress.retries.is_replayable {
                        return self.successor(failed).await.map(Some);
                    }
                    let draft = self.draft(failed.own_operations()).await?;
                    match draft.undeclarable {
                        Some(error @ RulesError::Read(_)) => return Err(error.into()),
                        Some(error) => break Ending::Undeclarable(error),
                        // Some reads cannot be declared, such as that of an empty key. Another remedy may apply.
                        None if are_rules_outdated && draft.operations() == failed.operations() => {
                            progress.retries.corrections = 0;
                        }
                        None => return Ok(Some(draft)),
                    }
                }
            }
        };
        Ok(None)
    }

    async fn prove(&self, failed: &Delivery, progress: &Progress) -> FailureCheck {
        let timeout = match failed.detail {
            Some(Detail::Locked) => progress.backoff.remaining(),
            _ => self.timeout,
        };
        let check = self.client.check_failure(failed.status.id, timeout).await;
        let has_reads = failed.given < failed.operations().len();
        if check != FailureCheck::Failed || !progress.retries.is_replayable || !has_reads {
            return check;
        }
        // The successor depends on which operation has failed, so the receipt must confirm that too.
        match self.client.receipt(failed.status.id, timeout).await {
            Ok(receipt) if receipt.outcome == failed.status.outcome => check,
            Err(ProofError::Unsupported) => check,
            _ => FailureCheck::Unproven,
        }
    }

    /// Polls with reads, because each further attempt would add a failed transaction to the chain. Returns false if the
    /// key is still locked at the timeout.
    async fn await_release(&self, failed: &Delivery, progress: &mut Progress) -> bool {
        if !std::mem::replace(&mut progress.has_waited, true) {
            self.note(Note::WaitingForLock);
        }
        let client = &self.client;
        let backoff = &mut progress.backoff;
        let operations = failed.failed_operation().map(std::slice::from_ref).unwrap_or_default();
        let keys = client.reader(backoff.remaining()).lockable_keys(operations).await;
        while backoff.wait().await {
            if client.reader(backoff.remaining()).first_lock(&keys).await.is_none() {
                return !backoff.remaining().is_zero();
            }
        }
        false
    }

    /// The only replacement of a replayable transaction. Its nonce comes from the id of the failed one. No receipt proves
    /// a cause, so it inverts a failed read even if a node claims that the cause was a lock.
    async fn successor(&self, failed: &Delivery) -> Result<Draft, SendError> {
        let mut body = failed.transaction.body().clone();
        let id = failed.transaction.id();
        body.operations = failed.inverted();
        body.nonce = *id.0.as_bytes().first_chunk().expect("a hash is longer than a nonce");
        let signed = self.sign_body(body).await?;
        record_in(self.journal.as_ref(), SignedWrite::Transaction(signed.clone())).await?;
        Ok(Draft::signed(signed, failed.is_new).replaceable(failed.given))
    }
}
