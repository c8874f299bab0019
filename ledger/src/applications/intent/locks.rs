//! Which keys a prepared intent locks, and where the locks are recorded.

use std::collections::BTreeSet;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::NetworkId;

use super::{Intent, IntentId, is_system};
use crate::applications::asset::{self, Instruction, InstructionId, RecordKey};
use crate::applications::policy::Policy;
use crate::chain::operation::{Condition, Namespace, Operation};
use crate::chain::state::StateKey;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::MAX_KEY_BYTES;

/// The start of the key of every lock in the system namespace.
pub const LOCK_PREFIX: &str = "lock/";

/// Returns the policy of a namespace on one ledger.
pub type PolicyLookup<'p> = &'p dyn Fn(&Namespace) -> Option<Policy>;

/// The key in the system namespace of the lock on `key`. It begins with the first two bytes of `key`, which are its
/// bucket if the namespace is sharded, so that the locks of a bucket are adjacent.
#[must_use]
pub fn lock_key(key: &StateKey) -> Vec<u8> {
    let namespace = key.namespace();
    let key = key.key();
    let start = hex::encode(key.get(..2).unwrap_or(key));
    let hash = Hash::of(Context::LockedKey, &[key]);
    format!("{LOCK_PREFIX}{namespace}/{start}/{hash}").into_bytes()
}

/// Decodes the value of a lock, which names the intent that holds it.
///
/// # Errors
/// If the bytes are malformed.
pub fn decode_lock(value: &[u8]) -> Result<IntentId, DecodeError> {
    codec::decode(value, MAX_KEY_BYTES)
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
        let operations = self.operations_on(network);
        operations.flat_map(|operation| keys_to_lock(operation, policy_of)).collect()
    }
}

/// The keys that an intent locks for one of its operations. A lock on any of them also blocks the operation.
#[must_use]
pub fn keys_to_lock(operation: &Operation, policy_of: PolicyLookup<'_>) -> Vec<StateKey> {
    if is_system(operation) || is_definition_guard(operation, policy_of) {
        return Vec::new();
    }
    let mut keys = policy_records(operation, policy_of).unwrap_or_default();
    keys.push(StateKey::new(operation.namespace(), operation.key()));
    keys
}

/// Whether the operation requires that an asset is defined. A definition never changes, and all payments read it.
fn is_definition_guard(operation: &Operation, policy_of: PolicyLookup<'_>) -> bool {
    let Operation::Require { namespace, key, condition } = operation else {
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
            let instruction: Option<Instruction> = asset::decode(value).ok();
            let (written, read) = instruction.filter(|it| !it.action.needs_level_4())?.record_keys(&id);
            let read = read.filter(|record| !matches!(record, RecordKey::Asset(_)));
            let records = written.iter().chain(&read);
            Some(records.map(|key| StateKey::new(&companion, &codec::encode(key))).collect())
        }
        _ => None,
    }
}
