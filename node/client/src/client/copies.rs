//! On a BFT chain, gives copies of a waiting transaction to the nodes of other organisations.
//!
//! The client's own node may be cut off. But a dishonest leader can cause the same wait, so that the client turns to it.
//! The request to the own node therefore stays open, and the answer to a copy counts only with a receipt.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quipu_crypto::id::TransactionId;
use tokio::time::{sleep, sleep_until, timeout_at};

use super::RoutedRequest;
use super::remote_node::EncodedRequest;
use super::router::{SUBMISSION_TIMEOUT, instant_after};
use crate::protocol::{AnyRequestBody, ResponseBody, TransactionStatus};
use crate::{Client, ClientError};

impl Client {
    /// Runs `request`, the submission of the transaction `id`, and sends copies while it waits.
    pub(super) async fn submit_with_copies(
        &self,
        id: TransactionId,
        request: RoutedRequest<'_>,
        timeout: Duration,
    ) -> Result<ResponseBody, ClientError> {
        let body = request.body;
        let is_copied = AtomicBool::new(false);
        let copies = async {
            sleep(SUBMISSION_TIMEOUT).await;
            Box::pin(self.send_copies(id, body, &is_copied)).await
        };
        let response = tokio::select! {
            biased;
            response = self.run_submission(id, request, timeout) => response,
            status = copies => Ok(ResponseBody::Executed(status)),
        };
        // A copy can still be executed, whatever the client's own node says.
        let rejection = match response {
            _ if !is_copied.load(Ordering::Relaxed) => return response,
            Ok(ResponseBody::Executed(_) | ResponseBody::Pending) | Err(ClientError::Unresolved { .. }) => {
                return response;
            }
            Ok(ResponseBody::Rejected(rejection)) => Some(Box::new(rejection)),
            _ => None,
        };
        let tried = vec!["a node of another organisation: got a copy, but proved no outcome".to_owned()];
        Err(ClientError::Unresolved { id, rejection, tried })
    }

    /// Sends `body` to one node after another, until one reports an outcome that a receipt confirms. Sets `sent` once a
    /// node may have received it.
    async fn send_copies(&self, id: TransactionId, body: &AnyRequestBody, sent: &AtomicBool) -> TransactionStatus {
        let request = EncodedRequest::new(body, false);
        loop {
            let router = self.router();
            let next_round = instant_after(SUBMISSION_TIMEOUT);
            for node in router.nodes.iter().skip(router.trusted_with_submissions()) {
                let _permit = self.0.copies.acquire().await;
                let response =
                    timeout_at(instant_after(SUBMISSION_TIMEOUT), node.call(&router.dialler, &request, sent)).await;
                if let Ok(Ok(ResponseBody::Executed(status))) = response
                    && let Ok(receipt) = self.receipt(id, SUBMISSION_TIMEOUT).await
                    && (status.id, status.version, status.outcome) == (id, receipt.version, receipt.outcome)
                {
                    return status;
                }
            }
            sleep_until(next_round).await;
        }
    }
}
