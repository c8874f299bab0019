//! The comparison of several ledgers' records: did every intent end the same way everywhere?

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::NetworkId;

use super::{DECISION_PREFIX, Decision, DecisionRecord, IntentId, IntentStatus, STATUS_PREFIX, StatusRecord};

/// The statuses and the decisions in one ledger's state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IntentRecords {
    statuses: BTreeMap<IntentId, StatusRecord>,
    decisions: BTreeMap<IntentId, DecisionRecord>,
}

/// The result of comparing the records of several ledgers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct IntentAudit {
    /// The number of intents that were committed on all their ledgers that were compared.
    pub committed: usize,
    /// The number of intents that were refused, aborted or rolled back, and hold no locks on those ledgers.
    pub aborted: usize,
    /// The intents that have not ended on every ledger.
    pub open: Vec<OpenIntent>,
    /// Each intent whose ledgers disagree, with one ledger on which it is committed and one on which it is not.
    pub conflicts: Vec<(IntentId, NetworkId, NetworkId)>,
    /// The ledgers that the records name, and that were not compared.
    pub missing: BTreeSet<NetworkId>,
}

/// An intent that has not ended on every ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenIntent {
    /// The intent.
    pub id: IntentId,
    /// Its outcome, if any ledger shows one.
    pub decision: Option<Decision>,
    /// The ledgers on which it is in doubt.
    pub prepared: Vec<NetworkId>,
    /// The ledgers that have no record of it, although it was committed. Their copies end too early, or they have
    /// lost blocks in a forced recovery.
    pub unknown: Vec<NetworkId>,
}

impl IntentRecords {
    /// Adds a record of the system namespace. Ignores it unless it is a status or a decision.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        let id_after = |prefix: &str| str::from_utf8(key).ok()?.strip_prefix(prefix)?.parse::<IntentId>().ok();
        if let Some(id) = id_after(STATUS_PREFIX) {
            self.statuses.extend(StatusRecord::decode(value).map(|record| (id, record)));
        } else if let Some(id) = id_after(DECISION_PREFIX) {
            self.decisions.extend(DecisionRecord::decode(value).map(|record| (id, record)));
        }
    }

    /// Whether the ledger has never taken part in an intent.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.statuses.is_empty() && self.decisions.is_empty()
    }
}

impl IntentAudit {
    /// Compares the records of these ledgers.
    #[must_use]
    pub fn of(ledgers: &BTreeMap<NetworkId, &IntentRecords>) -> Self {
        let ids = ledgers.values().flat_map(|records| records.statuses.keys().chain(records.decisions.keys()));
        let mut audit = Self::default();
        for id in ids.copied().collect::<BTreeSet<IntentId>>() {
            audit.add(id, ledgers);
        }
        audit.missing.retain(|network| !ledgers.contains_key(network));
        audit
    }

    fn add(&mut self, id: IntentId, ledgers: &BTreeMap<NetworkId, &IntentRecords>) {
        let mut outcomes = Vec::new();
        let mut prepared = Vec::new();
        let mut unknown = Vec::new();
        for (network, records) in ledgers {
            if let Some(StatusRecord { status, home }) = records.statuses.get(&id) {
                self.missing.insert(*home);
                outcomes.extend(status.outcome().map(|outcome| (outcome, *network)));
                prepared.extend((*status == IntentStatus::Prepared).then_some(*network));
            }
            if let Some(record) = records.decisions.get(&id) {
                self.missing.extend(&record.ledgers);
                outcomes.push((record.decision, *network));
                let lacks_status =
                    |other: &&NetworkId| ledgers.get(other).is_some_and(|records| !records.statuses.contains_key(&id));
                let is_committed = record.decision == Decision::Commit;
                unknown.extend(record.ledgers.iter().filter(|_| is_committed).filter(lacks_status));
            }
        }
        let with = |wanted| outcomes.iter().find(|(outcome, _)| *outcome == wanted);
        match (with(Decision::Commit), with(Decision::Abort)) {
            (Some((_, committed)), Some((_, aborted))) => self.conflicts.push((id, *committed, *aborted)),
            (committed, aborted) if !prepared.is_empty() || !unknown.is_empty() => self.open.push(OpenIntent {
                id,
                decision: committed.or(aborted).map(|(decision, _)| *decision),
                prepared,
                unknown,
            }),
            (Some(_), None) => self.committed = self.committed.saturating_add(1),
            (None, _) => self.aborted = self.aborted.saturating_add(1),
        }
    }
}
