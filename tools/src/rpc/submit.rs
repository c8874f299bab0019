//! Submission of one signed transaction, with retries until its outcome is final.
//!
//! Resending is idempotent, so an uncertain outcome is resolved by resending or by a lookup. If an earlier attempt may
//! have been accepted, an "expired" rejection counts only after a lookup confirms that the transaction can never be
//! executed. Retries continue until the caller's deadline.

use std::time::{Duration, Instant};

use quipu_client::protocol::{ChangeRejection, Rejection, RequestBody, ResponseBody, TransactionStatus, Unavailable};
use quipu_client::{Client, ClientError, FailureCheck};
use quipu_ledger::display::escape_inline;
use quipu_ledger::policy::Detail;
use quipu_ledger::result::Outcome;
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::clock;

use crate::error::{CliError, ExitKind};
use crate::rpc::levels::nodes_not_ready_error;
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

/// Sends `transaction` until its final status is known, for at most `timeout`.
///
/// # Errors
/// Fails if the status is still unknown after `timeout`, or if no node is reachable.
pub(crate) async fn submit_until_final(
    client: &Client,
    transaction: &SignedTransaction,
    timeout: Duration,
) -> Result<FinalStatus, CliError> {
    submit_until_final_with(client, transaction, timeout, false).await
}

/// Like [`submit_until_final`]. `is_new` means that the transaction has never been sent before. If the first node
/// rejects such a transaction as expired, but it has not expired by this machine's clock, it is not looked up. No node
/// has it, and a lookup would advance the chain's time to its expiry because of one node whose clock may be wrong.
pub(crate) async fn submit_until_final_with(
    client: &Client,
    transaction: &SignedTransaction,
    timeout: Duration,
    is_new: bool,
) -> Result<FinalStatus, CliError> {
    let started = Instant::now();
    // Whether a node may have accepted an earlier attempt.
    let mut may_be_accepted = false;
    let has_expired = || transaction.body().expires_at <= clock::wall();
    loop {
        let remaining = timeout.saturating_sub(started.elapsed());
        if remaining.is_zero() {
            return Err(unresolved_error(transaction));
        }
        match client.submit(transaction, remaining).await {
            Ok(ResponseBody::Executed(status)) if status.id != transaction.id() => {
                return Err(wrong_id_error(transaction));
            }
            Ok(ResponseBody::Executed(status)) => return Ok(FinalStatus::Executed(status)),
            // The client has retried until the deadline, and every node that got the transaction has refused it.
            Ok(ResponseBody::Unavailable(cause)) if is_new && !may_be_accepted => {
                return Err(refused_error(transaction, cause));
            }
            Ok(ResponseBody::Rejected(Rejection::Busy { .. })) if is_new && !may_be_accepted => {
                return Err(refused_error(transaction, Unavailable::Busy));
            }
            Ok(ResponseBody::Rejected(Rejection::Busy { .. })) => tokio::time::sleep(RETRY_DELAY).await,
            Ok(ResponseBody::Pending | ResponseBody::Unavailable(_)) => {
                may_be_accepted = true;
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Ok(ResponseBody::Rejected(rejection @ Rejection::Expired { .. }))
                if may_be_accepted || !is_new || has_expired() =>
            {
                return poll_status(
                    client,
                    transaction,
                    timeout.saturating_sub(started.elapsed()),
                    Some(rejection),
                )
                .await;
            }
            Ok(ResponseBody::Rejected(rejection)) => return Ok(FinalStatus::Rejected(rejection)),
            // The leader holds back an upgrade that some nodes are not ready for.
            Ok(ResponseBody::Refused(refusal)) => {
                return Err(match refusal {
                    ChangeRejection::Invalid(reason) => nodes_not_ready_error(escape_inline(reason.as_bytes())),
                    other => other.into(),
                });
            }
            Ok(other) => return Err(unexpected_response(&other)),
            // The reachable nodes reject it, but a node may have accepted it earlier, so look it up in the ledger.
            Err(ClientError::Unresolved {
                rejection: Some(rejection),
                ..
            }) => {
                return poll_status(
                    client,
                    transaction,
                    timeout.saturating_sub(started.elapsed()),
                    Some(*rejection),
                )
                .await;
            }
            Err(ClientError::Unresolved { .. }) => {
                may_be_accepted = true;
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(ClientError::Unreachable { .. }) if may_be_accepted => return Err(unresolved_error(transaction)),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Polls until the transaction is executed or can never be. In the second case, reports `rejection` if there is one.
async fn poll_status(
    client: &Client,
    transaction: &SignedTransaction,
    timeout: Duration,
    rejection: Option<Rejection>,
) -> Result<FinalStatus, CliError> {
    let started = Instant::now();
    let request = RequestBody::Lookup {
        id: transaction.id(),
        expires_at: Some(transaction.body().expires_at),
    };
    loop {
        let remaining = timeout.saturating_sub(started.elapsed());
        match client.call(request.clone(), remaining.max(RETRY_DELAY)).await? {
            ResponseBody::Executed(status) if status.id != transaction.id() => return Err(wrong_id_error(transaction)),
            ResponseBody::Executed(status) => return Ok(FinalStatus::Executed(status)),
            ResponseBody::Never { .. } => return Ok(rejection.map_or(FinalStatus::Expired, FinalStatus::Rejected)),
            ResponseBody::Possible { .. } | ResponseBody::Unavailable(_) if remaining.is_zero() => {
                return Err(unresolved_error(transaction));
            }
            ResponseBody::Possible { .. } | ResponseBody::Unavailable(_) => tokio::time::sleep(RETRY_DELAY).await,
            other => return Err(unexpected_response(&other)),
        }
    }
}

/// Whether a receipt proves that a transaction has failed, so that its operations may be signed again. If the receipt
/// shows that it was applied, corrects the node's answer.
pub(crate) async fn is_proven_failure(
    client: &Client,
    status: &mut TransactionStatus,
    detail: &mut Option<Detail>,
    timeout: Duration,
) -> bool {
    let check = Box::pin(client.check_failure(status.id, timeout)).await;
    if let FailureCheck::Applied(version) = check {
        (status.outcome, status.version, *detail) = (Outcome::Applied, version, None);
    }
    check == FailureCheck::Failed
}

fn wrong_id_error(transaction: &SignedTransaction) -> CliError {
    let id = transaction.id();
    CliError {
        message: format!(
            "a node reported the outcome of another transaction than {id}, which may or may not be executed"
        ),
        ..unresolved_error(transaction)
    }
}

/// The hint names the transaction, because a dishonest node can pass on one that it claims to have refused.
fn refused_error(transaction: &SignedTransaction, cause: Unavailable) -> CliError {
    let (id, expires_at) = (transaction.id(), transaction.body().expires_at);
    CliError::from(cause).hint(format!(
        "try again later; if you do not trust the nodes, first check with: quipu tx show {id} --expires-at {expires_at}"
    ))
}

pub(super) fn unresolved_error(transaction: &SignedTransaction) -> CliError {
    let id = transaction.id();
    let text = format!("timed out waiting for transaction {id}: it may or may not be executed");
    CliError::new(ExitKind::Unavailable, "unresolved", text).hint(format!(
        "check later with: quipu tx show {id} --expires-at {}",
        transaction.body().expires_at
    ))
}
