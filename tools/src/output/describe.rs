//! One-line descriptions of operations, for people.
//!
//! Keys and values are chosen by users, so they are escaped and long ones are shortened.

use quipu_client::protocol::Rejection;
use quipu_ledger::display::escape_inline;
use quipu_ledger::operation::{Condition, Namespace, Operation};
use quipu_ledger::policy::{Owner, Policy};
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::shard::{Bucket, plain_key};

use super::instructions;
use crate::error::rejection_text;

/// Keys and values are shortened to this many characters.
const MAX_SHOWN_CHARS: usize = 100;

/// The kind, key, namespace and condition of an operation, such as `require 'a' in default to be absent`.
/// The value of a put is left out.
pub(crate) fn operation(operation: &Operation) -> String {
    let (place, key) = place_and_key(operation);
    let target = format!("{} in {place}", quoted(key));
    match operation {
        Operation::Put { .. } => format!("put {target}"),
        Operation::Delete { .. } => format!("delete {target}"),
        Operation::Require { condition, .. } => match condition {
            Condition::Absent => format!("require {target} to be absent"),
            Condition::Present => format!("require {target} to be present"),
            Condition::Version(version) => format!("require {target} to have version {version}"),
            Condition::Value(value) => format!("require {target} to have value {}", quoted(value)),
        },
    }
}

/// An operation with its whole key and value, such as `in default, set a to 1`.
pub(crate) fn in_full(operation: &Operation) -> String {
    let (place, key) = place_and_key(operation);
    let key = escape_inline(key);
    match operation {
        Operation::Put { namespace, value, .. } => {
            // The namespace's policy is not known here, so this says only what the bytes are.
            let owner = encoded_owner(namespace, value).map(|owner| format!(" (the encoded owner {owner})"));
            let value = escape_inline(value);
            format!("in {place}, set {key} to {value}{}", owner.unwrap_or_default())
        }
        Operation::Delete { .. } => format!("in {place}, delete {key}"),
        Operation::Require { condition, .. } => {
            let requirement = match condition {
                Condition::Absent => "is absent".to_owned(),
                Condition::Present => "is present".to_owned(),
                Condition::Version(version) => format!("has version {}.{}", version.height, version.position),
                Condition::Value(value) => format!("is {}", escape_inline(value)),
            };
            format!("in {place}, only if {key} {requirement}")
        }
    }
}

/// The namespace and the key of an operation. Text that follows its own bucket, as a sharded namespace stores it, is
/// split into the two. The bucket is always named, because in another namespace it would be part of the key.
fn place_and_key(operation: &Operation) -> (String, &[u8]) {
    let namespace = operation.namespace();
    let key = operation.key();
    let is_text = str::from_utf8(plain_key(key)).is_ok_and(|text| !text.contains(char::is_control));
    match is_text.then(|| Bucket::of_stored(key)).flatten() {
        Some(bucket) => (format!("{namespace}, bucket {bucket}"), plain_key(key)),
        None => (namespace.to_string(), key),
    }
}

/// The index, from 0, of the operation that made a transaction fail. `None` if no single operation is the cause.
pub(crate) const fn failed_operation(outcome: Outcome) -> Option<u32> {
    match outcome {
        Outcome::Failed(Reason::NotPermitted { operation } | Reason::RequirementFailed { operation }) => {
            Some(operation)
        }
        _ => None,
    }
}

/// Why a transaction failed, as far as the chain records it. It records a policy's refusal like a missing grant or an
/// unmet condition.
pub(crate) fn possible_causes(reason: Reason, operations: &[Operation]) -> String {
    let is_write = |index: u32| {
        let operation = usize::try_from(index).ok().and_then(|index| operations.get(index));
        operation.is_some_and(Operation::writes)
    };
    match reason {
        Reason::RequirementFailed { operation } if is_write(operation) => {
            format!("operation {operation}: the namespace's policy or one of its rules refused it")
        }
        Reason::NotPermitted { operation } if is_write(operation) => format!(
            "operation {operation}: the sender may not write in this namespace, or its policy does not let the sender \
             do this"
        ),
        _ => reason.to_string(),
    }
}

/// Why a node rejected a transaction with these operations, followed by the operation at fault if there is one.
pub(crate) fn rejection(rejection: &Rejection, operations: &[Operation]) -> String {
    let index = match rejection {
        Rejection::NotPermitted { operation, .. } => Some(*operation),
        _ => None,
    };
    rejection_text(rejection) + &suffix(index, operations)
}

/// A space and the operation at `index` in parentheses, or nothing if there is no such operation.
pub(crate) fn suffix(index: Option<u32>, operations: &[Operation]) -> String {
    let mut found = instructions::guarded(operations).into_iter();
    if let Some(instruction) = found.find(|found| Some(found.operation) == index) {
        return format!(" ({instruction})");
    }
    if let Some(guard) = instructions::guard_text(index, operations) {
        return format!(" ({guard})");
    }
    let failed = index.and_then(|index| operations.get(usize::try_from(index).ok()?));
    failed.map(|failed| format!(" ({})", operation(failed))).unwrap_or_default()
}

/// The namespace whose owners `namespace` holds, provided that it has the policy `owned`.
pub(crate) fn owned_base(namespace: &Namespace) -> Option<Namespace> {
    Policy::base_of(namespace).filter(|base| Policy::Owned.companion(base).as_ref() == Some(namespace))
}

/// The owner that `value` encodes, if `namespace` has the name of an owned namespace's companion.
pub(crate) fn encoded_owner(namespace: &Namespace, value: &[u8]) -> Option<Owner> {
    owned_base(namespace).and_then(|_| Owner::decode(value).ok())
}

/// A key or value in quotes, escaped and shortened.
pub(crate) fn quoted(bytes: &[u8]) -> String {
    let text = escape_inline(bytes);
    match text.char_indices().nth(MAX_SHOWN_CHARS) {
        Some((end, _)) => format!("'{}...'", text.get(..end).unwrap_or_default()),
        None => format!("'{text}'"),
    }
}
