//! How many voters can sign, against the quorum. Readiness, the metrics and `quipu doctor` all count here.

use std::fmt;

use quipu_client::protocol::{NodeStatus, SyncPhase};
use quipu_consensus::engine::Role;
use quipu_ledger::membership::{Membership, Node};
use quipu_ledger::quorum::QuorumRule;

use crate::telemetry::status::role_name;

/// The voters that can store and sign a block. It displays as a sentence that names the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signers {
    pub(super) able: usize,
    pub(super) quorum: usize,
    /// The other voters, each with its obstacle.
    unable: Vec<(String, &'static str)>,
}

impl Signers {
    /// Counts the voters for which `obstacle` gives none. While the voters change, it returns the count of the voter set
    /// that has fewer to spare.
    #[must_use]
    pub fn count(membership: &Membership, rule: QuorumRule, obstacle: &dyn Fn(&Node) -> Option<&'static str>) -> Self {
        let count = |voters: Vec<&Node>| Self {
            able: voters.iter().filter(|voter| obstacle(voter).is_none()).count(),
            quorum: rule.size(voters.len()),
            unable: voters.iter().filter_map(|voter| Some((voter.name.clone(), obstacle(voter)?))).collect(),
        };
        let current = count(membership.voters().collect());
        if membership.outgoing.is_empty() {
            return current;
        }
        let outgoing = count(membership.outgoing.iter().collect());
        let has_fewer_to_spare =
            outgoing.able.saturating_add(current.quorum) < current.able.saturating_add(outgoing.quorum);
        if has_fewer_to_spare { outgoing } else { current }
    }

    /// Why a node with this status cannot store or sign a block, as the rest of a sentence about it. `None` if it can.
    /// The argument is `None` for a node that is not reached.
    #[must_use]
    pub fn obstacle(status: Option<&NodeStatus>) -> Option<&'static str> {
        let Some(status) = status else {
            return Some("is not reached");
        };
        if status.disk.full {
            Some("has a full disk")
        } else if status.arriving.is_some_and(|sync| sync.step != SyncPhase::History) {
            Some("is downloading a snapshot")
        } else if status.role == role_name(Role::Recovering) {
            Some("is recovering lost writes")
        } else {
            (status.role == role_name(Role::Waiting)).then_some("is waiting for its peers")
        }
    }

    /// Whether blocks can commit.
    #[must_use]
    pub const fn has_quorum(&self) -> bool {
        self.able >= self.quorum
    }
}

impl fmt::Display for Signers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let voters = self.able.saturating_add(self.unable.len());
        write!(out, "{} of {voters} voters can sign, and a quorum is {}", self.able, self.quorum)?;
        self.unable.iter().try_for_each(|(name, obstacle)| write!(out, "; {name} {obstacle}"))
    }
}

#[cfg(test)]
mod tests {
    use quipu_client::protocol::SyncProgress;
    use quipu_crypto::id::Slot;

    use super::*;
    use crate::sync::peer_set::tests::status;
    use crate::tests::genesis::Founding;

    #[test]
    fn a_voter_counts_only_if_it_can_store_and_sign() {
        let obstacle = |edit: fn(&mut NodeStatus)| {
            let mut status = status(Slot(1), Default::default(), None);
            edit(&mut status);
            Signers::obstacle(Some(&status))
        };
        assert_eq!(
            obstacle(|it| it.arriving = Some(SyncProgress { step: SyncPhase::History, done: 0, total: 9 })),
            None
        );
        assert!(
            obstacle(|it| it.arriving = Some(SyncProgress { step: SyncPhase::State, done: 0, total: 9 })).is_some()
        );
        assert!(obstacle(|it| it.disk.full = true).is_some());
        assert!(obstacle(|it| it.role = "recovering".into()).is_some());
        assert!(obstacle(|it| it.role = "waiting".into()).is_some());
    }

    #[test]
    fn learners_do_not_count_and_a_change_needs_both_voter_sets() {
        let mut membership = Founding::bft(5, 1).genesis.membership().clone();
        let down = Vec::from_iter(membership.voters().take(2).cloned());
        let count = |membership: &Membership, rule| {
            Signers::count(membership, rule, &|node| down.contains(node).then_some("is down"))
        };
        assert!(count(&membership, QuorumRule::Majority).has_quorum());
        let bft = count(&membership, QuorumRule::Byzantine);
        let expected =
            format!("3 of 5 voters can sign, and a quorum is 4; {} is down; {} is down", down[0].name, down[1].name);
        assert_eq!((bft.has_quorum(), bft.to_string()), (false, expected));
        membership.outgoing = membership.voters().take(3).cloned().collect();
        assert!(!count(&membership, QuorumRule::Majority).has_quorum());
    }
}
