//! Finishes a write that a [`Journal`](crate::Journal) has recorded.

use quipu_ledger::intent::{Decision, DecisionRecord, SignedIntent};
use quipu_ledger::system::system_key;

use super::{Ledgers, LinkedError, Phase, Written};
use crate::{Applied, FailureCheck, ProofError, SignedWrite, WriteError};

impl Ledgers {
    /// Carries `write` to its end, whether or not it was sent before. `None` means that it has had no effect and never
    /// will, so its operations may be signed again; see [`Client::settle`](crate::Client::settle).
    ///
    /// # Errors
    /// After any error the outcome is still unknown. Call this again later.
    pub async fn settle(&self, write: &SignedWrite) -> Result<Option<Written>, LinkedError> {
        let signed = match write {
            SignedWrite::Transaction(signed) => signed,
            SignedWrite::Intent(signed) => return Box::pin(self.settle_intent(signed)).await,
        };
        let ledger = self.get(signed.body().network).await?;
        match Box::pin(ledger.client.settle(signed, ledger.timeout)).await {
            FailureCheck::Applied(version) => {
                Ok(Some(Written::Transaction(ledger, Applied::new(signed.id(), version))))
            }
            FailureCheck::Failed => Ok(None),
            FailureCheck::Unproven => Err(LinkedError::Write(ledger.name, WriteError::Unsettled(signed.clone()))),
        }
    }

    async fn settle_intent(&self, signed: &SignedIntent) -> Result<Option<Written>, LinkedError> {
        let id = signed.intent.id();
        let home = self.get(signed.intent.home).await?;
        let mut run = self.relay(signed);
        run.run(Phase::Finished, home.timeout).await?;
        if run.progress().decision == Some(Decision::Commit) {
            return Ok(Some(Written::Intent(home, id)));
        }
        // The proof is of the latest state, because the height of the decision may have been pruned.
        let key = system_key(&DecisionRecord::key(id));
        match home.client.proven_record(key, None, home.timeout).await {
            Ok(record) if DecisionRecord::decode(&record).is_ok_and(|record| record.decision == Decision::Abort) => {}
            Err(ProofError::Unsupported) => home.client.warn_of_trust(),
            _ => return Err(LinkedError::InDoubt(id, None)),
        }
        Ok(None)
    }
}
