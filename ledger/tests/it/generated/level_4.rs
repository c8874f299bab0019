//! The actions of level 4: short constructors, and random ones that mostly fit the state of `cash`.

use quipu_ledger::asset::{
    self, Account, Amount, AssetAction, Balance, FreezeScope, Instruction, InstructionId, Payment, RecordKey,
};
use quipu_ledger::policy::{Name, Owner};

use super::maps::Maps;
use super::names::{account, member, name, payment};

/// The details with which only level 4 refuses an instruction.
pub const NEW_DETAILS: [&str; 10] = [
    "account_closed",
    "account_frozen",
    "account_not_empty",
    "exceeds_payment",
    "issuer_mismatch",
    "no_controls",
    "not_frozen",
    "refund_mismatch",
    "unknown_account",
    "unknown_payment",
];

pub fn freeze(owner: &str) -> AssetAction {
    AssetAction::Freeze(account(owner), Some(FreezeScope::All))
}

pub fn freeze_debits(owner: &str) -> AssetAction {
    AssetAction::Freeze(account(owner), Some(FreezeScope::Debits))
}

pub fn unfreeze(owner: &str) -> AssetAction {
    AssetAction::Freeze(account(owner), None)
}

pub fn order(from: &str, to: &str, units: u128) -> AssetAction {
    AssetAction::Order(payment(from, to, units))
}

pub fn close(owner: &str) -> AssetAction {
    AssetAction::Close(account(owner))
}

/// A refund of the transfer that `to` sent under `id`.
pub fn refund(id: &str, from: &str, to: &str, units: u128) -> AssetAction {
    let (owner, id) = (member(to), name(id));
    AssetAction::Refund {
        original: InstructionId { owner, id },
        payment: payment(from, to, units),
    }
}

pub fn nominate(owner: &str) -> AssetAction {
    AssetAction::Nominate(Some(account(owner)))
}

/// The take-over of an asset without a cap.
pub fn take_over(from: &str, to: &str, issued: u128) -> AssetAction {
    AssetAction::TakeOver {
        from: account(from),
        to: account(to),
        issued: Amount::new(issued).ok(),
        limit: Amount::MAX,
    }
}

/// The action that three random numbers select, and the owner who is meant to send it. The random `payment` supplies
/// what the state does not, and the mistakes.
pub fn random_action(maps: &Maps, asset: &Name, mut payment: Payment, choices: [usize; 3]) -> (Owner, AssetAction) {
    let [kind, variant, mistake] = choices;
    let is_careful = mistake % 5 != 0;
    let (mut issuer, mut balance) = (payment.from.clone(), Balance::default());
    let (mut nominee, mut inactive) = (None::<Account>, Vec::new());
    for (key, value) in entries(maps, "cash.balance") {
        match asset::decode(key).unwrap() {
            RecordKey::Account(account, of) if of == *asset => {
                let found: Balance = asset::decode(value).unwrap();
                if found.credit_limit.is_some() {
                    (issuer, balance) = (account, found);
                }
            }
            RecordKey::Status(account, of) if of == *asset && is_careful => inactive.push(account),
            RecordKey::Nominee(of) if of == *asset && is_careful => nominee = asset::decode(value).ok(),
            _ => (),
        }
    }
    let inactive = pick(&inactive, variant).unwrap_or(&payment.from).clone();
    match kind % 16 {
        0 => (
            issuer.owner,
            AssetAction::Freeze(payment.from, Some(FreezeScope::Debits)),
        ),
        1 => (issuer.owner, AssetAction::Freeze(payment.from, Some(FreezeScope::All))),
        2..=4 => (issuer.owner, AssetAction::Freeze(inactive, None)),
        5 | 6 => (
            issuer.owner,
            AssetAction::Order(Payment {
                from: inactive,
                ..payment
            }),
        ),
        7 => {
            // A close is final, so this spares the busy accounts, which have no label.
            let closed = if payment.from.label.is_some() {
                payment.from
            } else if is_careful {
                issuer
            } else {
                inactive
            };
            (closed.owner.clone(), AssetAction::Close(closed))
        }
        8 | 9 => (issuer.owner, AssetAction::Nominate(is_careful.then_some(payment.to))),
        10 | 11 => {
            let to = nominee.unwrap_or(payment.to);
            let from = if variant % 9 == 0 { payment.from } else { issuer };
            let limit = balance
                .credit_limit
                .filter(|_| variant % 9 != 1)
                .unwrap_or(payment.amount);
            let issued = Amount::new(balance.available.unsigned_abs()).ok();
            (
                to.owner.clone(),
                AssetAction::TakeOver {
                    from,
                    to,
                    issued,
                    limit,
                },
            )
        }
        _ => {
            let paid = |value: &[u8]| asset::decode::<Instruction>(value).unwrap().action.paid();
            let stored = entries(maps, "cash").map(|(key, value)| (key, paid(value)));
            let stored = Vec::from_iter(stored.filter(|(_, paid)| paid.is_some() || !is_careful));
            let (owner, id) = (payment.to.owner.clone(), name("none"));
            let mut original = InstructionId { owner, id };
            if let Some((key, paid)) = pick(&stored, variant) {
                original = asset::decode(key).unwrap();
                if let Some((_, paid)) = paid.clone().filter(|_| is_careful) {
                    (payment.from, payment.to) = (paid.to, paid.from);
                }
            }
            (payment.from.owner.clone(), AssetAction::Refund { original, payment })
        }
    }
}

fn entries<'m>(maps: &'m Maps, space: &'m str) -> impl Iterator<Item = (&'m [u8], &'m [u8])> {
    let entries = maps.state.iter().filter(move |(key, _)| key.namespace() == space);
    entries.map(|(key, stored)| (key.key(), stored.value.as_slice()))
}

fn pick<T>(choices: &[T], number: usize) -> Option<&T> {
    choices.get(number.checked_rem(choices.len())?)
}
