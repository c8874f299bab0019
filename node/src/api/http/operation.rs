//! JSON forms of a transaction's operations: in full, as outlines without values, and as keys only.

use quipu_ledger::operation::{Condition, Operation};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::server::json::{Text, TextOrNull, TransactionPosition};

/// Maximum number of operations that a history entry lists.
const MAX_OUTLINES: usize = 20;
/// Maximum number of operations that a block lists for each transaction.
const MAX_KEYS: usize = 3;

/// One operation of a transaction.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub(super) enum OperationView {
    /// Sets a key to a value.
    Put { namespace: String, key: Text, value: Text },
    /// Removes a key.
    Delete { namespace: String, key: Text },
    /// Makes the whole transaction fail unless the condition holds.
    Require {
        namespace: String,
        key: Text,
        #[schema(value_type = ConditionSchema)]
        condition: ConditionView,
    },
}

/// The condition of a `require` operation.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ConditionView {
    /// The key has no value.
    Absent,
    /// The key has a value.
    Present,
    /// The key's value has this version.
    Version(TransactionPosition),
    /// The key has this value.
    Value(Text),
}

/// The kind of an operation, and the key that it reads or writes.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct KeyView {
    kind: OperationKind,
    namespace: String,
    key: Text,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum OperationKind {
    Put,
    Delete,
    Require,
}

/// An operation without values.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct OperationOutline {
    #[serde(flatten)]
    target: KeyView,
    /// Only in a `require` operation.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<ConditionSchema>)]
    condition: Option<ConditionOutline>,
}

/// The condition of a `require` operation, without its value.
#[derive(Debug, Serialize)]
#[serde(rename_all = "lowercase")]
enum ConditionOutline {
    /// The key has no value.
    Absent,
    /// The key has a value.
    Present,
    /// The key's value has this version.
    Version(TransactionPosition),
    /// The key has a specific value. It is always null here; get the transaction to see it.
    Value(Option<Text>),
}

/// The condition of a `require` operation.
// Describes `ConditionView` and `ConditionOutline`. Generated clients cannot tell the alternatives of their derived
// schemas apart, which are two strings and two objects.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
#[schema(as = ConditionView)]
#[expect(dead_code, reason = "it only describes the JSON")]
enum ConditionSchema {
    Existence(Existence),
    /// Has one of the two fields.
    Comparison {
        /// The key's value has this version.
        version: Option<TransactionPosition>,
        /// The key has this value. It is null in a history entry; get the transaction to see it.
        #[schema(value_type = TextOrNull, required = false)]
        value: Option<Text>,
    },
}

/// Whether the key has a value.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[expect(dead_code, reason = "it only describes the JSON")]
enum Existence {
    Absent,
    Present,
}

/// The `operations` of a transaction, as the HTTP API shows them.
#[must_use]
pub fn operations_json(operations: &[Operation]) -> Value {
    json!(operations.iter().map(OperationView::from).collect::<Vec<_>>())
}

/// The `operations` of a history entry, as the HTTP API shows them: the first 20, without values.
#[must_use]
pub fn outlines_json(operations: &[Operation]) -> Value {
    json!(outlines(operations))
}

pub(super) fn outlines(operations: &[Operation]) -> Vec<OperationOutline> {
    operations.iter().take(MAX_OUTLINES).map(Into::into).collect()
}

pub(super) fn keys(operations: &[Operation]) -> Vec<KeyView> {
    operations.iter().take(MAX_KEYS).map(Into::into).collect()
}

impl OperationOutline {
    /// The length of its namespace and key, in bytes.
    pub(super) const fn size(&self) -> usize {
        let (Text::Text(key) | Text::Hex { hex: key }) = &self.target.key;
        self.target.namespace.len().saturating_add(key.len())
    }
}

impl From<&Operation> for OperationView {
    fn from(operation: &Operation) -> Self {
        let KeyView { namespace, key, .. } = operation.into();
        match operation {
            Operation::Put { value, .. } => Self::Put { namespace, key, value: value.as_slice().into() },
            Operation::Delete { .. } => Self::Delete { namespace, key },
            Operation::Require { condition, .. } => Self::Require {
                namespace,
                key,
                condition: match condition {
                    Condition::Absent => ConditionView::Absent,
                    Condition::Present => ConditionView::Present,
                    Condition::Version(version) => ConditionView::Version((*version).into()),
                    Condition::Value(value) => ConditionView::Value(value.as_slice().into()),
                },
            },
        }
    }
}

impl From<&Operation> for OperationOutline {
    fn from(operation: &Operation) -> Self {
        let condition = match operation {
            Operation::Put { .. } | Operation::Delete { .. } => None,
            Operation::Require { condition, .. } => Some(match condition {
                Condition::Absent => ConditionOutline::Absent,
                Condition::Present => ConditionOutline::Present,
                Condition::Version(version) => ConditionOutline::Version((*version).into()),
                Condition::Value(_) => ConditionOutline::Value(None),
            }),
        };
        let target = operation.into();
        Self { target, condition }
    }
}

impl From<&Operation> for KeyView {
    fn from(operation: &Operation) -> Self {
        Self {
            kind: match operation {
                Operation::Put { .. } => OperationKind::Put,
                Operation::Delete { .. } => OperationKind::Delete,
                Operation::Require { .. } => OperationKind::Require,
            },
            namespace: operation.namespace().to_string(),
            key: operation.key().into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use quipu_ledger::operation::Namespace;

    use super::*;

    #[test]
    fn outlines_are_the_first_operations_without_values() {
        let namespace = Namespace::new("n").unwrap();
        let key = b"k".to_vec();
        let value = b"v".to_vec();
        let outline = json!({"kind": "put", "namespace": "n", "key": "k"});
        let operations = vec![Operation::Put { namespace, key, value }; 21];
        assert_eq!(outlines_json(&operations), json!(vec![outline; 20]));
    }
}
