//! The keys that an instruction reads and writes. [`Instruction::apply`] takes their values in this order: those of
//! [`Instruction::record_keys`], and then those of [`Instruction::level_4_reads`].

use super::{Account, AssetAction, Instruction, InstructionId, Payment, RecordKey};
use crate::applications::policy::{Name, Owner};
use crate::chain::operation::Namespace;
use crate::chain::state::StateKey;
use crate::chain::system::controls_key;
use crate::encoding::codec;

impl Instruction {
    /// The records that the instruction writes, and one that it reads at every level. An intent locks these.
    pub(crate) fn record_keys(&self, id: &InstructionId) -> (Vec<RecordKey>, Option<RecordKey>) {
        let asset = || RecordKey::Asset(self.asset.clone());
        let account = |account: &Account| RecordKey::Account(account.clone(), self.asset.clone());
        let allowance =
            |payer: &Account, spender: &Owner| RecordKey::Allowance(payer.clone(), self.asset.clone(), spender.clone());
        let hold_of = |payer: &Account, hold: &Name| {
            let owner = payer.owner.clone();
            let id = hold.clone();
            RecordKey::Hold(InstructionId { owner, id })
        };
        match &self.action {
            AssetAction::Define(definition) => (vec![asset(), account(&definition.issuer)], None),
            AssetAction::Open(opened) => (vec![account(opened)], Some(asset())),
            AssetAction::Transfer(Payment { from, to, .. }) | AssetAction::Order(Payment { from, to, .. }) => {
                (vec![account(from), account(to)], None)
            }
            AssetAction::Hold { payment, .. } => {
                (vec![RecordKey::Hold(id.clone()), account(&payment.from)], Some(account(&payment.to)))
            }
            AssetAction::Post { hold, payment } => {
                let Payment { from, to, .. } = payment;
                (vec![hold_of(from, hold), account(from), account(to)], None)
            }
            AssetAction::Void { hold, from, .. } => (vec![hold_of(from, hold), account(from)], None),
            AssetAction::Freeze(changed, _) | AssetAction::Close(changed) => {
                let status = RecordKey::Status(changed.clone(), self.asset.clone());
                (vec![status], Some(account(changed)))
            }
            AssetAction::Refund { original, payment } => {
                let refunded = RecordKey::Refunded(original.clone());
                (vec![account(&payment.from), account(&payment.to), refunded], None)
            }
            AssetAction::Nominate(nominee) => {
                (vec![RecordKey::Nominee(self.asset.clone())], nominee.as_ref().map(account))
            }
            AssetAction::TakeOver { from, to, .. } => {
                let issuer = RecordKey::Issuer(self.asset.clone());
                let nominee = RecordKey::Nominee(self.asset.clone());
                (vec![account(from), account(to), issuer, nominee], None)
            }
            AssetAction::Allow { account: payer, spender, .. } => {
                (vec![allowance(payer, spender)], Some(account(payer)))
            }
            AssetAction::Draw(Payment { from, to, .. }) => {
                (vec![account(from), account(to), allowance(from, &id.owner)], None)
            }
        }
    }

    /// The further keys that the instruction reads from level 4 on. `balances` is the companion of `namespace`.
    pub(crate) fn level_4_reads(&self, namespace: &Namespace, balances: &Namespace) -> Vec<StateKey> {
        let record = |key: RecordKey| StateKey::new(balances, &codec::encode(&key));
        let status = |account: &Account| record(RecordKey::Status(account.clone(), self.asset.clone()));
        let asset = || record(RecordKey::Asset(self.asset.clone()));
        let issuer = || record(RecordKey::Issuer(self.asset.clone()));
        match &self.action {
            AssetAction::Define(_) | AssetAction::Open(_) | AssetAction::Close(_) => Vec::new(),
            AssetAction::Allow { account, .. } => vec![status(account)],
            AssetAction::Transfer(payment)
            | AssetAction::Draw(payment)
            | AssetAction::Hold { payment, .. }
            | AssetAction::Post { payment, .. } => {
                vec![status(&payment.from), status(&payment.to)]
            }
            AssetAction::Void { from: account, .. } | AssetAction::Nominate(Some(account)) => {
                vec![asset(), issuer(), status(account)]
            }
            AssetAction::Nominate(None) => vec![asset(), issuer()],
            AssetAction::Freeze(..) => vec![asset(), issuer(), controls_key(namespace)],
            AssetAction::Order(Payment { from, to, .. }) => {
                vec![asset(), issuer(), controls_key(namespace), status(from), status(to)]
            }
            AssetAction::Refund { original, payment } => {
                let original = StateKey::new(namespace, &codec::encode(original));
                vec![original, status(&payment.from), status(&payment.to)]
            }
            AssetAction::TakeOver { from, to, .. } => vec![status(from), status(to)],
        }
    }

    /// The indexes, among [`Self::record_keys`], of the records whose locks make the instruction fail.
    pub(crate) const fn blocking_records(&self) -> &'static [usize] {
        match self.action {
            // No intent can delay these.
            AssetAction::Freeze(..) | AssetAction::Nominate(_) | AssetAction::Allow { .. } => &[],
            // A prepared payment commits whatever the status is, so it would reach the closed account.
            AssetAction::Close(_) => &[1],
            // Ending a hold only makes funds available to its payer, so no prepared intent can fail because of it. If it
            // waited for the lock on the payer's account, a payer could keep the payee from posting until the deadline.
            AssetAction::Post { .. } => &[0, 2],
            AssetAction::Void { .. } | AssetAction::Open(_) => &[0],
            AssetAction::Define(_)
            | AssetAction::Transfer(_)
            | AssetAction::Draw(_)
            | AssetAction::Hold { .. }
            | AssetAction::Order(_)
            | AssetAction::Refund { .. }
            | AssetAction::TakeOver { .. } => &[0, 1],
        }
    }
}
