//! An instruction with its id and its guards.

use quipu_crypto::random;
use quipu_ledger::asset::{
    self, Account, AccountStatus, AssetAction, AssetDefinition, Instruction, InstructionId, Payment,
};
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::{Name, Owner};

use super::context::AssetContext;
use crate::error::CliError;

/// An instruction that is ready to be signed.
#[derive(Clone, Debug)]
pub(super) struct Prepared {
    pub(super) namespace: Namespace,
    pub(super) id: InstructionId,
    pub(super) instruction: Instruction,
    pub(super) definition: AssetDefinition,
    /// The issuer who has taken the asset over, if any.
    pub(super) later_issuer: Option<Account>,
    pub(super) has_random_id: bool,
    /// The deadline was given as a duration, so a repetition computes another one.
    pub(super) has_relative_deadline: bool,
}

/// The owner under whose ids the signer gives `instruction`.
async fn acting_owner(
    context: &mut AssetContext<'_>,
    namespace: &Namespace,
    instruction: &Instruction,
) -> Result<Owner, CliError> {
    if let Some(owner) = instruction.acting_owner() {
        return Ok(owner.clone());
    }
    let issuer = context.issuer(namespace, &instruction.asset).await?.owner;
    let AssetAction::Void { from, to, .. } = &instruction.action else {
        return Ok(issuer);
    };
    if context.acts_for(&to.owner) {
        return Ok(to.owner.clone());
    }
    if context.acts_for(&issuer) {
        let assets = context.assets(namespace).await?;
        let status = assets.status(from, &instruction.asset, None).await?;
        if status.is_some_and(AccountStatus::is_frozen) {
            return Ok(issuer);
        }
    }
    context.signer()
}

impl Prepared {
    /// The instruction with a random id.
    pub(super) async fn new(
        context: &mut AssetContext<'_>,
        namespace: &Namespace,
        instruction: Instruction,
    ) -> Result<Self, CliError> {
        let owner = acting_owner(context, namespace, &instruction).await?;
        let id = Name::new(hex::encode(random::bytes::<12>()?))?;
        Ok(Self {
            namespace: namespace.clone(),
            id: InstructionId { owner, id },
            definition: context.definition(namespace, &instruction.asset).await?,
            later_issuer: context.later_issuer(namespace, &instruction.asset),
            instruction,
            has_random_id: true,
            has_relative_deadline: false,
        })
    }

    pub(super) fn issuer(&self) -> &Account {
        self.later_issuer.as_ref().unwrap_or(&self.definition.issuer)
    }

    /// The third guard, unless one of the instructions of its `transaction` changes the issuer.
    pub(super) fn issuer_guard(&self, transaction: &[&Self]) -> Option<Operation> {
        let (namespace, asset, issuer) = (&self.namespace, &self.instruction.asset, self.later_issuer.as_ref()?);
        let mut same_asset = transaction
            .iter()
            .filter(|it| it.namespace == *namespace && it.instruction.asset == *asset);
        let changes = same_asset.any(|it| matches!(it.instruction.action, AssetAction::TakeOver { .. }));
        asset::issuer_guard(namespace, asset, issuer).filter(|_| !changes)
    }

    pub(super) fn to_put(&self) -> Operation {
        self.instruction.to_put(&self.namespace, &self.id)
    }

    pub(super) fn guards(&self) -> Result<[Operation; 2], CliError> {
        asset::guards(&self.namespace, &self.instruction.asset, &self.definition).ok_or_else(|| {
            CliError::usage(format!(
                "the name '{}' is too long for an assets namespace",
                self.namespace
            ))
        })
    }

    /// The operations of a transaction that has only this instruction.
    pub(super) fn operations(&self) -> Result<Vec<Operation>, CliError> {
        let guards = self.guards()?.into_iter().chain(self.issuer_guard(&[self]));
        Ok([self.to_put()].into_iter().chain(guards).collect())
    }

    pub(super) const fn payment(&self) -> Option<&Payment> {
        match &self.instruction.action {
            AssetAction::Transfer(payment)
            | AssetAction::Hold { payment, .. }
            | AssetAction::Post { payment, .. }
            | AssetAction::Order(payment)
            | AssetAction::Refund { payment, .. } => Some(payment),
            _ => None,
        }
    }

    /// Whether `stored`, which has this instruction's id, is what the user asks for again.
    pub(super) fn is_repeat_of(&self, stored: &Instruction) -> bool {
        match &stored.action {
            AssetAction::Hold { payment, .. } if self.has_relative_deadline => {
                stored.asset == self.instruction.asset && self.payment() == Some(payment)
            }
            // The user does not choose the amounts of a take-over.
            AssetAction::TakeOver { to: made, .. } => {
                stored.asset == self.instruction.asset
                    && matches!(&self.instruction.action, AssetAction::TakeOver { to, .. } if to == made)
            }
            _ => *stored == self.instruction,
        }
    }

    /// A number of the smallest unit as text, such as `12.50 EUR`.
    pub(super) fn money(&self, units: i128) -> String {
        format!("{} {}", self.definition.decimals.format(units), self.instruction.asset)
    }

    /// The instruction in words.
    pub(super) fn words(&self) -> String {
        let found = asset::instructions_in(&self.operations().unwrap_or_default());
        found.iter().map(ToString::to_string).collect()
    }
}
