//! The effect of an instruction on the records of its asset.

use quipu_crypto::id::TimeMs;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Account, Amount, AssetAction, Balance, Instruction, InstructionId, OpenHold, Payment, RecordKey};
use crate::applications::policy::{Detail, Name, Owner, ensure};
use crate::encoding::codec;

/// The value of a record, or `None` if its key is absent.
type Record = Option<Vec<u8>>;

impl Instruction {
    /// The owner under whose ids the instruction must be given. `None` for a void, where that depends on the hold.
    #[must_use]
    pub const fn acting_owner(&self) -> Option<&Owner> {
        match &self.action {
            AssetAction::Define(definition) => Some(&definition.issuer.owner),
            AssetAction::Open(account) => Some(&account.owner),
            AssetAction::Transfer(payment) | AssetAction::Hold { payment, .. } => Some(&payment.from.owner),
            AssetAction::Post { payment, .. } => Some(&payment.to.owner),
            AssetAction::Void { .. } => None,
        }
    }

    /// The records that the instruction writes, and those that it only reads. [`Self::apply`] takes them in this order.
    pub(crate) fn record_keys(&self, id: &InstructionId) -> (Vec<RecordKey>, Option<RecordKey>) {
        let asset = || RecordKey::Asset(self.asset.clone());
        let account = |account: &Account| RecordKey::Account(account.clone(), self.asset.clone());
        let hold_of = |payer: &Account, hold: &Name| {
            let (owner, id) = (payer.owner.clone(), hold.clone());
            RecordKey::Hold(InstructionId { owner, id })
        };
        match &self.action {
            AssetAction::Define(definition) => (vec![asset(), account(&definition.issuer)], None),
            AssetAction::Open(opened) => (vec![account(opened)], Some(asset())),
            AssetAction::Transfer(Payment { from, to, .. }) => (vec![account(from), account(to)], None),
            AssetAction::Hold { payment, .. } => (
                vec![RecordKey::Hold(id.clone()), account(&payment.from)],
                Some(account(&payment.to)),
            ),
            AssetAction::Post { hold, payment } => {
                let Payment { from, to, .. } = payment;
                (vec![hold_of(from, hold), account(from), account(to)], None)
            }
            AssetAction::Void { hold, from, .. } => (vec![hold_of(from, hold), account(from)], None),
        }
    }

    /// Updates `records` for a block at `time`. The caller has checked that the sender acts for the owner of `id`, and
    /// discards the records after an error.
    pub(crate) fn apply(&self, id: &InstructionId, time: TimeMs, records: &mut [Record]) -> Result<(), Detail> {
        match (&self.action, records) {
            (AssetAction::Define(definition), [asset, issuer]) => {
                let balance = Balance {
                    credit_limit: Some(definition.cap.unwrap_or(Amount::MAX)),
                    ..Balance::default()
                };
                create(asset, definition, Detail::AssetExists)?;
                create(issuer, &balance, Detail::AccountExists)
            }
            (AssetAction::Open(_), [account, asset]) => {
                ensure(asset.is_some(), Detail::UnknownAsset)?;
                create(account, &Balance::default(), Detail::AccountExists)
            }
            (AssetAction::Transfer(payment), [from, to]) => {
                check_accounts(payment, from, to)?;
                adjust(from, negative(payment.amount), 0)?;
                adjust(to, payment.amount.units(), 0)
            }
            (AssetAction::Hold { payment, deadline }, [hold, from, to]) => {
                check_accounts(payment, from, to)?;
                ensure(time < *deadline, Detail::DeadlinePassed)?;
                adjust(from, negative(payment.amount), payment.amount.units())?;
                let open = OpenHold {
                    asset: self.asset.clone(),
                    payment: payment.clone(),
                    deadline: *deadline,
                };
                create(hold, &open, Detail::IdUsed)
            }
            (AssetAction::Post { payment, .. }, [hold, from, to]) => {
                let open = self.take_hold(hold, &payment.from, &payment.to)?;
                ensure(time < open.deadline, Detail::DeadlinePassed)?;
                let held = open.payment.amount;
                ensure(payment.amount <= held, Detail::ExceedsHold)?;
                let released = held.units().saturating_sub(payment.amount.units());
                adjust(from, released, negative(held))?;
                adjust(to, payment.amount.units(), 0)
            }
            (AssetAction::Void { from, to, .. }, [hold, payer]) => {
                let open = self.take_hold(hold, from, to)?;
                ensure(id.owner == to.owner || time >= open.deadline, Detail::NotOwner)?;
                adjust(payer, open.payment.amount.units(), negative(open.payment.amount))
            }
            _ => Err(Detail::Malformed),
        }
    }

    /// Like [`Self::apply`] for an instruction that has succeeded on the same records, at whatever time that was.
    pub(crate) fn settle(&self, id: &InstructionId, records: &mut [Record]) -> Result<(), Detail> {
        let is_void = matches!(self.action, AssetAction::Void { .. });
        self.apply(id, if is_void { TimeMs(u64::MAX) } else { TimeMs(0) }, records)
    }

    /// Removes an open hold, which must be in this instruction's asset and between these accounts.
    fn take_hold(&self, record: &mut Record, from: &Account, to: &Account) -> Result<OpenHold, Detail> {
        let open: OpenHold = read(&record.take().ok_or(Detail::UnknownHold)?)?;
        let matches = open.asset == self.asset && open.payment.from == *from && open.payment.to == *to;
        ensure(matches, Detail::HoldMismatch)?;
        Ok(open)
    }
}

fn check_accounts(payment: &Payment, from: &Record, to: &Record) -> Result<(), Detail> {
    // The two records are separate copies, so a payment to the same account would create money.
    ensure(payment.from != payment.to, Detail::SameAccount)?;
    ensure(from.is_some(), Detail::UnknownPayer)?;
    ensure(to.is_some(), Detail::UnknownPayee)
}

/// Adds to the available and held amounts of an existing account.
fn adjust(record: &mut Record, available: i128, held: i128) -> Result<(), Detail> {
    let mut balance: Balance = read(record.as_deref().unwrap_or_default())?;
    let (floor, below_floor) = match balance.credit_limit {
        Some(limit) => (negative(limit), Detail::CapExceeded),
        None => (0, Detail::InsufficientFunds),
    };
    // A sum that saturates is outside the bounds, which are narrower than `i128`.
    balance.available = balance.available.saturating_add(available);
    balance.held = balance.held.saturating_add(held);
    ensure(balance.available >= floor, below_floor)?;
    ensure(
        balance.available.max(balance.held) <= Amount::MAX.units(),
        Detail::Overflow,
    )?;
    *record = Some(codec::encode(&balance));
    Ok(())
}

fn create(record: &mut Record, value: &impl Serialize, exists: Detail) -> Result<(), Detail> {
    ensure(record.replace(codec::encode(value)).is_none(), exists)
}

/// Only execution writes records, so they decode. If one did not, failing the transaction is still deterministic.
fn read<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, Detail> {
    super::decode(bytes).map_err(|_| Detail::Malformed)
}

const fn negative(amount: Amount) -> i128 {
    amount.units().saturating_neg()
}
