//! An instruction with its id and its guards.

use quipu_crypto::random;
use quipu_ledger::asset::{
    self, Account, AccountStatus, AssetAction, AssetDefinition, Instruction, InstructionId, Payment,
};
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::{Name, Owner};

use super::PlanError;
use super::context::AssetContext;

/// An instruction that is ready to be signed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Prepared {
    /// The namespace that will hold it.
    pub namespace: Namespace,
    /// The id, with the owner who uses it.
    pub id: InstructionId,
    /// What the ledger executes.
    pub instruction: Instruction,
    /// The definition of the asset, which the guards require.
    pub definition: AssetDefinition,
    /// The issuer who has taken the asset over, if any.
    pub(super) later_issuer: Option<Account>,
    /// The user gave no id, so a repetition would get another one.
    pub has_random_id: bool,
    /// The deadline was given as a duration, so a repetition computes another one.
    pub(super) has_relative_deadline: bool,
    /// The id and the instruction are those of a former issuer, whose payment the user has asked for again.
    pub(super) is_former_issuers: bool,
}

/// The owner under whose ids the signer gives `instruction`.
async fn acting_owner(
    context: &mut AssetContext,
    namespace: &Namespace,
    instruction: &Instruction,
) -> Result<Owner, PlanError> {
    if let Some(owner) = instruction.acting_owner() {
        return Ok(owner.clone());
    }
    if let AssetAction::Draw(Payment { from, .. }) = &instruction.action {
        if context.is_offline() {
            let text = "--offline knows only the members of the genesis, so this draw has no default spender";
            return context.signer().map_err(|_| PlanError::invalid(text, "name the spender"));
        }
        let assets = context.assets(namespace).await?;
        let spender = assets.first_spender(from, &instruction.asset, context.represented()).await?;
        return spender.map_or_else(|| context.signer(), Ok);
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
    pub async fn new(
        context: &mut AssetContext,
        namespace: &Namespace,
        instruction: Instruction,
    ) -> Result<Self, PlanError> {
        let owner = acting_owner(context, namespace, &instruction).await?;
        Self::for_owner(context, namespace, instruction, owner).await
    }

    pub(super) async fn for_owner(
        context: &mut AssetContext,
        namespace: &Namespace,
        instruction: Instruction,
        owner: Owner,
    ) -> Result<Self, PlanError> {
        let id = Name::new(hex::encode(random::bytes::<12>()?))?;
        Ok(Self {
            namespace: namespace.clone(),
            id: InstructionId { owner, id },
            definition: context.definition(namespace, &instruction.asset).await?,
            later_issuer: context.later_issuer(namespace, &instruction.asset),
            instruction,
            has_random_id: true,
            has_relative_deadline: false,
            is_former_issuers: false,
        })
    }

    pub(super) fn issuer(&self) -> &Account {
        self.later_issuer.as_ref().unwrap_or(&self.definition.issuer)
    }

    pub(super) const fn is_take_over(&self) -> bool {
        matches!(self.instruction.action, AssetAction::TakeOver { .. })
    }

    /// The guard on a later issuer, unless one of the instructions of its `transaction` changes the issuer.
    pub(super) fn issuer_guard(&self, transaction: &[&Self]) -> Option<Operation> {
        let namespace = &self.namespace;
        let asset = &self.instruction.asset;
        let issuer = self.later_issuer.as_ref()?;
        let mut take_overs = transaction.iter().filter(|it| it.is_take_over());
        let changes = take_overs.any(|it| it.namespace == *namespace && it.instruction.asset == *asset);
        asset::issuer_guard(namespace, asset, issuer).filter(|_| !changes)
    }

    /// The operation that gives the instruction, without its guards.
    pub fn to_put(&self) -> Operation {
        self.instruction.to_put(&self.namespace, &self.id)
    }

    pub(super) fn guards(&self) -> Result<[Operation; 2], PlanError> {
        let namespace = &self.namespace;
        let text = || format!("the name '{namespace}' is too long for an assets namespace");
        let guards = asset::guards(namespace, &self.instruction.asset, &self.definition);
        guards.ok_or_else(|| PlanError::invalid(text(), ""))
    }

    /// The operations of a transaction that has only this instruction.
    pub fn operations(&self) -> Result<Vec<Operation>, PlanError> {
        let guards = self.guards()?.into_iter().chain(self.issuer_guard(&[self]));
        Ok([self.to_put()].into_iter().chain(guards).collect())
    }

    /// The payer, the payee and the amount, if the instruction has them.
    pub const fn payment(&self) -> Option<&Payment> {
        match &self.instruction.action {
            AssetAction::Transfer(payment)
            | AssetAction::Hold { payment, .. }
            | AssetAction::Post { payment, .. }
            | AssetAction::Draw(payment)
            | AssetAction::Order(payment)
            | AssetAction::Refund { payment, .. } => Some(payment),
            _ => None,
        }
    }

    /// Whether `stored`, which has this instruction's id, is what the user asks for again.
    pub fn is_repeat_of(&self, stored: &Instruction) -> bool {
        match &stored.action {
            AssetAction::Hold { payment, .. } if self.has_relative_deadline => {
                stored.asset == self.instruction.asset && self.payment() == Some(payment)
            }
            AssetAction::Allow { grant: Some(made), .. } if self.has_relative_deadline => {
                let mut wanted = self.instruction.clone();
                if let AssetAction::Allow { grant: Some(grant), .. } = &mut wanted.action {
                    grant.deadline = made.deadline;
                }
                *stored == wanted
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
    pub fn money(&self, units: i128) -> String {
        format!("{} {}", self.definition.decimals.format(units), self.instruction.asset)
    }

    /// The instruction in words.
    pub fn words(&self) -> String {
        let found = asset::instructions_in(&self.operations().unwrap_or_default());
        found.iter().map(ToString::to_string).collect()
    }
}
