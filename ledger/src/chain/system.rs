//! The system namespace, which holds the records of governance, links and intents.

use crate::chain::operation::{Namespace, Operation};
use crate::chain::state::StateKey;

/// The name of the namespace that holds the level, the policies and the records of links.
pub const SYSTEM_NAMESPACE: &str = "quipu.system";
/// The start of the key of every policy record.
pub(crate) const POLICY_PREFIX: &str = "policy/";

/// The namespace that is named [`SYSTEM_NAMESPACE`].
#[must_use]
pub fn system_namespace() -> Namespace {
    Namespace::new(SYSTEM_NAMESPACE).expect("the system namespace has a valid name")
}

/// A key of the system namespace.
#[must_use]
pub fn system_key(key: &[u8]) -> StateKey {
    StateKey::from_parts(SYSTEM_NAMESPACE, key)
}

/// The key of the record that holds the policy of `namespace`.
#[must_use]
pub fn policy_key(namespace: &Namespace) -> StateKey {
    system_key(format!("{POLICY_PREFIX}{namespace}").as_bytes())
}

/// The key of the empty record which shows that issuers may freeze accounts and order transfers in `namespace`.
#[must_use]
pub fn controls_key(namespace: &Namespace) -> StateKey {
    system_key(format!("controls/{namespace}").as_bytes())
}

pub(crate) fn put(key: Vec<u8>, value: Vec<u8>) -> Operation {
    let namespace = system_namespace();
    Operation::Put { namespace, key, value }
}

pub(crate) fn delete(key: Vec<u8>) -> Operation {
    let namespace = system_namespace();
    Operation::Delete { namespace, key }
}

/// The key and the value of the first operation, if that is a put into the system namespace.
pub(crate) fn leading_put(operations: &[Operation]) -> Option<(&[u8], &[u8])> {
    match operations.first()? {
        Operation::Put { namespace, key, value } if namespace.as_str() == SYSTEM_NAMESPACE => Some((key, value)),
        _ => None,
    }
}
