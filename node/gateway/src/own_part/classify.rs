//! Decides what an operation is to a member, from its bytes alone. What does not decode is foreign.

use quipu_ledger::asset::{Account, AssetAction, Instruction, InstructionId, RecordKey, decode};
use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::{Name, Owner};

/// How a namespace is divided among its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Division {
    /// A member has the keys that begin with its name and a slash.
    Keys,
    /// It has the policy `assets`. A member has its ids, and the instructions that name one of its accounts.
    Instructions,
    /// It is the companion of such a namespace. A member has the records of its accounts.
    Balances,
    /// It cannot be divided, for this reason.
    Impossible(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    Own,
    /// A condition that every caller may state: on a policy, on rules, or on an asset's definition or issuer.
    Common,
    Foreign,
}

/// `name`, if its member can have a part. That of `farm/a` would lie within that of `farm`.
pub(super) fn part_name(name: String) -> Option<Name> {
    Name::new(name).ok().filter(|name| !name.as_str().contains('/'))
}

/// The namespace whose policy or rules `operation` requires.
pub(super) fn described_namespace(operation: &Operation) -> Option<Namespace> {
    let key = operation.key();
    let name = key.strip_prefix(b"policy/").or_else(|| key.strip_prefix(b"rules/"))?;
    let is_condition = operation.namespace().as_str() == SYSTEM_NAMESPACE && !operation.writes();
    Namespace::new(str::from_utf8(name).ok()?).ok().filter(|_| is_condition)
}

/// `division` is that of the operation's namespace.
pub(super) fn classify(member: &Name, division: Division, operation: &Operation) -> Relation {
    let key = operation.key();
    let is_own = match division {
        Division::Keys => key.strip_prefix(member.as_str().as_bytes()).is_some_and(|rest| rest.starts_with(b"/")),
        Division::Instructions => {
            let is_named = |action| accounts(&action).into_iter().flatten().any(|it| is_member(&it.owner, member));
            has_own_id(member, key) || action_of(operation).is_some_and(is_named)
        }
        Division::Balances if !operation.writes() => match decode(key) {
            Ok(RecordKey::Asset(_) | RecordKey::Issuer(_)) => return Relation::Common,
            Ok(RecordKey::Account(account, _) | RecordKey::Status(account, _)) => is_member(&account.owner, member),
            _ => false,
        },
        Division::Balances | Division::Impossible(_) => false,
    };
    if is_own { Relation::Own } else { Relation::Foreign }
}

/// Whether the member may send `operation`. Its instructions may only open, close or transfer from an own account,
/// because the refusals of the others show which ids and holds exist.
pub(super) fn may_send(member: &Name, division: Division, operation: &Operation) -> bool {
    if division != Division::Instructions || !operation.writes() {
        return classify(member, division, operation) != Relation::Foreign;
    }
    let account = match action_of(operation) {
        Some(AssetAction::Open(account) | AssetAction::Close(account)) => account,
        Some(AssetAction::Transfer(payment)) => payment.from,
        _ => return false,
    };
    has_own_id(member, operation.key()) && is_member(&account.owner, member)
}

fn is_member(owner: &Owner, member: &Name) -> bool {
    matches!(owner, Owner::Member(name) if name == member)
}

fn has_own_id(member: &Name, key: &[u8]) -> bool {
    decode(key).is_ok_and(|id: InstructionId| is_member(&id.owner, member))
}

fn action_of(operation: &Operation) -> Option<AssetAction> {
    let Operation::Put { key, value, .. } = operation else { return None };
    decode::<InstructionId>(key).ok()?;
    decode(value).ok().map(|instruction: Instruction| instruction.action)
}

/// The accounts that an action names.
const fn accounts(action: &AssetAction) -> [Option<&Account>; 2] {
    match action {
        AssetAction::Define(definition) => [Some(&definition.issuer), None],
        AssetAction::Open(account)
        | AssetAction::Freeze(account, _)
        | AssetAction::Close(account)
        | AssetAction::Allow { account, .. }
        | AssetAction::Nominate(Some(account)) => [Some(account), None],
        AssetAction::Transfer(payment)
        | AssetAction::Hold { payment, .. }
        | AssetAction::Post { payment, .. }
        | AssetAction::Draw(payment)
        | AssetAction::Order(payment)
        | AssetAction::Refund { payment, .. } => [Some(&payment.from), Some(&payment.to)],
        AssetAction::Void { from, to, .. } | AssetAction::TakeOver { from, to, .. } => [Some(from), Some(to)],
        _ => [None, None],
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quipu_ledger::asset::{Amount, Payment};
    use quipu_ledger::codec;
    use quipu_ledger::operation::Condition;

    use super::*;

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    fn owners() -> impl Strategy<Value = Owner> {
        let names = prop::sample::select(&["farm", "farm-a", "farm-a/x", "farm-ab"][..]).prop_map(name);
        prop_oneof![names.clone().prop_map(Owner::Member), names.prop_map(Owner::Organisation)]
    }

    #[test]
    fn a_name_with_a_slash_has_no_part() {
        assert_eq!(["farm-a", "farm/a"].map(|text| part_name(text.to_owned())), [Some(name("farm-a")), None]);
    }

    proptest! {
        #[test]
        fn a_transfer_is_own_to_its_parties_and_only_the_payer_may_send_it(
            [from, to, sender] in [owners(), owners(), owners()],
            label in prop::option::of(Just(name("farm-a"))),
        ) {
            let own = Owner::Member(name("farm-a"));
            let account = |owner: &Owner| Account { owner: owner.clone(), label: label.clone() };
            let payment = Payment { from: account(&from), to: account(&to), amount: Amount::new(1).unwrap() };
            let id = InstructionId { owner: sender.clone(), id: name("farm-a") };
            let namespace = Namespace::new("cash").unwrap();
            let put = |action| Instruction { asset: name("EUR"), action }.to_put(&namespace, &id);
            let transfer = put(AssetAction::Transfer(payment.clone()));
            let is_own = classify(own.name(), Division::Instructions, &transfer) == Relation::Own;
            prop_assert_eq!(is_own, [&from, &to, &sender].contains(&&own));
            prop_assert_eq!(may_send(own.name(), Division::Instructions, &transfer), from == own && sender == own);
            prop_assert!(!may_send(own.name(), Division::Instructions, &put(AssetAction::Draw(payment))));

            let key = codec::encode(&RecordKey::Account(account(&to), name("EUR")));
            let balance = Operation::Require { namespace, key, condition: Condition::Present };
            prop_assert_eq!(may_send(own.name(), Division::Balances, &balance), to == own);
        }

        #[test]
        fn other_bytes_are_foreign(key in "(farm-a)?(/|[^/]{0,3}).{0,3}", value: Vec<u8>) {
            let is_own = key.starts_with("farm-a/");
            let put = Operation::Put { namespace: Namespace::new("events").unwrap(), key: key.into(), value };
            prop_assert_eq!(may_send(&name("farm-a"), Division::Keys, &put), is_own);
            for division in [Division::Instructions, Division::Balances, Division::Impossible("")] {
                prop_assert_eq!(classify(&name("farm-a"), division, &put), Relation::Foreign);
            }
        }
    }
}
