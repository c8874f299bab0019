//! The part of a verification report that compares the intents of several ledgers.

use quipu_crypto::id::NetworkId;
use quipu_ledger::intent::{Decision, IntentAudit};
use serde_json::{Value, json};

use super::AuditedLedger;
use crate::error::CliError;

/// The name under which the ledger of `network` was given, if it was.
pub(super) fn given_name(ledgers: &[AuditedLedger], network: NetworkId) -> Option<String> {
    let given = ledgers.iter().find(|ledger| ledger.network() == network);
    given.map(|ledger| ledger.name.clone())
}

pub(super) struct IntentReport<'a> {
    audit: IntentAudit,
    ledgers: &'a [AuditedLedger],
}

impl<'a> IntentReport<'a> {
    /// `None` if there is one ledger, and it has no intents.
    pub(super) fn of(ledgers: &'a [AuditedLedger]) -> Option<Self> {
        if matches!(ledgers, [only] if only.audit.intents.is_empty()) {
            return None;
        }
        let records = ledgers.iter().map(|ledger| (ledger.network(), &ledger.audit.intents));
        let audit = IntentAudit::of(&records.collect());
        Some(Self { audit, ledgers })
    }

    /// Whether an intent involves a ledger that was not given.
    pub(super) fn lacks_ledgers(&self) -> bool {
        !self.audit.missing.is_empty()
    }

    pub(super) fn json(&self) -> Value {
        let ids = |networks: &[NetworkId]| Vec::from_iter(networks.iter().map(ToString::to_string));
        let open = self.audit.open.iter().map(|open| {
            json!({
                "id": open.id.to_string(),
                "decision": open.decision.map(Decision::name),
                "prepared": ids(&open.prepared),
                "unknown": ids(&open.unknown),
            })
        });
        let conflicts = self.audit.conflicts.iter().map(|(id, committed, aborted)| {
            json!({"id": id.to_string(), "committed": committed.to_string(), "aborted": aborted.to_string()})
        });
        json!({
            "committed": self.audit.committed.to_string(),
            "aborted": self.audit.aborted.to_string(),
            "open": Vec::from_iter(open),
            "conflicts": Vec::from_iter(conflicts),
            "not_given": ids(&Vec::from_iter(self.audit.missing.iter().copied())),
        })
    }

    /// Lines that follow the report, each with a line feed before it.
    pub(super) fn text(&self) -> String {
        let committed = self.audit.committed;
        let aborted = self.audit.aborted;
        let open = self.audit.open.len();
        let conflicts = self.audit.conflicts.len();
        let mut text =
            format!("\nintents       {committed} committed, {aborted} aborted, {open} open, {conflicts} in conflict");
        for intent in &self.audit.open {
            let decision = intent
                .decision
                .map_or("no decision is known".to_owned(), |it| format!("the decision is {}", it.name()));
            text += &format!("\nopen          {}: {decision}", intent.id);
            for name in intent.prepared.iter().map(|network| self.name(*network)) {
                text += &format!("; it is in doubt on {name}");
            }
            for name in intent.unknown.iter().map(|network| self.name(*network)) {
                text += &format!("; the copy of {name} lacks it");
            }
        }
        text.extend(self.conflicts().map(|conflict| format!("\nconflict      {conflict}")));
        for network in &self.audit.missing {
            text += &format!("\nnot compared  ledger {network}; pass a copy with --linked");
        }
        text
    }

    /// Fails if an intent has ended differently on two ledgers.
    pub(super) fn check(&self) -> Result<(), CliError> {
        self.conflicts().next().map_or(Ok(()), |conflict| {
            Err(CliError::verification("not_atomic", format!("verification failed: intent {conflict}"))
                .hint("look for a forced recovery or a `quipu intent end` on these ledgers; otherwise their voters have forged a proof"))
        })
    }

    fn conflicts(&self) -> impl Iterator<Item = String> {
        let conflicts = self.audit.conflicts.iter();
        conflicts
            .map(|(id, yes, no)| format!("{id} is committed on {}, but not on {}", self.name(*yes), self.name(*no)))
    }

    fn name(&self, network: NetworkId) -> String {
        given_name(self.ledgers, network).unwrap_or_else(|| network.to_string())
    }
}
