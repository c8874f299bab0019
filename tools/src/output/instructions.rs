//! The asset instructions of a transaction, in words and in JSON.
//!
//! A put counts as an instruction only if the transaction has its guards, and as made only if the transaction was
//! applied. Anyone can put the same bytes into an ordinary namespace, where they pay nothing. An `outcome` of `None`
//! stands for a transaction that has not been executed.

use quipu_ledger::asset::{AssetAction, FoundInstruction, RecordKey, guards, instructions_in, issuer_guard};
use quipu_ledger::codec;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Policy;
use quipu_ledger::result::Outcome;
use quipu_node::api::http::instructions_json;
use serde_json::{Value, json};

use super::format::{time_text, with_fields};

/// The instructions that have their guards.
pub(crate) fn guarded(operations: &[Operation]) -> Vec<FoundInstruction> {
    let mut found = instructions_in(operations);
    found.retain(|found| found.definition.is_some());
    found
}

/// The two guards of an instruction that has them: on the namespace's policy, and on the asset's definition.
fn guards_of(found: &FoundInstruction) -> Option<[Operation; 2]> {
    guards(&found.namespace, &found.instruction.asset, found.definition.as_ref()?)
}

/// The third guard, on the issuer who has taken the asset over.
fn issuer_guard_of(found: &FoundInstruction) -> Option<Operation> {
    issuer_guard(&found.namespace, &found.instruction.asset, found.later_issuer.as_ref()?)
}

/// Whether `operation` is a condition on the status or the allowance that the instruction replaces.
fn is_precondition(operation: &Operation, found: &FoundInstruction) -> bool {
    let asset = found.instruction.asset.clone();
    let record = match found.instruction.action.clone() {
        AssetAction::Freeze(account, _) => RecordKey::Status(account, asset),
        AssetAction::Allow { account, spender, .. } => RecordKey::Allowance(account, asset, spender),
        _ => return false,
    };
    let balances = Policy::Assets.companion(&found.namespace);
    !operation.writes() && balances.as_ref() == Some(operation.namespace()) && operation.key() == codec::encode(&record)
}

/// The operations that [`lines`] does not put into words: all but the guarded instructions, their guards and their
/// preconditions.
pub(crate) fn other_operations(operations: &[Operation]) -> Vec<&Operation> {
    let found = guarded(operations);
    let mut guards = Vec::from_iter(found.iter().filter_map(guards_of).flatten());
    guards.extend(found.iter().filter_map(issuer_guard_of));
    let is_instruction = |index: u32| found.iter().any(|found| found.operation == index);
    let others = (0..)
        .zip(operations)
        .filter(|(index, it)| !is_instruction(*index) && !guards.contains(it))
        .filter(|(_, it)| !found.iter().any(|found| is_precondition(it, found)));
    others.map(|(_, operation)| operation).collect()
}

/// What the operation at `index` requires, if it is the guard of an instruction.
pub(crate) fn guard_text(index: Option<u32>, operations: &[Operation]) -> Option<String> {
    let operation = operations.get(usize::try_from(index?).ok()?)?;
    guarded(operations).iter().find_map(|found| {
        let [policy_guard, definition_guard] = guards_of(found)?;
        let namespace = &found.namespace;
        let asset = found.instruction.asset.quoted();
        if *operation == policy_guard {
            return Some(format!("require {namespace} to have the policy `assets`"));
        }
        if issuer_guard_of(found).as_ref() == Some(operation) {
            let issuer = found.later_issuer.as_ref()?.quoted();
            return Some(format!("require {asset} in {namespace} to have the current issuer {issuer}"));
        }
        let definition = found.definition.as_ref().filter(|_| *operation == definition_guard)?;
        let issuer = definition.issuer.quoted();
        let decimals = definition.decimals;
        let cap = definition.cap.map(|cap| format!("a cap of {}", decimals.format(cap.units())));
        Some(format!(
            "require {asset} in {namespace} to have the issuer {issuer}, {} decimal places and {}",
            decimals.places(),
            cap.as_deref().unwrap_or("no cap")
        ))
    })
}

/// A line for each instruction. Each starts with a line break.
pub(crate) fn lines(operations: &[Operation], outcome: Option<Outcome>) -> String {
    let line = |found: &FoundInstruction| {
        let label = match outcome {
            None => "requests",
            Some(_) if found.definition.is_none() => {
                return format!(
                    "\nnote          operation {} has the form of an asset instruction, but the transaction does not \
                     show that it is more than data",
                    found.operation
                );
            }
            Some(Outcome::Applied) => "made",
            Some(Outcome::Failed(_)) => "NOT made",
        };
        let until = match found.instruction.action {
            AssetAction::Hold { deadline, .. } => format!(", until {}", time_text(deadline)),
            AssetAction::Allow { grant: Some(grant), .. } => format!(", until {}", time_text(grant.deadline)),
            _ => String::new(),
        };
        format!("\n{label:<13} {found}{until}")
    };
    instructions_in(operations).iter().map(line).collect()
}

/// Adds the field `instructions` to a JSON object if there are any. Each says whether it was `made`.
pub(crate) fn add_to(
    object: Value,
    operations: &[Operation],
    outcome: Option<Outcome>,
    membership: Option<&Membership>,
) -> Value {
    let Value::Array(all) = instructions_json(operations, membership) else {
        return object;
    };
    let made = json!(outcome == Some(Outcome::Applied));
    let pairs = all.into_iter().zip(instructions_in(operations));
    let pairs = pairs.filter(|(_, found)| found.definition.is_some());
    let listed = Vec::from_iter(pairs.map(|(json, _)| with_fields(json, [("made", made.clone())])));
    if listed.is_empty() {
        return object;
    }
    with_fields(object, [("instructions", listed.into())])
}

#[cfg(test)]
mod tests {
    use quipu_ledger::asset::{Account, AssetAction, AssetDefinition, Instruction, InstructionId};
    use quipu_ledger::operation::Namespace;
    use quipu_ledger::policy::{Name, Owner};

    use super::*;

    #[test]
    fn names_in_a_guard_cannot_imitate_the_sentence() {
        let cash = Namespace::new("cash").unwrap();
        let name = |text| Name::new(text).unwrap();
        let owner = Owner::Member(name("bank, 2 decimal places"));
        let asset = name("EUR in cash");
        let issuer = Account { owner: owner.clone(), label: None };
        let action = AssetAction::Open(issuer.clone());
        let decimals = 0.try_into().unwrap();
        let cap = None;
        let guards = guards(&cash, &asset, &AssetDefinition { issuer, decimals, cap });
        let put = Instruction { asset, action }.to_put(&cash, &InstructionId { owner, id: name("1") });
        let operations: Vec<_> = [put].into_iter().chain(guards.into_iter().flatten()).collect();
        assert_eq!(
            guard_text(Some(2), &operations).unwrap(),
            r#"require "EUR in cash" in cash to have the issuer "bank, 2 decimal places", 0 decimal places and no cap"#
        );
    }
}
