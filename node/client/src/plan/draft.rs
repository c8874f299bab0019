//! Instructions as users write them, and their translation into what the ledger executes.

use std::time::Duration;

use quipu_crypto::id::TimeMs;
use quipu_ledger::asset::{
    Account, AssetAction, AssetDefinition, Decimals, FreezeScope, Instruction, InstructionId, OpenHold, Payment,
};
use quipu_ledger::display::short_list;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::{Detail, Name};

use super::PlanError;
use super::allowance::{DraftAllowance, read_spender};
use super::context::AssetContext;
use super::former_issuer;
use super::id_scope::IdScope;
use super::prepared::Prepared;
use super::refund::DraftRefund;
use super::text::read_amount;
use crate::client::{ReadOptions, draw_on_same_account};

/// An instruction whose accounts and amounts are still text.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Draft {
    /// A namespace with the policy `assets`.
    pub namespace: Namespace,
    /// `None` stands for a random id.
    pub id: Option<Name>,
    /// Within what `id` is unique.
    pub id_scope: IdScope,
    /// What the instruction does.
    pub action: DraftAction,
    /// Confirms that a freeze of only the debits may replace a full freeze.
    pub replaces_freeze: bool,
}

/// What a [`Draft`] asks for. A [`Name`] is the asset's. An account is `OWNER[/LABEL]`, and `None` is the signer's own.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DraftAction {
    /// Defines an asset.
    Define(Name, DraftDefinition),
    /// Opens an account.
    Open(Name, Option<String>),
    /// Pays from the issuer's account.
    Issue(DraftPayment),
    /// Pays from one account to another.
    Transfer(DraftPayment),
    /// Reserves an amount for the payee.
    Hold(DraftPayment, Deadline),
    /// Pays this amount of a hold, or else all of it.
    Post(HoldReference, Option<String>),
    /// Releases a hold without paying.
    Void(HoldReference),
    /// Freezes an account. Without a scope, it unfreezes the account.
    Freeze(Name, String, Option<FreezeScope>),
    /// A forced transfer, which the issuer orders from a frozen account.
    Order(DraftPayment),
    /// Closes an account.
    Close(Name, Option<String>),
    /// Pays back a payment.
    Refund(DraftRefund),
    /// Nominates the next issuer. Without an account, it withdraws the nomination.
    Nominate(Name, Option<String>),
    /// Makes an account the issuer. Without an account, it is for the nominee.
    TakeOver(Name, Option<String>),
    /// Grants, replaces or revokes an allowance.
    Allow(DraftAllowance),
    /// Pays under the allowance of this spender. The default is the signer, or its organisation if only that has one.
    Draw(DraftPayment, Option<String>),
}

impl DraftAction {
    /// Like [`AssetAction::needs_level_4`].
    pub const fn needs_level_4(&self) -> bool {
        matches!(
            self,
            Self::Freeze(..)
                | Self::Order(_)
                | Self::Close(..)
                | Self::Refund(_)
                | Self::Nominate(..)
                | Self::TakeOver(..)
                | Self::Allow(_)
                | Self::Draw(..)
        )
    }

    const fn has_relative_deadline(&self) -> bool {
        match self {
            Self::Allow(draft) => matches!(draft.grant, Some((_, Deadline::After(_)))),
            _ => matches!(self, Self::Hold(_, Deadline::After(_))),
        }
    }
}

/// An asset's definition as the user writes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DraftDefinition {
    issuer: Option<String>,
    decimals: Decimals,
    cap: Option<String>,
}

/// A payment as the user writes it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DraftPayment {
    /// The asset's name.
    pub asset: Name,
    /// The payer's account, if it is not the signer's own.
    pub from: Option<String>,
    /// The payee's account.
    pub to: String,
    /// A decimal number, such as `12.50`.
    pub amount: String,
}

/// A hold's id, and what tells it from other payers' holds with the same id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HoldReference {
    hold: Name,
    asset: Option<Name>,
    from: Option<String>,
}

/// Until when a hold can be posted, or an allowance used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Deadline {
    /// This long after the instruction is planned.
    After(Duration),
    /// At this time.
    At(TimeMs),
}

impl Deadline {
    pub(super) async fn resolve(self, context: &AssetContext) -> TimeMs {
        match self {
            Self::After(duration) => context.time_after(duration).await,
            Self::At(time) => time,
        }
    }
}

impl DraftPayment {
    /// A payment with these fields.
    #[must_use]
    pub const fn new(asset: Name, from: Option<String>, to: String, amount: String) -> Self {
        Self { asset, from, to, amount }
    }
}

impl HoldReference {
    /// The hold with this id. If they are given, it must be in `asset` and paid by the account `from`.
    #[must_use]
    pub const fn new(hold: Name, asset: Option<Name>, from: Option<String>) -> Self {
        Self { hold, asset, from }
    }
}

impl DraftDefinition {
    /// Without an `issuer`, the signer issues the asset. `cap` is the most that may be issued at any time.
    #[must_use]
    pub const fn new(issuer: Option<String>, decimals: Decimals, cap: Option<String>) -> Self {
        Self { issuer, decimals, cap }
    }

    /// Reads the issuer and the cap.
    pub fn resolve(&self, context: &AssetContext, asset: &Name) -> Result<AssetDefinition, PlanError> {
        let cap = self.cap.as_deref().map(|cap| read_amount(cap, asset, self.decimals));
        Ok(AssetDefinition {
            issuer: context.account(self.issuer.as_deref())?,
            decimals: self.decimals,
            cap: cap.transpose()?,
        })
    }
}

impl Draft {
    /// An instruction whose `id` is unique among those of its owner.
    #[must_use]
    pub const fn new(namespace: Namespace, id: Option<Name>, action: DraftAction) -> Self {
        Self { namespace, id, id_scope: IdScope::Owner, action, replaces_freeze: false }
    }

    /// Looks up what the draft leaves out. `earlier` are the instructions before it in the same transaction.
    pub async fn prepare(&self, context: &mut AssetContext, earlier: &[&Prepared]) -> Result<Prepared, PlanError> {
        let earlier = Vec::from_iter(earlier.iter().copied().filter(|it| it.namespace == self.namespace));
        let (asset, action) = self.resolve(context, &earlier).await?;
        let instruction = Instruction { asset, action };
        let mut prepared = if let DraftAction::Draw(_, Some(spender)) = &self.action {
            let spender = read_spender(spender, context)?;
            Prepared::for_owner(context, &self.namespace, instruction, spender).await?
        } else {
            Prepared::new(context, &self.namespace, instruction).await?
        };
        prepared.has_relative_deadline = self.action.has_relative_deadline();
        if let Some(id) = &self.id {
            prepared.id.id = self.id_scope.apply(id, &prepared.instruction)?;
            prepared.has_random_id = false;
            self.follow_earlier_attempt(context, &mut prepared).await?;
        }
        if let AssetAction::TakeOver { to, .. } = &prepared.instruction.action {
            context.assume_issuer(&self.namespace, &prepared.instruction.asset, to.clone());
        }
        Ok(prepared)
    }

    /// If the owner of the id depends on the state, keeps that of an earlier attempt. Otherwise a signer who acts for both
    /// the old and the new issuer would pay twice by repeating a command after a take-over.
    async fn follow_earlier_attempt(
        &self,
        context: &mut AssetContext,
        prepared: &mut Prepared,
    ) -> Result<(), PlanError> {
        let is_later_issue = matches!(self.action, DraftAction::Issue(_)) && prepared.later_issuer.is_some();
        if context.is_offline() || (prepared.instruction.acting_owner().is_some() && !is_later_issue) {
            return Ok(());
        }
        let attempts = self.earlier_attempts(context).await?;
        // Under the other spender's ids, a draw with a changed amount or payee would pay as well.
        if matches!(self.action, DraftAction::Draw(_, None))
            && let Some((id, _)) = attempts.iter().find(|(_, made)| draw_on_same_account(made, &prepared.instruction))
        {
            prepared.id = id.clone();
        }
        let assets = context.assets(&self.namespace).await?;
        let first = &prepared.definition.issuer;
        for (id, made) in attempts {
            let is_repeated = made == prepared.instruction
                || former_issuer::is_same_transfer(&made, &prepared.instruction)
                    && match assets.instruction(&id).await? {
                        Some(stored) => former_issuer::was_issue(&assets, first, &stored).await?,
                        None => false,
                    };
            if is_repeated {
                prepared.id = id;
                prepared.instruction = made;
                break;
            }
        }
        Ok(())
    }

    async fn resolve(
        &self,
        context: &mut AssetContext,
        earlier: &[&Prepared],
    ) -> Result<(Name, AssetAction), PlanError> {
        let namespace = &self.namespace;
        let (asset, action) = match &self.action {
            DraftAction::Define(asset, draft) => {
                let definition = draft.resolve(context, asset)?;
                if !context.is_offline() {
                    context.assets(namespace).await?;
                }
                context.assume(namespace, asset, definition.clone());
                (asset, AssetAction::Define(definition))
            }
            DraftAction::Open(asset, account) => (asset, AssetAction::Open(context.account(account.as_deref())?)),
            DraftAction::Issue(draft) | DraftAction::Transfer(draft) => {
                (&draft.asset, AssetAction::Transfer(self.payment(context, draft).await?))
            }
            DraftAction::Hold(draft, deadline) => {
                let payment = self.payment(context, draft).await?;
                let deadline = deadline.resolve(context).await;
                (&draft.asset, AssetAction::Hold { payment, deadline })
            }
            DraftAction::Post(reference, amount) => {
                let OpenHold { asset, mut payment, .. } = self.find_hold(context, reference, earlier).await?;
                if let Some(amount) = amount {
                    let decimals = context.definition(namespace, &asset).await?.decimals;
                    payment.amount = read_amount(amount, &asset, decimals)?;
                }
                let hold = reference.hold.clone();
                return Ok((asset, AssetAction::Post { hold, payment }));
            }
            DraftAction::Void(reference) => {
                let OpenHold { asset, payment, .. } = self.find_hold(context, reference, earlier).await?;
                let hold = reference.hold.clone();
                let Payment { from, to, .. } = payment;
                return Ok((asset, AssetAction::Void { hold, from, to }));
            }
            DraftAction::Freeze(asset, account, scope) => {
                (asset, AssetAction::Freeze(context.account(Some(account))?, *scope))
            }
            DraftAction::Order(draft) => (&draft.asset, AssetAction::Order(self.payment(context, draft).await?)),
            DraftAction::Close(asset, account) => (asset, AssetAction::Close(context.account(account.as_deref())?)),
            DraftAction::Refund(refund) => return Box::pin(refund.resolve(self, context, earlier)).await,
            DraftAction::Nominate(asset, account) => {
                let account = account.as_deref().map(|text| context.account(Some(text)));
                (asset, AssetAction::Nominate(account.transpose()?))
            }
            DraftAction::Allow(draft) => (&draft.asset, draft.resolve(context, namespace).await?),
            DraftAction::Draw(draft, _) => (&draft.asset, AssetAction::Draw(self.payment(context, draft).await?)),
            DraftAction::TakeOver(asset, account) => (asset, self.take_over(context, asset, account.as_deref()).await?),
        };
        Ok((asset.clone(), action))
    }

    async fn take_over(
        &self,
        context: &mut AssetContext,
        asset: &Name,
        account: Option<&str>,
    ) -> Result<AssetAction, PlanError> {
        let assets = context.assets(&self.namespace).await?;
        let issuer = context.issuer(&self.namespace, asset).await?;
        // If the command is being repeated, the nominee has become the issuer.
        let mut candidates = assets.nominee(asset).await?.into_iter().chain([issuer]);
        let to = match candidates.find(|it| account.is_none() && context.acts_for(&it.owner)) {
            Some(own) => own,
            None => context.account(account)?,
        };
        let action = assets.take_over(asset, to).await?;
        action.ok_or_else(|| {
            PlanError::invalid(format!("the transaction that defines {asset} cannot change its issuer"), "")
        })
    }

    async fn payment(&self, context: &mut AssetContext, draft: &DraftPayment) -> Result<Payment, PlanError> {
        let definition = context.definition(&self.namespace, &draft.asset).await?;
        Ok(Payment {
            amount: read_amount(&draft.amount, &draft.asset, definition.decimals)?,
            to: context.account(Some(&draft.to))?,
            from: match self.action {
                DraftAction::Issue(_) => context.issuer(&self.namespace, &draft.asset).await?,
                _ => context.account(draft.from.as_deref())?,
            },
        })
    }

    /// Finds the hold that a post or a void means. Of several with the same id, it prefers the one that pays the signer,
    /// and then the signer's own.
    async fn find_hold(
        &self,
        context: &mut AssetContext,
        reference: &HoldReference,
        earlier: &[&Prepared],
    ) -> Result<OpenHold, PlanError> {
        let namespace = &self.namespace;
        let hold = &reference.hold;
        let assets = context.assets(namespace).await?;
        let payer = match &reference.from {
            Some(text) => Some(context.account(Some(text))?),
            None => self.payer_of_earlier_attempt(context, hold).await?,
        };
        let placed = earlier.iter().filter(|it| it.id.id == *hold);
        let mut holds = Vec::from_iter(placed.filter_map(|it| hold_of(it.instruction.clone())));
        match &payer {
            _ if !holds.is_empty() => {}
            // The instruction outlives the hold, so this also finds one that is closed.
            Some(Account { owner, .. }) => {
                let owner = owner.clone();
                let id = hold.clone();
                let stored = assets.instruction(&InstructionId { owner, id }).await?;
                holds.extend(stored.and_then(|stored| hold_of(stored.value)));
            }
            None => {
                let open = assets.holds(&ReadOptions::default()).await?.items;
                holds.extend(open.into_iter().filter(|(id, _)| id.id == *hold).map(|(_, open)| open));
            }
        }
        holds.retain(|it| reference.asset.as_ref().is_none_or(|asset| *asset == it.asset));
        holds.retain(|it| payer.as_ref().is_none_or(|payer| *payer == it.payment.from));
        let rank = |it: &OpenHold| {
            let pays_signer = context.acts_for(&it.payment.to.owner);
            (pays_signer, !pays_signer && context.acts_for(&it.payment.from.owner))
        };
        let best = holds.iter().map(rank).max();
        holds.retain(|it| Some(rank(it)) == best);
        match holds.as_slice() {
            [found] => Ok(found.clone()),
            [] => {
                let text = format!("there is no such open hold {hold}: it was posted or voided, or never placed");
                let label = payer.and_then(|payer| payer.label);
                let scoped =
                    label.map(|label| format!("if it was placed with --id-scope account, write {label}:{hold}; "));
                let scoped = scoped.unwrap_or_default();
                let hint = format!("{scoped}`quipu asset list --holds --namespace {namespace}` shows the open holds");
                Err(PlanError::refused(Detail::UnknownHold, text, hint))
            }
            several => {
                let payers = short_list(several, ", ", |it| context.show(&it.payment.from));
                Err(PlanError::SeveralHolds(hold.clone(), payers))
            }
        }
    }

    /// The hold's payer, if the signer has already posted or voided `hold` under this draft's id.
    async fn payer_of_earlier_attempt(
        &self,
        context: &mut AssetContext,
        hold: &Name,
    ) -> Result<Option<Account>, PlanError> {
        for (_, made) in self.earlier_attempts(context).await? {
            if let Some((_, from)) = closed_hold(&made.action).filter(|(closed, _)| *closed == hold) {
                return Ok(Some(from.clone()));
            }
        }
        Ok(None)
    }

    /// The instructions that the signer and its organisation have given under this draft's id.
    pub(super) async fn earlier_attempts(
        &self,
        context: &mut AssetContext,
    ) -> Result<Vec<(InstructionId, Instruction)>, PlanError> {
        let Some(id) = &self.id else { return Ok(Vec::new()) };
        let assets = context.assets(&self.namespace).await?;
        let mut attempts = Vec::new();
        for owner in context.represented() {
            let id = InstructionId { owner, id: id.clone() };
            let stored = assets.instruction(&id).await?;
            attempts.extend(stored.map(|stored| (id, stored.value)));
        }
        Ok(attempts)
    }
}

/// The id and the payer of the hold that a post or a void closes.
pub(super) const fn closed_hold(action: &AssetAction) -> Option<(&Name, &Account)> {
    match action {
        AssetAction::Post { hold, payment } => Some((hold, &payment.from)),
        AssetAction::Void { hold, from, .. } => Some((hold, from)),
        _ => None,
    }
}

/// The hold that an instruction places, if it is one.
pub(super) fn hold_of(Instruction { asset, action }: Instruction) -> Option<OpenHold> {
    match action {
        AssetAction::Hold { payment, deadline } => Some(OpenHold { asset, payment, deadline }),
        _ => None,
    }
}
