//! The nodes that this node's operator has denied. The node treats them as down: it has no connection with them, but
//! they still count in the size of a quorum, and their signatures stay valid.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use quipu_crypto::id::Slot;
use quipu_crypto::key::PublicKey;
use quipu_ledger::membership::{Membership, Node};
use quipu_ledger::quorum::QuorumRule;

use super::is_quorum;
use crate::protocol::block::to_configuration;

/// The keys in the `deny` entry of `node.toml`. All clones share them, so a reload reaches every thread.
#[derive(Clone, Debug, Default)]
pub(crate) struct DenyList(Arc<Mutex<Arc<[PublicKey]>>>);

impl DenyList {
    pub(crate) fn keys(&self) -> Arc<[PublicKey]> {
        Arc::clone(&self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn replace(&self, keys: &[PublicKey]) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = keys.into();
    }

    /// The slots in which `membership` has a denied key. During a key rotation a slot has two keys.
    pub(crate) fn slots(&self, membership: &Membership) -> BTreeSet<Slot> {
        let keys = self.keys();
        let denied = all_nodes(membership).filter(|node| keys.contains(&node.key));
        denied.map(|node| node.slot).collect()
    }

    /// Logs what the list does to `membership`.
    pub(super) fn log_effect(&self, membership: &Membership, quorum: QuorumRule) {
        for key in &*self.keys() {
            if let Some(node) = all_nodes(membership).find(|node| node.key == *key) {
                tracing::info!(node = node.name, "deny: refusing all connections with this peer");
            } else {
                tracing::warn!(%key, "deny: no node has this key; compare it with `quipu node list`");
            }
        }
        let slots = self.slots(membership);
        if !is_quorum(quorum, &to_configuration(membership).voters, |slot| !slots.contains(&slot)) {
            tracing::warn!("deny: the remaining voters are not a quorum, so they cannot commit by themselves");
        }
    }
}

fn all_nodes(membership: &Membership) -> impl Iterator<Item = &Node> {
    membership.nodes.iter().chain(&membership.outgoing)
}
