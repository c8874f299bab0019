//! Discovery of the node's identity at startup: its slot, and which of its keys the network knows.
//!
//! The node looks up its incarnation in the memberships of its own chain. It asks its peers for a proven membership if it
//! is not listed there, because it was added later, if a key rotation may have completed while it was down, or if it has
//! restarted because it could not catch up.

use std::sync::Arc;
use std::time::Duration;

use quipu_crypto::id::Height;
use quipu_crypto::key::SecretKey;
use quipu_ledger::block::Block;
use quipu_ledger::membership::{Membership, Node};
use quipu_ledger::store::{BlockCorruption, Store, StoreError};

use super::{PreparedNode, StartError, state_sync};
use crate::membership::MembershipAt;
use crate::membership::key_choice::{HeldKeys, KeyChoice, choose};
use crate::membership::keyring::Keyring;
use crate::sync::membership_query::Patience;

/// Pause between attempts while no peer knows this node.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// This node's membership record and keys.
pub(super) struct NodeIdentity {
    /// The node's newest record with the key that it uses.
    pub(super) node: Node,
    /// The node's keys. The one in use is the one in `node`.
    pub(super) keys: Keyring,
    /// The membership reported by peers, if it is newer than the committed one in the local chain.
    pub(super) peer_membership: Option<MembershipAt>,
}

/// Finds the node's identity, and adopts the next key if that is due. If the node is not a member yet, waits until it has
/// been added.
pub(super) async fn find(prepared: &PreparedNode, store: &Store) -> Result<NodeIdentity, StartError> {
    let store_error =
        |error: StoreError| StartError::Store { data: store.dir().to_owned(), message: error.to_string() };
    let stored = membership_at(store, store.tip().height).map_err(store_error)?;
    let committed = committed_membership(store, &stored).map_err(store_error)?;
    if let Some(height) = removal_height(prepared, store, &committed).map_err(store_error)? {
        return Err(StartError::Removed { height });
    }
    let local = records(prepared, &[&committed, &stored]);
    let is_stuck = state_sync::download_dir(prepared).exists();
    let is_listed = local.iter().any(|node| node.key == prepared.key.public());
    // With a next key, a rotation may have completed while the node was down.
    if is_listed && prepared.next_key.is_none() && !is_stuck {
        return settle(prepared, &local, None);
    }
    let patience = if is_stuck { Patience::AllPeers } else { Patience::SomeVoters };
    let trusted = trusted_block(store, &committed).map_err(store_error)?.unwrap_or_else(|| prepared.genesis.block());
    let query = prepared.membership_query();
    let mut has_warned = false;
    loop {
        let proven = query.fetch(&trusted, patience).await;
        if let Some(proven) = proven.filter(|proven| proven.height > committed.height) {
            let newer = records(prepared, &[&proven]);
            if !newer.is_empty() {
                return settle(prepared, &newer, Some(proven));
            }
        }
        if !local.is_empty() {
            return settle(prepared, &local, None);
        }
        if !std::mem::replace(&mut has_warned, true) {
            tracing::warn!(incarnation = %prepared.incarnation,
                "no reachable peer knows this node; waiting for it to be added. Run `quipu node add` with \
                 its public file. If you have, and all peers run release 0.1, upgrade one of them");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// The block from which proofs start. It must be certified, and a joint membership may wait for this node's signature.
fn trusted_block(store: &Store, committed: &MembershipAt) -> Result<Option<Block>, StoreError> {
    match committed.height.previous().filter(|_| !committed.membership.outgoing.is_empty()) {
        Some(before) => store.block(membership_at(store, before)?.height),
        None => store.block(committed.height),
    }
}

/// Builds the identity from the node's `records`, of which there is at least one. Fails unless the node holds one of their
/// keys.
fn settle(
    prepared: &PreparedNode,
    records: &[Node],
    peer_membership: Option<MembershipAt>,
) -> Result<NodeIdentity, StartError> {
    let listed = Vec::from_iter(records.iter().map(|node| node.key));
    let held = HeldKeys { current: prepared.key.public(), next: prepared.next_key.as_ref().map(SecretKey::public) };
    let keys = match (choose(held, &listed), &prepared.next_key) {
        (KeyChoice::AdoptNext, Some(next)) => {
            // Until its own chain lists the next key, the node needs the old one to start without its peers.
            if peer_membership.is_none() {
                prepared.next_key_file.adopt()?;
            }
            Keyring::new(next.clone(), None)
        }
        (_, next) => Keyring::new(prepared.key.clone(), next.clone()),
    };
    let found = keys.in_use().public();
    match records.iter().rfind(|node| node.key == found) {
        Some(node) => Ok(NodeIdentity { node: node.clone(), keys, peer_membership }),
        None => {
            let newest = records.last().expect("the caller has found a record");
            Err(StartError::OtherKey { node: newest.name.clone(), expected: newest.key, found })
        }
    }
}

/// This node's records in `memberships`, oldest first.
fn records(prepared: &PreparedNode, memberships: &[&MembershipAt]) -> Vec<Node> {
    let nodes = memberships.iter().flat_map(|at| at.membership.outgoing.iter().chain(&at.membership.nodes));
    nodes.filter(|node| node.incarnation == prepared.incarnation).cloned().collect()
}

/// The newest membership in the store that is known to be committed. `stored` is the last one there.
fn committed_membership(store: &Store, stored: &MembershipAt) -> Result<MembershipAt, StoreError> {
    let committed = store.commit_hint()?.max(store.view()?.height());
    match stored.height.previous().filter(|_| committed < stored.height) {
        // A leader appends a membership only after the one before it has committed.
        Some(before) => membership_at(store, before),
        None => Ok(stored.clone()),
    }
}

/// The record with this data directory's incarnation. In a joint membership the outgoing record is preferred, because
/// the old key still counts.
pub(super) fn find_local_node<'m>(prepared: &PreparedNode, membership: &'m Membership) -> Option<&'m Node> {
    let mut nodes = membership.outgoing.iter().chain(&membership.nodes);
    nodes.find(|node| node.incarnation == prepared.incarnation)
}

/// The height of the block that removed this node, if the `committed` membership lacks it and an earlier one has it.
fn removal_height(
    prepared: &PreparedNode,
    store: &Store,
    committed: &MembershipAt,
) -> Result<Option<Height>, StoreError> {
    let mut removed = None;
    let mut current = committed.clone();
    while find_local_node(prepared, &current.membership).is_none() {
        let Some(below) = current.height.previous() else {
            return Ok(None);
        };
        removed = Some(current.height);
        current = membership_at(store, below)?;
    }
    Ok(removed)
}

/// The membership in force at a height of the stored chain.
pub(super) fn membership_at(store: &Store, at: Height) -> Result<MembershipAt, StoreError> {
    let height = store.header(at)?.map_or(Height::ZERO, |header| header.membership);
    let corruption = BlockCorruption::NoMembership;
    let block = store.block(height)?;
    let membership = block.as_ref().and_then(Block::membership);
    let membership = membership.ok_or(StoreError::DamagedBlock { height, damage: corruption })?;
    let membership = Arc::new(membership.clone());
    Ok(MembershipAt { height, membership })
}
