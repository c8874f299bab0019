//! Finds what differs between the shards of a network.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use quipu_client::protocol::LinkTable;
use quipu_client::protocol::Listed;
use quipu_crypto::key::PublicKey;
use quipu_genesis::text::{write_grants, write_lifetime};
use quipu_ledger::codec;
use quipu_ledger::governance::Level;
use quipu_ledger::membership::Node;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Policy;
use quipu_ledger::state::value_hash;

use super::placeholder::usable_keys;
use super::reconfigure::printable;
use crate::error::CliError;
use crate::rpc::read_all;
use crate::rpc::shard_set::{Shard, ShardSet};

/// The most differences of one kind that are listed.
const MAX_LISTED: usize = 20;
/// How long to wait for a node to name its engine.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(2);

/// How to mend a difference that [`edited_keys`] reports.
pub(crate) const EDITED_KEYS_ADVICE: &str = "repeat the `quipu member revoke NAME` or `quipu member rotate NAME KEY` \
                                             that reached only some shards, with --alone if it had that option";
/// How to mend a difference that [`delegations`] reports.
pub(crate) const DELEGATIONS_ADVICE: &str = "repeat the `quipu organisation delegate` that reached only some shards";

/// The settings of one shard: the name of each, and its value.
type Settings = BTreeMap<String, String>;

/// Differences in the settings that decide whether a write to a sharded namespace is accepted, except for those
/// that [`edited_keys`] reports.
pub(crate) fn access(shards: &ShardSet) -> Vec<String> {
    let edited = edited_names(shards);
    let mut lines = compare(shards.responding(), |shard| {
        let membership = &shard.current.membership;
        let members = shard.current.members().listed().map(|(member, _)| {
            let key = if edited.contains(&member.name) { "listed".to_owned() } else { format!("key {}", member.key) };
            let value = format!("{key} with roles [{}]", member.roles.join(","));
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
                let listed = shard.current.members().listed().map(|(member, _)| member);
                let writers = listed.filter(|it| membership.may_write(it, name));
                let rights = writers.map(|member| format!("the right of {} to write in {name}", member.name));
                rights.map(|right| (right, "granted".to_owned())).collect()
            });
        }
    }
    lines
}

/// The members that an edit has revoked or given a new key on some shard. Their listed keys may differ for ever,
/// because a new shard lists the keys that were in force when it was added.
fn edited_names(shards: &ShardSet) -> BTreeSet<&String> {
    let listed = shards.responding().flat_map(|shard| usable_keys(shard.current.members()));
    let edited = listed.filter(|(member, key)| *key != Some(member.key));
    edited.map(|(member, _)| &member.name).collect()
}

/// Differences in the keys in force of the members that an edit has changed.
pub(crate) fn edited_keys(shards: &ShardSet) -> Vec<String> {
    let edited = edited_names(shards);
    compare(shards.responding(), |shard| {
        let members = usable_keys(shard.current.members()).filter(|(member, _)| edited.contains(&member.name));
        let settings = members.map(|(member, key)| {
            let value = key.map_or_else(|| "revoked".to_owned(), |key| key.to_string());
            (format!("the key of member {}", member.name), value)
        });
        settings.collect()
    })
}

/// Differences in what the organisations may do alone.
pub(crate) fn delegations(shards: &ShardSet) -> Vec<String> {
    compare(shards.responding(), |shard| {
        let settings = shard.current.members().records().delegations().iter().map(|delegation| {
            let value = if delegation.rotate { "revoke and rotate" } else { "revoke" };
            (format!("the delegation to {}", delegation.organisation.as_str()), value.to_owned())
        });
        settings.collect()
    })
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

/// The links by which a client without a cache cannot reach a shard, because they have none of its addresses.
pub(crate) fn stale_links(shards: &ShardSet) -> Vec<String> {
    let mut lines = Vec::new();
    for shard in shards.responding() {
        for (network, contact) in &shard.contacts {
            let Some(Ok(other)) = shards.find(*network) else { continue };
            let is_linked = |node: &Node| contact.nodes.iter().any(|(_, address)| *address == node.address);
            if !other.current.membership.nodes.iter().any(is_linked) {
                lines.push(format!("the link of {} to {} has none of its current nodes", shard.name, other.name));
            }
        }
    }
    lines
}

/// Those of `keys` that a shard once accepted for a member and no longer does, each with the name of such a shard.
pub(crate) async fn ended_keys<'s>(
    shards: &'s ShardSet,
    keys: &[PublicKey],
    timeout: Duration,
) -> Result<BTreeMap<PublicKey, &'s str>, CliError> {
    let mut ended = BTreeMap::new();
    for shard in shards.responding() {
        let client = &shard.session.client;
        let absent = Vec::from_iter(keys.iter().copied().filter(|key| shard.current.members().get(key).is_none()));
        let entries = Vec::from_iter(absent.iter().copied().map(Listed::MemberKey));
        let listed = client.ever_listed(&entries, shard.current.height(), timeout).await?;
        let (mut had, unlisted): (Vec<_>, Vec<_>) =
            absent.into_iter().partition(|key| listed.contains_key(&Listed::MemberKey(*key)));
        if shard.governance.level >= Level::OWN_MEMBERS {
            let reader = client.reader(timeout);
            let records = read_all(unlisted.iter().map(|key| reader.signer(key))).await?;
            had.extend(unlisted.iter().zip(records).filter_map(|(key, record)| record.map(|_| *key)));
        }
        for key in had {
            ended.entry(key).or_insert(shard.name.as_str());
        }
    }
    Ok(ended)
}

/// Fails if `shard` has a member whose key the administrators have revoked on another shard. Members that an edit has
/// changed do not count, or one organisation could stop every move by editing on one shard.
pub(crate) async fn refuse_revoked(shards: &ShardSet, shard: &Shard, timeout: Duration) -> Result<(), CliError> {
    let edited = edited_names(shards);
    let members = Vec::from_iter(shard.current.members().iter().filter(|member| !edited.contains(&member.name)));
    let keys = Vec::from_iter(members.iter().map(|member| member.key));
    let ended = ended_keys(shards, &keys, timeout).await?;
    let Some((member, there)) = members.iter().find_map(|member| Some((member, ended.get(&member.key)?))) else {
        return Ok(());
    };
    let member = printable(&member.name);
    let here = &shard.name;
    let text = format!("the key of member {member} is revoked on shard {there}, but not on shard {here}");
    Err(CliError::general("partial_change", text)
        .hint("repeat `quipu member revoke` or `quipu member rotate` first; no bucket was moved"))
}

/// The shards that could not be compared.
pub(crate) fn missing(shards: &ShardSet) -> Vec<String> {
    let missing = shards.missing.iter();
    missing.map(|shard| format!("shard {} was not compared: {}", shard.name, shard.error.message)).collect()
}

/// What a command that has shown or changed the membership of one shard says about the others.
pub(crate) fn warnings(shards: &ShardSet) -> Vec<String> {
    as_warnings(shards, [access(shards), own_members(shards), administration(shards)].concat())
}

/// The lines of [`edited_keys`] and [`delegations`], each with the way to mend it.
pub(crate) fn own_members(shards: &ShardSet) -> Vec<String> {
    let keys = edited_keys(shards).into_iter().map(|line| format!("{line}; {EDITED_KEYS_ADVICE}"));
    keys.chain(delegations(shards).into_iter().map(|line| format!("{line}; {DELEGATIONS_ADVICE}"))).collect()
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
