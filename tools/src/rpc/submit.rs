//! Submission of one signed transaction, with retries until its outcome is final.
//!
//! Resending is idempotent, so an uncertain outcome is resolved by resending or by a lookup. If an earlier attempt may
//! have been accepted, an "expired" rejection counts only after a lookup confirms that the transaction can never be
//! executed. Retries continue until the caller's deadline.

use std::time::{Duration, Instant};

use quipu_client::protocol::{Rejection, RequestBody, ResponseBody, TransactionStatus};
use quipu_client::{Client, ClientError};
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::clock;

use crate::error::{CliError, ExitKind};
use crate::session::unexpected_response;

/// Delay before retrying after a node was busy or did not know the outcome.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The final status of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FinalStatus {
    /// It is in the chain.
    Executed(TransactionStatus),
    /// A node rejected it at admission, and no earlier attempt was executed.
    Rejected(Rejection),
    /// It has expired without being included in a block, so it will never be executed.
    Expired,
}

/// Sends `transaction` until its final status is known, for at most `wait`.
///
/// # Errors
/// Fails if the status is still unknown after `wait`, or if no node is reachable.
pub(crate) async fn submit_until_final(
    client: &Client,
    transaction: &SignedTransaction,
    wait: Duration,
) -> Result<FinalStatus, CliError> {
    submit_until_final_with(client, transaction, wait, false).await
}

/// Like [`submit_until_final`]. `is_new` means that the transaction has never been sent before. If the first node
/// rejects such a transaction as expired, but it has not expired by this machine's clock, it is not looked up. No node
/// has it, and a lookup would advance the chain's time to its expiry because of one node whose clock may be wrong.
pub(crate) async fn submit_until_final_with(
    client: &Client,
    transaction: &SignedTransaction,
    wait: Duration,
    is_new: bool,
) -> Result<FinalStatus, CliError> {
    let begun = Instant::now();
    // Whether a node may have accepted an earlier attempt.
    let mut doubt = false;
    let has_expired = || transaction.body().expires_at <= clock::wall();
    loop {
        let left = wait.saturating_sub(begun.elapsed());
        if left.is_zero() {
            return Err(unresolved_error(transaction));
        }
        match client.submit(transaction, left).await {
            Ok(ResponseBody::Executed(receipt)) => return Ok(FinalStatus::Executed(receipt)),
            Ok(ResponseBody::Rejected(Rejection::Busy { .. })) => tokio::time::sleep(RETRY_DELAY).await,
            Ok(ResponseBody::Pending | ResponseBody::Unavailable(_)) => {
                doubt = true;
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Ok(ResponseBody::Rejected(rejection @ Rejection::Expired { .. })) if doubt || !is_new || has_expired() => {
                return poll_status(
                    client,
                    transaction,
                    wait.saturating_sub(begun.elapsed()),
                    Some(rejection),
                )
                .await;
            }
            Ok(ResponseBody::Rejected(rejection)) => return Ok(FinalStatus::Rejected(rejection)),
            Ok(other) => return Err(unexpected_response(&other)),
            // The reachable nodes reject it, but a node may have accepted it earlier, so look it up in the ledger.
            Err(ClientError::Unresolved {
                rejection: Some(rejection),
                ..
            }) => {
                return poll_status(
                    client,
                    transaction,
                    wait.saturating_sub(begun.elapsed()),
                    Some(*rejection),
                )
                .await;
            }
            Err(ClientError::Unresolved { .. }) => {
                doubt = true;
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(ClientError::Unreachable { .. }) if doubt => return Err(unresolved_error(transaction)),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Polls until the transaction is executed or can never be. In the second case, reports `rejection` if there is one.
async fn poll_status(
    client: &Client,
    transaction: &SignedTransaction,
    wait: Duration,
    rejection: Option<Rejection>,
) -> Result<FinalStatus, CliError> {
    let begun = Instant::now();
    let call = RequestBody::Lookup {
        id: transaction.id(),
        expires_at: Some(transaction.body().expires_at),
    };
    loop {
        let left = wait.saturating_sub(begun.elapsed());
        match client.call(call.clone(), left.max(RETRY_DELAY)).await? {
            ResponseBody::Executed(receipt) => return Ok(FinalStatus::Executed(receipt)),
            ResponseBody::Never { .. } => return Ok(rejection.map_or(FinalStatus::Expired, FinalStatus::Rejected)),
            ResponseBody::Possible { .. } | ResponseBody::Unavailable(_) if left.is_zero() => {
                return Err(unresolved_error(transaction));
            }
            ResponseBody::Possible { .. } | ResponseBody::Unavailable(_) => tokio::time::sleep(RETRY_DELAY).await,
            other => return Err(unexpected_response(&other)),
        }
    }
}

fn unresolved_error(transaction: &SignedTransaction) -> CliError {
    let id = transaction.id();
    let text = format!("timed out waiting for transaction {id}: it may or may not be executed");
    CliError::new(ExitKind::Unavailable, "unresolved", text).hint(format!(
        "check later with: quipu tx show {id} --expires-at {}",
        transaction.body().expires_at
    ))
}
