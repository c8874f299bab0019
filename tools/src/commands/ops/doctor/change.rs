//! The check of `doctor` for a membership change that cannot complete.

use std::time::Duration;

use futures_util::future::join_all;
use quipu_client::Client;
use quipu_crypto::id::Height;
use quipu_ledger::membership::{Membership, Node};

use super::Diagnosis;

const CHECK: &str = "change";
/// A change takes a few round trips, or a node's restart if it rotates a key.
const PATIENCE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns `None` unless a change is in progress, and stays so.
pub(super) async fn run_check(client: &Client, timeout: Duration) -> Option<Diagnosis> {
    let (begun, joint) = joint_membership(client, timeout).await?;
    let has_ended = async {
        while !client.reader(timeout).last_block().await.is_ok_and(|last| last.block().header().membership > begun) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(PATIENCE, has_ended).await.err()?;
    let is_rotated = |new: &&Node| joint.outgoing.iter().any(|old| old.slot == new.slot && old.key != new.key);
    let rotated = Vec::from_iter(joint.nodes.iter().filter(is_rotated));
    let answers = join_all(rotated.iter().map(|node| client.lacks_next_key(node.slot, node.key, timeout))).await;
    let mut detail = format!("the membership change that began in block {begun} does not complete");
    for (node, _) in rotated.iter().zip(answers).filter(|(_, lacks)| *lacks) {
        detail += &format!("; node '{}' lacks its new key {}", node.name, node.key);
    }
    let advice = "start the voters that are down, each with the node.next.key that the change gives it; if such a key is \
                  lost and too few voters are left, stop the nodes and use `quipu-node recover`";
    Some(Diagnosis::failed(CHECK, detail, advice))
}

/// The membership at a node's last executed block and its height, if it is a joint one. This needs no leader.
async fn joint_membership(client: &Client, timeout: Duration) -> Option<(Height, Membership)> {
    let reader = client.reader(timeout);
    let height = reader.last_block().await.ok()?.block().header().membership;
    let recorded = reader.block(height).await.ok()?;
    Some((height, recorded.block().membership().filter(|it| !it.outgoing.is_empty())?.clone()))
}
