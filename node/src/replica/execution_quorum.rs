//! Tracking of execution results: this node's execution commitments, and the height up to which each peer agrees with
//! them.
//!
//! Invariant: a leader puts an execution commitment in a header only if the leader and a quorum have computed it (see
//! `docs/consensus.md`, "Execution commitments"), or on a BFT chain `f + 1` voters if the quorum lags far behind. Reports concern committed blocks, so they remain valid across terms.

use std::collections::{BTreeMap, BTreeSet};

use quipu_consensus::block::Configuration;
use quipu_consensus::message::ExecutionReport;
use quipu_crypto::id::{Height, Slot};
use quipu_ledger::block::ExecutionCommitment;
use quipu_ledger::quorum::QuorumRule;

use super::execution::MAX_BACKLOG_BLOCKS;

/// The execution results of this node and its peers.
#[derive(Debug)]
pub(super) struct ExecutionQuorum {
    /// This node's execution commitments, starting with the one in the last committed header.
    own: BTreeMap<Height, ExecutionCommitment>,
    /// The height up to which each peer is known to agree.
    agreed: BTreeMap<Slot, Height>,
    /// Each peer's oldest and newest report for heights that this node has not executed yet. The oldest is kept because
    /// it can be compared soon, even if the peer always stays ahead.
    ahead: BTreeMap<Slot, (ExecutionReport, ExecutionReport)>,
    /// The peers that reported a different execution commitment.
    differing: BTreeSet<Slot>,
}

impl ExecutionQuorum {
    /// Starts from the execution commitments in the store. `own` must not be empty.
    pub(super) fn new(own: BTreeMap<Height, ExecutionCommitment>) -> Self {
        Self { own, agreed: BTreeMap::new(), ahead: BTreeMap::new(), differing: BTreeSet::new() }
    }

    /// Returns this node's execution commitment at `height`, if it has been computed and is still retained.
    pub(super) fn commitment_at(&self, height: Height) -> Option<&ExecutionCommitment> {
        self.own.get(&height)
    }

    /// Returns the last height that this node has executed.
    pub(super) fn executed_height(&self) -> Height {
        self.own.keys().next_back().copied().unwrap_or_default()
    }

    /// Records the result of the next locally executed block, and compares the reports that were waiting for it.
    pub(super) fn record_local_result(&mut self, executed: ExecutionCommitment) {
        self.own.insert(executed.height, executed);
        let is_due = |report: &ExecutionReport| report.height <= executed.height;
        let due: Vec<(Slot, ExecutionReport, ExecutionReport)> = self
            .ahead
            .iter()
            .filter(|(_, (oldest, _))| is_due(oldest))
            .map(|(slot, (oldest, newest))| (*slot, *oldest, *newest))
            .collect();
        for (slot, oldest, newest) in due {
            self.ahead.remove(&slot);
            self.record_report(slot, oldest);
            // If `newest` is still ahead of this node, it goes back into `ahead` as the peer's oldest report.
            if newest != oldest {
                self.record_report(slot, newest);
            }
        }
    }

    /// Discards the execution commitments below `height`, because no later block can contain them.
    pub(super) fn discard_below(&mut self, height: Height) {
        // Always keep the last commitment, because `executed_height` is read from it.
        let keep = height.min(self.executed_height());
        self.own = self.own.split_off(&keep);
    }

    /// Records a peer's report of its execution result.
    pub(super) fn record_report(&mut self, slot: Slot, report: ExecutionReport) {
        // A peer sends the default report until it has executed a block since it started. That is no disagreement.
        if report == ExecutionReport::default() {
            return;
        }
        if report.height > self.executed_height() {
            let (_, newest) = self.ahead.entry(slot).or_insert((report, report));
            *newest = report;
            return;
        }
        match self.own.get(&report.height) {
            Some(own) if own.hash() == report.digest => {
                // A commitment includes a hash chain over all earlier results, so one height stands for all below it.
                let agreed = self.agreed.entry(slot).or_default();
                *agreed = report.height.max(*agreed);
                self.differing.remove(&slot);
            }
            Some(_) => {
                self.differing.insert(slot);
            }
            // The local commitment for that height has been discarded, so there is nothing to compare.
            None => {}
        }
    }

    /// Returns the highest execution commitment on which this node and a quorum of each voter set agree.
    pub(super) fn quorum_commitment(
        &self,
        own_slot: Slot,
        configuration: &Configuration,
        rule: QuorumRule,
    ) -> Option<&ExecutionCommitment> {
        let own_height = self.executed_height();
        let mut height = self.quorum_height(own_slot, own_height, &configuration.voters, rule);
        if !configuration.outgoing.is_empty() {
            height = height.min(self.quorum_height(own_slot, own_height, &configuration.outgoing, rule));
        }
        self.own.get(&height)
    }

    fn quorum_height(&self, own_slot: Slot, own_height: Height, voters: &BTreeSet<Slot>, rule: QuorumRule) -> Height {
        let mut heights: Vec<Height> = voters
            .iter()
            .map(|slot| if *slot == own_slot { own_height } else { self.agreed.get(slot).copied().unwrap_or_default() })
            .collect();
        heights.sort_unstable_by(|a, b| b.cmp(a));
        // In descending order, the last member of a group has the highest height that the whole group has reached.
        let reached_by = |last: usize| heights.get(last).copied().unwrap_or_default().min(own_height);
        let by_quorum = reached_by(rule.size(voters.len()).checked_sub(1).expect("a quorum is never empty"));
        if rule != QuorumRule::Byzantine {
            return by_quorum;
        }
        // A lying leader can give the slowest honest voter any backlog, and then fall silent. That voter accepts results
        // for which `f + 1` others vouch. Pacing keeps the faster honest voters within the limit, so a liar's report
        // cannot make this node name results that they would have to wait for.
        let by_enough = reached_by(rule.tolerated(voters.len()));
        if by_enough.since(by_quorum) > MAX_BACKLOG_BLOCKS { by_enough } else { by_quorum }
    }

    /// Returns whether a majority of the voters computed different results than this node. If so, it must not lead.
    pub(super) fn is_in_minority(&self, voters: &BTreeSet<Slot>) -> bool {
        self.differing.intersection(voters).count() > voters.len() / 2
    }
}

#[cfg(test)]
mod tests {
    use quipu_crypto::hash::Hash;

    use super::*;

    fn quadruple(height: u64, byte: u8) -> ExecutionCommitment {
        ExecutionCommitment {
            height: Height(height),
            state_digest: Hash::from_bytes([byte; 32]),
            ..ExecutionCommitment::default()
        }
    }

    fn report(height: u64, byte: u8) -> ExecutionReport {
        ExecutionReport { height: Height(height), digest: quadruple(height, byte).hash() }
    }

    fn three_voters() -> Configuration {
        Configuration { voters: [Slot(1), Slot(2), Slot(3)].into(), ..Configuration::default() }
    }

    fn executed_to(height: u64) -> ExecutionQuorum {
        let mut agreement = ExecutionQuorum::new(BTreeMap::from([(Height(0), quadruple(0, 0))]));
        (1..=height).for_each(|height| agreement.record_local_result(quadruple(height, 0)));
        agreement
    }

    /// The height that the leader in slot 1 would name in its next block.
    fn named(agreement: &ExecutionQuorum) -> Height {
        agreement.quorum_commitment(Slot(1), &three_voters(), QuorumRule::Majority).unwrap().height
    }

    /// Regression: the first leader took its peers' silence for other results, and stepped down.
    #[test]
    fn peers_that_have_executed_nothing_do_not_differ() {
        let mut agreement = executed_to(1);
        for peer in [Slot(2), Slot(3)] {
            agreement.record_report(peer, ExecutionReport::default());
        }
        assert!(!agreement.is_in_minority(&three_voters().voters));
    }

    #[test]
    fn a_height_is_named_only_when_a_majority_with_the_leader_agrees() {
        let mut agreement = executed_to(5);
        assert_eq!(named(&agreement), Height(0));
        agreement.record_report(Slot(2), report(4, 0));
        assert_eq!(named(&agreement), Height(4));
        agreement.record_report(Slot(3), report(9, 0));
        assert_eq!(named(&agreement), Height(4));
    }

    #[test]
    fn a_report_from_ahead_counts_once_this_node_has_caught_up() {
        let mut agreement = executed_to(2);
        agreement.record_report(Slot(2), report(4, 0));
        agreement.record_local_result(quadruple(3, 0));
        assert_eq!(named(&agreement), Height(0));
        agreement.record_local_result(quadruple(4, 0));
        assert_eq!(named(&agreement), Height(4));
    }

    #[test]
    fn a_peer_that_stays_ahead_is_counted_as_this_node_follows() {
        let mut agreement = executed_to(2);
        for height in 3..20 {
            agreement.record_report(Slot(2), report(height + 2, 0));
            agreement.record_local_result(quadruple(height, 0));
        }
        let named = named(&agreement);
        assert!(named >= Height(15), "only {named} is named");
    }

    #[test]
    fn another_quadruple_never_counts_and_two_of_three_make_a_minority_of_the_leader() {
        let mut agreement = executed_to(3);
        agreement.record_report(Slot(2), report(3, 7));
        assert_eq!(named(&agreement), Height(0));
        assert!(!agreement.is_in_minority(&three_voters().voters));
        agreement.record_report(Slot(3), report(2, 7));
        assert!(agreement.is_in_minority(&three_voters().voters));
    }
}
