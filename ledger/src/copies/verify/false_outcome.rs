//! Finds the transaction whose false outcome explains a wrong results chain in a header.
//!
//! A header has only a hash of the outcomes. The search counts one failed transaction at a time as applied, and
//! recomputes that hash. A match proves what the header claims. Both its memory and its work are bounded.

use std::collections::VecDeque;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_crypto::merkle::Tree;

use crate::applications::policy::Detail;
use crate::chain::block::ExecutionCommitment;
use crate::chain::result::{BlockResults, Outcome, TransactionResult};

/// The most results that are kept, with each block counting as one more. Beyond that, the oldest blocks are dropped.
const MAX_KEPT_RESULTS: usize = 1 << 18;
/// The most hashes that the guesses of one search may cost.
const MAX_SEARCH_HASHES: usize = 2_000_000;
/// The most refusals that are listed if the search finds nothing.
const MAX_LISTED_REFUSALS: usize = 10;

/// The true results of one block.
pub(super) struct ReplayedBlock {
    pub(super) height: Height,
    /// The results chain after the previous block.
    pub(super) before: Hash,
    pub(super) results: Vec<TransactionResult>,
    /// The position and the cause of each refusal by a policy, in block order.
    pub(super) details: Vec<(u32, Detail)>,
}

impl ReplayedBlock {
    /// Names the first transaction whose outcome in `stored` is not the true one.
    pub(super) fn compare(&self, stored: &[Outcome]) -> Option<String> {
        let mut pairs = self.results.iter().zip(stored).zip(0_u32..);
        let ((result, stored), position) = pairs.find(|((result, stored), _)| result.outcome != **stored)?;
        Some(format!(
            "transaction {position} ({}) is recorded as {}, but replaying the chain gives {}",
            result.id,
            code(*stored),
            self.true_outcome(position, result)
        ))
    }

    fn true_outcome(&self, position: u32, result: &TransactionResult) -> String {
        match self.details.iter().find(|(at, _)| *at == position) {
            Some((_, detail)) => format!("{}: {detail}", detail.code()),
            None => code(result.outcome).to_owned(),
        }
    }

    fn name(&self, position: u32, result: &TransactionResult) -> String {
        format!("transaction {position} ({}) of block {}", result.id, self.height)
    }

    fn failures(&self) -> impl Iterator<Item = (u32, &TransactionResult)> {
        let positioned = (0_u32..).zip(&self.results);
        positioned.filter(|(_, result)| result.outcome != Outcome::Applied)
    }

    const fn weight(&self) -> usize {
        self.results.len().saturating_add(1)
    }
}

const fn code(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Applied => "applied",
        Outcome::Failed(reason) => reason.code(),
    }
}

/// The consecutive replayed blocks to whose results no header has committed yet.
#[derive(Default)]
pub(super) struct UnconfirmedResults {
    blocks: VecDeque<ReplayedBlock>,
    /// The sum of the blocks' weights.
    weight: usize,
    /// Whether a results chain was wrong. All later ones then inherit the fault, so a run searches at most once.
    has_diverged: bool,
}

impl UnconfirmedResults {
    pub(super) fn push(&mut self, block: ReplayedBlock) {
        self.weight = self.weight.saturating_add(block.weight());
        self.blocks.push_back(block);
        while self.weight > MAX_KEPT_RESULTS && self.pop_up_to(Height::MAX).is_some() {}
    }

    fn pop_up_to(&mut self, height: Height) -> Option<ReplayedBlock> {
        self.blocks.front().filter(|block| block.height <= height)?;
        let block = self.blocks.pop_front()?;
        self.weight = self.weight.saturating_sub(block.weight());
        Some(block)
    }

    /// Drops the blocks that `claimed` covers. If its results chain is the first that differs from the `computed` one,
    /// returns a sentence that names the transaction at fault, or else the candidates.
    pub(super) fn confirm(&mut self, claimed: &ExecutionCommitment, computed: &Hash) -> Option<String> {
        let covered: Vec<_> = std::iter::from_fn(|| self.pop_up_to(claimed.height)).collect();
        if claimed.results_chain == *computed || std::mem::replace(&mut self.has_diverged, true) {
            return None;
        }
        find_falsely_applied(&covered, &claimed.results_chain, MAX_SEARCH_HASHES).or_else(|| list_refusals(&covered))
    }
}

/// Names the one failed transaction that, counted as applied, gives the results chain `claimed` after `blocks`. Gives
/// up once the guesses have cost `budget` hashes.
fn find_falsely_applied(blocks: &[ReplayedBlock], claimed: &Hash, mut budget: usize) -> Option<String> {
    let leaves = |block: &ReplayedBlock| Vec::from_iter(block.results.iter().map(TransactionResult::leaf));
    let summaries = Vec::from_iter(blocks.iter().map(|block| BlockResults::of(&leaves(block))));
    for (index, block) in blocks.iter().enumerate() {
        let (own, later) = summaries.get(index..)?.split_first()?;
        let tree = Tree::new(leaves(block));
        for (position, result) in block.failures() {
            let proof = tree.prove(usize::try_from(position).ok()?)?;
            budget = budget.checked_sub(later.len().saturating_add(proof.path.len()).saturating_add(2))?;
            let outcome = Outcome::Applied;
            let root = proof.root(TransactionResult { outcome, ..*result }.leaf())?;
            let first = BlockResults { root, ..*own }.link(&block.before);
            if later.iter().fold(first, |link, summary| summary.link(&link)) == *claimed {
                return Some(format!(
                    "A rule was broken: {} is counted as applied, but replaying the chain gives {}",
                    block.name(position, result),
                    block.true_outcome(position, result)
                ));
            }
        }
    }
    None
}

fn list_refusals(blocks: &[ReplayedBlock]) -> Option<String> {
    let count: usize = blocks.iter().map(|block| block.details.len()).sum();
    let refusals = blocks.iter().flat_map(|block| {
        block.details.iter().filter_map(move |&(position, detail)| {
            let result = block.results.get(usize::try_from(position).ok()?)?;
            Some(format!("{}: {detail}", block.name(position, result)))
        })
    });
    let listed = Vec::from_iter(refusals.take(MAX_LISTED_REFUSALS)).join("; ");
    (count > 0).then(|| {
        format!(
            "No single transaction was found that explains this. It may count as applied what a policy refuses \
             ({count} in all): {listed}"
        )
    })
}

#[cfg(test)]
mod tests {
    use quipu_crypto::hash::Context;
    use quipu_crypto::id::TransactionId;

    use super::*;
    use crate::chain::result::{Reason, results_chain};

    fn failed(count: u32) -> Vec<TransactionResult> {
        let result = |number: u32| TransactionResult {
            id: TransactionId(Hash::of(Context::Network, &[&number.to_le_bytes()])),
            outcome: Outcome::Failed(Reason::UnknownMember),
        };
        (0..count).map(result).collect()
    }

    /// Blocks of these sizes in which everything fails, and their results chain if the transaction at
    /// `forged_height` and `forged_position` is counted as applied.
    fn forge(sizes: &[u32], forged_height: u64, forged_position: usize) -> (Vec<ReplayedBlock>, Hash) {
        let mut blocks = Vec::new();
        let mut before = Hash::ZERO;
        let mut claimed = Hash::ZERO;
        for (height, size) in (0..).zip(sizes) {
            let mut results = failed(*size);
            blocks.push(ReplayedBlock {
                height: Height(height),
                before,
                results: results.clone(),
                details: Vec::new(),
            });
            before = results_chain(&before, &results);
            if height == forged_height {
                results[forged_position].outcome = Outcome::Applied;
            }
            claimed = results_chain(&claimed, &results);
        }
        (blocks, claimed)
    }

    #[test]
    fn a_false_outcome_is_found_at_every_position_if_the_budget_suffices() {
        let sizes = [1, 0, 7, 4];
        for (height, size) in (0..).zip(sizes) {
            for position in 0..usize::try_from(size).unwrap() {
                let (blocks, claimed) = forge(&sizes, height, position);
                let found = find_falsely_applied(&blocks, &claimed, 100).unwrap();
                assert!(found.contains(&format!("transaction {position} (")), "{found}");
                assert!(found.contains(&format!("of block {height} ")), "{found}");
                assert_eq!(find_falsely_applied(&blocks, &claimed, 4), None);
            }
        }
    }

    #[test]
    fn only_the_newest_results_are_kept_if_no_header_commits_to_any() {
        let mut unconfirmed = UnconfirmedResults::default();
        let results = failed(1023);
        for height in 0..300 {
            unconfirmed.push(ReplayedBlock {
                height: Height(height),
                before: Hash::ZERO,
                results: results.clone(),
                details: Vec::new(),
            });
        }
        assert_eq!(unconfirmed.blocks[0].height, Height(300 - 256));
    }
}
