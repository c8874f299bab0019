//! Discovery of the node's identity at startup: its slot, and which of its keys the network knows.
//!
//! The node looks up its incarnation in the memberships of its own chain. It asks its peers if it is not listed there,
//! because it was added later, or if a key rotation may have completed while it was down. The membership that they
//! report is trusted only for making connections. The voter set always comes from the chain. On a BFT chain they
//! must also prove it, or one dishonest peer could keep the node from starting.

use std::sync::Arc;
use std::time::Duration;

use quipu_client::{Client, ClientSettings, KnownNetwork};
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::SecretKey;
use quipu_ledger::block::Block;
use quipu_ledger::membership::{Membership, Node};
use quipu_ledger::quorum::QuorumRule;
use quipu_ledger::store::{BlockCorruption, Store, StoreError};

use super::{PreparedNode, StartError};
use crate::config::node_dir;
use crate::membership::MembershipAt;
use crate::membership::keyring::Keyring;
use crate::sync::answers::gather;

/// Timeout of each request to the peers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between attempts while no peer knows this node.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// This node's membership record and keys.
pub(super) struct NodeIdentity {
    /// The node's record in the latest known membership.
    pub(super) node: Node,
    /// The node's keys. The one in use is the one in `node`.
    pub(super) keys: Keyring,
    /// The membership reported by peers, if it is newer than the one in the local chain.
    pub(super) peer_membership: Option<MembershipAt>,
}

/// This node's status according to the local chain.
enum LocalMembershipStatus {
    Listed(Node),
    /// The node was removed by the committed block at this height.
    Removed(Height),
    NeverListed,
}

/// Finds the node's identity. If the node is not a member yet, waits until it has been added.
pub(super) async fn find(prepared: &PreparedNode, store: &Store) -> Result<NodeIdentity, StartError> {
    let store_error =
        |error: StoreError| StartError::Store { data: store.dir().to_owned(), message: error.to_string() };
    let stored = membership_at(store, store.tip().height).map_err(store_error)?;
    let listed = match search_local_chain(prepared, store).map_err(store_error)? {
        LocalMembershipStatus::Removed(height) => return Err(StartError::Removed { height }),
        LocalMembershipStatus::Listed(node) => Some(node),
        LocalMembershipStatus::NeverListed => None,
    };
    let next = prepared.next_key.as_ref();
    if let Some(node) = listed.clone().filter(|node| next.is_none_or(|next| next.public() == node.key)) {
        if next.is_some() {
            node_dir::adopt_next_key(&prepared.dir)?;
        }
        return with_local_keys(prepared, node, None);
    }
    // A proof must start from a certified block. The stored one may wait for this node's own signature.
    let committed = store.commit_hint().map_err(store_error)?.max(store.view().map_err(store_error)?.height());
    let known_up_to = if prepared.genesis.is_bft() { committed.min(stored.height) } else { stored.height };
    let known = membership_at(store, known_up_to).map_err(store_error)?;
    let membership_block = store.block(known.height).map_err(store_error)?;
    let mut has_warned = false;
    loop {
        if let Some(reported) = fetch_membership(prepared, membership_block.as_ref()).await
            && (reported.height >= stored.height || listed.is_none())
            && let Some(node) = find_local_node(prepared, &reported.membership).cloned()
        {
            return with_local_keys(prepared, node, Some(reported).filter(|reported| reported.height > stored.height));
        }
        if let Some(node) = listed {
            return with_local_keys(prepared, node, None);
        }
        if !std::mem::replace(&mut has_warned, true) {
            tracing::warn!(incarnation = %prepared.incarnation,
                "no reachable peer knows this node; waiting for it to be added. Run `quipu node add` with \
                 its public file");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Builds the identity for `node`. Fails unless one of the local keys is the key in that record.
fn with_local_keys(
    prepared: &PreparedNode,
    node: Node,
    peer_membership: Option<MembershipAt>,
) -> Result<NodeIdentity, StartError> {
    let PreparedNode { key, next_key, .. } = prepared;
    let (in_use, next) = match next_key {
        Some(next) if next.public() == node.key => (next, Some(key)),
        next => (key, next.as_ref()),
    };
    let keys = Keyring::new(in_use.clone(), next.cloned());
    if keys.find(&node.key).is_none() {
        return Err(StartError::OtherKey { node: node.name, expected: node.key, found: key.public() });
    }
    Ok(NodeIdentity { node, keys, peer_membership })
}

/// The record with this data directory's incarnation. In a joint membership the outgoing record is preferred, because
/// the old key still counts.
pub(super) fn find_local_node<'m>(prepared: &PreparedNode, membership: &'m Membership) -> Option<&'m Node> {
    let mut nodes = membership.outgoing.iter().chain(&membership.nodes);
    nodes.find(|node| node.incarnation == prepared.incarnation)
}

/// Searches the local chain's membership blocks, newest first, for one that lists this node.
fn search_local_chain(prepared: &PreparedNode, store: &Store) -> Result<LocalMembershipStatus, StoreError> {
    let committed = store.commit_hint()?;
    let mut removed = None;
    let mut at = store.tip().height;
    loop {
        let current = membership_at(store, at)?;
        if let Some(node) = find_local_node(prepared, &current.membership) {
            return Ok(
                removed.map_or_else(|| LocalMembershipStatus::Listed(node.clone()), LocalMembershipStatus::Removed)
            );
        }
        // An uncommitted removal may still be truncated, so the node remains a member until it commits.
        if current.height <= committed {
            removed = Some(current.height);
        }
        match current.height.previous() {
            Some(below) => at = below,
            None => return Ok(LocalMembershipStatus::NeverListed),
        }
    }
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

/// Asks the peers for the membership at their last executed block. Returns `None` if none accepts a key of this node and
/// responds.
async fn fetch_membership(prepared: &PreparedNode, trusted: Option<&Block>) -> Option<MembershipAt> {
    let network = KnownNetwork::new(prepared.genesis.block()).with_trusted_membership(trusted?.clone());
    let network =
        network.with_contacts(&prepared.config.contacts).denying(&prepared.deny.keys()).without(prepared.incarnation);
    // The next key comes first: once a rotation has completed, peers accept only that one.
    let keys = || prepared.next_key.iter().chain([&prepared.key]);
    if prepared.genesis.is_bft() {
        return fetch_proven_membership(prepared, &network, trusted?.membership()?, keys().collect()).await;
    }
    for key in keys() {
        let reported = ask_for_membership(network.clone(), key, false).await;
        if reported.as_ref().is_some_and(|reported| find_local_node(prepared, &reported.membership).is_some()) {
            return reported;
        }
    }
    None
}

/// A proof may be out of date, so this asks each node of the `known` membership, besides the contacts, with all `keys` at
/// once. It takes the newest membership as soon as `f + 1` voters have answered.
async fn fetch_proven_membership(
    prepared: &PreparedNode,
    network: &KnownNetwork,
    known: &Membership,
    keys: Vec<&SecretKey>,
) -> Option<MembershipAt> {
    let peers = known.nodes.iter().filter(|node| node.incarnation != prepared.incarnation);
    let mut requests = Vec::new();
    for peer in peers.map(Some).chain([None]) {
        for key in &keys {
            let source = peer.map_or_else(|| network.clone(), |peer| network.clone().only(&peer.name));
            let slot = peer.map(|peer| peer.slot);
            requests.push(async move { Some((slot, ask_for_membership(source, key, true).await?)) });
        }
    }
    let dishonest = QuorumRule::Byzantine.tolerated(known.voters().count());
    let is_enough = |answers: &[(Option<Slot>, MembershipAt)]| {
        let has_answered = |voter: &&Node| answers.iter().any(|(slot, _)| *slot == Some(voter.slot));
        known.voters().filter(has_answered).count() > dishonest
    };
    gather(requests, is_enough).await.into_iter().map(|(_, proven)| proven).max_by_key(|proven| proven.height)
}

/// Asks the first node of `network` that responds.
async fn ask_for_membership(network: KnownNetwork, key: &SecretKey, needs_proof: bool) -> Option<MembershipAt> {
    let client = Client::for_network(network, key, ClientSettings::default()).ok()?;
    let fetch = async {
        let reader = client.reader(REQUEST_TIMEOUT);
        let height = reader.last_block().await.ok()?.block().header().membership;
        let recorded = reader.block(height).await.ok()?;
        if needs_proof {
            let proven = client.certification(height, REQUEST_TIMEOUT).await.ok()?.in_force;
            if proven != recorded.block().id() || proven.height != height {
                return None;
            }
        }
        let membership = Arc::new(recorded.block().membership()?.clone());
        Some(MembershipAt { height, membership })
    };
    let reported = fetch.await;
    client.close().await;
    reported
}
