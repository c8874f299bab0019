//! Why the ledger refused an instruction, with the accounts and amounts concerned.

use quipu_crypto::id::Height;
use quipu_ledger::asset::{Account, Amount, AssetAction, Balance, InstructionId, OpenHold, Payment};
use quipu_ledger::policy::Detail;

use super::context::{AssetContext, shell_word};
use super::draft::{Prepared, hold_of};
use crate::error::CliError;
use crate::output::format::time_text;
use crate::rpc::locks::LockHolder;
use crate::session::READ_TIMEOUT;

/// A refused instruction.
pub(super) struct Refusal<'p> {
    pub(super) refused: &'p Prepared,
    pub(super) detail: Detail,
    /// The block in which it was refused.
    pub(super) height: Height,
    /// The instructions before it in its transaction.
    pub(super) earlier: &'p [&'p Prepared],
}

/// A cause and a hint.
type Explanation = (String, String);

impl Refusal<'_> {
    /// The error for the refusal. If a read fails, it has only the general cause.
    pub(super) async fn explain(&self, context: &mut AssetContext<'_>) -> CliError {
        let (cause, hint) = match self.explanation(context).await {
            Some(explanation) => explanation,
            None => (self.detail.to_string(), String::new()),
        };
        CliError::refused(self.detail, cause).hint(hint)
    }

    async fn explanation(&self, context: &mut AssetContext<'_>) -> Option<Explanation> {
        let Prepared {
            namespace,
            id,
            instruction,
            ..
        } = self.refused;
        let (asset, payment) = (&instruction.asset, self.refused.payment());
        let list = format!("`quipu asset list --namespace {namespace}");
        Some(match (self.detail, &instruction.action) {
            (Detail::NotOwner, _) => self.not_owner(context).await?,
            (Detail::UnknownPayer, _) => context.no_account(namespace, asset, &payment?.from),
            (Detail::UnknownPayee, _) => self.unknown_payee(context).await?,
            (Detail::CapExceeded, _) if self.refused.definition.cap.is_none() => (
                format!("the amount of {asset} issued would have more than 38 digits"),
                "what is paid back to the issuer can be issued again".to_owned(),
            ),
            (Detail::InsufficientFunds | Detail::CapExceeded, _) => self.shortfall(context, payment?).await?,
            (Detail::SameAccount, _) => (
                format!("{} is both the payer and the payee", context.show(&payment?.from)),
                "name another account".to_owned(),
            ),
            (Detail::IdUsed, _) => self.id_used(context).await?,
            (Detail::AssetExists, _) => (
                format!("{asset} is already defined in namespace '{namespace}'"),
                format!("a definition cannot be changed; {list}` shows it"),
            ),
            (Detail::AccountExists, AssetAction::Open(account)) => (
                format!("the {asset} account of {} is already open", context.show(account)),
                "leave this instruction out".to_owned(),
            ),
            (Detail::UnknownHold, AssetAction::Post { hold, .. } | AssetAction::Void { hold, .. }) => (
                format!("the hold {hold} has already been posted or voided"),
                format!("{list} --holds` shows the open holds"),
            ),
            (Detail::DeadlinePassed, AssetAction::Hold { deadline, .. }) => (
                format!(
                    "the deadline of the hold {}, {}, has passed",
                    id.id,
                    time_text(*deadline)
                ),
                "give a later deadline".to_owned(),
            ),
            (Detail::DeadlinePassed, AssetAction::Post { hold, .. }) => (
                format!(
                    "the hold {hold} expired at {}",
                    time_text(self.hold(context).await?.deadline)
                ),
                format!(
                    "release it with `quipu asset void {} --namespace {namespace}`",
                    shell_word(&hold.to_string())
                ),
            ),
            (Detail::ExceedsHold, AssetAction::Post { hold, payment }) => {
                let held = self.refused.money(self.hold(context).await?.payment.amount.units());
                let wanted = self.refused.money(payment.amount.units());
                let hint = "post at most what is held".to_owned();
                (
                    format!("the hold {hold} is for {held}, which is less than {wanted}"),
                    hint,
                )
            }
            (Detail::Locked, _) => {
                let (client, timeout) = (&context.session.client, context.session.timeout.unwrap_or(READ_TIMEOUT));
                let holder = LockHolder::of_operations(client, &[self.refused.to_put()], timeout).await;
                let cause = format!(
                    "an intent that is in doubt has locked an account{}, which `quipu relay --once` finishes",
                    holder.suffix()
                );
                (cause, "nothing was paid, and the id can be used again".to_owned())
            }
            _ => return None,
        })
    }

    async fn not_owner(&self, context: &mut AssetContext<'_>) -> Option<Explanation> {
        let issuer = &self.refused.definition.issuer;
        let (account, act) = match &self.refused.instruction.action {
            AssetAction::Define(_) => (issuer, format!("make {} an issuer", context.show(issuer))),
            AssetAction::Open(account) => (account, format!("open the account {}", context.show(account))),
            AssetAction::Transfer(Payment { from, .. }) if from == issuer => {
                (from, format!("issue {}", self.refused.instruction.asset))
            }
            AssetAction::Transfer(payment) | AssetAction::Hold { payment, .. } => (
                &payment.from,
                format!("pay from the account {}", context.show(&payment.from)),
            ),
            AssetAction::Post { hold, payment } => (&payment.to, format!("post the hold {hold}")),
            AssetAction::Void { hold, to, .. } => {
                let deadline = time_text(self.hold(context).await?.deadline);
                (to, format!("void the hold {hold} before {deadline}"))
            }
            _ => return None,
        };
        let (owner, signer) = (
            context.show_owner(&account.owner),
            context.show_owner(&context.signer().ok()?),
        );
        let hint = format!("the sender was {signer}; sign with a key of {owner} (--key or QUIPU_KEY)");
        Some((format!("only {owner} can {act}"), hint))
    }

    async fn unknown_payee(&self, context: &mut AssetContext<'_>) -> Option<Explanation> {
        let payee = &self.refused.payment()?.to;
        let (cause, hint) = context.no_account(&self.refused.namespace, &self.refused.instruction.asset, payee);
        if !context.has_left(&payee.owner).await {
            return Some((cause, hint));
        }
        let cause = format!("{cause}, and {}", context.departure(&payee.owner));
        Some((cause, "pay another account".to_owned()))
    }

    async fn id_used(&self, context: &mut AssetContext<'_>) -> Option<Explanation> {
        let Prepared { namespace, id, .. } = self.refused;
        let (name, owner) = (&id.id, context.show_owner(&id.owner));
        let stored = context.assets(namespace).await.ok()?.instruction(id).await.ok()?;
        let new_id = "each instruction needs an id of its own".to_owned();
        let Some(stored) = stored else {
            return Some((format!("the transaction uses the id {name} twice"), new_id));
        };
        if self.refused.is_repeat_of(&stored.value) {
            let height = stored.version.height;
            let cause = format!("{name} was already made at height {height}, but not with the other operations");
            return Some((cause, "leave it out, or give it a new id to make it again".to_owned()));
        }
        let other = Prepared {
            definition: context.definition(namespace, &stored.value.asset).await.ok()?,
            instruction: stored.value,
            ..self.refused.clone()
        };
        let cause = format!(
            "{owner} has already used the id {name} for something else: {}",
            other.words()
        );
        Some((cause, new_id))
    }

    /// Returns `None` if other payments in the same block have changed the balance so that it no longer explains the
    /// refusal.
    async fn shortfall(&self, context: &mut AssetContext<'_>, payment: &Payment) -> Option<Explanation> {
        let Prepared {
            namespace, instruction, ..
        } = self.refused;
        let assets = context.assets(namespace).await.ok()?;
        let found = assets.balance(&payment.from, &instruction.asset, Some(self.height));
        let balance: Balance = found.await.ok()?.map(|found| found.value).unwrap_or_default();
        let cap = self
            .refused
            .definition
            .cap
            .filter(|_| self.detail == Detail::CapExceeded);
        let funds = (balance.available)
            .checked_add(self.earlier_change(&payment.from))?
            .checked_add(cap.map_or(0, Amount::units))?;
        if !(0..payment.amount.units()).contains(&funds) {
            return None;
        }
        let (funds, needed) = (self.refused.money(funds), self.refused.money(payment.amount.units()));
        if let Some(cap) = cap {
            let cap = self.refused.money(cap.units());
            let cause = format!("only {funds} of the cap of {cap} can still be issued, and the payment needs {needed}");
            return Some((cause, "what is paid back to the issuer can be issued again".to_owned()));
        }
        let held = match balance.held {
            0 => String::new(),
            held => format!("; another {} is held", self.refused.money(held)),
        };
        let payer = context.show(&payment.from);
        Some((
            format!("{payer} has {funds} available, and the payment needs {needed}{held}"),
            "nothing was paid, and the id can be used again".to_owned(),
        ))
    }

    /// What the earlier instructions of the transaction would have paid into `account`, less what they took from it.
    fn earlier_change(&self, account: &Account) -> i128 {
        let change = |it: &Prepared| match (&it.instruction.action, it.payment()) {
            _ if it.namespace != self.refused.namespace || it.instruction.asset != self.refused.instruction.asset => 0,
            (AssetAction::Transfer(_) | AssetAction::Hold { .. }, Some(paid)) if paid.from == *account => {
                paid.amount.units().saturating_neg()
            }
            (AssetAction::Transfer(_) | AssetAction::Post { .. }, Some(paid)) if paid.to == *account => {
                paid.amount.units()
            }
            _ => 0,
        };
        self.earlier.iter().map(|it| change(it)).fold(0, i128::saturating_add)
    }

    /// The hold that the refused post or void names.
    async fn hold(&self, context: &mut AssetContext<'_>) -> Option<OpenHold> {
        let (AssetAction::Post {
            hold,
            payment: Payment { from, .. },
        }
        | AssetAction::Void { hold, from, .. }) = &self.refused.instruction.action
        else {
            return None;
        };
        let (owner, id) = (from.owner.clone(), hold.clone());
        let assets = context.assets(&self.refused.namespace).await.ok()?;
        hold_of(assets.instruction(&InstructionId { owner, id }).await.ok()??.value)
    }
}
