//! Safeguards for the role `quipu.hosted`, with which a member signs but cannot read the chain.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use quipu_client::Client;
use quipu_genesis::text::printable;
use quipu_ledger::members::{Members, is_placeholder};
use quipu_ledger::membership::{Member, Membership, Node};

use super::reconfigure::name_list;
use crate::error::CliError;
use crate::rpc::levels::nodes_not_ready_error;

/// How long to wait for each node.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
const NAMES_SHOWN: usize = 5;

/// The consent to let a hosted member read.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct ReadingArgs {
    /// Allow a change that lets a hosted member connect to the nodes, and so read the whole history.
    #[arg(long, hide_short_help = true)]
    allow_reading: bool,
}

impl ReadingArgs {
    /// Fails if `after` lets a hosted member of `before` connect, unless the user has consented.
    pub(crate) fn check(self, before: &Members, after: &Membership) -> Result<(), CliError> {
        match disclosure(before, after) {
            Some(text) if !self.allow_reading => Err(CliError::general("would_allow_reading", text)
                .hint("nothing was changed; keep the role quipu.hosted, or pass --allow-reading if this is intended")),
            _ => Ok(()),
        }
    }
}

/// Names the hosted members of `before` that can connect under `after`, by their old key or a new one.
fn disclosure(before: &Members, after: &Membership) -> Option<String> {
    let hosted = before.listed().filter(|(member, key)| key.map_or(member.is_hosted(), |key| before.is_hosted(&key)));
    let (names, keys): (BTreeSet<_>, Vec<_>) =
        hosted.map(|(member, key)| (member.name.as_str(), (key, member.name.as_str()))).unzip();
    names.first()?;
    let after = Members::new(Arc::new(after.clone()), Arc::clone(before.records()));
    let readers = after.iter().filter(|member| !is_placeholder(&member.key) && !after.is_hosted(&member.key));
    let by_name = readers.map(|member| member.name.as_str()).filter(|name| names.contains(name));
    let membership = after.membership();
    let connects = |key| {
        after.reader(&key).is_some()
            || membership.organisations.iter().any(|organisation| organisation.key == key)
            || membership.nodes.iter().any(|node| node.key == key)
    };
    let by_key = keys.into_iter().filter(|(key, _)| key.is_some_and(connects)).map(|(_, name)| name);
    let names = list(by_name.chain(by_key))?;
    Some(format!("the change lets the hosted member {names} connect, and read the whole history of the chain"))
}

fn list<'a, I: Iterator<Item = &'a str>>(names: I) -> Option<String> {
    let names = BTreeSet::from_iter(names);
    names.first().map(|_| printable(&name_list(&names, NAMES_SHOWN)))
}

#[allow(deprecated, reason = "edits change neither names nor roles")]
fn hosted_in(membership: &Membership) -> impl Iterator<Item = &Member> {
    membership.members.iter().filter(|member| member.is_hosted())
}

/// Whether any member has the role.
pub(crate) fn is_in_use(membership: &Membership) -> bool {
    hosted_in(membership).next().is_some()
}

/// The warning if a member has the role in vain, because its key is also an administrator's or a node's.
pub(crate) fn shared_key_warning(membership: &Membership) -> Option<String> {
    let members = Members::unedited(Arc::new(membership.clone()));
    let connecting = hosted_in(membership).filter(|member| !members.is_hosted(&member.key));
    let names = list(connecting.map(|member| member.name.as_str()))?;
    Some(format!(
        "the hosted member {names} can still read the chain, because its key is an administrator's or a node's"
    ))
}

/// The risks that `membership` has for its hosted members.
#[allow(deprecated, reason = "edits change neither organisations nor roles")]
pub(crate) fn warnings(membership: &Membership) -> Vec<String> {
    let with_hosted = BTreeSet::from_iter(hosted_in(membership).map(|member| member.organisation.as_str()));
    if with_hosted.is_empty() {
        return Vec::new();
    }
    let ordinary = membership.members.iter().filter(|member| !member.is_hosted());
    let with_ordinary = BTreeSet::from_iter(ordinary.map(|member| member.organisation.as_str()));
    let mixed = with_hosted.intersection(&with_ordinary).map(|organisation| {
        format!(
            "the organisation '{}' has both hosted and ordinary members; a hosted member acts for its organisation, \
             with its grants and accounts, so put the hosted ones into an organisation of their own",
            printable(organisation)
        )
    });
    mixed.chain(shared_key_warning(membership)).collect()
}

/// The consequences of a change for hosted members.
#[allow(deprecated, reason = "edits change neither names nor roles")]
pub(super) fn change_warnings(before: &Membership, after: &Membership) -> Vec<String> {
    let mut lines = warnings(after);
    // A further hosted member gets the warning about its organisation again.
    let organisations = BTreeSet::from_iter(newly_hosted(before, after).map(|member| &member.organisation));
    let known = warnings(before);
    lines.retain(|line| !known.contains(line) || organisations.iter().any(|name| line.contains(&format!("'{name}'"))));
    if is_in_use(before) {
        lines.extend(disclosure(&Members::unedited(Arc::new(before.clone())), after));
    }
    let listed = BTreeSet::from_iter(before.members.iter().map(|member| member.name.as_str()));
    let converted = newly_hosted(before, after).map(|member| member.name.as_str()).filter(|name| listed.contains(name));
    lines.extend(list(converted).map(|names| {
        format!("{names} keeps what it has read, and can connect again after a restore from an earlier backup")
    }));
    let is_new = |node: &Node| before.nodes.iter().all(|old| old.slot != node.slot);
    if is_in_use(after) && (!is_in_use(before) || after.nodes.iter().any(is_new)) {
        lines.push(
            "an archive peer or a node of release 0.5 or earlier lets hosted members read everything; upgrade all \
             archive peers, and neither add such a node nor roll one back"
                .to_owned(),
        );
    }
    lines
}

fn newly_hosted<'a>(before: &'a Membership, after: &'a Membership) -> impl Iterator<Item = &'a Member> {
    let old = BTreeSet::from_iter(hosted_in(before).map(|member| &member.name));
    hosted_in(after).filter(move |member| !old.contains(&member.name))
}

/// The names of the nodes that admit hosted members, and of those that do not respond.
pub(crate) async fn unready_nodes(
    client: &Client,
    membership: &Membership,
    timeout: Duration,
) -> (Option<String>, Option<String>) {
    let ask = |node: &Node| client.refuses_hosted_keys(node.slot, timeout.min(NODE_TIMEOUT));
    let answers = join_all(membership.nodes.iter().map(ask)).await;
    let nodes_that = |answer: Option<bool>| {
        let nodes = membership.nodes.iter().zip(&answers).filter(|(_, given)| given.as_ref().ok().copied() == answer);
        list(nodes.map(|(node, _)| node.name.as_str()))
    };
    (nodes_that(Some(false)), nodes_that(None))
}

/// Fails if the change gives the role while a node would ignore it. A silent node counts only for the first hosted
/// member, because it has been checked since.
pub(super) async fn require_ready_nodes(
    client: &Client,
    before: &Membership,
    after: &Membership,
    timeout: Duration,
) -> Result<(), CliError> {
    if newly_hosted(before, after).next().is_none() {
        return Ok(());
    }
    let (old, silent) = unready_nodes(client, before, timeout).await;
    let old = old.map(|names| format!("{names} runs release 0.5 or earlier"));
    let silent = silent.filter(|_| !is_in_use(before)).map(|names| format!("{names} does not respond"));
    let problems = Vec::from_iter(old.into_iter().chain(silent)).join("; ");
    if problems.is_empty() {
        return Ok(());
    }
    Err(nodes_not_ready_error(format!(
        "a hosted member could read the chain at a node that ignores its role: {problems}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::governance::reconfigure::fixture::{key, membership};

    #[test]
    fn every_way_to_let_a_hosted_member_connect_needs_consent() {
        let mut before = membership();
        before.members[0].roles = vec![Member::HOSTED_ROLE.to_owned()];
        let hosted = before.members[0].key;
        let discloses = |edit: &dyn Fn(&mut Membership)| {
            let mut after = before.clone();
            edit(&mut after);
            let members = Members::unedited(Arc::new(before.clone()));
            assert!(ReadingArgs { allow_reading: true }.check(&members, &after).is_ok());
            ReadingArgs::default().check(&members, &after).is_err()
        };
        assert!(discloses(&|new| new.members[0].roles.clear()));
        assert!(discloses(&|new| new.organisations[0].key = hosted));
        assert!(discloses(&|new| new.nodes[0].key = hosted));
        let ordinary =
            |name: &str, key| Member { key, name: name.to_owned(), roles: vec![], ..before.members[0].clone() };
        assert!(discloses(&|new| new.members[0] = ordinary("client", key(77))));
        assert!(discloses(&|new| new.members[0] = ordinary("renamed", hosted)));
        assert!(!discloses(&|new| new.members[0].key = key(77)));
        assert!(!discloses(&|new| new.members.clear()));
    }
}
