//! Finds what differs between the shards of a network.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use quipu_client::protocol::LinkTable;
use quipu_client::protocol::Listed;
use quipu_genesis::text::{write_grants, write_lifetime};
use quipu_ledger::codec;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Policy;
use quipu_ledger::state::value_hash;

use super::reconfigure::printable;
use crate::error::CliError;
use crate::rpc::shard_set::{Shard, ShardSet};

/// The most differences of one kind that are listed.
const MAX_LISTED: usize = 20;
/// How long to wait for a node to name its engine.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings of one shard: the name of each, and its value.
type Settings = BTreeMap<String, String>;

/// Differences in the settings that decide whether a write to a sharded namespace is accepted.
pub(crate) fn access(shards: &ShardSet) -> Vec<String> {
    let mut lines = compare(shards.responding(), |shard| {
        let membership = &shard.current.membership;
        let members = membership.members.iter().map(|member| {
            let value = format!("key {} with roles [{}]", member.key, member.roles.join(","));
            (format!("member {}", member.name), value)
        });
        let lifetime = ("max_lifetime".to_owned(), write_lifetime(membership.parameters.max_lifetime_ms));
        let level = ("protocol level".to_owned(), shard.governance.level.to_string());
        members.chain([lifetime, level]).collect()
    });
    for name in shards.rings.keys() {
        let holders = shards.responding().filter(|shard| shard.parts.contains_key(name));
        lines.extend(compare(holders.clone(), |shard| namespace_settings(shard, name)));
        // The same writers give other rights to a member whose organisation differs.
        if lines.is_empty() {
            lines = compare(holders, |shard| {
                let membership = &shard.current.membership;
                let writers = membership.members.iter().filter(|it| membership.may_write(it, name));
                let rights = writers.map(|member| format!("the right of {} to write in {name}", member.name));
                rights.map(|right| (right, "granted".to_owned())).collect()
            });
        }
    }
    lines
}

/// Differences that operators may intend: in the administrators, and in namespaces that are not sharded.
pub(crate) fn administration(shards: &ShardSet) -> Vec<String> {
    compare(shards.responding(), |shard| {
        let membership = &shard.current.membership;
        let organisations = membership.organisations.iter();
        let organisations = organisations.map(|it| (format!("organisation {}", it.name), format!("key {}", it.key)));
        let unsharded = membership.namespaces.iter().filter(|it| !shards.rings.contains_key(&it.name));
        let unsharded = unsharded.flat_map(|it| namespace_settings(shard, &it.name));
        let approvals = ("approvals".to_owned(), membership.parameters.approvals.to_string());
        organisations.chain(unsharded).chain([approvals]).collect()
    })
}

/// The writers, the policy and the rules of a namespace.
fn namespace_settings(shard: &Shard, name: &Namespace) -> Settings {
    let mut settings = rule_settings(shard, name);
    if let Some(rights) = shard.current.membership.rights(name) {
        let policy = shard.governance.policy(name).map_or("none", Policy::name);
        let value = format!("writers {} and policy {policy}", write_grants(&rights.writers));
        settings.insert(format!("namespace {name}"), value);
    }
    settings
}

/// A setting for each rule of a namespace, with its place in the list.
fn rule_settings(shard: &Shard, name: &Namespace) -> Settings {
    let rules = shard.rules.get(name).into_iter().flat_map(|list| &list.0);
    let settings = rules.zip(1_u32..).map(|(rule, place)| {
        let hash = value_hash(&codec::encode(rule)).to_string();
        (format!("rule {} of {name}", rule.name), format!("number {place} with hash {hash:.16}"))
    });
    settings.collect()
}

/// Like [`warnings`], for the rules of one namespace.
pub(crate) fn rule_warnings(shards: &ShardSet, name: &Namespace) -> Vec<String> {
    as_warnings(shards, compare(shards.responding(), |shard| rule_settings(shard, name)))
}

/// Differences in the engines of the nodes that respond.
pub(crate) async fn engines(shards: &ShardSet) -> Vec<String> {
    let read = async |shard: &Shard| {
        let nodes = shard.current.membership.nodes.iter();
        let tables = join_all(nodes.map(|node| shard.session.client.node_links(node.slot, ENGINE_TIMEOUT))).await;
        let nodes = tables.iter().flatten().flat_map(LinkTable::nodes);
        let engines = Vec::from_iter(BTreeSet::from_iter(nodes.map(|node| node.engine.name())));
        (!engines.is_empty()).then(|| Settings::from([("engine".to_owned(), engines.join(" and "))]))
    };
    let read = shards.responding().zip(join_all(shards.responding().map(read)).await);
    let known = read.filter_map(|(shard, settings)| Some((shard, settings?)));
    differences(&Vec::from_iter(known))
}

/// Differences in the rings that the current shards have approved.
pub(crate) fn rings(shards: &ShardSet) -> Vec<String> {
    let lines = shards.rings.iter().flat_map(|(name, ring)| {
        let current = shards.responding().filter(|shard| ring.ledgers.contains(&shard.network()));
        compare(current, |shard| {
            let epoch = shard.parts.get(name).map(|(own, _)| format!("epoch {}", own.epoch));
            Settings::from_iter(epoch.map(|epoch| (format!("ring of {name}"), epoch)))
        })
    });
    lines.collect()
}

/// Buckets that two shards serve, or that none has. The shards are read at different times, so a move that is running
/// can look like either.
pub(crate) fn buckets(shards: &ShardSet) -> Vec<String> {
    let mut lines = Vec::new();
    for name in shards.rings.keys() {
        let mut served = shards.responding().filter_map(|shard| Some((&shard.name, &shard.parts.get(name)?.1.serving)));
        while let Some((one, ours)) = served.next() {
            for (other, theirs) in served.clone() {
                if let both @ 1.. = ours.iter().filter(|bucket| theirs.contains(*bucket)).count() {
                    lines.push(format!("{both} buckets of {name} are served by both {one} and {other}"));
                }
            }
        }
        if let (unheld @ 1.., true) = (shards.unheld_buckets(name), shards.missing.is_empty()) {
            lines.push(format!("{unheld} buckets of {name} are on no shard"));
        }
    }
    lines
}

/// Fails if `shard` has a member whose key another shard has revoked.
pub(crate) async fn refuse_revoked(shards: &ShardSet, shard: &Shard, timeout: Duration) -> Result<(), CliError> {
    for other in shards.responding() {
        let members = shard.current.membership.members.iter();
        let absent = Vec::from_iter(members.filter(|member| other.current.membership.member(&member.key).is_none()));
        let keys = Vec::from_iter(absent.iter().map(|member| Listed::MemberKey(member.key)));
        let revoked = other.session.client.ever_listed(&keys, other.current.height(), timeout).await?;
        for member in absent {
            if revoked.contains_key(&Listed::MemberKey(member.key)) {
                let member = printable(&member.name);
                let there = &other.name;
                let here = &shard.name;
                let text = format!("the key of member {member} is revoked on shard {there}, but not on shard {here}");
                return Err(CliError::general("partial_change", text)
                    .hint("repeat `quipu member revoke` or `quipu member rotate` first; no bucket was moved"));
            }
        }
    }
    Ok(())
}

/// The shards that could not be compared.
pub(crate) fn missing(shards: &ShardSet) -> Vec<String> {
    let missing = shards.missing.iter();
    missing.map(|shard| format!("shard {} was not compared: {}", shard.name, shard.error.message)).collect()
}

/// What a command that has shown or changed the membership of one shard says about the others.
pub(crate) fn warnings(shards: &ShardSet) -> Vec<String> {
    as_warnings(shards, [access(shards), administration(shards)].concat())
}

fn as_warnings(shards: &ShardSet, lines: Vec<String>) -> Vec<String> {
    let warnings = lines.into_iter().map(|line| format!("the shards differ in {line}"));
    warnings.chain(missing(shards)).collect()
}

/// One line for each setting that does not have the same value on all shards.
fn compare<'s>(shards: impl Iterator<Item = &'s Shard>, settings: impl Fn(&'s Shard) -> Settings) -> Vec<String> {
    differences(&Vec::from_iter(shards.map(|shard| (shard, settings(shard)))))
}

/// Like [`compare`], for settings that have been read.
fn differences(shards: &[(&Shard, Settings)]) -> Vec<String> {
    let mut lines = Vec::new();
    for setting in BTreeSet::from_iter(shards.iter().flat_map(|(_, settings)| settings.keys())) {
        let mut values: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (shard, settings) in shards {
            let value = settings.get(setting).map_or("absent", String::as_str);
            values.entry(value).or_default().push(&shard.name);
        }
        if values.len() > 1 {
            let values = values.iter().map(|(value, names)| format!("{value} on {}", names.join(", ")));
            lines.push(printable(&format!("{setting}: {}", Vec::from_iter(values).join("; "))));
        }
    }
    if let more @ 1.. = lines.len().saturating_sub(MAX_LISTED) {
        lines.truncate(MAX_LISTED);
        lines.push(format!("{more} more settings"));
    }
    lines
}
