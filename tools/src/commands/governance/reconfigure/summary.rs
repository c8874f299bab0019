//! The summary of a request, which is shown to administrators and written at the top of a request file.
//!
//! The summary is always derived from the signed request and the membership it references, never from the text in a
//! file.

use quipu_client::change_request::{AdminRequest as _, RequestBundle, RequestFile};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{NetworkId, TimeMs};
use quipu_crypto::signature::{self, Signature};
use quipu_ledger::governance::{Approved, GovernanceAction, Level};
use quipu_ledger::membership::Membership;
use quipu_ledger::quorum::QuorumRule;
use quipu_ledger::recovery::SignedRecovery;
use serde_json::{Value, json};

use super::names::reuse_text;
use super::warnings::warnings;
use super::{diff_memberships, printable};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::with_fields;
use crate::output::rules::{bypass_warnings, counted, to_toml};
use crate::output::tolerance::Tolerance;
use crate::session::keys::{SharedKey, announce};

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
    fn announce(&self, before: &Membership, rule: QuorumRule, key: &SharedKey, output: Output) {
        announce(key, output, || {
            let warnings = self
                .warnings(before, rule)
                .into_iter()
                .map(|text| format!("warning: {text}"));
            Vec::from_iter(self.changes(before).into_iter().chain(warnings)).join("\n")
        });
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
        names
            .filter(|name| signed.iter().all(|(_, approvals)| has_signed(name, approvals)))
            .collect()
    }
}

/// What every command prints about a request.
#[derive(Default)]
pub(crate) struct RequestSummary {
    pub(super) changes: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl RequestSummary {
    pub(crate) fn of(request: &impl DescribeRequest, before: &Membership, rule: QuorumRule) -> Self {
        let mut warnings = request.warnings(before, rule);
        for (hash, approvals) in request.signed_hashes() {
            for name in invalid_approvals(&hash, approvals, before) {
                let warning = format!("the approval of '{name}' is not valid, so the request will be refused");
                if !warnings.contains(&warning) {
                    warnings.push(warning);
                }
            }
        }
        let changes = request.changes(before);
        Self { changes, warnings }
    }

    /// Prints the changes followed by `text`, and the warnings on standard error. In JSON, adds both lists to `json`.
    pub(crate) fn print(&self, output: Output, json: Value, text: &str) -> Result<(), CliError> {
        let fields = [("changes", json!(self.changes)), ("warnings", json!(self.warnings))];
        output.data(
            &with_fields(json, fields),
            [self.changes.as_slice(), &[text.to_owned()]].concat().join("\n"),
        )?;
        output.warn_all(&self.warnings);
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

/// What a governance request of the ledger `network` does.
fn action_text(action: &GovernanceAction, network: NetworkId) -> String {
    let ring_text = |ring: &quipu_ledger::shard::Ring| {
        let ledgers = Vec::from_iter(ring.ledgers.iter().map(ToString::to_string)).join(", ");
        let former = ring
            .former
            .iter()
            .map(|ledger| format!(", and accepts buckets from {ledger}"));
        format!("over the ledgers {ledgers}{}", String::from_iter(former))
    };
    match action {
        GovernanceAction::SetPolicy(namespace, policy) => {
            format!("gives namespace {namespace} the policy {}, for ever", policy.name())
        }
        GovernanceAction::Link(link, contact) => {
            let voters = link.voters.voters.iter().chain(&link.voters.outgoing);
            let voters = Vec::from_iter(voters.map(|voter| format!("{} {}", printable(&voter.name), voter.key)));
            let urls = contact
                .urls
                .iter()
                .map(|url| format!("; clients may use {}", printable(url)));
            let (name, other, height) = (&contact.name, link.network, link.membership.height);
            format!(
                "links ledger '{name}' ({other}), trusting the voters of its block {height}: {}{}",
                voters.join(", "),
                String::from_iter(urls)
            )
        }
        GovernanceAction::Unlink(other) => format!("removes the link to ledger {other}"),
        GovernanceAction::EndIntent(id, decision) => {
            format!(
                "decides to {} intent {id} without its home ledger, which can break its atomicity",
                decision.name()
            )
        }
        GovernanceAction::Shard(namespace, ring, serving) => {
            let is_planned = serving.is_empty() || *serving == ring.buckets_of(network);
            let note = if is_planned {
                ""
            } else {
                ", which are NOT those that the ring gives it"
            };
            format!(
                "shards namespace {namespace} {}, for ever; this ledger starts with {} buckets{note}",
                ring_text(ring),
                serving.len()
            )
        }
        GovernanceAction::SetRing(namespace, ring) => format!("spreads namespace {namespace} {}", ring_text(ring)),
        GovernanceAction::AllowControls(namespace) => format!("allows controls in namespace {namespace}, for ever"),
        GovernanceAction::SetRules(namespace, list) if list.0.is_empty() => {
            format!("removes all rules of namespace {namespace}")
        }
        GovernanceAction::SetRules(namespace, list) => {
            format!(
                "sets {} in namespace {namespace}, replacing any earlier ones",
                counted(list.0.len(), "rule")
            )
        }
        GovernanceAction::GiveUp(request) => format!(
            "gives up {} buckets of namespace {}, and keeps {}",
            request.buckets.len(),
            request.namespace,
            request
                .before
                .serving
                .iter()
                .filter(|it| !request.buckets.contains(*it))
                .count()
        ),
        _ => printable(&format!("performs {action:?}")),
    }
}

impl DescribeRequest for RequestBundle {
    fn changes(&self, before: &Membership) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(Approved { request, .. }) = &self.upgrade {
            lines.push(format!("upgrades the chain to protocol level {}", request.level));
        }
        if let Some(Approved { request, .. }) = &self.policy {
            let action = action_text(&request.action, request.network);
            lines.push(format!("{action} (governance request {})", request.sequence));
            if let GovernanceAction::SetRules(_, list) = &request.action
                && !list.0.is_empty()
            {
                let file = to_toml(list);
                lines.extend(
                    file.lines()
                        .filter(|line| !line.is_empty())
                        .map(|line| format!("    {line}")),
                );
            }
        }
        if let Some(change) = &self.change {
            lines.extend(diff_memberships(before, &change.request.membership));
        }
        lines.extend(self.reused_names.iter().map(reuse_text));
        lines
    }

    fn warnings(&self, before: &Membership, rule: QuorumRule) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(Approved { request, .. }) = &self.upgrade {
            if request.level > Level::HIGHEST {
                let level = request.level;
                lines.push(format!(
                    "do not approve this request: this program does not know protocol level {level}"
                ));
            }
            lines.push(
                "an upgrade cannot be rolled back, and nodes that lack the level can no longer run; tools that lack it \
                 can still submit, read and verify receipts, but no longer replay the chain"
                    .to_owned(),
            );
            if request.level >= Level::PAYMENTS {
                lines.push(
                    "update every relayer too: one of an earlier release cannot record the refusals of levels 4 and 5, so \
                     a refused intent would keep its locks until its deadline"
                        .to_owned(),
                );
            }
            if request.level >= Level::APPLICATIONS {
                lines.push(
                    "update mirrors, gateways, programs that create intents and the administrators' programs first; \
                     from level 6 on, posts and refunds have further fields, and `quipu rules check` shows the rules \
                     that could notice"
                        .to_owned(),
                );
            }
        }
        if let Some(GovernanceAction::GiveUp(_)) = self.policy.as_ref().map(|it| &it.request.action) {
            lines.push(
                "the ledger deletes its keys in those buckets, and cannot check that another shard has them; approve \
                 this only for a shard that was restored from an old copy"
                    .to_owned(),
            );
        }
        if let Some(GovernanceAction::AllowControls(namespace)) = self.policy.as_ref().map(|it| &it.request.action) {
            lines.push(format!(
                "every issuer in '{namespace}' gains the power to freeze accounts in its asset, existing ones too, and \
                 to transfer their funds without the owner's consent; this cannot be undone"
            ));
        }
        if let Some(GovernanceAction::SetRules(_, list)) = self.policy.as_ref().map(|it| &it.request.action) {
            lines.extend(bypass_warnings(list));
            // Another program may have written the request.
            if let Err(error) = list.clone().compile() {
                lines.push(printable(&format!(
                    "do not approve this request: its rules are invalid: {error}"
                )));
            }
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
        let request = &self.request;
        let Some(after) = before.recovered(request.survivor, &request.learners) else {
            return vec!["refers to a node that is not in this network: no node will execute it".to_owned()];
        };
        let survivor = after.voters().map(|node| printable(&node.name)).collect::<String>();
        let mut lines = vec![
            format!(
                "abandons the quorum: {survivor} becomes the only voter, and the chain continues from its \
                     block {} ({})",
                request.tip.height, request.tip.hash
            ),
            format!(
                "discards everything committed above block {}; a majority is known to have stored the chain \
                     up to block {}",
                request.tip.height, request.certified
            ),
        ];
        lines.extend(diff_memberships(before, &after));
        lines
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
    let approved = format!(
        "Approved by: {}",
        printable(&request.signed.approving_organisations().join(", "))
    );
    let first = "A request of the network's administrators. It".to_owned();
    [first].into_iter().chain(changes).chain([approved]).collect()
}
