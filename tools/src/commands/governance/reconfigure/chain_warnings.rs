//! Fits the warnings about a request to the chain: adds those that only its state shows, and drops those that it rules
//! out.

use std::time::Duration;

use quipu_client::change_request::RequestBundle;
use quipu_ledger::governance::{GovernanceAction, Level, system_namespace};
use quipu_ledger::link::LINK_PREFIX;
use quipu_ledger::rule_list::{RULES_PREFIX, RuleList};
use quipu_node::clock;

use super::goal::{self, has_keys, has_prefix};
use super::summary::{OLD_PROGRAMS_WARNING, RequestSummary, UPGRADE_WARNING};
use super::warnings::{data_stays, unknown_roles};
use super::{delegation, edits, key_warnings, leftovers};
use crate::error::CliError;
use crate::rpc::levels::read_governance;
use crate::rpc::membership::{FetchedMembership, system_records};
use crate::rpc::rule_hazards::read_hazards;
use crate::session::Session;

/// The chain does not record which programs use it. Up to this age, a network is assumed to have none of an earlier
/// release.
const NEW_NETWORK_MS: u64 = 3_600_000;

impl RequestSummary {
    /// Like [`Self::of`], with what the chain shows.
    pub(crate) async fn read(
        session: &Session,
        bundle: &RequestBundle,
        before: &FetchedMembership,
        timeout: Duration,
    ) -> Result<Self, CliError> {
        let client = &session.client;
        let old = &before.membership;
        let mut summary = Self::of(bundle, old, before.rule());
        let mut ruled_out = Vec::new();
        if let Some(upgrade) = &bundle.upgrade {
            let governance = read_governance(client, before, timeout).await?;
            let from = governance.level;
            let to = upgrade.request.level;
            if from < to && clock::wall().since(session.genesis.time()) >= NEW_NETWORK_MS {
                summary.warnings.extend(old_programs(session, from, to, timeout).await?);
            } else {
                ruled_out.push(OLD_PROGRAMS_WARNING.to_owned());
            }
            if from < to {
                summary.warnings.extend(goal::upgrade_warnings(client, bundle, &governance, timeout).await?);
            } else {
                ruled_out.push(UPGRADE_WARNING.to_owned());
            }
        }
        let new = bundle.change.as_ref().map_or(old, |it| &it.request.membership);
        for removed in old.namespaces.iter().filter(|it| new.rights(&it.name).is_none()) {
            if !has_keys(client, &removed.name, timeout).await? {
                ruled_out.push(data_stays(&removed.name));
            }
        }
        if let Some(GovernanceAction::SetRules(name, list)) = bundle.policy.as_ref().map(|it| &it.request.action)
            && let Ok(rules) = list.clone().compile()
        {
            // A new shard gets its namespaces in another request, so none counts as missing here.
            let hazards = read_hazards(client, name, &rules, |_| true, timeout).await?;
            summary.add_warnings(hazards.into_iter().map(|hazard| hazard.text));
        }
        if let Some(list) = delegation::requested(bundle) {
            // Without the chain, every delegation in the list counts as new.
            let offline = delegation::warnings(list, old, None);
            summary.warnings.retain(|warning| !offline.contains(warning));
            summary.add_warnings(delegation::warnings(list, old, Some(before.members().records().delegations())));
        }
        summary.add_warnings(edits::warnings(client, before.members(), new, timeout).await?);
        summary.read_returning_keys(session, before, new, timeout).await?;
        summary.add_warnings(key_warnings::read(session, before, new).await?);
        let after = edits::after_change(before.members(), new);
        summary.add_warnings(leftovers::read(session, &leftovers::affected(before.members(), &after), timeout).await);
        let mut roles = unknown_roles(old, new);
        if !roles.is_empty() {
            let records = system_records(client, RULES_PREFIX, timeout).await?;
            let rules =
                Vec::from_iter(records.iter().flat_map(|it| RuleList::decode(&it.value)).flat_map(|list| list.0));
            // A search of the text is enough for a warning.
            roles.retain(|role, _| rules.iter().any(|rule| rule.check.split(['\'', '"']).any(|word| word == *role)));
            ruled_out.extend(roles.into_values());
        }
        summary.warnings.retain(|warning| !ruled_out.contains(warning));
        Ok(summary)
    }
}

/// Warnings about the programs that work at level `from`, but not at `to`.
async fn old_programs(session: &Session, from: Level, to: Level, timeout: Duration) -> Result<Vec<String>, CliError> {
    let mut lines = Vec::new();
    // A relayer needs a link.
    if (Level::LINKS..Level::APPLICATIONS).contains(&from)
        && to >= Level::PAYMENTS
        && has_prefix(&session.client, &system_namespace(), LINK_PREFIX.as_bytes(), timeout).await?
    {
        lines.push(
            "update every relayer too: one of an earlier release cannot record the new level's refusals, so a refused \
             intent would keep its locks until its deadline"
                .to_owned(),
        );
    }
    if from < Level::APPLICATIONS && to >= Level::APPLICATIONS {
        lines.push(
            "update mirrors, gateways, programs that create intents and the administrators' programs first".to_owned(),
        );
    }
    Ok(lines)
}
