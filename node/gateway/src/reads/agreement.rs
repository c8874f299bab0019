//! On a BFT chain, checks the HTTP answer of a node that may be another organisation's against the other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};

use quipu_node::server::{MemoryReservation, Problem};
use serde_json::Value;
use tokio::time::sleep;

use super::nodes::{Answer, Nodes, RETRY_PAUSE, unavailable};
use super::target::Target;

/// How often all nodes are asked for a value or a transaction, which may change between two answers.
const STRICT_ROUNDS: usize = 4;

/// Returns an answer that `needed` nodes have given, starting with `first`. Without one, it marks the last answer as
/// unconfirmed, or fails if the nodes contradict each other and the read `is_strict`.
///
/// Only one body is kept at a time, because `memory` accounts for one.
pub(super) async fn confirm(
    nodes: &Nodes,
    target: &Target,
    memory: &mut MemoryReservation,
    first: Answer,
    needed: usize,
    is_strict: bool,
) -> Result<Answer, Problem> {
    // No node knows the hasher's key, so none can choose a collision.
    let hasher = RandomState::new();
    let mut supporters = BTreeMap::<u64, BTreeSet<usize>>::new();
    let mut is_agreed = |answer: &Answer| {
        let same =
            supporters.entry(hasher.hash_one((answer.status, answer.content_headers(), content(answer)))).or_default();
        same.insert(answer.node);
        (same.len() >= needed, supporters.len() > 1)
    };
    is_agreed(&first);
    let rounds = if is_strict { STRICT_ROUNDS } else { 1 };
    // Each round begins with the first node, and ends with those that have failed, which may take long to fail again.
    let mut order = Vec::from_iter(0..nodes.len());
    order.sort_by_key(|index| (*index != first.node, nodes.has_failed(*index)));
    let order = order.into_iter().cycle().take(nodes.len().saturating_mul(rounds)).skip(1);
    let start = first.node;
    let mut last = first;
    let mut is_contradicted = false;
    for index in order {
        if index == start {
            if !is_contradicted {
                break;
            }
            sleep(RETRY_PAUSE).await;
        }
        let Some(answer) = nodes.fetch_from(index, target, memory).await else { continue };
        let has_enough;
        (has_enough, is_contradicted) = is_agreed(&answer);
        if has_enough {
            return Ok(answer);
        }
        last = answer;
    }
    if is_strict && is_contradicted {
        return Err(unavailable(format!(
            "the first of the gateway's `urls` gave no answer that it can believe, and no {needed} nodes gave the same"
        )));
    }
    memory.resize(last.body.len())?;
    Ok(last.unconfirmed())
}

/// The part of an answer on which nodes at different heights agree. A problem may name its node, so only its code counts.
fn content(answer: &Answer) -> Vec<u8> {
    match serde_json::from_slice(&answer.body) {
        _ if !answer.status.is_success() => answer.field("code").to_string().into_bytes(),
        Ok(Value::Object(mut fields)) if answer.is_json() => {
            fields.remove("height");
            Value::Object(fields).to_string().into_bytes()
        }
        _ => answer.body.clone(),
    }
}
