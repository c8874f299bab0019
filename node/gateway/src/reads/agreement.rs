//! On a BFT chain, checks the HTTP answer of a node that may be another organisation's against the other nodes.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};

use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_node::server::{MemoryReservation, Problem};
use tokio::time::sleep;

use super::claim::Claim;
use super::nodes::{Answer, Nodes, RETRY_PAUSE, unavailable};
use super::target::Target;

/// How often all nodes are asked for a value or a transaction, which may change between two answers.
const STRICT_ROUNDS: usize = 4;

/// The nodes that support each different answer.
struct Tally<'a> {
    genesis: &'a Block,
    /// The caller's own request.
    target: &'a Target,
    /// No node knows the hasher's key, so none can choose a collision.
    hasher: RandomState,
    /// For each fingerprint, the nodes with the lowest [`Claim::certified`] that each has sent.
    supporters: BTreeMap<u64, BTreeMap<usize, Height>>,
    /// The height of each node's first answer that names one.
    heights: BTreeMap<usize, Height>,
}

impl Tally<'_> {
    fn fingerprint(&self, answer: &Answer, claim: &Claim) -> u64 {
        self.hasher.hash_one((answer.status, answer.content_headers(), &claim.content))
    }

    /// Counts an answer to the caller's own request, and returns its fingerprint and its claim.
    fn add(&mut self, answer: &Answer) -> (u64, Claim) {
        let claim = Claim::of(answer, self.target, None, self.genesis);
        let fingerprint = self.fingerprint(answer, &claim);
        let certified = self.supporters.entry(fingerprint).or_default().entry(answer.node).or_insert(claim.certified);
        *certified = claim.certified.min(*certified);
        // A read at a height does not show a lock, so a node that has reported one cannot vouch for an answer without it.
        if let Some(height) = claim.height.filter(|_| !answer.is_in_doubt()) {
            self.heights.entry(answer.node).or_insert(height);
        }
        (fingerprint, claim)
    }

    /// A node does not support a proof or a receipt that is older than its own, or a liar could pass off an old one.
    fn support(&self, fingerprint: u64, claim: &Claim) -> usize {
        let supporters = self.supporters.get(&fingerprint).into_iter().flat_map(BTreeMap::values);
        supporters.filter(|certified| **certified <= claim.certified).count()
    }

    /// Asks the nodes that have answered differently, and at a lower height, what they have at the height of `claim`:
    /// the data may just have changed. A node that was already further does not count, or a liar could pass off a state
    /// that was true once.
    async fn ask_again(
        &mut self,
        nodes: &Nodes,
        memory: &mut MemoryReservation,
        fingerprint: u64,
        claim: &Claim,
        needed: usize,
    ) {
        let Some(height) = claim.height else { return };
        let Some(target) = self.target.at_height(height) else { return };
        for (node, first_height) in self.heights.clone() {
            let is_supporter = self.supporters.get(&fingerprint).is_some_and(|nodes| nodes.contains_key(&node));
            if first_height >= height || is_supporter || self.support(fingerprint, claim) >= needed {
                continue;
            }
            let Some(again) = nodes.fetch_from(node, &target, memory).await else { continue };
            if self.fingerprint(&again, &Claim::of(&again, self.target, Some(height), self.genesis)) == fingerprint {
                self.supporters.entry(fingerprint).or_default().insert(node, Height::ZERO);
            }
        }
    }
}

/// Returns an answer that `needed` nodes have given, starting with `first`. Without one, it marks the last answer as
/// unconfirmed, or fails if the nodes contradict each other and the read `is_strict`.
///
/// Only one body is kept at a time, because `memory` accounts for one.
pub(super) async fn confirm(
    nodes: &Nodes,
    genesis: &Block,
    target: &Target,
    memory: &mut MemoryReservation,
    first: Answer,
    needed: usize,
    is_strict: bool,
) -> Result<Answer, Problem> {
    let mut tally =
        Tally { genesis, target, hasher: RandomState::new(), supporters: BTreeMap::new(), heights: BTreeMap::new() };
    tally.add(&first);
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
        let (fingerprint, claim) = tally.add(&answer);
        last = answer;
        tally.ask_again(nodes, memory, fingerprint, &claim, needed).await;
        if tally.support(fingerprint, &claim) >= needed {
            memory.resize(last.body.len())?;
            return Ok(last);
        }
        // An older proof of the same does not contradict, but a further round can confirm a newer one.
        is_contradicted = tally.supporters.len() > 1 || tally.supporters.values().any(|nodes| nodes.len() >= needed);
    }
    if is_strict && is_contradicted {
        return Err(unavailable(format!(
            "the first of the gateway's `urls` gave no answer that it can believe, and no {needed} nodes gave the same"
        )));
    }
    memory.resize(last.body.len())?;
    Ok(last.unconfirmed())
}
