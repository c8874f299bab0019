//! Warnings about the keys that a membership change gives out, and about the addresses that it ends.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_client::ReadOptions;
use quipu_client::protocol::{Consistency, Listed};
use quipu_crypto::key::PublicKey;
use quipu_ledger::governance::system_namespace;
use quipu_ledger::link::LINK_PREFIX;
use quipu_ledger::membership::Membership;

use super::{key_holder, printable};
use crate::error::CliError;
use crate::rpc::membership::FetchedMembership;
use crate::session::Session;

/// How long a node has to answer a read that only a warning needs. Otherwise there is none.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The warnings for the change from `before` to `after`, safe to print.
pub(super) async fn read(
    session: &Session,
    before: &FetchedMembership,
    after: &Membership,
    timeout: Duration,
) -> Result<Vec<String>, CliError> {
    let mut lines = returning_keys(session, before, after, timeout).await?;
    lines.extend(missing_node_keys(session, &before.membership, after).await?);
    let ends_address =
        before.membership.nodes.iter().any(|old| after.nodes.iter().all(|new| new.address != old.address));
    if ends_address && has_links(session).await {
        lines.push(
            "the links of other ledgers to this one keep its old addresses; once this change is in effect, repeat `quipu \
             link add` on each of them"
                .to_owned(),
        );
    }
    Ok(lines.iter().map(|line| printable(line)).collect())
}

/// The read is local, so that a BFT leader which holds reads up cannot stop its own removal.
async fn has_links(session: &Session) -> bool {
    let mut first = ReadOptions::default();
    first.limit = 1;
    first.consistency = Consistency::Local;
    let links = session.client.scan(&system_namespace(), LINK_PREFIX.as_bytes(), &first, QUESTION_TIMEOUT).await;
    links.is_ok_and(|links| !links.items.is_empty())
}

fn keys_in(membership: &Membership) -> BTreeSet<PublicKey> {
    let key = |entry| match entry {
        Listed::MemberKey(key) | Listed::NodeKey(key) | Listed::Administrator(_, key) => Some(key),
        _ => None,
    };
    Listed::all_in(membership).filter_map(key).collect()
}

/// The keys that an earlier change has taken out, perhaps because they were stolen.
async fn returning_keys(
    session: &Session,
    before: &FetchedMembership,
    after: &Membership,
    timeout: Duration,
) -> Result<Vec<String>, CliError> {
    let old = keys_in(&before.membership);
    let mut new = keys_in(after);
    new.retain(|key| !old.contains(key));
    // A former administrator's key is recorded with its organisation's name. A large file of members is checked only
    // against those of the members and the nodes.
    let organisations =
        BTreeSet::from_iter(before.membership.organisations.iter().chain(&after.organisations).map(|it| &it.name));
    let is_administrator = |key: &PublicKey| after.organisations.iter().any(|listed| listed.key == *key);
    let is_small = new.len().saturating_mul(organisations.len()) <= quipu_client::protocol::MAX_VALUE_KEYS;
    let mut uses = Vec::new();
    for key in &new {
        uses.extend([Listed::MemberKey(*key), Listed::NodeKey(*key)]);
        if is_small || is_administrator(key) {
            uses.extend(organisations.iter().map(|name| Listed::Administrator((*name).clone(), *key)));
        }
    }
    let found = session.client.ever_listed(&uses, before.height(), timeout).await?;
    let lines = found.into_iter().filter_map(|(entry, height)| {
        let (key, former) = match entry {
            Listed::MemberKey(key) => (key, "a member".to_owned()),
            Listed::NodeKey(key) => (key, "a node".to_owned()),
            Listed::Administrator(name, key) => (key, format!("the administrator of '{name}'")),
            _ => return None,
        };
        Some(format!(
            "{} gets the key {key}, which was revoked or replaced after it had belonged to {former} in block {height}; if \
             it was stolen, the thief can use it again",
            key_holder(after, &key)?
        ))
    });
    Ok(lines.collect())
}

/// The nodes that could not switch to the key that `after` gives them, or that cannot be asked.
async fn missing_node_keys(
    session: &Session,
    before: &Membership,
    after: &Membership,
) -> Result<Vec<String>, CliError> {
    let rotated =
        Vec::from_iter(after.nodes.iter().filter(|new| before.node(new.slot).is_some_and(|old| old.key != new.key)));
    if rotated.is_empty() {
        return Ok(Vec::new());
    }
    let client = session.client_for(before)?;
    let mut lines = Vec::new();
    for node in rotated {
        let reader = client.reader(QUESTION_TIMEOUT).node(node.slot);
        let (lacks_key, status) =
            tokio::join!(client.lacks_next_key(node.slot, node.key, QUESTION_TIMEOUT), reader.status());
        if lacks_key {
            lines.push(format!(
                "node '{}' does not have the key {} in its node.next.key, or cannot read that file; it will take no part \
                 until it has",
                node.name, node.key
            ));
        } else if status.is_err() {
            lines.push(format!(
                "node '{}' does not respond, so it is not known whether its node.next.key has the key {}",
                node.name, node.key
            ));
        }
    }
    client.close().await;
    Ok(lines)
}
