//! The variables of a rule, and the CEL values of a sender, a time and an instruction.

use quipu_crypto::id::TimeMs;

use crate::applications::asset::{Account, AssetAction, Instruction, Payment};
use crate::applications::cel::{Decimal, Value};
use crate::chain::membership::Member;

pub(super) const NAMES: [&str; 8] = ["op", "key", "old", "old_raw", "new", "new_raw", "sender", "time"];

pub(super) fn sender(member: &Member) -> Value {
    let mut roles: Vec<&str> = member.roles.iter().map(String::as_str).collect();
    roles.sort_unstable();
    Value::record([
        ("member", member.name.as_str().into()),
        ("organisation", member.organisation.as_str().into()),
        ("roles", Value::List(roles.into_iter().map(Value::from).collect())),
    ])
}

pub(super) fn time(time: TimeMs) -> Value {
    Value::Int(i64::try_from(time.get()).unwrap_or(i64::MAX))
}

/// The value of `new` in an assets namespace. `None` for the actions that run no rules, so that no rule can keep funds
/// on hold or obstruct the issuer's controls.
pub(super) fn instruction(instruction: &Instruction) -> Option<Value> {
    let about = |subject: &Account| vec![("account", account(subject))];
    let (action, mut fields) = match &instruction.action {
        AssetAction::Define(definition) => ("define", about(&definition.issuer)),
        AssetAction::Open(opened) => ("open", about(opened)),
        AssetAction::Transfer(payment) => ("transfer", payment_fields(payment)),
        AssetAction::Hold { payment, deadline } => {
            let mut fields = payment_fields(payment);
            fields.push(("deadline", time(*deadline)));
            ("hold", fields)
        }
        AssetAction::Post { payment, .. } => ("post", payment_fields(payment)),
        AssetAction::Close(closed) => ("close", about(closed)),
        AssetAction::Refund { payment, .. } => ("refund", payment_fields(payment)),
        AssetAction::Nominate(nominee) => ("nominate", nominee.as_ref().map(about).unwrap_or_default()),
        AssetAction::TakeOver { to, .. } => ("takeover", about(to)),
        AssetAction::Void { .. } | AssetAction::Freeze(..) | AssetAction::Order(_) => return None,
    };
    fields.extend([("action", action.into()), ("asset", instruction.asset.as_str().into())]);
    Some(Value::record(fields))
}

fn payment_fields(Payment { from, to, amount }: &Payment) -> Vec<(&'static str, Value)> {
    let amount = Decimal::from_u128(amount.units().unsigned_abs()).expect("an amount has at most 38 digits");
    vec![
        ("amount", Value::Decimal(amount)),
        ("from", account(from)),
        ("to", account(to)),
    ]
}

fn account(Account { owner, label }: &Account) -> Value {
    let label = label.as_ref().map_or(Value::Null, |label| label.as_str().into());
    Value::record([("label", label), ("owner", owner.qualified_name().into())])
}
