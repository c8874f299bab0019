//! What a caller may see of an answer that can cover several namespaces.
//!
//! A transaction that also uses other namespaces is redacted, not hidden: a subscriber must not miss a write to its own
//! namespace. Signed bytes cannot be redacted, so they need all of the transaction's namespaces.

use std::collections::BTreeSet;
use std::sync::Arc;

use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::operation::{Condition, Namespace, Operation};
use quipu_ledger::receipt::Receipt;
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::api::http::operations_json;
use quipu_node::server::Problem;
use serde_json::Value;

use super::nodes::unavailable;
use crate::auth::{Caller, FORBIDDEN};
use crate::config::Access;
use crate::member::Member;
use crate::own_part::{OwnPart, Relation};
use crate::scope;

/// How many operations a history entry lists.
const MAX_OUTLINES: usize = 20;

pub(super) struct Visibility {
    pub(super) caller: Caller,
    pub(super) member: Arc<Member>,
    /// Set before the read, if the caller has an own part.
    pub(super) part: Option<OwnPart>,
    /// On another shard, the namespaces that it shares with the gateway's ledger. A grant does not cover its other
    /// namespaces, even if they have the same name.
    shared: Option<Vec<Namespace>>,
}

impl Visibility {
    pub(super) const fn new(caller: Caller, member: Arc<Member>) -> Self {
        Self { caller, member, part: None, shared: None }
    }

    pub(super) fn confine_to(&mut self, shared: Option<Vec<Namespace>>) {
        self.shared = shared;
    }

    pub(super) const fn is_on_other_shard(&self) -> bool {
        self.shared.is_some()
    }

    fn is_unlimited(&self) -> bool {
        self.caller.namespaces().is_none()
    }

    pub(super) async fn require(&self, namespace: &Namespace) -> Result<(), Problem> {
        if self.shared.as_ref().is_some_and(|shared| !shared.contains(namespace)) {
            return self.caller.require_all(Access::Read);
        }
        scope::require(&self.member, &self.caller, Access::Read, namespace).await
    }

    /// Fails only if the ledger had to be asked, and did not answer.
    pub(super) async fn includes(&self, namespace: &Namespace) -> Result<bool, Problem> {
        scope::is_allowed(self.require(namespace).await)
    }

    /// What an operation in JSON is to a caller that has the own `part`.
    async fn relation(&self, part: &OwnPart, operation: &Value) -> Result<Relation, Problem> {
        match operation_of(operation) {
            Some(it) if self.shared.as_ref().is_none_or(|shared| shared.contains(it.namespace())) => {
                part.relation(&it).await
            }
            _ => Ok(Relation::Foreign),
        }
    }

    /// The indexes of the foreign operations of a transaction or a history entry, and whether it writes something own.
    async fn foreign_operations(&self, part: &OwnPart, json: &Value) -> Result<(Vec<usize>, bool), Problem> {
        let mut foreign = Vec::new();
        let mut writes_own = false;
        for (index, operation) in operations(json).enumerate() {
            match self.relation(part, operation).await? {
                Relation::Foreign => foreign.push(index),
                Relation::Own => writes_own |= is_write(operation),
                Relation::Common => {}
            }
        }
        Ok((foreign, writes_own))
    }

    pub(super) async fn require_receipt(&self, bytes: &[u8]) -> Result<(), Problem> {
        let transaction = Receipt::decode(bytes).map(|receipt| receipt.transaction);
        self.require_signed(&transaction.unwrap_or_default()).await
    }

    pub(super) async fn require_signed(&self, bytes: &[u8]) -> Result<(), Problem> {
        if self.is_unlimited() {
            return Ok(());
        }
        let transaction = SignedTransaction::decode(bytes.to_vec()).map_err(|_| foreign_transaction())?;
        let mut operations = operations_json(&transaction.body().operations);
        self.remove_marker(&mut operations);
        let names = namespaces_in(&mut operations);
        if names.is_empty() || !self.hidden_among(names).await?.is_empty() {
            return Err(foreign_transaction());
        }
        Ok(())
    }

    /// The JSON without the items of other namespaces.
    /// `also` are further namespaces to keep, if the JSON has only their names and settings.
    pub(super) async fn listing(&self, json: &[u8], also: &[String]) -> Result<Vec<u8>, Problem> {
        Ok(match self.without_hidden(json, also).await? {
            Some(listing) => listing.to_string().into_bytes(),
            None => json.to_vec(),
        })
    }

    /// A page of a history, whose entries list only the operations that the caller may see.
    pub(super) async fn history(&self, json: &[u8]) -> Result<Vec<u8>, Problem> {
        let Some(part) = &self.part else { return self.listing(json, &[]).await };
        let mut page = parse(json)?;
        for entry in page.get_mut("entries").and_then(Value::as_array_mut).into_iter().flatten() {
            let (foreign, _) = self.foreign_operations(part, entry).await?;
            if let Some(visible) = remove_operations(entry, &foreign) {
                let count = visible.len().to_string();
                visible.truncate(MAX_OUTLINES);
                visible.iter_mut().for_each(remove_values);
                entry.as_object_mut().map(|fields| fields.insert("operation_count".to_owned(), count.into()));
            }
        }
        Ok(page.to_string().into_bytes())
    }

    /// The JSON of a transaction as the caller may see it. `None` if it uses none of the caller's namespaces.
    ///
    /// A hosted member sees another's only if it has written there. Otherwise a rule that reads a shared catalogue would
    /// show who has delivered which product.
    pub(super) async fn transaction(&self, json: &[u8]) -> Result<Option<Vec<u8>>, Problem> {
        if let Some(part) = &self.part {
            return self.own_transaction(part, json).await;
        }
        let redacted = self.redacted(json).await?;
        let Some((name, json)) = self.caller.hosted_member().zip(redacted.as_deref()) else { return Ok(redacted) };
        let transaction = parse(json)?;
        Ok(redacted.filter(|_| concerns(&transaction, name, operations(&transaction).any(is_write))))
    }

    /// Like [`Self::transaction`], but each operation is judged alone. Conditions do not make a transaction visible, or
    /// the guards would show every payment.
    async fn own_transaction(&self, part: &OwnPart, json: &[u8]) -> Result<Option<Vec<u8>>, Problem> {
        let unmarked = self.without_marker(json)?;
        let json = unmarked.as_deref().unwrap_or(json);
        let mut transaction = parse(json)?;
        let (foreign, writes_own) = self.foreign_operations(part, &transaction).await?;
        if !concerns(&transaction, part.name(), writes_own) {
            return Ok(None);
        }
        if foreign.is_empty() {
            return Ok(Some(json.to_vec()));
        }
        remove_operations(&mut transaction, &foreign);
        renumber_instructions(&mut transaction, &foreign);
        if let Some(instructions) = transaction.get_mut("instructions").and_then(Value::as_array_mut) {
            instructions.retain(|it| it.get("operation").is_some_and(Value::is_string));
        }
        // These describe operations in the system namespace, which are foreign.
        if let Some(fields) = transaction.as_object_mut() {
            fields.retain(|name, _| !matches!(name.as_str(), "step" | "set_rules"));
        }
        Ok(mark_redacted(transaction))
    }

    async fn redacted(&self, json: &[u8]) -> Result<Option<Vec<u8>>, Problem> {
        let unmarked = self.without_marker(json)?;
        let json = unmarked.as_deref().unwrap_or(json);
        let Some(transaction) = self.without_hidden(json, &[]).await? else {
            return Ok(Some(json.to_vec()));
        };
        let is_visible = transaction.pointer("/operations/0").is_some();
        Ok(mark_redacted(transaction).filter(|_| is_visible))
    }

    /// The JSON of a transaction without the gateway's marker. `None` if there is nothing to remove.
    fn without_marker(&self, json: &[u8]) -> Result<Option<Vec<u8>>, Problem> {
        if self.is_unlimited() || self.member.markers().is_none() {
            return Ok(None);
        }
        let mut transaction = parse(json)?;
        let operations = transaction.get_mut("operations");
        let removed = operations.map(|operations| self.remove_marker(operations)).unwrap_or_default();
        if removed.is_empty() {
            return Ok(None);
        }
        if let Some(index) = transaction.get_mut("failed_operation") {
            *index = index_without(index, &removed).into();
        }
        renumber_instructions(&mut transaction, &removed);
        Ok(Some(transaction.to_string().into_bytes()))
    }

    /// Removes the operations on a marker if there are others, so that a caller's own write does not count as using
    /// the idempotency namespace. Returns their indexes.
    fn remove_marker(&self, operations: &mut Value) -> Vec<usize> {
        let markers = self.member.markers().filter(|_| self.shared.is_none());
        let Some((markers, operations)) = markers.zip(operations.as_array_mut()) else {
            return Vec::new();
        };
        let is_marker = |operation: &Value| {
            let text = |name| operation.get(name).and_then(Value::as_str).unwrap_or_default();
            markers.reserves(text("namespace"), text("key").as_bytes())
        };
        if operations.iter().all(is_marker) {
            return Vec::new();
        }
        let removed = operations.iter().enumerate().filter(|&(_, operation)| is_marker(operation));
        let removed = Vec::from_iter(removed.map(|(index, _)| index));
        operations.retain(|operation| !is_marker(operation));
        removed
    }

    /// `None` if there is nothing to remove.
    async fn without_hidden(&self, json: &[u8], also: &[String]) -> Result<Option<Value>, Problem> {
        if self.is_unlimited() {
            return Ok(None);
        }
        let mut value = parse(json)?;
        let mut hidden = self.hidden_among(namespaces_in(&mut value)).await?;
        hidden.retain(|name| !also.contains(name));
        let operations = operations(&value).enumerate();
        let is_hidden = |operation| namespace_of(operation, "operations").is_some_and(|name| hidden.contains(name));
        let removed = Vec::from_iter(operations.filter(|(_, operation)| is_hidden(operation)).map(|(index, _)| index));
        retain(&mut value, "", &mut |name| !hidden.contains(name));
        renumber_instructions(&mut value, &removed);
        Ok((!hidden.is_empty()).then_some(value))
    }

    async fn hidden_among(&self, names: BTreeSet<String>) -> Result<BTreeSet<String>, Problem> {
        let mut hidden = BTreeSet::new();
        for name in names {
            match Namespace::new(name.as_str()) {
                Ok(namespace) if self.includes(&namespace).await? => {}
                _ => drop(hidden.insert(name)),
            }
        }
        Ok(hidden)
    }
}

fn operations(json: &Value) -> impl Iterator<Item = &Value> {
    json.get("operations").and_then(Value::as_array).into_iter().flatten()
}

fn is_write(operation: &Value) -> bool {
    operation.get("kind").is_some_and(|kind| kind != "require")
}

/// An operation in JSON, as far as scopes need it: a missing value is empty, and every condition is `present`.
pub(super) fn operation_of(json: &Value) -> Option<Operation> {
    let bytes = |field| match json.get(field)? {
        Value::String(text) => Some(text.clone().into_bytes()),
        other => hex::decode(other.get("hex")?.as_str()?).ok(),
    };
    let namespace = Namespace::new(json.get("namespace")?.as_str()?).ok()?;
    let key = bytes("key")?;
    Some(match json.get("kind").and_then(Value::as_str) {
        _ if !is_write(json) => Operation::Require { namespace, key, condition: Condition::Present },
        Some("delete") => Operation::Delete { namespace, key },
        _ => Operation::Put { namespace, key, value: bytes("value").unwrap_or_default() },
    })
}

/// Whether the member `name` has sent the transaction, or it was applied and writes in that member's scope.
fn concerns(transaction: &Value, name: &str, writes_in_scope: bool) -> bool {
    let is = |field, value: &str| transaction.get(field).is_some_and(|it| it == value);
    is("member", name) || (writes_in_scope && is("status", "applied"))
}

/// Removes the operations at the ascending `indexes`, and returns the others.
fn remove_operations<'a>(json: &'a mut Value, indexes: &[usize]) -> Option<&'a mut Vec<Value>> {
    let operations = json.get_mut("operations")?.as_array_mut()?;
    let mut positions = 0..;
    operations.retain(|_| positions.next().is_some_and(|index| indexes.binary_search(&index).is_err()));
    Some(operations)
}

pub(super) fn remove_values(operation: &mut Value) {
    operation.as_object_mut().map(|fields| fields.remove("value"));
    operation.pointer_mut("/condition/value").map(Value::take);
}

/// The JSON of a transaction that has lost operations, without the fields that would tell of them.
fn mark_redacted(mut transaction: Value) -> Option<Vec<u8>> {
    let only_reads = !operations(&transaction).any(is_write);
    let fields = transaction.as_object_mut()?;
    // The memo describes the writes, and the sender may not even know that a rule reads the caller's namespace.
    if only_reads {
        fields.insert("memo".to_owned(), "".into());
    }
    // The cause of a failure may describe another namespace.
    fields.retain(|name, _| !matches!(name.as_str(), "detail" | "detail_message" | "rule"));
    fields.insert("failed_operation".to_owned(), Value::Null);
    // With the nonce, a guess at the hidden operations could be checked against the id.
    fields.insert("nonce".to_owned(), "".into());
    fields.insert("redacted".to_owned(), true.into());
    Some(transaction.to_string().into_bytes())
}

/// What an operation's index becomes without the operations at `removed`. `None` if it is among them. A marker need not
/// be last, because the reads that rules need are declared after it.
fn index_without(index: &Value, removed: &[usize]) -> Option<String> {
    let index = index.as_str()?.parse::<usize>().ok().filter(|index| !removed.contains(index))?;
    let earlier = removed.iter().filter(|other| **other < index).count();
    Some(index.checked_sub(earlier)?.to_string())
}

/// Makes the instructions of `transaction` name their puts again, once the operations at `removed` are gone.
fn renumber_instructions(transaction: &mut Value, removed: &[usize]) {
    let instructions = transaction.get_mut("instructions").and_then(Value::as_array_mut).into_iter().flatten();
    for index in instructions.filter_map(|instruction| instruction.get_mut("operation")) {
        *index = index_without(index, removed).into();
    }
}

fn namespaces_in(value: &mut Value) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    retain(value, "", &mut |name| {
        names.insert(name.to_owned());
        true
    });
    names
}

/// Removes, at any depth, what belongs to a namespace that `keep` refuses. Returns false if that is `value` itself.
/// `field` is the name under which `value` or its array stands. Users' data cannot imitate a field: it is in strings.
fn retain(value: &mut Value, field: &str, keep: &mut impl FnMut(&str) -> bool) -> bool {
    match value {
        Value::Array(items) => items.retain_mut(|item| retain(item, field, keep)),
        Value::Object(fields) => fields.retain(|name, item| retain(item, name, keep)),
        _ => {}
    }
    namespace_of(value, field).is_none_or(keep)
}

fn namespace_of<'a>(value: &'a Value, field: &str) -> Option<&'a str> {
    let text = |name| value.get(name)?.as_str();
    match (field, text("namespace")) {
        ("namespaces", _) => text("name"),
        ("sharded" | "ruled", _) => value.as_str(),
        // Every payment requires the policy of its namespace, which is a record of the system namespace.
        (_, system @ Some(SYSTEM_NAMESPACE)) if text("kind") == Some("require") => {
            text("key").and_then(|key| key.strip_prefix("policy/")).or(system)
        }
        (_, namespace) => namespace,
    }
}

pub(super) fn parse(json: &[u8]) -> Result<Value, Problem> {
    serde_json::from_slice(json).map_err(|_| unavailable("a node's answer is not JSON"))
}

pub(super) fn foreign_transaction() -> Problem {
    Problem::new(FORBIDDEN, "the transaction has operations that this token may not read")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_follows_its_operation_and_never_names_a_removed_one() {
        let indexes = ["0", "1", "2", "3"].map(|index| index_without(&Value::from(index), &[1, 2]));
        assert_eq!(indexes, [Some("0".to_owned()), None, None, Some("1".to_owned())]);
        assert_eq!(index_without(&Value::Null, &[1, 2]), None);
    }
}
