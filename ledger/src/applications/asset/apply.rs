//! The effect of an instruction on the records of its asset.

use quipu_crypto::id::TimeMs;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{
    Account, AccountStatus, Allowance, Amount, AssetAction, AssetDefinition, Balance, Instruction, InstructionId,
    OpenHold, Payment,
};
use crate::applications::policy::{Detail, Owner, ensure};
use crate::encoding::codec;

/// The value of a record, or `None` if its key is absent.
type Record = Option<Vec<u8>>;

impl Instruction {
    /// The owner under whose ids the instruction must be given. `None` if that depends on the state: for a void, a draw, and
    /// for the actions that only the current issuer may send.
    #[must_use]
    pub const fn acting_owner(&self) -> Option<&Owner> {
        match &self.action {
            AssetAction::Define(definition) => Some(&definition.issuer.owner),
            AssetAction::Open(account)
            | AssetAction::Allow { account, .. }
            | AssetAction::Close(account)
            | AssetAction::TakeOver { to: account, .. } => Some(&account.owner),
            AssetAction::Transfer(payment)
            | AssetAction::Hold { payment, .. }
            | AssetAction::Refund { payment, .. } => Some(&payment.from.owner),
            AssetAction::Post { payment, .. } => Some(&payment.to.owner),
            AssetAction::Void { .. }
            | AssetAction::Freeze(..)
            | AssetAction::Order(_)
            | AssetAction::Nominate(_)
            | AssetAction::Draw(_) => None,
        }
    }

    /// Updates `records` for a block at `time`. The caller has checked that the sender acts for the owner of `id`, and
    /// discards the records after an error. Without the records of [`Self::level_4_reads`], statuses are not checked.
    pub(crate) fn apply(&self, id: &InstructionId, time: TimeMs, records: &mut [Record]) -> Result<(), Detail> {
        match (&self.action, records) {
            (AssetAction::Define(definition), [asset, issuer]) => {
                let balance =
                    Balance { credit_limit: Some(definition.cap.unwrap_or(Amount::MAX)), ..Balance::default() };
                create(asset, definition, Detail::AssetExists)?;
                create(issuer, &balance, Detail::AccountExists)
            }
            (AssetAction::Open(_), [account, asset]) => {
                ensure(asset.is_some(), Detail::UnknownAsset)?;
                create(account, &Balance::default(), Detail::AccountExists)
            }
            (AssetAction::Transfer(payment), [from, to, statuses @ ..]) => transfer(payment, from, to, statuses),
            (AssetAction::Hold { payment, deadline }, [hold, from, to, statuses @ ..]) => {
                check_accounts(payment, from, to)?;
                ensure(time < *deadline, Detail::DeadlinePassed)?;
                check_statuses(statuses)?;
                adjust(from, negative(payment.amount), payment.amount.units())?;
                let open = OpenHold { asset: self.asset.clone(), payment: payment.clone(), deadline: *deadline };
                create(hold, &open, Detail::IdUsed)
            }
            (AssetAction::Post { payment, .. }, [hold, from, to, statuses @ ..]) => {
                let open = self.take_hold(hold, &payment.from, &payment.to)?;
                ensure(time < open.deadline, Detail::DeadlinePassed)?;
                let held = open.payment.amount;
                ensure(payment.amount <= held, Detail::ExceedsHold)?;
                check_statuses(statuses)?;
                let released = held.units().saturating_sub(payment.amount.units());
                adjust(from, released, negative(held))?;
                adjust(to, payment.amount.units(), 0)
            }
            (AssetAction::Void { from, to, .. }, [hold, payer, further @ ..]) => {
                let open = self.take_hold(hold, from, to)?;
                // A long hold would otherwise shield funds from an order.
                let is_enforced = matches!(further, [asset, issuer, status] if is_frozen(status) && acting_issuer(id, asset, issuer).is_ok());
                ensure(id.owner == to.owner || time >= open.deadline || is_enforced, Detail::NotOwner)?;
                adjust(payer, open.payment.amount.units(), negative(open.payment.amount))
            }
            (AssetAction::Allow { grant, .. }, [allowance, account, status]) => {
                if let Some(grant) = grant {
                    check_open(account, status)?;
                    check_active(status)?;
                    ensure(time < grant.deadline, Detail::DeadlinePassed)?;
                }
                *allowance = grant.map(|grant| codec::encode(&Allowance::from(grant)));
                Ok(())
            }
            (AssetAction::Draw(payment), [from, to, allowance, statuses @ ..]) => {
                let Allowance { left, deadline } = optional(allowance)?.ok_or(Detail::NoAllowance)?;
                ensure(time < deadline, Detail::DeadlinePassed)?;
                let left = left.checked_sub(payment.amount.units().unsigned_abs()).ok_or(Detail::ExceedsAllowance)?;
                *allowance = Some(codec::encode(&Allowance { left, deadline }));
                transfer(payment, from, to, statuses)
            }
            (_, records) => self.apply_level_4(id, records),
        }
    }

    fn apply_level_4(&self, id: &InstructionId, records: &mut [Record]) -> Result<(), Detail> {
        match (&self.action, records) {
            (AssetAction::Freeze(_, scope), [status, account, asset, issuer, controls]) => {
                acting_issuer(id, asset, issuer)?;
                ensure(controls.is_some(), Detail::NoControls)?;
                check_open(account, status)?;
                *status = scope.map(|scope| codec::encode(&AccountStatus::from(scope)));
            }
            (AssetAction::Order(payment), [from, to, asset, issuer, controls, payer, payee]) => {
                acting_issuer(id, asset, issuer)?;
                ensure(controls.is_some(), Detail::NoControls)?;
                check_accounts(payment, from, to)?;
                ensure(is_frozen(payer), Detail::NotFrozen)?;
                transfer(payment, from, to, &[None, payee.take()])?;
            }
            (AssetAction::Close(_), [status, account]) => {
                check_open(account, status)?;
                check_active(status)?;
                ensure(optional(account)? == Some(Balance::default()), Detail::AccountNotEmpty)?;
                *status = Some(codec::encode(&AccountStatus::Closed));
            }
            (AssetAction::Refund { payment, .. }, [from, to, refunded, original, statuses @ ..]) => {
                let paid = self.refundable(payment, original)?;
                let total = optional(refunded)?.map_or(0, Amount::units).saturating_add(payment.amount.units());
                ensure(total <= paid.units(), Detail::ExceedsPayment)?;
                *refunded = Some(codec::encode(&total.cast_unsigned()));
                transfer(payment, from, to, statuses)?;
            }
            (AssetAction::Nominate(Some(named)), [nominee, account, asset, issuer, status]) => {
                let issuer = acting_issuer(id, asset, issuer)?;
                check_open(account, status)?;
                ensure(*named != issuer, Detail::SameAccount)?;
                *nominee = Some(codec::encode(named));
            }
            (AssetAction::Nominate(None), [nominee, asset, issuer]) => {
                acting_issuer(id, asset, issuer)?;
                *nominee = None;
            }
            (AssetAction::TakeOver { to, issued, limit, .. }, [old, new, issuer, nominee, statuses @ ..]) => {
                ensure(optional::<Account>(nominee)?.as_ref() == Some(to), Detail::NotOwner)?;
                statuses.iter().try_for_each(check_active)?;
                let available = issued.map_or(0, negative);
                let held = 0;
                let credit_limit = Some(*limit);
                // Only the issuer has a limit, and the nominee is never the issuer, so the accounts differ.
                ensure(optional(old)? == Some(Balance { available, held, credit_limit }), Detail::IssuerMismatch)?;
                let before: Balance = optional(new)?.ok_or(Detail::UnknownAccount)?;
                *old = Some(codec::encode(&Balance::default()));
                *new = Some(codec::encode(&Balance { credit_limit, ..before }));
                *issuer = nominee.take();
                adjust(new, available, 0)?;
            }
            _ => return Err(Detail::Malformed),
        }
        Ok(())
    }

    /// The amount of the stored instruction `original`, if `refund` pays it back.
    fn refundable(&self, refund: &Payment, original: &Record) -> Result<Amount, Detail> {
        let original: Self = optional(original)?.ok_or(Detail::UnknownPayment)?;
        let payment = original.action.refundable_payment().ok_or(Detail::UnknownPayment)?;
        let is_reversed = original.asset == self.asset && payment.from == refund.to && payment.to == refund.from;
        ensure(is_reversed, Detail::RefundMismatch)?;
        Ok(payment.amount)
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

impl Payment {
    /// The balances of the payer and the payee after a transfer, given their balances and statuses before it. A balance
    /// is `None` if the account is not open.
    ///
    /// # Errors
    /// The cause with which execution would refuse the transfer. The sender, the id and locks are not checked.
    pub fn forecast(
        &self,
        balances: [Option<Balance>; 2],
        statuses: [Option<AccountStatus>; 2],
    ) -> Result<[Balance; 2], Detail> {
        let [mut from, mut to] = balances.map(|balance| balance.as_ref().map(codec::encode));
        let statuses = statuses.map(|status| status.as_ref().map(codec::encode));
        transfer(self, &mut from, &mut to, &statuses)?;
        Ok([read(&from.unwrap_or_default())?, read(&to.unwrap_or_default())?])
    }
}

fn transfer(payment: &Payment, from: &mut Record, to: &mut Record, statuses: &[Record]) -> Result<(), Detail> {
    check_accounts(payment, from, to)?;
    check_statuses(statuses)?;
    adjust(from, negative(payment.amount), 0)?;
    adjust(to, payment.amount.units(), 0)
}

/// Checks that the payer may pay, and that the payee may receive.
fn check_statuses(statuses: &[Record]) -> Result<(), Detail> {
    let [payer, payee] = statuses else { return Ok(()) };
    check_active(payer)?;
    match optional(payee)? {
        Some(AccountStatus::DebitsFrozen) => Ok(()),
        _ => check_active(payee),
    }
}

fn check_active(status: &Record) -> Result<(), Detail> {
    ensure(!is_frozen(status), Detail::AccountFrozen)?;
    ensure(status.is_none(), Detail::AccountClosed)
}

fn check_open(account: &Record, status: &Record) -> Result<(), Detail> {
    ensure(account.is_some(), Detail::UnknownAccount)?;
    ensure(optional(status)? != Some(AccountStatus::Closed), Detail::AccountClosed)
}

pub(crate) fn is_frozen(status: &Record) -> bool {
    optional(status).is_ok_and(|status| status.is_some_and(AccountStatus::is_frozen))
}

/// The current issuer's account, if the owner of `id` owns it.
fn acting_issuer(id: &InstructionId, asset: &Record, issuer: &Record) -> Result<Account, Detail> {
    let definition: AssetDefinition = optional(asset)?.ok_or(Detail::UnknownAsset)?;
    let issuer = optional(issuer)?.unwrap_or(definition.issuer);
    ensure(issuer.owner == id.owner, Detail::NotOwner)?;
    Ok(issuer)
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
    ensure(balance.available.max(balance.held) <= Amount::MAX.units(), Detail::Overflow)?;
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

fn optional<T: Serialize + DeserializeOwned>(record: &Record) -> Result<Option<T>, Detail> {
    record.as_deref().map(read).transpose()
}

const fn negative(amount: Amount) -> i128 {
    amount.units().saturating_neg()
}
