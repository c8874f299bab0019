//! Instructions as users write them, and their translation into what the ledger executes.

use std::time::Duration;

use quipu_client::ReadOptions;
use quipu_crypto::id::{Height, TimeMs};
use quipu_ledger::asset::{
    Account, Amount, AmountError, AssetAction, AssetDefinition, Decimals, FreezeScope, Instruction, InstructionId,
    OpenHold, Payment,
};
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::{Detail, Name};

use super::context::AssetContext;
use super::id_scope::{self, IdScope};
use super::prepared::Prepared;
use super::refund::DraftRefund;
use crate::error::CliError;
use crate::output::format::read_duration;
use crate::records::quoted;
use crate::rpc::origin::short_list;

/// An instruction whose accounts and amounts are still text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Draft {
    pub(crate) namespace: Namespace,
    /// `None` stands for a random id.
    pub(crate) id: Option<Name>,
    pub(crate) id_scope: IdScope,
    pub(crate) action: DraftAction,
}

/// What a [`Draft`] asks for. An account that is `None` is the signer's own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DraftAction {
    Define(Name, DraftDefinition),
    Open(Name, Option<String>),
    /// A payment from the issuer's account.
    Issue(DraftPayment),
    Transfer(DraftPayment),
    Hold(DraftPayment, Deadline),
    /// Without an amount, the whole hold is paid.
    Post(HoldReference, Option<String>),
    Void(HoldReference),
    /// Without a scope, it unfreezes the account.
    Freeze(Name, String, Option<FreezeScope>),
    Order(DraftPayment),
    Close(Name, Option<String>),
    Refund(DraftRefund),
    /// Without an account, it withdraws the nomination.
    Nominate(Name, Option<String>),
    /// Without an account, it is for the nominee.
    TakeOver(Name, Option<String>),
}

impl DraftAction {
    /// Like [`AssetAction::needs_level_4`].
    pub(crate) const fn needs_level_4(&self) -> bool {
        matches!(
            self,
            Self::Freeze(..)
                | Self::Order(_)
                | Self::Close(..)
                | Self::Refund(_)
                | Self::Nominate(..)
                | Self::TakeOver(..)
        )
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DraftDefinition {
    pub(crate) issuer: Option<String>,
    pub(crate) decimals: Decimals,
    pub(crate) cap: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DraftPayment {
    pub(crate) asset: Name,
    pub(crate) from: Option<String>,
    pub(crate) to: String,
    pub(crate) amount: String,
}

/// A hold's id, and what tells it from other payers' holds with the same id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HoldReference {
    pub(crate) hold: Name,
    pub(crate) asset: Option<Name>,
    pub(crate) from: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deadline {
    After(Duration),
    At(TimeMs),
}

pub(crate) fn read_name(text: &str) -> Result<Name, String> {
    Name::new(text).map_err(|_| format!("an asset's name or an id has 1 to 64 bytes, not {}", text.len()))
}

pub(crate) fn read_decimals(text: &str) -> Result<Decimals, String> {
    let decimals = text.parse::<u8>().ok().and_then(|places| places.try_into().ok());
    decimals.ok_or_else(|| "an asset has 0 to 18 decimal places".to_owned())
}

/// Reads a duration or a time. A bare number is refused, because it could be either.
pub(crate) fn read_deadline(text: &str) -> Result<Deadline, String> {
    let has_unit = text.ends_with(char::is_alphabetic);
    let duration = read_duration(text).ok().filter(|it| has_unit && !it.is_zero());
    let time = || {
        let time: jiff::Timestamp = text.parse().ok()?;
        Some(Deadline::At(TimeMs(time.as_millisecond().try_into().ok()?)))
    };
    duration.map(Deadline::After).or_else(time).ok_or_else(|| {
        "a deadline is a duration such as 30s, 10min, 2h or 7d, or a time with its offset, such as \
         2030-01-31T17:00:00Z"
            .to_owned()
    })
}

pub(super) fn read_amount(text: &str, asset: &Name, decimals: Decimals) -> Result<Amount, CliError> {
    decimals.parse(text).map_err(|error| {
        let problem = match error {
            AmountError::Syntax if text.starts_with('-') => "an amount cannot be negative".to_owned(),
            AmountError::TooPrecise(places) if decimals.parse(&format!("{text}e0")).is_ok() => {
                format!("{asset} has {places} decimal places, so the point is ambiguous: it may separate thousands")
            }
            AmountError::TooPrecise(places) => format!("{asset} has {places} decimal places, and nothing is rounded"),
            error => error.to_string(),
        };
        CliError::usage(format!("the amount {} is invalid: {problem}", quoted(text)))
    })
}

impl DraftDefinition {
    pub(super) fn resolve(&self, context: &AssetContext<'_>, asset: &Name) -> Result<AssetDefinition, CliError> {
        let cap = self.cap.as_deref().map(|cap| read_amount(cap, asset, self.decimals));
        Ok(AssetDefinition {
            issuer: context.account(self.issuer.as_deref())?,
            decimals: self.decimals,
            cap: cap.transpose()?,
        })
    }
}

impl Draft {
    /// Looks up what the draft leaves out. `earlier` are the instructions before it in the same transaction.
    pub(super) async fn prepare(
        &self,
        context: &mut AssetContext<'_>,
        earlier: &[&Prepared],
    ) -> Result<Prepared, CliError> {
        let earlier = Vec::from_iter(earlier.iter().copied().filter(|it| it.namespace == self.namespace));
        let (asset, action) = self.resolve(context, &earlier).await?;
        let mut prepared = Prepared::new(context, &self.namespace, Instruction { asset, action }).await?;
        prepared.has_relative_deadline = matches!(self.action, DraftAction::Hold(_, Deadline::After(_)));
        if let Some(id) = &self.id {
            (prepared.id.id, prepared.has_random_id) = (self.id_scope.apply(id, &prepared.instruction)?, false);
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
        context: &mut AssetContext<'_>,
        prepared: &mut Prepared,
    ) -> Result<(), CliError> {
        let is_later_issue = matches!(self.action, DraftAction::Issue(_)) && prepared.later_issuer.is_some();
        if context.is_offline() || (prepared.instruction.acting_owner().is_some() && !is_later_issue) {
            return Ok(());
        }
        let is_same = |made: &Instruction| match (&made.action, &prepared.instruction.action) {
            (AssetAction::Transfer(old), AssetAction::Transfer(new)) => {
                made.asset == prepared.instruction.asset && (&old.to, old.amount) == (&new.to, new.amount)
            }
            _ => *made == prepared.instruction,
        };
        let mut attempts = self.earlier_attempts(context).await?;
        attempts.retain(|(_, made)| is_same(made));
        for (id, made) in attempts {
            if made == prepared.instruction || self.was_issue(context, &id).await? {
                (prepared.id, prepared.instruction) = (id, made);
                break;
            }
        }
        Ok(())
    }

    /// Whether the payer of the stored transfer `id` was the issuer before or after its block.
    async fn was_issue(&self, context: &mut AssetContext<'_>, id: &InstructionId) -> Result<bool, CliError> {
        let assets = context.assets(&self.namespace).await?;
        let Some(stored) = assets.instruction(id).await? else {
            return Ok(false);
        };
        let (asset, height) = (&stored.value.asset, stored.version.height);
        let first = context.definition(&self.namespace, asset).await?.issuer;
        for at in [height, Height(height.0.saturating_sub(1))] {
            let later = assets.later_issuer(asset, Some(at)).await?;
            if id_scope::payer(&stored.value) == Some(later.as_ref().unwrap_or(&first)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn resolve(
        &self,
        context: &mut AssetContext<'_>,
        earlier: &[&Prepared],
    ) -> Result<(Name, AssetAction), CliError> {
        let namespace = &self.namespace;
        Ok(match &self.action {
            DraftAction::Define(asset, draft) => {
                let definition = draft.resolve(context, asset)?;
                if !context.is_offline() {
                    context.assets(namespace).await?;
                }
                context.assume(namespace, asset, definition.clone());
                (asset.clone(), AssetAction::Define(definition))
            }
            DraftAction::Open(asset, account) => {
                (asset.clone(), AssetAction::Open(context.account(account.as_deref())?))
            }
            DraftAction::Issue(draft) | DraftAction::Transfer(draft) => (
                draft.asset.clone(),
                AssetAction::Transfer(self.payment(context, draft).await?),
            ),
            DraftAction::Hold(draft, deadline) => {
                let payment = self.payment(context, draft).await?;
                let deadline = match *deadline {
                    Deadline::After(duration) => context.time_after(duration).await,
                    Deadline::At(time) => time,
                };
                (draft.asset.clone(), AssetAction::Hold { payment, deadline })
            }
            DraftAction::Post(reference, amount) => {
                let OpenHold { asset, mut payment, .. } = self.find_hold(context, reference, earlier).await?;
                if let Some(amount) = amount {
                    let decimals = context.definition(namespace, &asset).await?.decimals;
                    payment.amount = read_amount(amount, &asset, decimals)?;
                }
                let hold = reference.hold.clone();
                (asset, AssetAction::Post { hold, payment })
            }
            DraftAction::Void(reference) => {
                let OpenHold { asset, payment, .. } = self.find_hold(context, reference, earlier).await?;
                let (hold, Payment { from, to, .. }) = (reference.hold.clone(), payment);
                (asset, AssetAction::Void { hold, from, to })
            }
            DraftAction::Freeze(asset, account, scope) => (
                asset.clone(),
                AssetAction::Freeze(context.account(Some(account))?, *scope),
            ),
            DraftAction::Order(draft) => (
                draft.asset.clone(),
                AssetAction::Order(self.payment(context, draft).await?),
            ),
            DraftAction::Close(asset, account) => {
                (asset.clone(), AssetAction::Close(context.account(account.as_deref())?))
            }
            DraftAction::Refund(refund) => Box::pin(refund.resolve(self, context, earlier)).await?,
            DraftAction::Nominate(asset, account) => {
                let account = account.as_deref().map(|text| context.account(Some(text)));
                (asset.clone(), AssetAction::Nominate(account.transpose()?))
            }
            DraftAction::TakeOver(asset, account) => {
                (asset.clone(), self.take_over(context, asset, account.as_deref()).await?)
            }
        })
    }

    async fn take_over(
        &self,
        context: &mut AssetContext<'_>,
        asset: &Name,
        account: Option<&str>,
    ) -> Result<AssetAction, CliError> {
        let assets = context.assets(&self.namespace).await?;
        let issuer = context.issuer(&self.namespace, asset).await?;
        // If the command is being repeated, the nominee has become the issuer.
        let mut candidates = assets.nominee(asset).await?.into_iter().chain([issuer]);
        let to = match candidates.find(|it| account.is_none() && context.acts_for(&it.owner)) {
            Some(own) => own,
            None => context.account(account)?,
        };
        let action = assets.take_over(asset, to).await?;
        action.ok_or_else(|| CliError::usage(format!("the transaction that defines {asset} cannot change its issuer")))
    }

    async fn payment(&self, context: &mut AssetContext<'_>, draft: &DraftPayment) -> Result<Payment, CliError> {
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
        context: &mut AssetContext<'_>,
        reference: &HoldReference,
        earlier: &[&Prepared],
    ) -> Result<OpenHold, CliError> {
        let (namespace, hold) = (&self.namespace, &reference.hold);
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
                let (owner, id) = (owner.clone(), hold.clone());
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
                Err(CliError::refused(Detail::UnknownHold, text).hint(hint))
            }
            several => {
                let payers = short_list(several, ", ", |it| context.show(&it.payment.from));
                Err(CliError::usage(format!("several payers have a hold {hold}: {payers}"))
                    .hint("name the payer's account with --from"))
            }
        }
    }

    /// The hold's payer, if the signer has already posted or voided `hold` under this draft's id.
    async fn payer_of_earlier_attempt(
        &self,
        context: &mut AssetContext<'_>,
        hold: &Name,
    ) -> Result<Option<Account>, CliError> {
        for (_, made) in self.earlier_attempts(context).await? {
            if let AssetAction::Post {
                hold: closed,
                payment: Payment { from, .. },
            }
            | AssetAction::Void { hold: closed, from, .. } = made.action
                && closed == *hold
            {
                return Ok(Some(from));
            }
        }
        Ok(None)
    }

    /// The instructions that the signer and its organisation have given under this draft's id.
    pub(super) async fn earlier_attempts(
        &self,
        context: &mut AssetContext<'_>,
    ) -> Result<Vec<(InstructionId, Instruction)>, CliError> {
        let Some(id) = &self.id else { return Ok(Vec::new()) };
        let (assets, mut attempts) = (context.assets(&self.namespace).await?, Vec::new());
        for owner in context.represented() {
            let id = InstructionId { owner, id: id.clone() };
            let stored = assets.instruction(&id).await?;
            attempts.extend(stored.map(|stored| (id, stored.value)));
        }
        Ok(attempts)
    }
}

/// The hold that an instruction places, if it is one.
pub(super) fn hold_of(Instruction { asset, action }: Instruction) -> Option<OpenHold> {
    match action {
        AssetAction::Hold { payment, deadline } => Some(OpenHold {
            asset,
            payment,
            deadline,
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_deadline_needs_a_unit_or_an_offset() {
        assert_eq!(read_deadline("2d"), Ok(Deadline::After(Duration::from_secs(172_800))));
        assert_eq!(
            read_deadline("1970-01-01T01:00:01+01:00"),
            Ok(Deadline::At(TimeMs(1000)))
        );
        for text in ["60", "0s", "2030-01-31", "2030-01-31T17:00:00", "1960-01-01T00:00:00Z"] {
            assert!(read_deadline(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_text_panics_or_reaches_the_terminal_unescaped(text in "(?s)[0-9]{0,22}.{0,70}") {
            let _ = (read_deadline(&text), read_name(&text), read_decimals(&text));
            if let Err(error) = read_amount(&text, &read_name("EUR").unwrap(), read_decimals("2").unwrap()) {
                prop_assert!(!error.message.contains(char::is_control));
            }
        }
    }
}
