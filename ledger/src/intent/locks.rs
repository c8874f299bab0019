//! Which keys a prepared intent locks, and where the locks are recorded.

use std::collections::BTreeSet;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::NetworkId;

use super::{Intent, is_system};
use crate::asset::{self, Instruction, InstructionId, RecordKey};
use crate::codec;
use crate::operation::{Condition, Namespace, Operation};
use crate::policy::Policy;
use crate::state::StateKey;

/// The start of the key of every lock in the system namespace.
pub const LOCK_PREFIX: &str = "lock/";

/// Returns the policy of a namespace on one ledger.
pub type PolicyLookup<'p> = &'p dyn Fn(&Namespace) -> Option<Policy>;

/// The key in the system namespace of the lock on `key`. It begins with the first two bytes of `key`, which are its
/// bucket if the namespace is sharded, so that the locks of a bucket are adjacent.
#[must_use]
pub fn lock_key(key: &StateKey) -> Vec<u8> {
    let (namespace, key) = (key.namespace(), key.key());
    let start = hex::encode(key.get(..2).unwrap_or(key));
    let hash = Hash::of(Context::LockedKey, &[key]);
    format!("{LOCK_PREFIX}{namespace}/{start}/{hash}").into_bytes()
}

/// The start of the key of every lock in `namespace`.
#[must_use]
pub fn lock_prefix(namespace: &Namespace) -> Vec<u8> {
    format!("{LOCK_PREFIX}{namespace}/").into_bytes()
}

impl Intent {
    /// The keys that the legs on `network` read or write, apart from records that never change.
    #[must_use]
    pub fn locked_keys(&self, network: NetworkId, policy_of: PolicyLookup<'_>) -> BTreeSet<StateKey> {
        let mut keys = BTreeSet::new();
        for operation in self.operations_on(network) {
            if !is_system(operation) && !is_definition_guard(operation, policy_of) {
                keys.insert(StateKey::new(operation.namespace(), operation.key()));
                keys.extend(policy_records(operation, policy_of).unwrap_or_default());
            }
        }
        keys
    }
}

/// Whether the operation requires that an asset is defined. A definition never changes, and all payments read it.
fn is_definition_guard(operation: &Operation, policy_of: PolicyLookup<'_>) -> bool {
    let Operation::Require {
        namespace,
        key,
        condition,
    } = operation
    else {
        return false;
    };
    let holds_balances = Policy::base_of(namespace).is_some_and(|base| {
        policy_of(&base) == Some(Policy::Assets) && Policy::Assets.companion(&base).as_ref() == Some(namespace)
    });
    holds_balances && *condition != Condition::Absent && matches!(asset::decode(key), Ok(RecordKey::Asset(_)))
}

/// The records in a companion that a policy uses for an operation, without a definition that it only reads.
fn policy_records(operation: &Operation, policy_of: PolicyLookup<'_>) -> Option<Vec<StateKey>> {
    let policy = policy_of(operation.namespace())?;
    let companion = policy.companion(operation.namespace())?;
    match (policy, operation) {
        (Policy::Owned, _) => Some(vec![StateKey::new(&companion, operation.key())]),
        (Policy::Assets, Operation::Put { key, value, .. }) => {
            let id: InstructionId = asset::decode(key).ok()?;
            let (written, read) = asset::decode::<Instruction>(value).ok()?.record_keys(&id);
            let read = read.filter(|record| !matches!(record, RecordKey::Asset(_)));
            let records = written.iter().chain(&read);
            Some(
                records
                    .map(|key| StateKey::new(&companion, &codec::encode(key)))
                    .collect(),
            )
        }
        _ => None,
    }
}
