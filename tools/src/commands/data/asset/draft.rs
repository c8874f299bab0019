//! Instructions as users write them, and their translation into what the ledger executes.

use std::time::Duration;

use quipu_client::ReadOptions;
use quipu_crypto::id::TimeMs;
use quipu_crypto::random;
use quipu_ledger::asset::{
    self, Account, Amount, AmountError, AssetAction, AssetDefinition, Decimals, Instruction, InstructionId, OpenHold,
    Payment,
};
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::{Detail, Name, Owner};

use super::context::AssetContext;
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

/// An instruction that is ready to be signed.
#[derive(Clone, Debug)]
pub(super) struct Prepared {
    pub(super) namespace: Namespace,
    pub(super) id: InstructionId,
    pub(super) instruction: Instruction,
    pub(super) definition: AssetDefinition,
    pub(super) has_random_id: bool,
    /// The deadline was given as a duration, so a repetition computes another one.
    pub(super) has_relative_deadline: bool,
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
        let (asset, action) = self.resolve(context, earlier).await?;
        let definition = context.definition(&self.namespace, &asset).await?;
        let instruction = Instruction { asset, action };
        let owner = match (instruction.acting_owner(), &instruction.action) {
            (Some(owner), _) => owner.clone(),
            (None, AssetAction::Void { to, .. }) if context.acts_for(&to.owner) => to.owner.clone(),
            (None, _) => context.signer()?,
        };
        let id = match &self.id {
            Some(id) => id.clone(),
            None => Name::new(hex::encode(random::bytes::<12>()?))?,
        };
        Ok(Prepared {
            namespace: self.namespace.clone(),
            id: InstructionId { owner, id },
            instruction,
            definition,
            has_random_id: self.id.is_none(),
            has_relative_deadline: matches!(self.action, DraftAction::Hold(_, Deadline::After(_))),
        })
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
        })
    }

    async fn payment(&self, context: &mut AssetContext<'_>, draft: &DraftPayment) -> Result<Payment, CliError> {
        let definition = context.definition(&self.namespace, &draft.asset).await?;
        Ok(Payment {
            amount: read_amount(&draft.amount, &draft.asset, definition.decimals)?,
            to: context.account(Some(&draft.to))?,
            from: match self.action {
                DraftAction::Issue(_) => definition.issuer,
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
        let placed = earlier
            .iter()
            .filter(|it| it.namespace == *namespace && it.id.id == *hold);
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
                let hint = format!("`quipu asset list --holds --namespace {namespace}` shows the open holds");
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
        let assets = context.assets(&self.namespace).await?;
        let (Some(id), Some(member)) = (&self.id, context.membership.member(&context.sender)) else {
            return Ok(None);
        };
        let organisation = Name::new(member.organisation.as_str()).ok().map(Owner::Organisation);
        for owner in [context.signer().ok(), organisation].into_iter().flatten() {
            let stored = assets.instruction(&InstructionId { owner, id: id.clone() }).await?;
            if let Some(
                AssetAction::Post {
                    hold: closed,
                    payment: Payment { from, .. },
                }
                | AssetAction::Void { hold: closed, from, .. },
            ) = stored.map(|stored| stored.value.action)
                && closed == *hold
            {
                return Ok(Some(from));
            }
        }
        Ok(None)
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

impl Prepared {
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
        Ok([self.to_put()].into_iter().chain(self.guards()?).collect())
    }

    pub(super) const fn payment(&self) -> Option<&Payment> {
        match &self.instruction.action {
            AssetAction::Transfer(payment) | AssetAction::Hold { payment, .. } | AssetAction::Post { payment, .. } => {
                Some(payment)
            }
            _ => None,
        }
    }

    /// Whether `stored`, which has this instruction's id, is what the user asks for again.
    pub(super) fn is_repeat_of(&self, stored: &Instruction) -> bool {
        match &stored.action {
            AssetAction::Hold { payment, .. } if self.has_relative_deadline => {
                stored.asset == self.instruction.asset && self.payment() == Some(payment)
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
