//! The variables of a rule, and the CEL values of a sender, a time and an instruction.

use quipu_crypto::id::TimeMs;

use crate::applications::asset::{Account, Amount, AssetAction, Grant, Instruction, InstructionId, Payment};
use crate::applications::cel::{Decimal, Value};
use crate::applications::policy::Owner;
use crate::chain::level::Level;
use crate::chain::membership::Member;

pub(super) const NAMES: [&str; 9] = ["op", "key", "old", "old_raw", "new", "new_raw", "sender", "time", "memo"];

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
/// on hold, keep an allowance alive, or obstruct the issuer's controls.
pub(super) fn instruction(id: &InstructionId, instruction: &Instruction, level: Level) -> Option<Value> {
    let about = |subject: &Account| vec![("account", account(subject))];
    let (action, mut fields) = match &instruction.action {
        AssetAction::Define(definition) => ("define", about(&definition.issuer)),
        AssetAction::Open(opened) => ("open", about(opened)),
        AssetAction::Transfer(payment) | AssetAction::Draw(payment) => ("transfer", payment_fields(payment)),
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
        AssetAction::Allow { account: payer, spender, grant } => {
            let Grant { limit, deadline } = (*grant)?;
            let spender = spender.qualified_name().into();
            (
                "allow",
                vec![
                    ("account", account(payer)),
                    ("spender", spender),
                    ("limit", units(limit)),
                    ("deadline", time(deadline)),
                ],
            )
        }
        AssetAction::Void { .. } | AssetAction::Freeze(..) | AssetAction::Order(_) => return None,
    };
    fields.extend(match &instruction.action {
        AssetAction::Draw(_) => Some(("spender", id.owner.qualified_name().into())),
        _ if level < Level::APPLICATIONS => None,
        AssetAction::Post { hold, .. } => Some(("hold", hold.as_str().into())),
        AssetAction::Refund { original, .. } => Some(("original", original.id.as_str().into())),
        _ => None,
    });
    fields.extend([("action", action.into()), ("asset", instruction.asset.as_str().into())]);
    Some(Value::record(fields))
}

/// The value of `old` or `new` for an owner record.
pub(super) fn owner(record: &[u8]) -> Option<Value> {
    Some(Value::record([("owner", Owner::decode(record).ok()?.qualified_name().into())]))
}

fn units(amount: Amount) -> Value {
    Value::Decimal(Decimal::from_u128(amount.units().unsigned_abs()).expect("an amount has at most 38 digits"))
}

fn payment_fields(Payment { from, to, amount }: &Payment) -> Vec<(&'static str, Value)> {
    vec![("amount", units(*amount)), ("from", account(from)), ("to", account(to))]
}

fn account(Account { owner, label }: &Account) -> Value {
    let label = label.as_ref().map_or(Value::Null, |label| label.as_str().into());
    Value::record([("label", label), ("owner", owner.qualified_name().into())])
}
