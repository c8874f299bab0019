//! The check that every node implements a protocol level, made before an upgrade is sent.
//!
//! The leader makes the same check and has the final say. This one also works if the leader is too old to make it.

use std::time::Duration;

use futures_util::future::join_all;
use quipu_client::Client;
use quipu_ledger::governance::Level;
use quipu_ledger::membership::{Membership, Node};

use super::printable;
use crate::error::CliError;
use crate::rpc::levels::nodes_not_ready_error;

/// How long to wait for each node.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// Fails, naming the nodes, unless every node of `membership` is running and implements `level`.
pub(super) async fn require_level(
    client: &Client,
    membership: &Membership,
    level: Level,
    timeout: Duration,
) -> Result<(), CliError> {
    let request = async |node: &Node| client.node_levels(node.slot, timeout.min(NODE_TIMEOUT)).await.ok();
    let responses = join_all(membership.nodes.iter().map(request)).await;
    let mut problems = Vec::new();
    for (node, response) in membership.nodes.iter().zip(&responses) {
        let highest = match response {
            Some(Some(levels)) => Some(levels.highest),
            Some(None) => Some(Level::INITIAL),
            // The client may be unable to reach a node that its peers are connected to.
            None => {
                let peers = responses.iter().flatten().flatten().flat_map(|levels| &levels.peers);
                peers.filter(|(slot, _)| *slot == node.slot).map(|(_, level)| *level).min()
            }
        };
        let name = printable(&node.name);
        match highest {
            Some(highest) if highest >= level => {}
            Some(highest) => problems.push(format!("{name} runs a program that implements only level {highest}")),
            None => problems.push(format!("{name} does not respond")),
        }
    }
    if problems.is_empty() {
        return Ok(());
    }
    let text = format!("the chain cannot be upgraded to protocol level {level}: {}", problems.join("; "));
    Err(nodes_not_ready_error(text))
}
