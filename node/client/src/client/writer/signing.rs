//! Signs transactions. Each gets a random nonce, so signing the same operations twice gives two different transactions.

use std::sync::Arc;
use std::time::Duration;

use quipu_crypto::id::TimeMs;
use quipu_crypto::random;
use quipu_crypto::signer::{KeySigner, SignerError, SignerErrorKind};
use quipu_ledger::operation::Operation;
use quipu_ledger::transaction::{SignedTransaction, SigningError, TRANSACTION_VERSION, TransactionBody};
use tokio::time::Instant;

use crate::client::expiry::LIFETIME_MS;
use crate::client::{record_in, wall_time};
use crate::protocol::{Rejection, TransactionStatus};
use crate::rules::RulesError;
use crate::{ReadError, SendError, SignedWrite, WriteError, Writer};

/// How often a writer that trusts the nodes corrects an expiry. The chain's time can be ahead, and the network's limit
/// can be lower: each needs one correction. If the limit is met first, it is met again after the correction of the time.
const EXPIRY_CORRECTIONS: usize = 3;

/// Calls `sign` with `key`: directly if the key is in memory, and otherwise on a thread that may block.
pub(crate) async fn run_signer<T: Send + 'static>(
    key: &Arc<dyn KeySigner>,
    sign: impl FnOnce(&dyn KeySigner) -> Result<T, SigningError> + Send + 'static,
) -> Result<T, SendError> {
    if key.as_secret_key().is_some() {
        return Ok(sign(key.as_ref())?);
    }
    let key = Arc::clone(key);
    let joined = tokio::task::spawn_blocking(move || sign(&key)).await;
    Ok(joined.unwrap_or_else(|error| Err(SignerError::new(SignerErrorKind::Other, error.to_string()).into()))?)
}

impl Writer {
    /// Signs exactly these operations, without any request. It blocks if the signer does. Call
    /// [`Self::refresh_expiry`] and [`Client::refuse_plain_values`](crate::Client::refuse_plain_values) first, unless the
    /// network cannot be reached.
    ///
    /// # Errors
    /// [`SendError::Invalid`], or [`SendError::Unsent`] if the signer fails.
    pub fn sign(&self, operations: Vec<Operation>) -> Result<SignedTransaction, SendError> {
        Ok(SignedTransaction::sign_with(self.body(operations, None)?, &self.key)?)
    }

    /// Signs a given body, for example to restore a transaction from what a journal has kept of it.
    ///
    /// # Errors
    /// Like [`Self::sign`].
    pub async fn sign_body(&self, body: TransactionBody) -> Result<SignedTransaction, SendError> {
        self.sign_in_turn(|| Ok(body)).await
    }

    pub(super) fn body(
        &self,
        operations: Vec<Operation>,
        expires_at: Option<TimeMs>,
    ) -> Result<TransactionBody, SendError> {
        Ok(TransactionBody {
            version: TRANSACTION_VERSION,
            network: self.network,
            sender: self.key.public(),
            nonce: random::bytes().map_err(|error| WriteError::Unsigned(error.to_string()))?,
            expires_at: expires_at.unwrap_or_else(|| self.expiry()),
            operations,
            memo: self.memo.clone(),
        })
    }

    /// `body` runs once it is the caller's turn, so that a transaction does not expire while it waits for the signer.
    async fn sign_in_turn(
        &self,
        body: impl FnOnce() -> Result<TransactionBody, SendError>,
    ) -> Result<SignedTransaction, SendError> {
        let mut turn = match &self.turn {
            Some(turn) if self.key.as_secret_key().is_none() => Some(turn.lock().await),
            _ => None,
        };
        if let Some(Some(error)) = turn.as_deref() {
            return Err(WriteError::Signer(error.clone()).into());
        }
        let body = body()?;
        let signed = run_signer(&self.key, |key| SignedTransaction::sign_with(body, key)).await;
        if let (Some(turn), Err(SendError::Unsent(WriteError::Signer(error)))) = (&mut turn, &signed) {
            **turn = Some(error.clone());
        }
        signed
    }

    /// Refuses a plain value for a private namespace, and returns what remains of `timeout`.
    pub(super) async fn screen(&self, operations: &[Operation], timeout: Duration) -> Result<Duration, RulesError> {
        let started = Instant::now();
        self.client.refuse_plain_values(operations, timeout).await?;
        Ok(timeout.saturating_sub(started.elapsed()))
    }

    /// Signs a transaction, records it in the journal, and submits it. `lookups` is the time that its draft has taken.
    ///
    /// No proof shows that a node which rejects a transaction has not passed it on. So only a writer that can verify
    /// nothing signs again after a rejected expiry.
    pub(super) async fn sign_and_submit(
        &self,
        mut operations: Vec<Operation>,
        lookups: Option<Duration>,
    ) -> Result<(SignedTransaction, TransactionStatus), SendError> {
        let timeout = self.timeout.saturating_sub(lookups.unwrap_or_default());
        // While no node responds, the journal still gets the transaction, so that the caller can send it later.
        let timeout: Result<_, ReadError> = match self.screen(&operations, timeout).await {
            Err(RulesError::Read(error)) => Err(error),
            screened => Ok(screened?),
        };
        let mut start = None;
        let mut expires_at = None;
        let mut corrections = 0..EXPIRY_CORRECTIONS;
        loop {
            let signed = self.sign_in_turn(|| self.body(operations, expires_at)).await?;
            record_in(self.journal.as_ref(), SignedWrite::Transaction(signed.clone())).await?;
            let timeout = timeout.clone().map_err(WriteError::Request)?;
            let error = match self.client.submit_until_final(&signed, true, timeout).await {
                Ok(status) => return Ok((signed, status)),
                Err(error) => error,
            };
            expires_at = Some(match error {
                SendError::Rejected(_, Rejection::Expired { now, .. }) => start.insert(now).plus(LIFETIME_MS),
                // A lifetime that the caller has chosen is the caller's to correct.
                SendError::Rejected(_, Rejection::ExpiryTooFar { latest, .. }) if self.lifetime.is_none() => {
                    TimeMs(start.get_or_insert_with(wall_time).0.midpoint(latest.0))
                }
                // The namespace may not exist yet, and may be private once it does.
                SendError::Rejected(_, Rejection::NotPermitted { .. }) => {
                    self.client.forget_rules();
                    return Err(error);
                }
                _ => return Err(error),
            });
            let is_trusting = self.trusts_nodes().await;
            if !is_trusting || corrections.next().is_none() {
                if !is_trusting && lookups.is_some() {
                    Box::pin(self.client.on_expiry_rejected(self.lookup_timeout())).await;
                }
                return Err(error);
            }
            self.client.warn_of_trust();
            operations = signed.body().operations.clone();
        }
    }
}
