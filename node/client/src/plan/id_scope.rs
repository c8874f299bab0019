//! Ids for each account. The ledger gives each owner one set of ids, so the account's label becomes part of the id.
//!
//! A written id therefore has two forms, `ID` and `LABEL:ID`. Both are looked up before paying, so that a payment that
//! is repeated with the other scope is not made twice.

use std::collections::BTreeMap;

use quipu_ledger::asset::{Account, AssetAction, Instruction, InstructionId};
use quipu_ledger::display::quoted;
use quipu_ledger::policy::Name;

use super::PlanError;
use super::prepared::Prepared;
use crate::{Assets, ReadError};

/// Within what the id of a payment is unique.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum IdScope {
    /// All accounts of an owner share their ids.
    #[default]
    Owner,
    /// Each account has its own ids. The ledger stores LABEL:ID, which must fit 64 bytes.
    Account,
}

impl IdScope {
    /// What this scope puts before the id of `instruction`.
    pub fn prefix(self, instruction: &Instruction) -> String {
        let label = payer(instruction).and_then(|payer| payer.label.as_ref());
        match (self, label) {
            (Self::Account, Some(label)) => format!("{}:", label.as_str()),
            _ => String::new(),
        }
    }

    /// The id that the ledger stores.
    pub(super) fn apply(self, written: &Name, instruction: &Instruction) -> Result<Name, PlanError> {
        let id = self.prefix(instruction) + written.as_str();
        Name::new(id.as_str()).map_err(|_| {
            let text = format!("with the account's label, the id {} has {} bytes", quoted(&id), id.len());
            PlanError::invalid(text, "shorten the id, so that LABEL:ID has at most 64 bytes")
        })
    }
}

/// The payer of a transfer or a hold. The ids of other instructions have no scope.
pub const fn payer(instruction: &Instruction) -> Option<&Account> {
    match &instruction.action {
        AssetAction::Transfer(payment) | AssetAction::Hold { payment, .. } => Some(&payment.from),
        _ => None,
    }
}

/// Gives `prepared` the other form of the id `written`, if its payer's account has used only that one.
/// `rows` are the instructions of the same import. An id that has paid one of them is not adopted.
pub async fn adopt_used_form(
    assets: &Assets,
    prepared: &mut Prepared,
    written: &Name,
    rows: &BTreeMap<InstructionId, Instruction>,
) -> Result<(), PlanError> {
    let is_claimed = |id: &InstructionId, made: &Instruction| rows.get(id) == Some(made);
    if let Some(used) = used_form(assets, &prepared.id, written, &prepared.instruction, &is_claimed).await? {
        prepared.id = used;
    }
    Ok(())
}

/// The other form of `written` than `own`, if the payer of `instruction` has used only that one, and it is not claimed.
pub(super) async fn used_form(
    assets: &Assets,
    own: &InstructionId,
    written: &Name,
    instruction: &Instruction,
    is_claimed: &(dyn Fn(&InstructionId, &Instruction) -> bool + Sync),
) -> Result<Option<InstructionId>, ReadError> {
    let forms = [IdScope::Owner, IdScope::Account].map(|scope| scope.apply(written, instruction));
    let Some(id) = forms.into_iter().flatten().find(|id| *id != own.id) else {
        return Ok(None);
    };
    let other = InstructionId { id, ..own.clone() };
    let made = async |id: &InstructionId| {
        let stored = assets.instruction(id).await;
        stored.map(|stored| stored.filter(|stored| payer(&stored.value) == payer(instruction)))
    };
    let is_unclaimed = made(&other).await?.is_some_and(|it| !is_claimed(&other, &it.value));
    Ok((is_unclaimed && made(own).await?.is_none()).then_some(other))
}
