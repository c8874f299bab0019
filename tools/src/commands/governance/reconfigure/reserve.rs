//! Lets a revocation through while the nodes' disks are full, which the member to be revoked may have caused.

use std::convert::Infallible;
use std::future::pending;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quipu_client::Client;
use quipu_client::protocol::{Consistency, ExtendedRequestBody};
use quipu_crypto::id::Slot;
use quipu_ledger::membership::Membership;
use tokio::time::sleep;

use crate::rpc::node_list::MAX_LOCAL_READ_DELAY;
use crate::session::Session;
use crate::session::keys::SharedKey;

/// How long the work may take before the nodes are asked, and the pause between two requests. A node keeps its reserve
/// open for five seconds.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs `work`. If that is slow, one of `administrators` keeps the reserve of each full node open.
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
    let Some((client, slots)) = connect_when_full(session, administrators).await else { return pending().await };
    loop {
        // A node that is not full ignores the request, and `work` reports one that does not respond.
        let open = |slot: &Slot| client.call_extended(ExtendedRequestBody::UseReserve, Some(*slot), INTERVAL);
        join_all(slots.iter().map(open)).await;
        sleep(INTERVAL).await;
    }
}

/// Waits until a node is full, and returns an administrator's client and the nodes' slots. The administrator's key
/// connects only then, because an agent may ask for a confirmation.
async fn connect_when_full(session: &Session, administrators: &[SharedKey]) -> Option<(Client, Vec<Slot>)> {
    let first = administrators.first()?;
    let started = Instant::now();
    let mut nodes = Vec::new();
    let mut observer = session.client.clone();
    loop {
        sleep(INTERVAL).await;
        // Each round asks again, because a full node accepts no blocks, and so may have sent an old membership.
        let Some(membership) = known_membership(session, started.elapsed()).await else { continue };
        if nodes != membership.nodes {
            nodes.clone_from(&membership.nodes);
            observer = session.client_for(&membership).ok()?;
        }
        let slots = Vec::from_iter(nodes.iter().map(|node| node.slot));
        let is_full = async |slot| observer.reader(INTERVAL).node(slot).status().await.is_ok_and(|it| it.disk.full);
        if join_all(slots.iter().copied().map(is_full)).await.contains(&true) {
            observer.close().await;
            let is_listed = |key: &&SharedKey| membership.organisations.iter().any(|it| it.key == key.public());
            // An old membership may list none of the keys that the other nodes accept.
            let key = administrators.iter().find(is_listed).unwrap_or(first);
            return Some((session.reopen_with(key).ok()?.client_for(&membership).ok()?, slots));
        }
    }
}

/// The membership that the work has read, because another download would compete with the work on a slow link. Full
/// nodes can hold that read up, and then the membership of any node will do.
async fn known_membership(session: &Session, waited: Duration) -> Option<Membership> {
    let timeout = session.read_timeout();
    match session.client.last_read_membership() {
        None if waited >= MAX_LOCAL_READ_DELAY.min(timeout.div_f32(4.0)) => {
            session.membership(Consistency::Local, timeout).await
        }
        read => read,
    }
}
