//! Checks a request against the namespaces and the scopes that its caller was given.

use std::time::{Duration, Instant};

use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::Policy;
use quipu_node::server::Problem;

use crate::auth::Caller;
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
        caller.refuse_hosted("and cannot use the namespace of the idempotency keys")?;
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
fn parent_of(namespace: &Namespace) -> Option<(Namespace, Policy)> {
    let parent = Namespace::new(namespace.as_str().rsplit_once('.')?.0).ok()?;
    let mut policies = [Policy::Owned, Policy::Assets].into_iter();
    let policy = policies.find(|policy| policy.companion(&parent).as_ref() == Some(namespace))?;
    Some((parent, policy))
}
