//! Updates a client's list of nodes when the membership changes.
//!
//! A rotated key shows in a handshake, and the request that meets it asks for a proof. An added node does not show, so
//! a background task looks for one. Without it, a gateway or a watch would lose the network when the last of the nodes
//! that it started with is replaced.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quipu_crypto::id::{Height, Slot};
use quipu_ledger::membership::Node;
use quipu_ledger::recovery::RECOVERY_TERM_JUMP;
use tokio::time::{Instant, timeout_at};

use super::known_network::{fetch_membership, fetch_signer};
use super::remote_node::RemoteNode;
use super::router::{RequestRouter, RouterNodes, instant_after};
use super::{Client, ClientInner, Endpoint, KnownNetwork};
use crate::ClientError;
use crate::protocol::{AnyRequestBody, Consistency, ExtendedRequestBody, ExtendedResponseBody};

/// The pause before each check. A check is one small request, unless the nodes have changed.
const INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of that request at one node.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum interval between attempts to learn a later membership from a node of another organisation.
const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The limit of such an attempt. That node may be slow on purpose, and other requests wait meanwhile.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for a certificate of a change that has just been made.
const LEARNING_PAUSE: Duration = Duration::from_millis(20);

impl Client {
    /// Starts the task, unless it is running or the client cannot verify a membership.
    pub(super) fn follow_nodes(&self) {
        if self.0.network.is_some() {
            self.0.node_follower.get_or_init(|| Some(tokio::spawn(run(Arc::downgrade(&self.0))).abort_handle()));
        }
    }

    /// Learns the current nodes, and caches them, unless one of those that the client knows is among `remaining`. A
    /// short-lived client ends before the task would. This gives up after a few seconds.
    #[doc(hidden)] // For the command line.
    pub async fn learn_replaced_nodes(&self, remaining: &[Node]) {
        let is_kept = |old: &Node| remaining.iter().any(|new| (new.key, &new.address) == (old.key, &old.address));
        let learn = async {
            while let Ok(known) = self.verifier().await
                && known.membership_block().membership().is_some_and(|it| !it.nodes.iter().any(is_kept))
            {
                let router = self.router();
                let index = router.preferred.load(Ordering::Relaxed);
                self.check_nodes(&router, index, Height::ZERO).await;
                tokio::time::sleep(LEARNING_PAUSE).await;
            }
        };
        let _timed_out = tokio::time::timeout(MEMBERSHIP_TIMEOUT, learn).await;
    }

    /// Caches the nodes that a forced recovery has left, if a node has reported a term that only a later recovery than the
    /// known ones reaches. Otherwise the next client could reach the removed nodes, and read their discarded chain.
    pub(super) async fn remember_recovery(&self) {
        let router = self.router();
        let terms = router.nodes.iter().enumerate().filter_map(|(index, node)| Some((node.reported_term()?, index)));
        let Some((term, index)) = terms.max().filter(|(term, _)| term.get() >= RECOVERY_TERM_JUMP) else { return };
        let learn = async {
            if let Ok(known) = self.verifier().await
                && known.cache_file().is_some()
                && term >= known.membership_block().header().term.plus(RECOVERY_TERM_JUMP)
            {
                self.check_nodes(&router, index, Height::ZERO).await;
            }
        };
        let _timed_out = tokio::time::timeout(MEMBERSHIP_TIMEOUT, learn).await;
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

    /// Asks the node at `index` to prove a later membership than that of `outdated`, unless a node was asked recently.
    /// If that membership lacks the client's key, it also asks whether an edit has given the key.
    pub(super) async fn learn_membership(&self, outdated: &Arc<RequestRouter>, index: usize) -> Option<()> {
        let mut network = self.0.network.as_ref()?.lock().await;
        let is_recent = |at: Instant| at.elapsed() < MEMBERSHIP_CHECK_INTERVAL;
        if !Arc::ptr_eq(outdated, &self.router()) || outdated.membership_checked_at.lock().is_some_and(is_recent) {
            return None;
        }
        *outdated.membership_checked_at.lock() = Some(Instant::now());
        let deadline = instant_after(MEMBERSHIP_TIMEOUT);
        let signer = async { if outdated.knows_organisation { None } else { fetch_signer(outdated, index).await } };
        let update = network.update_membership(outdated, index);
        let (updated, signer) = tokio::join!(timeout_at(deadline, update), timeout_at(deadline, signer));
        let has_signer = signer.ok().flatten().is_some_and(|record| network.learn_signer(&outdated.key, record));
        if !has_signer && !matches!(updated, Ok(Ok(()))) {
            return None;
        }
        self.replace_router(&network, outdated).ok()
    }

    /// Sends later requests to the nodes of `network`. Fails, and changes nothing, if none of them is selected.
    fn replace_router(&self, network: &KnownNetwork, outdated: &RequestRouter) -> Result<(), ClientError> {
        let updated = RequestRouter::new(network.routes(&outdated.key), Arc::clone(&outdated.dialler), outdated.key)?;
        *self.0.router.write() = Arc::new(updated);
        Ok(())
    }

    /// Asks the nodes that presented an unexpected key to prove a later membership. Returns whether `outdated` was
    /// replaced.
    pub(super) async fn follow_key_rotation(&self, outdated: &Arc<RequestRouter>) -> bool {
        let Some(network) = &self.0.network else { return false };
        let mut network = network.lock().await;
        if !Arc::ptr_eq(outdated, &self.router()) {
            return true;
        }
        for (address, key) in outdated.take_key_mismatches() {
            let slot = Slot::ZERO;
            let name = "the node".to_owned();
            let unverified = RemoteNode::new(Endpoint { slot, name, address, key }, Vec::new());
            let unverified = RouterNodes::trusted(vec![unverified]);
            let Ok(unverified) = RequestRouter::new(unverified, Arc::clone(&outdated.dialler), outdated.key) else {
                continue;
            };
            let updated = network.update_membership(&unverified, 0).await;
            let updated = updated
                .map_err(|error| error.to_string())
                .and_then(|()| self.replace_router(&network, outdated).map_err(|error| error.to_string()));
            *self.0.key_rotation_error.lock() = updated.as_ref().err().cloned();
            if updated.is_ok() {
                return true;
            }
        }
        false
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
