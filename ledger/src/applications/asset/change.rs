//! What an applied instruction does to each of its records, stated for one record at a time.
//!
//! [`Instruction::apply`] needs all of an instruction's records, because it also decides whether the instruction
//! succeeds. Once that is known, each record can be followed on its own, which lets an audit partition them by key.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{AccountStatus, Allowance, Amount, AssetAction, Balance, Instruction, InstructionId, OpenHold};
use crate::applications::policy::Name;
use crate::encoding::codec;

/// The change of one record.
pub(crate) enum RecordChange {
    Create(Vec<u8>),
    Remove,
    Balance(BalanceChange),
}

/// The change of an account, an allowance or a refunded amount. It is opaque, and applied with [`RunningBalance::apply`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalanceChange(Step);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Step {
    Open {
        credit_limit: Option<Amount>,
    },
    Credit(Amount),
    Debit(Amount),
    Hold(Name, Amount),
    /// Ends a hold. What was not paid becomes available again.
    Release {
        hold: Name,
        paid: Option<Amount>,
    },
    /// Adds to the available amount and replaces the limit, for either account of a take-over.
    TakeOver(i128, Option<Amount>),
    /// Adds to a payment's refunded amount.
    Refund(Amount),
    /// Replaces an allowance.
    Grant(Allowance),
    /// Lowers an allowance.
    Draw(Amount),
}

/// An account's balance as its changes give it. It keeps the amount of each open hold, which a release does not state.
#[derive(Debug, Default)]
pub struct RunningBalance {
    balance: Balance,
    holds: BTreeMap<Name, i128>,
    /// The sum so far, if the record is a refunded amount and not an account.
    refunded: i128,
    /// The record, if it is an allowance.
    allowance: Option<Allowance>,
}

impl RunningBalance {
    /// Applies the account's next change, and returns the new value of its record. If the change is one that execution
    /// would have refused, the value is arbitrary.
    pub fn apply(&mut self, change: BalanceChange) -> Vec<u8> {
        let (total, held) = match change.0 {
            Step::Open { credit_limit } => {
                self.balance.credit_limit = credit_limit;
                (0, 0)
            }
            Step::TakeOver(change, credit_limit) => {
                self.balance.credit_limit = credit_limit;
                (change, 0)
            }
            Step::Refund(amount) => {
                self.refunded = self.refunded.saturating_add(amount.units());
                return codec::encode(&self.refunded.cast_unsigned());
            }
            Step::Grant(allowance) => return codec::encode(self.allowance.insert(allowance)),
            Step::Draw(amount) => {
                let Some(allowance) = &mut self.allowance else {
                    return Vec::new();
                };
                allowance.left = allowance.left.saturating_sub(amount.units().unsigned_abs());
                return codec::encode(allowance);
            }
            Step::Credit(amount) => (amount.units(), 0),
            Step::Debit(amount) => (amount.units().saturating_neg(), 0),
            Step::Hold(hold, amount) => {
                self.holds.insert(hold, amount.units());
                (0, amount.units())
            }
            Step::Release { hold, paid } => {
                let held = self.holds.remove(&hold).unwrap_or_default();
                (paid.map_or(0, Amount::units).saturating_neg(), held.saturating_neg())
            }
        };
        self.balance.available = self.balance.available.saturating_add(total.saturating_sub(held));
        self.balance.held = self.balance.held.saturating_add(held);
        codec::encode(&self.balance)
    }
}

impl Instruction {
    /// The change of each record that the instruction writes, in the order of [`Self::record_keys`].
    pub(crate) fn changes(&self, id: &InstructionId) -> Vec<RecordChange> {
        let account = |step| RecordChange::Balance(BalanceChange(step));
        let release = |hold: &Name, paid| {
            let hold = hold.clone();
            account(Step::Release { hold, paid })
        };
        match &self.action {
            AssetAction::Define(definition) => {
                let credit_limit = Some(definition.cap.unwrap_or(Amount::MAX));
                vec![RecordChange::Create(codec::encode(definition)), account(Step::Open { credit_limit })]
            }
            AssetAction::Open(_) => vec![account(Step::Open { credit_limit: None })],
            AssetAction::Transfer(payment) | AssetAction::Order(payment) => {
                vec![account(Step::Debit(payment.amount)), account(Step::Credit(payment.amount))]
            }
            AssetAction::Hold { payment, deadline } => {
                let open = OpenHold { asset: self.asset.clone(), payment: payment.clone(), deadline: *deadline };
                vec![RecordChange::Create(codec::encode(&open)), account(Step::Hold(id.id.clone(), payment.amount))]
            }
            AssetAction::Post { hold, payment } => {
                vec![RecordChange::Remove, release(hold, Some(payment.amount)), account(Step::Credit(payment.amount))]
            }
            AssetAction::Void { hold, .. } => vec![RecordChange::Remove, release(hold, None)],
            AssetAction::Freeze(_, scope) => vec![set(scope.map(AccountStatus::from))],
            AssetAction::Close(_) => vec![set(Some(AccountStatus::Closed))],
            AssetAction::Refund { payment, .. } => {
                [Step::Debit, Step::Credit, Step::Refund].map(|step| account(step(payment.amount))).into()
            }
            AssetAction::Allow { grant, .. } => {
                vec![grant.map_or(RecordChange::Remove, |grant| account(Step::Grant(grant.into())))]
            }
            AssetAction::Draw(payment) => {
                [Step::Debit, Step::Credit, Step::Draw].map(|step| account(step(payment.amount))).into()
            }
            AssetAction::Nominate(nominee) => vec![set(nominee.as_ref())],
            AssetAction::TakeOver { to, issued, limit, .. } => {
                let issued = issued.map_or(0, Amount::units);
                vec![
                    account(Step::TakeOver(issued, None)),
                    account(Step::TakeOver(issued.saturating_neg(), Some(*limit))),
                    set(Some(to)),
                    RecordChange::Remove,
                ]
            }
        }
    }
}

fn set(value: Option<impl Serialize>) -> RecordChange {
    value.map_or(RecordChange::Remove, |value| RecordChange::Create(codec::encode(&value)))
}
