//! The JSON form of asset instructions.

use quipu_ledger::asset::{self, Account, AccountStatus, Amount, AssetAction, FoundInstruction};
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Owner;
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::server::json::{Decimal, Number};

/// An instruction of a transaction. It took effect only if the transaction was applied.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct InstructionView {
    /// The index of its put among the transaction's operations.
    operation: Number,
    #[serde(flatten)]
    content: InstructionContent,
}

/// What an instruction asks for. A field is null or absent if the kind does not have it.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct InstructionContent {
    namespace: String,
    /// The owner for whom the sender acted. Each owner has its own ids.
    owner: String,
    id: String,
    /// `define`, `open`, `transfer`, `hold`, `post`, `void`, `freeze`, `unfreeze`, `order`, `close`, `refund`,
    /// `nominate`, `takeover`, `allow` or `revoke`. An issue is a transfer from the issuer, and a draw one with a `spender`.
    kind: &'static str,
    asset: String,
    /// The account that is created, frozen, unfrozen, closed or nominated, or whose allowance changes.
    account: Option<String>,
    /// The payer's account. In a `takeover` it is the new issuer, who pays the amount issued to the old one.
    from: Option<String>,
    /// The payee's account.
    to: Option<String>,
    /// The amount; also null if the asset's decimal places are not known.
    amount: Option<Decimal>,
    /// The amount in the asset's smallest unit.
    #[schema(pattern = "^[0-9]+$")]
    units: Option<String>,
    /// The deadline of a `hold` or an `allow`, in milliseconds since the Unix epoch.
    deadline: Option<Number>,
    /// The id of the hold that a `post` or a `void` ends.
    hold: Option<String>,
    /// The asset's decimal places; null if they are not known.
    decimals: Option<Number>,
    /// The issuer's account; null if it is not known.
    issuer: Option<String>,
    /// The cap that a `define` sets.
    cap: Option<Decimal>,
    /// The instruction in words, with control characters escaped.
    text: String,
    /// The status that a `freeze`, an `unfreeze` or a `close` gives the account.
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<&'static str>,
    /// The id of the payment that a `refund` pays back.
    #[serde(skip_serializing_if = "Option::is_none")]
    original: Option<String>,
    /// The owner of that id.
    #[serde(skip_serializing_if = "Option::is_none")]
    original_owner: Option<String>,
    /// The spender of an `allow` or a `revoke`, or of a `transfer` that is drawn under an allowance.
    #[serde(skip_serializing_if = "Option::is_none")]
    spender: Option<String>,
}

/// The `instructions` of a transaction, in the form of the HTTP API: an array, which is empty if there are none.
///
/// Unlike a node, this function knows no state, so it takes an asset's definition from the transaction's
/// [guards](asset::guards). Without them, `amount` is null, and `text` says that the put may be ordinary data.
/// `membership` shortens the names of owners.
#[must_use]
pub fn instructions_json(operations: &[Operation], membership: Option<&Membership>) -> Value {
    json!(instruction_views(&asset::instructions_in(operations), membership))
}

pub(super) fn instruction_views(found: &[FoundInstruction], membership: Option<&Membership>) -> Vec<InstructionView> {
    let view = |found: &FoundInstruction| InstructionView {
        operation: found.operation.into(),
        content: InstructionContent::new(found, membership),
    };
    found.iter().map(view).collect()
}

/// The accounts that an action names.
#[derive(Clone, Copy, Default)]
pub(super) struct NamedAccounts<'a> {
    subject: Option<&'a Account>,
    from: Option<&'a Account>,
    to: Option<&'a Account>,
}

impl<'a> NamedAccounts<'a> {
    pub(super) fn of(action: &'a AssetAction) -> Self {
        let mut named = Self::default();
        match action {
            AssetAction::Define(definition) => named.subject = Some(&definition.issuer),
            AssetAction::Open(account)
            | AssetAction::Freeze(account, _)
            | AssetAction::Close(account)
            | AssetAction::Allow { account, .. }
            | AssetAction::Nominate(Some(account)) => named.subject = Some(account),
            AssetAction::Transfer(payment)
            | AssetAction::Hold { payment, .. }
            | AssetAction::Post { payment, .. }
            | AssetAction::Draw(payment)
            | AssetAction::Order(payment)
            | AssetAction::Refund { payment, .. } => {
                named.from = Some(&payment.from);
                named.to = Some(&payment.to);
            }
            AssetAction::Void { from, to, .. } | AssetAction::TakeOver { from: to, to: from, .. } => {
                named.from = Some(from);
                named.to = Some(to);
            }
            _ => {}
        }
        named
    }

    pub(super) fn any(self, is_wanted: impl Fn(&Account) -> bool) -> bool {
        [self.subject, self.from, self.to].into_iter().flatten().any(is_wanted)
    }
}

impl InstructionContent {
    pub(super) fn new(found: &FoundInstruction, membership: Option<&Membership>) -> Self {
        let mut found = found.clone();
        let action = &found.instruction.action;
        let mut cap = None;
        let mut deadline = None;
        let mut status = None;
        let mut refunded = None;
        let (kind, amount, hold) = match action {
            AssetAction::Define(definition) => {
                // If the name is taken, the asset's definition is not the one that this instruction asks for.
                found.definition = found.definition.take().map(|_| definition.clone());
                cap = definition.cap.map(|cap| Decimal::new(definition.decimals, cap.units()));
                found.later_issuer = None;
                ("define", None, None)
            }
            AssetAction::Open(_) => ("open", None, None),
            AssetAction::Transfer(payment) | AssetAction::Draw(payment) => ("transfer", Some(payment.amount), None),
            AssetAction::Hold { payment, deadline: time } => {
                deadline = Some((*time).into());
                ("hold", Some(payment.amount), None)
            }
            AssetAction::Post { hold, payment } => ("post", Some(payment.amount), Some(hold)),
            AssetAction::Void { hold, .. } => ("void", None, Some(hold)),
            AssetAction::Freeze(_, scope) => {
                status = Some(scope.map(AccountStatus::from));
                (scope.map_or("unfreeze", |_| "freeze"), None, None)
            }
            AssetAction::Order(payment) => ("order", Some(payment.amount), None),
            AssetAction::Close(_) => {
                status = Some(Some(AccountStatus::Closed));
                ("close", None, None)
            }
            AssetAction::Refund { original, payment } => {
                refunded = Some(original);
                ("refund", Some(payment.amount), None)
            }
            AssetAction::Nominate(_) => ("nominate", None, None),
            AssetAction::TakeOver { issued, .. } => ("takeover", *issued, None),
            AssetAction::Allow { grant: Some(grant), .. } => {
                deadline = Some(grant.deadline.into());
                ("allow", Some(grant.limit), None)
            }
            AssetAction::Allow { .. } => ("revoke", None, None),
            _ => ("unknown", None, None),
        };
        let definition = match action {
            AssetAction::Define(definition) => Some(definition),
            _ => found.definition.as_ref(),
        };
        let named = NamedAccounts::of(action);
        let text = |account| account_text(account, membership);
        let decimals = definition.map(|definition| definition.decimals);
        let units = amount.map(Amount::units);
        Self {
            namespace: found.namespace.to_string(),
            owner: owner_text(&found.id.owner, membership),
            id: found.id.id.as_str().to_owned(),
            kind,
            asset: found.instruction.asset.as_str().to_owned(),
            account: named.subject.map(text),
            from: named.from.map(text),
            to: named.to.map(text),
            amount: decimals.zip(units).map(|(decimals, units)| Decimal::new(decimals, units)),
            units: units.map(|units| units.to_string()),
            deadline,
            hold: hold.map(|hold| hold.as_str().to_owned()),
            decimals: decimals.map(Number::from),
            issuer: definition.map(|definition| text(found.issuer().unwrap_or(&definition.issuer))),
            cap,
            text: found.to_string(),
            status: status.map(AccountStatus::name),
            original: refunded.map(|original| original.id.as_str().to_owned()),
            original_owner: refunded.map(|original| owner_text(&original.owner, membership)),
            spender: spender(&found).map(|spender| owner_text(spender, membership)),
        }
    }
}

const fn spender(found: &FoundInstruction) -> Option<&Owner> {
    match &found.instruction.action {
        AssetAction::Allow { spender, .. } => Some(spender),
        AssetAction::Draw(_) => Some(&found.id.owner),
        _ => None,
    }
}

fn owner_text(owner: &Owner, membership: Option<&Membership>) -> String {
    match (membership, owner) {
        (Some(membership), _) => owner.to_text(membership),
        // Without its prefix, such a name could pass for an organisation.
        (None, Owner::Member(name)) if name.as_str().contains(':') => format!("member:{}", name.as_str()),
        (None, Owner::Member(name)) => name.as_str().to_owned(),
        (None, Owner::Organisation(name)) => format!("organisation:{}", name.as_str()),
    }
}

fn account_text(account: &Account, membership: Option<&Membership>) -> String {
    let owner = owner_text(&account.owner, membership);
    match &account.label {
        Some(label) => format!("{owner}/{}", label.as_str()),
        None => owner,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quipu_ledger::asset::{AssetDefinition, Instruction, InstructionId, Payment};
    use quipu_ledger::operation::Namespace;
    use quipu_ledger::policy::Name;

    use super::*;

    /// A payment of 1250 units and its two guards. `name` is the asset, the owner and the id.
    fn guarded_payment(namespace: &str, name: &str) -> [Operation; 3] {
        let namespace = Namespace::new(namespace).unwrap();
        let name = Name::new(name).unwrap();
        let owner = Owner::Member(name.clone());
        let account = Account { owner: owner.clone(), label: None };
        let issuer = account.clone();
        let decimals = 2.try_into().unwrap();
        let definition = AssetDefinition { issuer, decimals, cap: None };
        let [policy, definition] = asset::guards(&namespace, &name, &definition).unwrap();
        let from = account.clone();
        let to = account;
        let amount = Amount::new(1250).unwrap();
        let asset = name.clone();
        let action = AssetAction::Transfer(Payment { from, to, amount });
        let put = Instruction { asset, action }.to_put(&namespace, &InstructionId { owner, id: name });
        [put, policy, definition]
    }

    proptest! {
        #[test]
        fn an_amount_needs_both_guards_of_its_own_namespace_and_asset(
            name in "(?s).{1,15}",
            has_policy: bool,
            has_definition: bool,
        ) {
            let [put, policy, definition] = guarded_payment("cash", &name);
            let [_, other_policy, other_namespace] = guarded_payment("other", &name);
            let [_, _, other_asset] = guarded_payment("cash", &format!("{name}x"));
            let mut operations = vec![other_policy, other_namespace, other_asset, put];
            operations.extend(has_policy.then_some(policy));
            operations.extend(has_definition.then_some(definition));
            let found = &instructions_json(&operations, None)[0];
            prop_assert_eq!((&found["operation"], &found["id"]), (&json!("3"), &json!(name)));
            prop_assert_eq!(&found["amount"], &json!((has_policy && has_definition).then_some("12.50")));
            prop_assert!(!found["text"].as_str().unwrap().contains(char::is_control));
        }
    }
}
