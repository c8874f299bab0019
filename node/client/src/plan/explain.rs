//! Why the ledger refused an instruction, with the accounts and amounts concerned.

use quipu_crypto::id::Height;
use quipu_genesis::text::write_time;
use quipu_ledger::asset::{Account, AccountStatus, Amount, AssetAction, Balance, InstructionId, OpenHold, Payment};
use quipu_ledger::policy::Detail;

use super::context::{AssetContext, shell_word};
use super::draft::{closed_hold, hold_of};
use super::prepared::Prepared;
use super::{id_scope, refund};

/// An instruction that the ledger has refused.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Refusal<'p> {
    /// The instruction.
    pub refused: &'p Prepared,
    /// The ledger's reason.
    pub detail: Detail,
    /// In a dry run, the balance that the payer would have.
    pub forecast: Option<Balance>,
    height: Height,
    earlier: &'p [&'p Prepared],
}

/// A cause and a hint.
type Explanation = (String, String);

impl<'p> Refusal<'p> {
    /// `height` is that of the block with the refusal. `earlier` are the instructions before it in its transaction.
    #[must_use]
    pub const fn new(refused: &'p Prepared, detail: Detail, height: Height, earlier: &'p [&'p Prepared]) -> Self {
        Self { refused, detail, forecast: None, height, earlier }
    }

    /// Reads the accounts concerned, and returns the cause and a hint, which may be empty. `None` if a read fails, or
    /// if there is nothing to add to the detail.
    pub async fn explain(&self, context: &mut AssetContext) -> Option<(String, String)> {
        let Prepared { namespace, id, instruction, .. } = self.refused;
        let asset = &instruction.asset;
        let payment = self.refused.payment();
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
            (Detail::SameAccount, AssetAction::Nominate(Some(account))) => (
                format!("{} is already the issuer of {asset}", context.show(account)),
                "name another account".to_owned(),
            ),
            (Detail::UnknownAccount, _) => context.no_account(namespace, asset, self.accounts().first()?),
            (Detail::SameAccount, _) => (
                format!("{} is both the payer and the payee", context.show(&payment?.from)),
                "name another account".to_owned(),
            ),
            (Detail::IdUsed, _) => self.id_used(context).await?,
            (Detail::AssetExists, _) => (
                format!("{asset} is already defined in namespace '{namespace}'"),
                format!("a definition cannot be changed; {list}` shows it"),
            ),
            (Detail::AccountExists, AssetAction::Open(_)) if self.status_cause(context).await.is_some() => (
                self.status_cause(context).await?,
                "a closed account cannot be reopened; its owner can open one with another label".to_owned(),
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
                format!("the deadline of the hold {}, {}, has passed", id.id, write_time(*deadline)),
                "give a later deadline".to_owned(),
            ),
            (Detail::DeadlinePassed, AssetAction::Post { hold, .. }) => (
                format!("the hold {hold} expired at {}", write_time(self.hold(context).await?.deadline)),
                format!("release it with `quipu asset void {} --namespace {namespace}`", shell_word(&hold.to_string())),
            ),
            (Detail::ExceedsHold, AssetAction::Post { hold, payment }) => {
                let held = self.refused.money(self.hold(context).await?.payment.amount.units());
                let wanted = self.refused.money(payment.amount.units());
                let hint = "post at most what is held".to_owned();
                (format!("the hold {hold} is for {held}, which is less than {wanted}"), hint)
            }
            (Detail::AllowancesOff, _) => {
                (format!("namespace '{namespace}' has no rule on `allow`, so it has no allowances"), String::new())
            }
            (Detail::NoAllowance | Detail::ExceedsAllowance | Detail::DeadlinePassed | Detail::UnknownOwner, _) => {
                self.allowance_cause(context).await?
            }
            _ => (self.level_4_cause(context).await?, String::new()),
        })
    }

    async fn allowance_cause(&self, context: &mut AssetContext) -> Option<Explanation> {
        let refused = self.refused;
        let asset = &self.refused.instruction.asset;
        let Payment { from, amount, .. } = match &refused.instruction.action {
            AssetAction::Draw(payment) => payment,
            AssetAction::Allow { grant: Some(grant), .. } if self.detail == Detail::DeadlinePassed => {
                let cause = format!("the deadline {} has passed", write_time(grant.deadline));
                return Some((cause, "give a later deadline".to_owned()));
            }
            _ => return None,
        };
        let spender = context.show_owner(&refused.id.owner);
        let owner = context.show_owner(&from.owner);
        let account = format!("the {asset} account of {}", context.show(from));
        let hint = format!("{owner} can grant a new allowance with `quipu asset allow`");
        let assets = context.assets(&refused.namespace).await.ok()?;
        let record = assets.allowance(from, asset, &refused.id.owner, Some(self.height));
        let cause = match self.detail {
            Detail::UnknownOwner => {
                let cause = format!("{owner} is not in the network, so no allowance holds on {account}");
                return Some((cause, "see `quipu member list`".to_owned()));
            }
            Detail::NoAllowance => format!("{spender} has no allowance on {account}"),
            Detail::DeadlinePassed => {
                let deadline = write_time(record.await.ok()??.deadline);
                format!("the allowance of {spender} on {account} expired at {deadline}")
            }
            _ => {
                // After other instructions in the same transaction or block, the record may not explain the refusal.
                let left = i128::try_from(record.await.ok()??.left).ok();
                let left = left.filter(|left| *left < amount.units())?;
                let [left, needed] = [left, amount.units()].map(|units| refused.money(units));
                format!("{spender} may still draw {left} from {account}, and the payment needs {needed}")
            }
        };
        Some((cause, hint))
    }

    async fn level_4_cause(&self, context: &mut AssetContext) -> Option<String> {
        let refused = self.refused;
        let asset = &self.refused.instruction.asset;
        let assets = context.assets(&refused.namespace).await.ok()?;
        let balance = async |account| Some(assets.balance(account, asset, Some(self.height)).await.ok()??.value);
        Some(match (self.detail, &refused.instruction.action) {
            (Detail::AccountFrozen | Detail::AccountClosed, _) => self.status_cause(context).await?,
            (Detail::NotFrozen, AssetAction::Order(payment)) => {
                format!("the {asset} account of {} is not frozen", context.show(&payment.from))
            }
            (Detail::AccountNotEmpty, AssetAction::Close(account)) if account == refused.issuer() => {
                format!("{} is the issuer of {asset}", context.show(account))
            }
            (Detail::AccountNotEmpty, AssetAction::Close(account)) => {
                let balance = balance(account).await.filter(|_| self.earlier.is_empty())?;
                let [available, held] = [balance.available, balance.held].map(|units| refused.money(units));
                format!("{} still has {available} available and {held} held", context.show(account))
            }
            (Detail::IssuerMismatch, AssetAction::TakeOver { from, .. }) => match balance(from).await?.held {
                0 => format!("payments from or to {} have changed the amount issued", context.show(from)),
                held => format!("the issuer {} has {} on hold", context.show(from), refused.money(held)),
            },
            (Detail::ExceedsPayment, AssetAction::Refund { original, payment }) => {
                let (_, paid) = assets.instruction(original).await.ok()??.value.action.paid()?;
                let rest = refund::rest(original, paid.amount, assets.refunded(original).await.ok()?, self.earlier);
                let [paid, rest, wanted] = [Some(paid.amount), rest, Some(payment.amount)]
                    .map(|amount| refused.money(amount.map_or(0, Amount::units)));
                let id = &original.id;
                format!("{rest} of the payment {id} of {paid} can still be refunded, which is less than {wanted}")
            }
            _ => return None,
        })
    }

    /// The accounts whose statuses can stop the instruction, in the order in which the ledger checks them.
    fn accounts(&self) -> Vec<&Account> {
        match &self.refused.instruction.action {
            AssetAction::Open(account)
            | AssetAction::Freeze(account, _)
            | AssetAction::Close(account)
            | AssetAction::Allow { account, .. }
            | AssetAction::Nominate(Some(account)) => vec![account],
            AssetAction::Order(payment) => vec![&payment.to],
            AssetAction::TakeOver { from, to, .. } => vec![from, to],
            _ => Vec::from_iter(self.refused.payment().into_iter().flat_map(|it| [&it.from, &it.to])),
        }
    }

    /// Names the account that is frozen, if that is the refusal, or else the one that is closed.
    async fn status_cause(&self, context: &mut AssetContext) -> Option<String> {
        let assets = context.assets(&self.refused.namespace).await.ok()?;
        let asset = &self.refused.instruction.asset;
        let is_frozen = self.detail == Detail::AccountFrozen;
        for account in self.accounts() {
            let state = match assets.status(account, asset, Some(self.height)).await.ok()? {
                Some(AccountStatus::Frozen) if is_frozen => "frozen",
                Some(AccountStatus::DebitsFrozen) if is_frozen => "frozen for debits",
                Some(AccountStatus::Closed) if !is_frozen => "closed",
                _ => continue,
            };
            return Some(format!("the {asset} account of {} is {state}", context.show(account)));
        }
        None
    }

    async fn not_owner(&self, context: &mut AssetContext) -> Option<Explanation> {
        let issuer = self.refused.issuer();
        let asset = &self.refused.instruction.asset;
        let (account, act) = match &self.refused.instruction.action {
            AssetAction::Define(_) => (issuer, format!("make {} an issuer", context.show(issuer))),
            AssetAction::Open(account) => (account, format!("open the account {}", context.show(account))),
            AssetAction::Transfer(Payment { from, .. }) if from == issuer => (from, format!("issue {asset}")),
            AssetAction::Transfer(payment) | AssetAction::Hold { payment, .. } => {
                (&payment.from, format!("pay from the account {}", context.show(&payment.from)))
            }
            AssetAction::Post { hold, payment } => (&payment.to, format!("post the hold {hold}")),
            AssetAction::Void { hold, to, .. } => {
                let deadline = write_time(self.hold(context).await?.deadline);
                (to, format!("void the hold {hold} before {deadline}"))
            }
            AssetAction::Allow { account, .. } => (account, format!("change allowances on {}", context.show(account))),
            AssetAction::Draw(_) => {
                let spender = context.show_owner(&self.refused.id.owner);
                let hint = format!("sign with a key of {spender} (--key or QUIPU_KEY)");
                return Some((format!("only {spender} can use its allowance"), hint));
            }
            AssetAction::Freeze(..) => (issuer, format!("freeze or unfreeze accounts in {asset}")),
            AssetAction::Order(_) => (issuer, format!("force a transfer of {asset}")),
            AssetAction::Nominate(_) => (issuer, format!("nominate an issuer of {asset}")),
            AssetAction::Close(account) => (account, format!("close the account {}", context.show(account))),
            AssetAction::Refund { original, payment } => (&payment.from, format!("refund the payment {}", original.id)),
            AssetAction::TakeOver { to, .. } if context.acts_for(&to.owner) => {
                let cause = format!("{} is not nominated as the issuer of {asset}", context.show(to));
                let issuer = context.show_owner(&issuer.owner);
                return Some((cause, format!("{issuer} nominates it with `quipu asset set-issuer`")));
            }
            AssetAction::TakeOver { to, .. } => (to, format!("make {} the issuer", context.show(to))),
            _ => return None,
        };
        let owner = context.show_owner(&account.owner);
        let signer = context.show_owner(&context.signer().ok()?);
        let hint = format!("the sender was {signer}; sign with a key of {owner} (--key or QUIPU_KEY)");
        Some((format!("only {owner} can {act}"), hint))
    }

    async fn unknown_payee(&self, context: &mut AssetContext) -> Option<Explanation> {
        let payee = &self.refused.payment()?.to;
        let (cause, hint) = context.no_account(&self.refused.namespace, &self.refused.instruction.asset, payee);
        if !context.has_left(&payee.owner).await {
            return Some((cause, hint));
        }
        let cause = format!("{cause}, and {}", context.departure(&payee.owner));
        Some((cause, "pay another account".to_owned()))
    }

    async fn id_used(&self, context: &mut AssetContext) -> Option<Explanation> {
        let Prepared { namespace, id, .. } = self.refused;
        let name = &id.id;
        let owner = context.show_owner(&id.owner);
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
            later_issuer: context.later_issuer(namespace, &stored.value.asset),
            instruction: stored.value,
            ..self.refused.clone()
        };
        let cause = format!("{owner} has already used the id {name} for something else: {}", other.words());
        let payers = id_scope::payer(&other.instruction).zip(id_scope::payer(&self.refused.instruction));
        if payers.is_some_and(|(other, own)| other != own && own.label.is_some()) {
            return Some((cause, new_id + "; with --id-scope account, each account has its own ids"));
        }
        Some((cause, new_id))
    }

    /// Returns `None` if other payments in the same block have changed the balance so that it no longer explains the
    /// refusal.
    async fn shortfall(&self, context: &mut AssetContext, payment: &Payment) -> Option<Explanation> {
        let Prepared { namespace, instruction, .. } = self.refused;
        let assets = context.assets(namespace).await.ok()?;
        let found = assets.balance(&payment.from, &instruction.asset, Some(self.height));
        let balance = match self.forecast {
            Some(balance) => balance,
            None => found.await.ok()?.map(|found| found.value).unwrap_or_default(),
        };
        let cap = self.refused.definition.cap.filter(|_| self.detail == Detail::CapExceeded);
        let funds = (balance.available)
            .checked_add(self.earlier_change(&payment.from))?
            .checked_add(cap.map_or(0, Amount::units))?;
        if !(0..payment.amount.units()).contains(&funds) {
            return None;
        }
        let funds = self.refused.money(funds);
        let needed = self.refused.money(payment.amount.units());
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
            (action, Some(paid)) if paid.from == *account && !matches!(action, AssetAction::Post { .. }) => {
                paid.amount.units().saturating_neg()
            }
            (action, Some(paid)) if paid.to == *account && !matches!(action, AssetAction::Hold { .. }) => {
                paid.amount.units()
            }
            _ => 0,
        };
        self.earlier.iter().map(|it| change(it)).fold(0, i128::saturating_add)
    }

    /// The hold that the refused post or void names.
    async fn hold(&self, context: &mut AssetContext) -> Option<OpenHold> {
        let (hold, from) = closed_hold(&self.refused.instruction.action)?;
        let owner = from.owner.clone();
        let id = hold.clone();
        let assets = context.assets(&self.refused.namespace).await.ok()?;
        hold_of(assets.instruction(&InstructionId { owner, id }).await.ok()??.value)
    }
}
