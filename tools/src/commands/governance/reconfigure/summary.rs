//! The summary of a request, which is shown to administrators and written at the top of a request file.
//!
//! The summary is always derived from the signed request and the membership it references, never from the text in a
//! file.

use std::collections::BTreeSet;

use quipu_client::change_request::{AdminRequest as _, RequestBundle, RequestFile};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::TimeMs;
use quipu_crypto::key::PublicKey;
use quipu_crypto::signature::{self, Signature};
use quipu_genesis::changes::{membership_lines, recovery_lines, request_lines, upgrade_line};
use quipu_ledger::governance::{Approved, GovernanceAction, Level};
use quipu_ledger::membership::Membership;
use quipu_ledger::quorum::QuorumRule;
use quipu_ledger::recovery::SignedRecovery;
use serde_json::{Value, json};

use super::names::reuse_text;
use super::warnings::warnings;
use super::{delegation, printable};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::with_fields;
use crate::output::rules::{bypass_warnings, offline_hazards};
use crate::output::tolerance::Tolerance;
use crate::session::keys::{SharedKey, announce};

pub(super) const UPGRADE_WARNING: &str = "an upgrade cannot be rolled back";
pub(super) const OLD_PROGRAMS_WARNING: &str = "nodes that lack the new level can no longer run; tools that lack it can \
                                               still submit, read and verify receipts, but no longer replay the chain";

/// The content of a request file, which can be described as text.
pub(crate) trait DescribeRequest {
    /// One line for each change that the request makes to a network with the membership `before`.
    fn changes(&self, before: &Membership) -> Vec<String>;

    /// Consequences that an approver could overlook.
    fn warnings(&self, before: &Membership, rule: QuorumRule) -> Vec<String>;

    fn expires_at(&self) -> TimeMs;

    /// Each hash that administrators sign, with its approvals. The last hash identifies the request.
    fn signed_hashes(&self) -> Vec<(Hash, &[(String, Signature)])>;

    /// Shows the request before a key in the agent signs it.
    fn announce(&self, before: &Membership, key: &SharedKey, output: Output) {
        announce(key, output, || self.changes(before).join("\n"));
    }

    /// The hash that identifies the request.
    fn id(&self) -> Hash {
        self.signed_hashes().last().map_or(Hash::ZERO, |(hash, _)| *hash)
    }

    /// The organisations that have signed every hash.
    fn approving_organisations(&self) -> Vec<&str> {
        let signed = self.signed_hashes();
        let first = signed.first().map(|(_, approvals)| *approvals).unwrap_or_default();
        let names = first.iter().map(|(name, _)| name.as_str());
        let has_signed = |name: &str, approvals: &[(String, Signature)]| approvals.iter().any(|(by, _)| by == name);
        names.filter(|name| signed.iter().all(|(_, approvals)| has_signed(name, approvals))).collect()
    }
}

/// What every command prints about a request.
#[derive(Default)]
pub(crate) struct RequestSummary {
    pub(super) changes: Vec<String>,
    pub(super) warnings: Vec<String>,
    /// The keys that the request brings back. Each has a warning.
    pub(super) returning_keys: BTreeSet<PublicKey>,
}

impl RequestSummary {
    pub(crate) fn of(request: &impl DescribeRequest, before: &Membership, rule: QuorumRule) -> Self {
        let changes = request.changes(before);
        let warnings = request.warnings(before, rule);
        let mut summary = Self { changes, warnings, ..Self::default() };
        for (hash, approvals) in request.signed_hashes() {
            let warning = |name| format!("the approval of '{name}' is not valid, so the request will be refused");
            summary.add_warnings(invalid_approvals(&hash, approvals, before).map(warning));
        }
        summary
    }

    /// The summary that a file gives without the chain.
    pub(crate) fn of_file<T: DescribeRequest>(file: &RequestFile<T>) -> Self {
        Self::of(&file.signed, file.membership(), QuorumRule::of(file.before().header().version))
    }

    /// Adds those of `warnings` that are new.
    pub(crate) fn add_warnings(&mut self, warnings: impl IntoIterator<Item = String>) {
        for warning in warnings {
            if !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
        }
    }

    /// Reports the warnings, before the request is signed or sent. [`Self::print`] does not repeat them.
    pub(crate) fn warn(&self, output: Output) {
        output.warn_all(&self.warnings);
    }

    /// Prints the changes followed by `text`, and the warnings on standard error. In JSON, adds both lists to `json`.
    pub(crate) fn print(&self, output: Output, json: Value, text: &str) -> Result<(), CliError> {
        let fields = [("changes", json!(self.changes)), ("warnings", json!(self.warnings))];
        output.data(&with_fields(json, fields), [self.changes.as_slice(), &[text.to_owned()]].concat().join("\n"))?;
        self.warn(output);
        Ok(())
    }
}

/// The names, safe to print, of the organisations whose approval is not their administrator's signature of `hash`.
pub(super) fn invalid_approvals<'a>(
    hash: &'a Hash,
    approvals: &'a [(String, Signature)],
    membership: &'a Membership,
) -> impl Iterator<Item = String> {
    let invalid = approvals.iter().filter(|(name, approval)| {
        let organisation = membership.organisations.iter().find(|listed| listed.name == *name);
        !organisation.is_some_and(|listed| signature::verify(&listed.key, hash, approval))
    });
    invalid.map(|(name, _)| printable(name))
}

impl DescribeRequest for RequestBundle {
    fn changes(&self, before: &Membership) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(Approved { request, .. }) = &self.upgrade {
            lines.push(upgrade_line(request));
        }
        if let Some(Approved { request, .. }) = &self.policy {
            lines.extend(request_lines(request));
        }
        if let Some(change) = &self.change {
            lines.extend(membership_lines(before, &change.request.membership));
        }
        lines.extend(self.reused_names.iter().map(reuse_text));
        lines
    }

    fn warnings(&self, before: &Membership, rule: QuorumRule) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(Approved { request, .. }) = &self.upgrade {
            if request.level > Level::HIGHEST {
                let level = request.level;
                lines.push(format!("do not approve this request: this program does not know protocol level {level}"));
            }
            lines.extend([UPGRADE_WARNING, OLD_PROGRAMS_WARNING].map(str::to_owned));
        }
        if let Some(GovernanceAction::GiveUp(_)) = self.policy.as_ref().map(|it| &it.request.action) {
            lines.push(
                "the ledger deletes its keys in those buckets, and cannot check that another shard has them; approve \
                 this only for a shard that was restored from an old copy, or whose frozen buckets a new shard has adopted"
                    .to_owned(),
            );
        }
        if let Some(GovernanceAction::AllowControls(namespace)) = self.policy.as_ref().map(|it| &it.request.action) {
            lines.push(format!(
                "every issuer in '{namespace}' gains the power to freeze accounts in its asset, existing ones too, and \
                 to transfer their funds without the owner's consent; this cannot be undone"
            ));
        }
        if let Some(GovernanceAction::SetRules(name, list)) = self.policy.as_ref().map(|it| &it.request.action) {
            lines.extend(bypass_warnings(list));
            // Another program may have written the request.
            lines.extend(match list.clone().compile() {
                Ok(rules) => offline_hazards(&rules, name),
                Err(error) => vec![printable(&format!("do not approve this request: its rules are invalid: {error}"))],
            });
        }
        if let Some(list) = delegation::requested(self) {
            lines.extend(delegation::warnings(list, before, None));
        }
        if let Some(change) = &self.change {
            let after = &change.request.membership;
            lines.extend(warnings(before, after));
            lines.extend(Tolerance::of(before, rule).warnings_for_change(&Tolerance::of(after, rule)));
        }
        lines
    }

    fn expires_at(&self) -> TimeMs {
        self.parts().map(|part| part.expires_at).max().unwrap_or_default()
    }

    fn signed_hashes(&self) -> Vec<(Hash, &[(String, Signature)])> {
        self.parts().map(|part| (part.hash, part.approvals)).collect()
    }
}

impl DescribeRequest for SignedRecovery {
    fn changes(&self, before: &Membership) -> Vec<String> {
        recovery_lines(&self.request, before)
    }

    fn warnings(&self, before: &Membership, rule: QuorumRule) -> Vec<String> {
        let after = before.recovered(self.request.survivor, &self.request.learners);
        after.map_or_else(Vec::new, |after| {
            Tolerance::of(before, rule).warnings_for_change(&Tolerance::of(&after, rule))
        })
    }

    fn expires_at(&self) -> TimeMs {
        self.request.expires_at
    }

    fn signed_hashes(&self) -> Vec<(Hash, &[(String, Signature)])> {
        vec![(self.hash(), self.approvals())]
    }
}

/// The human-readable lines at the top of a request file.
pub(crate) fn request_file_header<T: DescribeRequest>(request: &RequestFile<T>) -> Vec<String> {
    let changes = request.signed.changes(request.membership());
    let changes = changes.iter().map(|line| format!("  {line}"));
    let approved = format!("Approved by: {}", printable(&request.signed.approving_organisations().join(", ")));
    let first = "A request of the network's administrators. It".to_owned();
    [first].into_iter().chain(changes).chain([approved]).collect()
}
