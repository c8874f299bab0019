//! Checks a namespace against those that a caller was given.

use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Policy;
use quipu_node::api::http::shared::Problem;

use crate::auth::Caller;
use crate::config::Access;
use crate::member::Member;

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

/// The namespace and the policy that would make `namespace` a companion.
fn parent_of(namespace: &Namespace) -> Option<(Namespace, Policy)> {
    let parent = Namespace::new(namespace.as_str().rsplit_once('.')?.0).ok()?;
    let mut policies = [Policy::Owned, Policy::Assets].into_iter();
    let policy = policies.find(|policy| policy.companion(&parent).as_ref() == Some(namespace))?;
    Some((parent, policy))
}
