//! Background task that updates a long-running client's list of nodes when the membership changes.
//!
//! A rotated key shows in a handshake, but an added node does not. Without this task, a gateway or a watch would lose the
//! network when the last of the nodes that it started with is replaced.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quipu_crypto::id::Height;

use super::known_network::fetch_membership;
use super::router::RequestRouter;
use super::{Client, ClientInner};
use crate::ClientError;
use crate::protocol::{AnyRequestBody, Consistency, ExtendedRequestBody, ExtendedResponseBody};

/// The pause before each check. A check is one small request, unless the nodes have changed.
const INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of that request at one node.
const TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// Starts the task, unless it is running or the client cannot verify a membership.
    pub(super) fn follow_nodes(&self) {
        if self.0.network.is_some() {
            self.0.node_follower.get_or_init(|| Some(tokio::spawn(run(Arc::downgrade(&self.0))).abort_handle()));
        }
    }

    /// Ends the task, or keeps it from starting. It would otherwise connect again.
    pub(super) fn stop_following_nodes(&self) {
        if let Some(task) = self.0.node_follower.get_or_init(|| None) {
            task.abort();
        }
    }

    /// Asks the node at `index` whether the membership block at `seen` is still in force, and adopts a later one with other
    /// nodes. Returns the height of the newest one, or `None` if the node cannot tell.
    async fn check_nodes(&self, router: &Arc<RequestRouter>, index: usize, seen: Height) -> Option<Height> {
        let request =
            AnyRequestBody::Extended(ExtendedRequestBody::MembershipSummary { consistency: Consistency::Local });
        let response = match router.call_one(index, &request, TIMEOUT).await {
            // The node is of an older release, and the others probably are too.
            Err(ClientError::Protocol { .. }) => return Some(seen),
            response => response.ok()?,
        };
        let ExtendedResponseBody::MembershipSummary(summary) = ExtendedResponseBody::from_response(&response)? else {
            return None;
        };
        // Requests need the lock too, so it is not held while the node is asked.
        let known = self.verifier().await.ok()?;
        let seen = seen.max(known.membership_block().header().height);
        if summary.block.height <= seen || summary.has_nodes_of(known.membership_block().membership()?) {
            return Some(seen);
        }
        let in_force = known.prove_membership(router, index).await.ok()?;
        if in_force.height <= seen {
            return Some(seen);
        }
        let block = fetch_membership(router, index, in_force).await.ok()?;
        let mut network = self.0.network.as_ref()?.lock().await;
        if network.has_other_nodes(&block) {
            network.adopt(block);
            // A client that is limited to one node keeps it, even if the membership does not.
            let _kept = self.replace_router(&network, router);
        }
        Some(in_force.height)
    }
}

async fn run(client: Weak<ClientInner>) {
    let mut seen = Height::ZERO;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(client) = client.upgrade().map(Client) else { return };
        // Without certificates the membership cannot change.
        if client.verifier().await.is_err() {
            return;
        }
        let router = client.router();
        let preferred = router.preferred.load(Ordering::Relaxed);
        for index in (preferred..router.nodes.len()).chain(0..preferred) {
            if let Some(newest) = client.check_nodes(&router, index, seen).await {
                seen = newest;
                break;
            }
        }
    }
}
