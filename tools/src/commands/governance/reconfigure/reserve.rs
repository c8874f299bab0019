//! Lets a revocation through while the nodes' disks are full, which the member to be revoked may have caused.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_client::Client;
use quipu_client::protocol::{Consistency, ExtendedRequestBody};
use quipu_crypto::id::Slot;
use quipu_ledger::membership::Membership;

use crate::session::Session;
use crate::session::keys::SharedKey;

/// How long the work may take before the nodes are asked, and the pause between two requests. A node keeps its reserve
/// open for five seconds.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs `work`. If that is slow, the first of `administrators` that the ledger has keeps the reserve of each full node open.
pub(crate) async fn with_reserve<T>(
    session: &Session,
    administrators: &[SharedKey],
    work: impl Future<Output = T>,
) -> T {
    tokio::select! {
        result = work => result,
        never = keep_open(session, administrators) => match never {},
    }
}

/// Whether `after` lacks a member's key that `before` lists.
#[allow(deprecated, reason = "this compares two membership blocks")]
pub(crate) fn ends_member_key(before: &Membership, after: &Membership) -> bool {
    before.members.iter().any(|member| after.member(&member.key).is_none())
}

async fn keep_open(session: &Session, administrators: &[SharedKey]) -> Infallible {
    let mut opened = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        if opened.is_none() && !administrators.is_empty() {
            opened = connect(session, administrators).await;
        }
        if let Some((client, slots)) = &opened {
            // A node that is not full ignores the request, and `work` reports one that does not respond.
            join_all(
                slots.iter().map(|slot| client.call_extended(ExtendedRequestBody::UseReserve, Some(*slot), INTERVAL)),
            )
            .await;
        }
    }
}

/// An administrator's client and the nodes' slots, if a node is full. The administrator's key connects only then,
/// because an agent may ask for a confirmation.
async fn connect(session: &Session, administrators: &[SharedKey]) -> Option<(Client, Vec<Slot>)> {
    let membership = session.membership(Consistency::Local, INTERVAL).await?;
    let observer = session.client_for(&membership).ok()?;
    let is_full = async |slot| observer.reader(INTERVAL).node(slot).status().await.is_ok_and(|status| status.disk.full);
    let answers = join_all(membership.nodes.iter().map(|node| is_full(node.slot))).await;
    observer.close().await;
    let key =
        administrators.iter().find(|key| membership.organisations.iter().any(|listed| listed.key == key.public()));
    let key = key.filter(|_| answers.contains(&true))?;
    let client = session.reopen_with(key).ok()?.client_for(&membership).ok()?;
    Some((client, membership.nodes.iter().map(|node| node.slot).collect()))
}
