//! What the gateway checks for a *hosted member*: one that signs with its own key, and reaches the ledger only here.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quipu_crypto::key::PublicKey;
use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::members::{Members, is_placeholder};
use quipu_ledger::operation::{Namespace, Operation};
use quipu_node::server::Problem;

use crate::auth::Caller;
use crate::member::Member;
use crate::own_part::OwnPart;
use crate::reply::unavailable;
use crate::scope;

const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a write relies on the list of members if that has its sender. The ledger refuses a key that has ended since.
const MAX_WRITE_AGE: Duration = Duration::from_secs(1);

/// The members in force, as last read through one connection.
#[derive(Default)]
pub(crate) struct MemberList {
    /// When the last read began or, if no node answered, ended. It is locked during a read.
    read_at: tokio::sync::Mutex<Option<Instant>>,
    last: parking_lot::Mutex<Option<(Instant, Arc<Members>)>>,
    /// The members without the role of which the log has warned.
    unprotected: parking_lot::Mutex<BTreeSet<String>>,
}

/// The members in force, according to a read that began after `since`. If no node answers, the last answer holds.
async fn members_in_force(connection: &Member, since: Instant) -> Result<Arc<Members>, Problem> {
    let MemberList { read_at, last, .. } = &connection.member_list;
    let mut read_at = read_at.lock().await;
    if *read_at <= Some(since) {
        let began = Instant::now();
        *read_at = Some(match Box::pin(connection.ledgers.first().client.members(READ_TIMEOUT)).await {
            Ok(members) => last.lock().insert((began, Arc::new(members))).0,
            Err(_) => Instant::now(),
        });
    }
    let (_, members) = last.lock().clone().ok_or_else(|| unavailable("no node gives the list of members"))?;
    Ok(members)
}

/// The key of the member `name` among [`members_in_force`].
pub(crate) async fn key_in_force(
    connection: &Member,
    name: &str,
    since: Instant,
) -> Result<Option<PublicKey>, Problem> {
    let members = members_in_force(connection, since).await?;
    let key = members.named(name).map(|member| member.key).filter(|key| !is_placeholder(key));
    key.inspect(|key| warn_unless_hosted(connection, &members, name, key));
    Ok(key)
}

fn warn_unless_hosted(connection: &Member, members: &Members, name: &str, key: &PublicKey) {
    if !members.is_hosted(key) && connection.member_list.unprotected.lock().insert(name.to_owned()) {
        tracing::warn!(
            member = name,
            "a caller's member lacks the role quipu.hosted, so nodes show it the whole chain"
        );
    }
}

/// The name of the connection's own key among [`members_in_force`].
pub(crate) async fn name_in_force(connection: &Member, since: Instant) -> Result<Option<String>, Problem> {
    members_in_force(connection, since).await?;
    Ok(last_name(connection))
}

/// The same, as last read.
pub(crate) fn last_name(connection: &Member) -> Option<String> {
    let (_, members) = connection.member_list.last.lock().clone()?;
    members.get(&connection.ledgers.first().signer().public()).map(|member| member.name.clone())
}

/// The members in force, if the nodes have given them so recently that a write may rely on them.
pub(crate) fn recent_members(connection: &Member) -> Option<Arc<Members>> {
    let (read_at, members) = connection.member_list.last.lock().clone()?;
    (read_at.elapsed() < MAX_WRITE_AGE).then_some(members)
}

/// Whether `sender` is the key in force of the member `name`.
pub(crate) async fn is_sender(
    connection: &Member,
    name: &str,
    sender: &PublicKey,
    received_at: Instant,
) -> Result<bool, Problem> {
    if let Some(members) = recent_members(connection)
        && members.get(sender).is_some_and(|member| member.name == name)
    {
        warn_unless_hosted(connection, &members, name, sender);
        return Ok(true);
    }
    Ok(key_in_force(connection, name, received_at).await? == Some(*sender))
}

/// The namespace whose policy a key of the system namespace records. A hosted member may read that of its own.
pub(crate) fn policy_of(namespace: &Namespace, key: &[u8]) -> Option<Namespace> {
    let name = key.strip_prefix(b"policy/").filter(|_| namespace.as_str() == SYSTEM_NAMESPACE)?;
    Namespace::new(str::from_utf8(name).ok()?).ok()
}

/// Fails with 403 unless the caller may send `operations`. Conditions count too, because an outcome shows whether a
/// guessed value is right.
pub(crate) async fn require_scope(
    connection: &Arc<Member>,
    caller: &Caller,
    operations: &[Operation],
) -> Result<(), Problem> {
    if let Some(part) = OwnPart::of(caller, connection, Instant::now()).await? {
        for operation in operations {
            part.require_sendable(operation).await?;
        }
        return Ok(());
    }
    let namespaces = BTreeSet::from_iter(operations.iter().map(|operation| {
        let namespace = operation.namespace();
        policy_of(namespace, operation.key()).filter(|_| !operation.writes()).unwrap_or_else(|| namespace.clone())
    }));
    for namespace in namespaces {
        scope::require_unsharded(connection, caller, &namespace).await?;
    }
    Ok(())
}
