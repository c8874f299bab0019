//! Warnings about the node keys that a membership change gives out, and about the addresses that it ends.

use std::time::Duration;

use quipu_client::ReadOptions;
use quipu_client::protocol::Consistency;
use quipu_ledger::governance::system_namespace;
use quipu_ledger::link::LINK_PREFIX;
use quipu_ledger::membership::Membership;

use super::printable;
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
) -> Result<Vec<String>, CliError> {
    let mut lines = missing_node_keys(session, &before.membership, after).await?;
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
