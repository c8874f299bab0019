//! Checks a request against the namespaces and the scopes that its caller was given.

use std::time::{Duration, Instant};

use axum::http::StatusCode;
use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::Policy;
use quipu_node::server::Problem;

use crate::auth::{Caller, FORBIDDEN};
use crate::config::Access;
use crate::member::Member;

/// How long puts of hashes rely on a namespace not being private. They are common, so they cannot each read its rules.
const MAX_RULES_AGE: Duration = Duration::from_secs(10);

/// Fails with 403 unless the caller has `access` to `namespace`, or to the namespace whose companion it is.
///
/// The name alone does not make a companion: if `cash` has no policy, `cash.owner` can be another team's namespace.
pub(crate) async fn require(
    member: &Member,
    caller: &Caller,
    access: Access,
    namespace: &Namespace,
) -> Result<(), Problem> {
    // It holds the rules and the intents of all other namespaces.
    if namespace.as_str() == SYSTEM_NAMESPACE {
        return caller.require_all(access);
    }
    if member.markers().is_some_and(|markers| markers.namespace() == namespace) {
        caller.refuse_confined("use the namespace of the idempotency keys")?;
    }
    let direct = caller.require(access, namespace.as_str());
    if direct.is_err()
        && let Some((parent, policy)) = parent_of(namespace)
        && caller.may(access, parent.as_str())
        && member.layout(&parent, access).await?.policy == Some(policy)
    {
        return Ok(());
    }
    direct
}

/// Whether the caller may read all of `namespace`. Fails only if the ledger had to be asked, and did not answer.
pub(crate) async fn includes(member: &Member, caller: &Caller, namespace: &Namespace) -> Result<bool, Problem> {
    is_allowed(require(member, caller, Access::Read, namespace).await)
}

/// Turns a 403 into false.
pub(crate) fn is_allowed(verdict: Result<(), Problem>) -> Result<bool, Problem> {
    match verdict {
        Err(problem) if problem.status() == StatusCode::FORBIDDEN => Ok(false),
        verdict => verdict.map(|()| true),
    }
}

/// Like [`require`] for a write, by a caller whose rules may read only its scope. That is not checked across shards.
pub(crate) async fn require_unsharded(member: &Member, caller: &Caller, namespace: &Namespace) -> Result<(), Problem> {
    require(member, caller, Access::Write, namespace).await?;
    if member.shards(namespace).await?.is_some() {
        caller.refuse_confined(&format!("write the sharded namespace {namespace}"))?;
    }
    Ok(())
}

/// The refusal of a write whose rule reads outside the caller's scope. It names no key, because a second read can depend
/// on the value of the first.
pub(crate) fn foreign_read(caller: &Caller, read: Option<&Operation>) -> Problem {
    let key = read.map(|read| format!("{}/{}", read.namespace(), read.key().escape_ascii()));
    tracing::info!(caller = caller.id(), key, "a rule reads a key that the caller may not");
    Problem::new(FORBIDDEN, "a rule reads a key that this token may not; the gateway's log names it")
}

/// Fails with 403 if a caller without the private scope changes the records of a private namespace. It could otherwise
/// have values encrypted to its own key, add readers, or erase a value. The namespace's rules refuse all other changes.
pub(crate) async fn protect_private_records(
    member: &Member,
    caller: &Caller,
    received_at: Instant,
    operations: &[Operation],
) -> Result<(), Problem> {
    for operation in operations.iter().filter(|operation| operation.writes()) {
        let namespace = operation.namespace();
        let key = operation.key();
        let is_private = |max_age| member.is_private(namespace, received_at, max_age);
        let is_protected = match operation {
            // A recipient or a new reader gets all later values, so these cases trust no node.
            Operation::Put { value, .. } if key.starts_with(b".reader/") && value.starts_with(b"age1") => true,
            Operation::Put { value, .. } if key.starts_with(b".access/") && is_access_record(value) => true,
            _ if key.starts_with(b".reader/") || key.starts_with(b".access/") => is_private(Duration::ZERO).await?,
            Operation::Put { value, .. } if value.starts_with(b"sha256:") => is_private(MAX_RULES_AGE).await?,
            _ => false,
        };
        if is_protected {
            caller.require_private(Access::Write, namespace.as_str())?;
        }
    }
    Ok(())
}

fn is_access_record(value: &[u8]) -> bool {
    serde_json::from_slice::<quipu_client::private::Access>(value).is_ok()
}

/// The namespace and the policy that would make `namespace` a companion.
pub(crate) fn parent_of(namespace: &Namespace) -> Option<(Namespace, Policy)> {
    let parent = Namespace::new(namespace.as_str().rsplit_once('.')?.0).ok()?;
    let mut policies = [Policy::Owned, Policy::Assets].into_iter();
    let policy = policies.find(|policy| policy.companion(&parent).as_ref() == Some(namespace))?;
    Some((parent, policy))
}
