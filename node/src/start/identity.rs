//! Keeps how a node finds its place in the network: its slot, and which of its keys the others know.
//!
//! The own chain says it, by the incarnation of the data directory. Where it does not (the node was added after
//! genesis, or its key was changed while it was away) the others are asked. What they say is believed for reaching them
//! and for nothing else: who decides, the chain says, and the node has yet to get it.

use std::sync::Arc;
use std::time::Duration;

use quipu_client::protocol::{Answer, Call};
use quipu_client::{Client, ClientSettings, KnownNetwork};
use quipu_crypto::id::Height;
use quipu_crypto::key::SecretKey;
use quipu_ledger::block::Block;
use quipu_ledger::membership::{Membership, Node};
use quipu_ledger::store::{BlockDamage, Store, StoreError};

use super::{Prepared, StartError};
use crate::config::node_dir;
use crate::membership::Standing;
use crate::membership::keyring::Keys;

/// How long the others are asked at a time.
const ASK: Duration = Duration::from_secs(3);
/// How long a node that nobody knows waits before it asks again.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// Where a node belongs.
pub(super) struct Place {
    /// It, as the latest membership lists it that is known.
    pub(super) node: Node,
    /// Its keys, the one first that the others know.
    pub(super) keys: Keys,
    /// The membership that the others told of, where the own chain does not reach it.
    pub(super) told: Option<Standing>,
}

/// What the own chain says.
enum Own {
    Named(Node),
    /// The committed block that has removed it.
    Removed(Height),
    NeverNamed,
}

/// Finds the place; waits for it where the node is no member yet.
pub(super) async fn find(prepared: &Prepared, store: &Store) -> Result<Place, StartError> {
    let failed = |error: StoreError| StartError::Store {
        data: store.dir().to_owned(),
        message: error.to_string(),
    };
    let known = standing(store, store.tip().height).map_err(failed)?;
    let own = match look(prepared, store).map_err(failed)? {
        Own::Removed(height) => return Err(StartError::Removed { height }),
        Own::Named(node) => Some(node),
        Own::NeverNamed => None,
    };
    let next = prepared.next_key.as_ref();
    if let Some(node) = own
        .clone()
        .filter(|node| next.is_none_or(|next| next.public() == node.key))
    {
        if next.is_some() {
            node_dir::adopt_next_key(&prepared.dir)?;
        }
        return here(prepared, node, None);
    }
    // Once a change of key is through, the others know no other than the next one.
    let keys = || next.into_iter().chain([&prepared.key]);
    let in_force = store.block(known.height).map_err(failed)?;
    let mut said = false;
    loop {
        for key in keys() {
            if let Some(told) = ask(prepared, in_force.as_ref(), key).await
                && let Some(node) = own_node(prepared, &told.membership).cloned()
            {
                return here(prepared, node, Some(told).filter(|told| told.height > known.height));
            }
        }
        if let Some(node) = own {
            return here(prepared, node, None);
        }
        if !std::mem::replace(&mut said, true) {
            tracing::warn!(incarnation = %prepared.incarnation,
                "no node that can be reached knows this one: it waits. Have it added to the network with \
                 `quipu node add` and its public file");
        }
        tokio::time::sleep(ASK_AGAIN).await;
    }
}

/// The place of `node`, if one of the keys here is its own.
fn here(prepared: &Prepared, node: Node, told: Option<Standing>) -> Result<Place, StartError> {
    let Prepared { key, next_key, .. } = prepared;
    let (in_use, next) = match next_key {
        Some(next) if next.public() == node.key => (next, Some(key)),
        next => (key, next.as_ref()),
    };
    let keys = Keys::new(in_use.clone(), next.cloned());
    if keys.find(&node.key).is_none() {
        return Err(StartError::OtherKey {
            node: node.name,
            expected: node.key,
            found: key.public(),
        });
    }
    Ok(Place { node, keys, told })
}

/// The node of this data directory: while joint, as it was before, for its old key still counts.
pub(super) fn own_node<'m>(prepared: &Prepared, membership: &'m Membership) -> Option<&'m Node> {
    let mut nodes = membership.outgoing.iter().chain(&membership.nodes);
    nodes.find(|node| node.incarnation == prepared.incarnation)
}

/// Goes back along the membership blocks of the own chain to the first that names this node.
fn look(prepared: &Prepared, store: &Store) -> Result<Own, StoreError> {
    let committed = store.commit_hint()?;
    let mut removed = None;
    let mut at = store.tip().height;
    loop {
        let standing = standing(store, at)?;
        if let Some(node) = own_node(prepared, &standing.membership) {
            return Ok(removed.map_or_else(|| Own::Named(node.clone()), Own::Removed));
        }
        // What is not committed may be cut: until then it is still a member.
        if standing.height <= committed {
            removed = Some(standing.height);
        }
        match standing.height.previous() {
            Some(below) => at = below,
            None => return Ok(Own::NeverNamed),
        }
    }
}

/// The membership in force at a height of the stored chain.
pub(super) fn standing(store: &Store, at: Height) -> Result<Standing, StoreError> {
    let height = store.header(at)?.map_or(Height::ZERO, |header| header.membership);
    let damage = BlockDamage::NoMembership;
    let block = store.block(height)?;
    let membership = block.as_ref().and_then(Block::membership);
    let membership = membership.ok_or(StoreError::DamagedBlock { height, damage })?;
    let membership = Arc::new(membership.clone());
    Ok(Standing { height, membership })
}

/// The membership that the others have executed last, where they let `key` ask.
async fn ask(prepared: &Prepared, in_force: Option<&Block>, key: &SecretKey) -> Option<Standing> {
    let network = KnownNetwork::new(prepared.genesis.block()).trusting(in_force?.clone());
    let network = network
        .with_contacts(&prepared.config.contacts)
        .without(prepared.incarnation);
    let client = Client::for_network(network, key, ClientSettings::default()).ok()?;
    let asked = async {
        let last = block(&client, None).await?;
        let height = last.header().membership;
        let carrier = block(&client, Some(height)).await?;
        let membership = Arc::new(carrier.membership()?.clone());
        Some(Standing { height, membership })
    };
    let told = asked.await;
    client.close().await;
    told
}

async fn block(client: &Client, height: Option<Height>) -> Option<Block> {
    match client.call(Call::Block { height }, ASK).await {
        Ok(Answer::Block { block, .. }) => Block::decode(&block?).ok(),
        _ => None,
    }
}
