//! Failover for long polls.
//!
//! A node that is cut off from the majority answers a long poll as a node of an idle network does. A linearizable read
//! tells the two apart: it fails on that node, and its failover changes the node that gets the next poll.

use std::time::Duration;

use quipu_ledger::governance::system_namespace;
use tokio::time::sleep;

use super::RoutedRequest;
use crate::protocol::{AnyRequestBody, Consistency, RequestBody, ResponseBody};
use crate::{Client, ClientError};

/// How long a poll is quiet before the client checks its node. That leaves four seconds of the poll for the failover.
const CHECK_DELAY: Duration = Duration::from_secs(1);

impl Client {
    /// Runs a long poll, and checks the node meanwhile. The check neither delays nor changes the response.
    pub(super) async fn long_poll(&self, body: RequestBody, timeout: Duration) -> Result<ResponseBody, ClientError> {
        let check = async {
            sleep(CHECK_DELAY).await;
            self.find_current_node(timeout).await;
            std::future::pending().await
        };
        let body = AnyRequestBody::Base(body);
        tokio::select! {
            response = self.run_request(RoutedRequest::new(&body, None), timeout) => response,
            never = check => never,
        }
    }

    /// Fails over until a node confirms that it has executed every committed block, and returns whether one did within
    /// `timeout`. Later requests go to that node first.
    pub async fn find_current_node(&self, timeout: Duration) -> bool {
        let read = linearizable_probe();
        let response = self.run_request(RoutedRequest::new(&read, None), timeout).await;
        matches!(response, Ok(ResponseBody::Value { .. }))
    }
}

/// A read that only a node with every committed block serves.
pub(super) fn linearizable_probe() -> AnyRequestBody {
    // Any key will do. This namespace is never sharded, so no node refuses the read.
    AnyRequestBody::Base(RequestBody::Get {
        namespace: system_namespace(),
        key: b"-".to_vec(),
        at: None,
        consistency: Consistency::Linearizable,
    })
}
