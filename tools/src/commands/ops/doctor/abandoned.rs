//! The check of `doctor` for nodes that still serve blocks which a forced recovery has discarded.
//!
//! A kept node halts by itself after some seconds. Nodes that the recovery has removed cannot learn of it, and clients
//! find them through the genesis.

use std::time::Duration;

use futures_util::future::join_all;
use quipu_client::protocol::NodeStatus;
use quipu_client::{Client, ClientSettings, Endpoint};
use quipu_crypto::id::Term;
use quipu_crypto::key::SecretKey;
use quipu_ledger::membership::Membership;
use quipu_node::start::PreparedNode;

use super::Diagnosis;
use crate::rpc::recoveries::may_have_recovered;

/// Most former nodes are gone, and never respond.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Compares the nodes of `membership` and of the genesis with the one whose status is `newest`.
pub(super) async fn run_check(
    prepared: &PreparedNode,
    membership: &Membership,
    key: &SecretKey,
    newest: &NodeStatus,
) -> Option<Diagnosis> {
    if !may_have_recovered(Term::ZERO, newest.tip.term) {
        return None;
    }
    let founders = prepared.genesis.membership().nodes.iter().filter(|node| membership.node(node.slot).is_none());
    let nodes = Vec::from_iter(membership.nodes.iter().chain(founders));
    let endpoints = nodes.iter().copied().map(Endpoint::from).collect();
    let client = Client::with_contacts(endpoints, &prepared.config.contacts, key, ClientSettings::default()).ok()?;
    let differs = async |slot| {
        let own = client.reader(TIMEOUT).node(slot).last_block().await.ok()?.block().id();
        if !may_have_recovered(own.term, newest.tip.term) {
            return Some(false);
        }
        if own.height > newest.tip.height {
            return Some(true);
        }
        Some(client.reader(TIMEOUT).node(newest.slot).block(own.height).await.ok()?.block().id() != own)
    };
    let answers = join_all(nodes.iter().map(|node| differs(node.slot))).await;
    client.close().await;
    let found = nodes.iter().zip(answers).filter(|(_, differs)| *differs == Some(true));
    let names = Vec::from_iter(found.map(|(node, _)| format!("{} at {}", node.name, node.address)));
    let detail = format!("blocks that a forced recovery has discarded are still served by {}", names.join(", "));
    let advice = "stop those nodes now, because clients may use them; set them up as new nodes, with `quipu node replace` \
                  for those that are still listed";
    (!names.is_empty()).then(|| Diagnosis::failed("recovery", detail, advice))
}
