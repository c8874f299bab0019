//! What a relayer does next, given what it has read from the ledgers of an intent.
//!
//! Atomicity does not depend on this: execution checks every step. What a relayer has read may therefore be stale.

use std::collections::BTreeMap;

use quipu_crypto::id::NetworkId;

use super::{Decision, Intent, IntentStatus};

/// What a relayer knows about one intent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct IntentProgress {
    /// The status on each ledger that has responded, including the home ledger. `None` if it has no record.
    pub statuses: BTreeMap<NetworkId, Option<IntentStatus>>,
    /// The decision of the home ledger.
    pub decision: Option<Decision>,
    /// Whether the deadline has passed.
    pub is_expired: bool,
}

/// A step to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    /// Prepare the intent on this ledger, or execute it if it is local. If that fails, record the refusal.
    Prepare(NetworkId),
    /// Record the decision on the home ledger, with proofs of the status on these ledgers.
    Decide(Decision, Vec<NetworkId>),
    /// Carry out the decision on this ledger.
    Finish(NetworkId, Decision),
}

impl IntentProgress {
    /// The steps that can be sent now, in any order. None means that the intent has ended, or has to wait.
    #[must_use]
    pub fn tasks(&self, intent: &Intent) -> Vec<Task> {
        let ledgers = intent.ledgers();
        let with_status = |is_wanted: fn(&Option<IntentStatus>) -> bool| {
            let found = ledgers.iter().filter(|network| self.statuses.get(network).is_some_and(is_wanted));
            found.copied().collect::<Vec<NetworkId>>()
        };
        let prepared = with_status(|status| *status == Some(IntentStatus::Prepared));
        let refused = with_status(|status| matches!(status, Some(IntentStatus::Refused(_))));
        let unasked = with_status(Option::is_none);
        let is_remote = |network: &NetworkId| *network != intent.home;
        if let Some(decision) = self.decision {
            prepared.into_iter().map(|ledger| Task::Finish(ledger, decision)).collect()
        } else if !self.statuses.contains_key(&intent.home) {
            Vec::new()
        } else if self.is_expired || refused.contains(&intent.home) {
            vec![Task::Decide(Decision::Abort, Vec::new())]
        } else if let Some(refusing) = refused.first() {
            vec![Task::Decide(Decision::Abort, vec![*refusing])]
        } else if prepared.len() == ledgers.len() {
            vec![Task::Decide(Decision::Commit, prepared.into_iter().filter(is_remote).collect())]
        } else if prepared.len().saturating_add(unasked.len()) == ledgers.len() {
            unasked.into_iter().map(Task::Prepare).collect()
        } else {
            // While a ledger does not respond, preparing the others would only lock their keys.
            Vec::new()
        }
    }

    /// The ledgers that may still have the intent's locks: those where it is prepared, or that have not responded.
    #[must_use]
    pub fn unfinished(&self, intent: &Intent) -> Vec<NetworkId> {
        let is_open =
            |network: &NetworkId| matches!(self.statuses.get(network), None | Some(Some(IntentStatus::Prepared)));
        intent.ledgers().into_iter().filter(is_open).collect()
    }
}
