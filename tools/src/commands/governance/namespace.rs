//! `quipu namespace`: list, add and remove namespaces, and set who may write to them.

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use quipu_client::Client;
use quipu_client::linked::Backoff;
use quipu_client::protocol::Listed;
use quipu_genesis::limits::MAX_GRANTS;
use quipu_genesis::text::{read_grant, write_grant, write_grants};
use quipu_ledger::membership::{Grant, Membership, NamespaceRights};
use quipu_ledger::operation::Namespace as Name;
use quipu_ledger::policy::{Detail, Policy};
use serde_json::json;

use crate::args::{GlobalArgs, IdentityArgs, ReaderArgs};
use crate::commands::governance::reconfigure::{Goal, SharedChangeArgs, has_keys, printable, require_policy_name};
use crate::commands::governance::{member, organisation};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::{read_namespace, with_fields};
use crate::output::table::table;
use crate::rpc::levels::{has_controls, read_governance};
use crate::rpc::membership::FetchedMembership;
use crate::rpc::read_all;
use crate::session::Session;

/// How many memberships are searched for the last writers of a namespace. Each change makes two.
const MAX_SEARCHED_MEMBERSHIPS: usize = 8;

/// Manage namespaces and who may write to them: list, add, set writers, remove.
#[derive(Debug, Subcommand)]
pub(crate) enum NamespaceCommand {
    /// List the namespaces, who may write to each, and their policies.
    List(ReaderArgs),
    /// Show who may write to a namespace, and its policy.
    ///
    /// Exits with code 4 if there is no such namespace.
    Show(Show),
    /// Add a namespace.
    ///
    /// Every member except a hosted one can read it, and --writers says who may write to it. Needs the
    /// administrators' approval.
    ///
    /// With --policy, the ledger enforces that policy on every write. This first upgrades the chain's protocol level if
    /// it is too low, which cannot be rolled back, and needs a member's key to send the requests. An interrupted
    /// command can be repeated.
    Add(Add),
    /// Give a policy to a namespace that is still empty, such as one from the genesis.
    ///
    /// The policy can never change. This first upgrades the chain's protocol level if it is too low. Needs the
    /// administrators' approval, and a member's key to send the requests.
    ///
    /// If the namespace has writers, the command removes them, sets the policy, and restores them. With --sign, restoring
    /// them is a second request, which can be written only after the first is sent.
    SetPolicy(SetPolicy),
    /// Allow the issuers in an assets namespace to freeze accounts and to order transfers from them.
    ///
    /// This covers existing accounts too, and cannot be undone. It first upgrades the chain to protocol level 4 if
    /// necessary. Needs the administrators' approval, and a member's key to send the requests.
    AllowControls(NamespaceChange),
    /// Replace the write permissions of a namespace.
    ///
    /// Grants that are not listed in --writers are removed. Needs the administrators' approval.
    SetWriters(NamespaceDefinition),
    /// Remove a namespace, so that transactions can no longer use it.
    ///
    /// Its data is not deleted and stays readable, and its policy and rules stay. Needs the administrators' approval.
    Remove(NamespaceChange),
}

#[derive(Args, Debug)]
pub(crate) struct Show {
    /// The namespace's name.
    #[arg(value_parser = read_namespace)]
    name: Name,
    #[command(flatten)]
    identity: ReaderArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Add {
    /// The policy of the namespace, which can never change. write-once: no key is overwritten or deleted. owned: only a
    /// key's owner changes it. assets: accounts and payments, for `quipu asset`. The name has at most 56 bytes.
    #[arg(long, value_parser = policy_parser())]
    policy: Option<Policy>,
    /// With --policy assets: allow issuers to freeze accounts and to order transfers from them, for ever. --sign FILE
    /// then also writes FILE.policy, which is sent first.
    #[arg(long, requires = "policy")]
    controls: bool,
    #[command(flatten)]
    definition: NamespaceDefinition,
}

#[derive(Args, Debug)]
pub(crate) struct SetPolicy {
    /// The namespace's name.
    #[arg(value_parser = read_namespace)]
    name: Name,
    /// The policy, as for `quipu namespace add`.
    #[arg(value_parser = policy_parser())]
    policy: Policy,
    /// Who may write afterwards (default: the current writers). Required if the namespace has none.
    #[arg(long, value_name = "GRANT,...")]
    writers: Option<Vec<String>>,
    #[command(flatten)]
    asking: SharedChangeArgs,
}

#[derive(Args, Debug)]
pub(crate) struct NamespaceDefinition {
    /// The namespace's name: 1 to 64 of a-z, 0-9, '-', '_' and '.'.
    #[arg(value_parser = read_namespace)]
    name: Name,
    /// Who may write: everyone, role:NAME, organisation:NAME or member:NAME, separated by commas. With `nobody`, the
    /// namespace is read-only.
    #[arg(long, required = true, value_name = "GRANT,...")]
    writers: Vec<String>,
    #[command(flatten)]
    asking: SharedChangeArgs,
}

#[derive(Args, Debug)]
pub(crate) struct NamespaceChange {
    /// The namespace's name.
    #[arg(value_parser = read_namespace)]
    name: Name,
    #[command(flatten)]
    asking: SharedChangeArgs,
}

impl NamespaceCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::List(identity) => list(global, identity, None, output),
            Self::Show(Show { name, identity }) => list(global, identity, Some(name), output),
            Self::Add(add) => add.run(global, output),
            Self::SetPolicy(set) => set.run(global, output),
            Self::AllowControls(NamespaceChange { name, asking }) => {
                let goal = Goal::Controls(name.clone());
                let timeout = global.read_timeout();
                asking.request(global, output, Some(&goal), async |membership, context| {
                    let policy = context.drafted.policy(name).or(context.client.policy(name, timeout).await?);
                    if policy == Some(Policy::Assets) {
                        return Ok(Vec::new());
                    }
                    find(membership, name)?;
                    let text = format!("namespace '{name}' does not have the policy `assets`");
                    Err(CliError::refused(Detail::NotAssets, text).hint("`quipu namespace list` shows the policies"))
                })
            }
            Self::SetWriters(definition) => {
                let writers = read_writers(&definition.writers.join(","))?;
                definition.asking.request_change(global, output, async |membership, context| {
                    if !context.is_elsewhere(membership, &|other| other.rights(&definition.name).is_some()) {
                        require_grantees(membership, &writers)?;
                        find(membership, &definition.name)?.writers.clone_from(&writers);
                    }
                    Ok(())
                })
            }
            Self::Remove(NamespaceChange { name, asking }) => {
                asking.request(global, output, None, async |membership, context| {
                    if context.is_removed(membership, Listed::Namespace(name.clone())).await? {
                        return Ok(Vec::new());
                    }
                    find(membership, name)?;
                    membership.namespaces.retain(|listed| listed.name != *name);
                    let policy = context.client.policy(name, global.read_timeout()).await?;
                    Ok(Vec::from_iter(policy.map(|policy| policy_stays(name, policy))))
                })
            }
        }
    }
}

impl Add {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let NamespaceDefinition { name, writers, asking } = &self.definition;
        let writers = read_writers(&writers.join(","))?;
        let goal = match (self.policy, self.controls) {
            (policy, false) => policy.map(|policy| Goal::Policy(name.clone(), policy)),
            (Some(Policy::Assets), true) => Some(Goal::Controls(name.clone())),
            (_, true) => return Err(CliError::usage("--controls needs --policy assets")),
        };
        if goal.is_some() {
            require_policy_name(name)?;
        }
        let timeout = global.read_timeout();
        asking.request(global, output, goal.as_ref(), async |membership, context| {
            let policy = context.drafted.policy(name).or(context.client.policy(name, timeout).await?);
            if let Ok(listed) = find(membership, name) {
                // The command is being repeated after an interruption.
                if self.policy.map_or(context.is_shard(), |wanted| policy == Some(wanted)) && listed.writers == writers
                {
                    return Ok(Vec::new());
                }
                let hint = if self.policy.is_none() || policy == self.policy {
                    "change who may write to it with `quipu namespace set-writers`"
                } else if policy.is_none() {
                    "if it is still empty, give it the policy with `quipu namespace set-policy`"
                } else {
                    "a policy never changes; choose another name"
                };
                let text = format!("the network already has a namespace '{name}'");
                return Err(CliError::general("invalid_change", text).hint(hint));
            }
            require_grantees(membership, &writers)?;
            membership.namespaces.push(NamespaceRights { name: name.clone(), writers: writers.clone() });
            let mut warnings =
                Vec::from_iter(policy.filter(|_| self.policy.is_none()).map(|policy| policy_stays(name, policy)));
            if has_keys(context.client, name, timeout).await? {
                warnings.push(format!(
                    "an earlier namespace '{name}' left keys in the state; the new namespace starts with them"
                ));
            }
            if !context.client.rules(name, None, timeout).await?.0.is_empty() {
                warnings
                    .push(format!("the rules of an earlier namespace '{name}' still apply; see `quipu rules show`"));
            }
            if context.is_shard() {
                warnings.push(format!(
                    "each shard has its own keys in '{name}', unless you shard it with `quipu shard init`"
                ));
            }
            Ok(warnings)
        })
    }
}

impl SetPolicy {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let name = &self.name;
        let timeout = global.read_timeout();
        require_policy_name(name)?;
        let writers = self.writers.as_ref().map(|it| read_writers(&it.join(","))).transpose()?;
        let goal = Goal::Policy(name.clone(), self.policy);
        self.asking.request(global, output, Some(&goal), async |membership, context| {
            let is_closed = find(membership, name)?.writers.is_empty();
            if context.is_given
                && context.governance().await?.policy(name).is_none()
                && let Some(shard) = context.shard_with_keys(name).await?
            {
                let text = format!("namespace '{name}' holds keys on shard {shard}");
                return Err(CliError::refused(Detail::NamespaceInUse, text)
                    .hint("a policy must hold from the first key on; add a new namespace"));
            }
            if let Some(writers) = &writers {
                require_grantees(membership, writers)?;
                find(membership, name)?.writers.clone_from(writers);
            } else if is_closed && context.drafted.policy(name).is_none() {
                // An interrupted run may have closed it, but so may a deliberate change.
                let last = last_writers(context.client, context.before, name, timeout).await;
                let last = last.map(|last| format!("; its last writers were {}", printable(&last)));
                return Err(CliError::usage(format!("namespace '{name}' has no writers"))
                    .hint(format!("say who may write with --writers{}", last.unwrap_or_default())));
            }
            Ok(Vec::new())
        })
    }
}

/// The writers of `name` in the latest of the recent memberships that gives it any. This only improves a hint, so the
/// result is also `None` if the nodes do not answer within `timeout`.
async fn last_writers(client: &Client, current: &FetchedMembership, name: &Name, timeout: Duration) -> Option<String> {
    let deadline = Backoff::new(timeout);
    let mut fetched = current.clone();
    let mut earlier = 1..MAX_SEARCHED_MEMBERSHIPS;
    loop {
        if let Some(rights) = fetched.membership.rights(name).filter(|rights| !rights.writers.is_empty()) {
            return Some(write_grants(&rights.writers));
        }
        earlier.next()?;
        fetched = fetched.previous(client, deadline.remaining()).await.ok()??;
    }
}

/// Does what `quipu namespace add NAME --policy POLICY --writers everyone` does on a development network.
pub(crate) fn add_for_everyone(
    global: &GlobalArgs,
    identity: &IdentityArgs,
    name: &Name,
    policy: Policy,
    output: Output,
) -> Result<(), CliError> {
    let definition = NamespaceDefinition {
        name: name.clone(),
        writers: vec![write_grant(&Grant::Everyone)],
        asking: SharedChangeArgs::development(identity),
    };
    let add = Add { policy: Some(policy), controls: false, definition };
    add.run(global, output)
}

fn policy_stays(name: &Name, policy: Policy) -> String {
    let policy = policy.name();
    format!("the policy {policy} of '{name}' stays: it applies to every namespace of this name")
}

fn policy_parser() -> impl TypedValueParser<Value = Policy> {
    let names = PossibleValuesParser::new(Policy::ALL.iter().map(|policy| policy.name()));
    names.try_map(|name| {
        let mut policies = Policy::ALL.iter().copied();
        policies.find(|policy| policy.name() == name).ok_or("unknown policy")
    })
}

fn find<'m>(membership: &'m mut Membership, name: &Name) -> Result<&'m mut NamespaceRights, CliError> {
    let found = membership.namespaces.iter_mut().find(|listed| listed.name == *name);
    found.ok_or_else(|| missing_error(name))
}

pub(crate) fn missing_error(name: &Name) -> CliError {
    CliError::usage(format!("there is no namespace '{name}' in this network")).hint("`quipu namespace list` lists them")
}

/// Parses at most [`MAX_GRANTS`] grants separated by commas, or `nobody`. Returns them sorted and without duplicates.
pub(crate) fn read_writers(text: &str) -> Result<Vec<Grant>, CliError> {
    if text.trim() == "nobody" {
        return Ok(Vec::new());
    }
    let grants = text.split(',').map(|grant| read_grant(grant.trim()));
    let mut grants = grants.collect::<Result<Vec<_>, _>>().map_err(|problem| {
        CliError::usage(format!("--writers: {problem}"))
            .hint("for example --writers role:buyer,organisation:bank, or --writers nobody for a read-only namespace")
    })?;
    grants.sort_unstable();
    grants.dedup();
    if grants.len() > MAX_GRANTS {
        let text = format!("--writers: {} grants, but the limit is {MAX_GRANTS}", grants.len());
        return Err(CliError::usage(text).hint("grant a role instead of single members"));
    }
    Ok(grants)
}

/// Refuses grants to organisations and members that do not exist. A role may be granted before any member has it.
pub(crate) fn require_grantees(membership: &mut Membership, writers: &[Grant]) -> Result<(), CliError> {
    writers.iter().try_for_each(|grant| match grant {
        Grant::Organisation(name) => organisation::find(membership, name).map(drop),
        Grant::Member(name) => member::find(membership, name).map(drop),
        Grant::Everyone | Grant::Role(_) => Ok(()),
    })
}

/// Prints all namespaces, or the one called `only`.
fn list(global: &GlobalArgs, identity: &ReaderArgs, only: Option<&Name>, output: Output) -> Result<(), CliError> {
    let session = Session::open_reader(global, identity)?;
    let timeout = global.read_timeout();
    let (current, governance, controlled) = session.run(async {
        let current = FetchedMembership::read(&session.client, timeout).await?;
        let governance = read_governance(&session.client, &current, timeout).await?;
        let mut controlled = Vec::new();
        let names = governance.policies.iter().map(|(name, _)| name);
        let names = Vec::from_iter(names.filter(|name| only.is_none_or(|only| only == *name)));
        let reads = names.iter().map(|name| has_controls(&session.client, &governance, name, timeout));
        for (&name, is_controlled) in names.iter().zip(read_all(reads).await?) {
            if is_controlled {
                controlled.push(name.clone());
            }
        }
        Ok((current, governance, controlled))
    })?;
    let height = current.height();
    let policy = |name: &Name| governance.policy(name).map(Policy::name);
    let json = |name: &Name| {
        let rights = current.membership.rights(name);
        let writers = rights.map(|rights| Vec::from_iter(rights.writers.iter().map(write_grant)));
        json!({"name": name.as_str(), "writers": writers, "policy": policy(name), "controls": controlled.contains(name)})
    };
    let mut namespaces = Vec::from_iter(current.membership.namespaces.iter().map(|listed| &listed.name));
    let removed = governance.policies.iter().map(|(name, _)| name);
    let mut removed = Vec::from_iter(removed.filter(|name| !namespaces.contains(name)));
    for names in [&mut namespaces, &mut removed] {
        names.retain(|name| only.is_none_or(|only| only == *name));
    }
    // Without policies, the table has no column for them.
    let has_policies = only.is_some() || !governance.policies.is_empty();
    let mut header = vec!["namespace", "who may write"];
    header.extend(has_policies.then_some("policy"));
    let mut rows = table(&header);
    for name in namespaces.iter().chain(&removed) {
        let rights = current.membership.rights(name);
        let writers =
            rights.map_or_else(|| "(not in the membership)".to_owned(), |rights| write_grants(&rights.writers));
        let controls = if controlled.contains(name) { ", with controls" } else { "" };
        let policy = has_policies.then(|| policy(name).unwrap_or("none").to_owned() + controls);
        rows.add_row([name.to_string(), printable(&writers)].into_iter().chain(policy));
    }
    let json = match only {
        Some(name) if namespaces.is_empty() && removed.is_empty() => {
            let missing = missing_error(name);
            return Err(CliError::not_found(missing.message).hint(missing.hint));
        }
        Some(name) => with_fields(json(name), [("height", json!(height.to_string()))]),
        None => json!({
            "height": height.to_string(),
            "namespaces": Vec::from_iter(namespaces.into_iter().map(json)),
            "unlisted": Vec::from_iter(removed.into_iter().map(json)),
        }),
    };
    output.data(&json, format!("membership block {height}\n{}", rows.trim_fmt()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_empty_or_overlong_list_of_writers_is_refused() {
        // An unset shell variable must not make a namespace read-only.
        assert!(read_writers("").is_err());
        assert!(read_writers("nobody,everyone").is_err());
        let roles = |count| Vec::from_iter((0..count).map(|number| format!("role:r{number}"))).join(",");
        assert_eq!(read_writers(&roles(MAX_GRANTS)).unwrap().len(), MAX_GRANTS);
        assert!(read_writers(&roles(MAX_GRANTS + 1)).is_err());
    }

    proptest! {
        #[test]
        fn writers_are_refused_or_read_back_from_their_listing(
            text in r"(( ?(role|member|organisation):[a-c]|everyone),){0,6}(everyone|nobody|role:a|\PC{0,8})",
        ) {
            if let Ok(writers) = read_writers(&text) {
                prop_assert!(writers.is_sorted_by(|left, right| left < right));
                prop_assert_eq!(read_writers(&write_grants(&writers)), Ok(writers));
            }
        }
    }
}
