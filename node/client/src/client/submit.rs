//! Submits one signed transaction until its outcome is final.
//!
//! Resending is idempotent, so an uncertain outcome is resolved by resending or by a lookup. If an earlier copy may have
//! been accepted, a rejection counts only after a lookup confirms that the transaction can never be executed.

use std::time::Duration;

use quipu_ledger::codec::DecodeError;
use quipu_ledger::transaction::{SignedTransaction, SigningError};

use super::wall_time;
use crate::backoff::Backoff;
use crate::protocol::{Rejection, ResponseBody, TransactionStatus, Unavailable};
use crate::rules::RulesError;
use crate::{ClaimError, Client, ClientError, Lookup, ReadError, WriteError};

/// Why a transaction is not known to be in the chain. A rejection or a refusal is as a node reports it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The claims could not be added. Nothing was signed.
    #[error(transparent)]
    Claims(#[from] ClaimError),
    /// The operations exceed a limit of a transaction. Nothing was signed.
    #[error("cannot sign the transaction: {0}")]
    Invalid(DecodeError),
    /// No node has got the transaction through this call.
    #[error(transparent)]
    Unsent(#[from] WriteError),
    /// A node did not admit the transaction.
    #[error("{1}")]
    Rejected(SignedTransaction, Rejection),
    /// No node could take the transaction before the timeout.
    #[error("{1}")]
    Unavailable(SignedTransaction, Unavailable),
    /// The transaction may still be executed. The error, if there is one, has ended the wait before the timeout.
    #[error("the outcome is unknown; check `quipu tx show {}`", .0.id())]
    Unresolved(SignedTransaction, Option<Box<ClientError>>),
    /// A node has sent this instead of the transaction's outcome, which is therefore unknown.
    #[error("a node sent an unexpected response; check `quipu tx show {}`", .0.id())]
    Unexpected(SignedTransaction, Box<ResponseBody>),
}

impl From<SigningError> for SendError {
    fn from(error: SigningError) -> Self {
        match error {
            SigningError::Invalid(error) => Self::Invalid(error),
            SigningError::Signer(error) => WriteError::Signer(error).into(),
        }
    }
}

impl From<RulesError> for SendError {
    fn from(error: RulesError) -> Self {
        Self::Unsent(match error {
            RulesError::Read(error) => error.into(),
            error => WriteError::Rules(error),
        })
    }
}

impl From<SendError> for WriteError {
    fn from(error: SendError) -> Self {
        match error {
            SendError::Claims(ClaimError::Read(error)) => error.into(),
            SendError::Claims(ClaimError::NotAMember) => Rejection::UnknownMember.into(),
            SendError::Claims(error) => Self::Unsigned(error.to_string()),
            SendError::Invalid(error) => Self::Unsigned(error.to_string()),
            SendError::Unsent(error) => error,
            SendError::Rejected(_, rejection) => rejection.into(),
            SendError::Unavailable(_, cause) => ReadError::from(cause).into(),
            SendError::Unresolved(signed, _) | SendError::Unexpected(signed, _) => Self::Unsettled(signed),
        }
    }
}

impl Client {
    /// Like [`Self::submit`], but returns only the status of an executed transaction, which may have failed. It resolves
    /// an uncertain answer by resending or by lookups, until `timeout` has passed.
    ///
    /// `is_new` means that the transaction has never been sent. If a node rejects such a transaction as expired, but it
    /// has not expired by this machine's clock, it is not looked up. No node has it, and a lookup would advance the
    /// chain's time to its expiry because of one node whose clock may be wrong.
    ///
    /// # Errors
    /// [`SendError`].
    pub async fn submit_until_final(
        &self,
        signed: &SignedTransaction,
        is_new: bool,
        timeout: Duration,
    ) -> Result<TransactionStatus, SendError> {
        let mut backoff = Backoff::new(timeout);
        let mut may_be_accepted = false;
        let unresolved = |cause| SendError::Unresolved(signed.clone(), cause);
        let rejection = loop {
            let is_first = is_new && !may_be_accepted;
            match self.submit(signed, backoff.remaining()).await {
                Ok(ResponseBody::Executed(status)) if status.id == signed.id() => return Ok(status),
                // The client has retried until the deadline, and every node that got the transaction has refused it.
                Ok(ResponseBody::Unavailable(cause)) if is_first => {
                    return Err(SendError::Unavailable(signed.clone(), cause));
                }
                Ok(ResponseBody::Rejected(Rejection::Busy { .. }) | ResponseBody::Unavailable(_)) if !is_first => {}
                Ok(ResponseBody::Pending) | Err(ClientError::Unresolved { rejection: None, .. }) => {
                    may_be_accepted = true;
                }
                Ok(ResponseBody::Rejected(rejection)) if may_be_accepted => break rejection,
                Ok(ResponseBody::Rejected(rejection @ Rejection::Expired { .. }))
                    if !is_new || signed.body().expires_at <= wall_time() =>
                {
                    break rejection;
                }
                Ok(ResponseBody::Rejected(rejection)) => return Err(SendError::Rejected(signed.clone(), rejection)),
                Ok(other) => return Err(SendError::Unexpected(signed.clone(), Box::new(other))),
                // The reachable nodes reject it, but one may have accepted it earlier.
                Err(ClientError::Unresolved { rejection: Some(rejection), .. }) => break *rejection,
                Err(ClientError::Unreachable { .. }) if may_be_accepted => return Err(unresolved(None)),
                Err(error) if may_be_accepted => return Err(unresolved(Some(Box::new(error)))),
                Err(error) => return Err(WriteError::Request(error.into()).into()),
            }
            if !backoff.wait().await || backoff.remaining().is_zero() {
                return Err(unresolved(None));
            }
        };
        let id = signed.id();
        let expires_at = Some(signed.body().expires_at);
        loop {
            match Box::pin(self.reader(backoff.remaining()).lookup(id, expires_at)).await {
                Ok(Lookup::Executed(status)) => return Ok(status),
                // Otherwise a node that lies could turn an unknown outcome into a refusal of the operations.
                Ok(Lookup::Never { .. })
                    if matches!(rejection, Rejection::Expired { .. })
                        || signed.body().expires_at <= self.expected_block_time() =>
                {
                    return Err(SendError::Rejected(signed.clone(), rejection));
                }
                Err(ReadError::Client(error @ ClientError::Refused { .. })) => {
                    return Err(unresolved(Some(Box::new(error))));
                }
                _ if backoff.wait().await => {}
                _ => return Err(unresolved(None)),
            }
        }
    }
}
