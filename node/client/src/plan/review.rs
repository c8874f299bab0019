//! Reads the record that an instruction replaces: an account's status, an allowance or a nomination.
//!
//! The ledger applies such an instruction whatever the record was. Without a review, a revocation for the wrong account
//! would look like any other success, and a freeze could silently weaken another.

use quipu_genesis::text::write_time;
use quipu_ledger::asset::{Account, AccountStatus, Allowance, AssetAction, Grant, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::display::short_list;
use quipu_ledger::membership::Member;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::policy::{Detail, Owner};
use serde::Serialize;

use super::draft::closed_hold;
use super::{AssetContext, PlanError, Prepared};
use crate::client::wall_time;
use crate::{Assets, ReadOptions};

/// The record that an instruction replaces, as the plan has read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Replaced {
    /// The account's status before a freeze or an unfreeze. `None` is active.
    Status(Option<AccountStatus>),
    /// The spender's allowance before a grant or a revocation.
    Allowance(Option<Allowance>),
}

/// What the review of one instruction has found.
#[derive(Debug, Default)]
pub(super) struct Review {
    /// Requires the record that was read to be unchanged.
    pub(super) precondition: Option<Operation>,
    pub(super) replaced: Option<Replaced>,
    pub(super) warnings: Vec<String>,
    /// Warnings of other allowances with which the spender can still draw, each with its record.
    remaining: Vec<(RecordKey, String)>,
    /// The record and the message, if the instruction repeats one whose effect has since been undone.
    undone: Option<(RecordKey, String)>,
}

impl Review {
    /// `earlier` are the instructions before `prepared` in the same transaction. See [`Draft::replaces_freeze`] for
    /// `may_weaken`.
    ///
    /// [`Draft::replaces_freeze`]: super::Draft::replaces_freeze
    pub(super) async fn of(
        context: &mut AssetContext,
        prepared: &Prepared,
        earlier: &[&Prepared],
        may_weaken: bool,
    ) -> Result<Self, PlanError> {
        let Some(record) = replaced_record(prepared) else {
            return Ok(Self::default());
        };
        // The ledger refuses any other signer, and that is the error to show.
        if context.is_offline() || !context.acts_for(&prepared.id.owner) {
            return Ok(Self::default());
        }
        let assets = context.assets(&prepared.namespace).await?;
        let stored = assets.instruction(&prepared.id).await?;
        let made = stored.filter(|stored| prepared.is_repeat_of(&stored.value)).map(|stored| stored.value.action);
        let earlier = Vec::from_iter(earlier.iter().copied().filter(|it| it.namespace == prepared.namespace));
        let reviewer = Reviewer { context, assets, prepared, record, earlier, made };
        match &prepared.instruction.action {
            AssetAction::Freeze(account, scope) => reviewer.status(account, scope.map(Into::into), may_weaken).await,
            AssetAction::Allow { account, spender, grant } => reviewer.allowance(account, spender, *grant).await,
            AssetAction::Nominate(nominee) => reviewer.nomination(nominee.as_ref()).await,
            AssetAction::Close(account) => {
                Ok(Self { warnings: Vec::from_iter(reviewer.holds_warning(account).await), ..Self::default() })
            }
            _ => Ok(Self::default()),
        }
    }

    /// The review of an instruction that replaces `allowance`.
    pub(super) fn replacing(allowance: Allowance, warning: Option<String>) -> Self {
        let replaced = Some(Replaced::Allowance(Some(allowance)));
        Self { replaced, warnings: Vec::from_iter(warning), ..Self::default() }
    }

    /// Drops the findings about a record that a later instruction of the transaction replaces.
    pub(super) fn supersede(&mut self, record: &RecordKey) {
        self.remaining.retain(|(key, _)| key != record);
        self.undone = self.undone.take().filter(|(key, _)| key != record);
    }

    /// Fails if the transaction would pass for a harmless repeat, although its effect is gone.
    pub(super) fn require_in_effect(&self) -> Result<(), PlanError> {
        let Some((_, text)) = &self.undone else { return Ok(()) };
        Err(PlanError::refused(Detail::IdUsed, text.as_str(), "nothing was sent; to make it again, give it a new id"))
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = &String> {
        self.warnings.iter().chain(self.remaining.iter().map(|(_, warning)| warning))
    }
}

/// Whether the review of this action can find anything.
pub(super) const fn replaces_record(action: &AssetAction) -> bool {
    use AssetAction::{Allow, Close, Freeze, Nominate};
    matches!(action, Freeze(..) | Allow { .. } | Nominate(_) | Close(_))
}

/// The record that an instruction sets or removes, whatever its value was.
pub(super) fn replaced_record(prepared: &Prepared) -> Option<RecordKey> {
    let asset = || prepared.instruction.asset.clone();
    match &prepared.instruction.action {
        AssetAction::Freeze(account, _) | AssetAction::Close(account) => {
            Some(RecordKey::Status(account.clone(), asset()))
        }
        AssetAction::Allow { account, spender, .. } => {
            Some(RecordKey::Allowance(account.clone(), asset(), spender.clone()))
        }
        AssetAction::Nominate(_) | AssetAction::TakeOver { .. } => Some(RecordKey::Nominee(asset())),
        _ => None,
    }
}

struct Reviewer<'p> {
    context: &'p AssetContext,
    assets: Assets,
    prepared: &'p Prepared,
    /// The record that `prepared` replaces.
    record: RecordKey,
    /// The earlier instructions of the transaction in the same namespace.
    earlier: Vec<&'p Prepared>,
    /// The stored action, if `prepared` repeats one.
    made: Option<AssetAction>,
}

impl Reviewer<'_> {
    async fn status(
        &self,
        account: &Account,
        new: Option<AccountStatus>,
        may_weaken: bool,
    ) -> Result<Review, PlanError> {
        let asset = &self.prepared.instruction.asset;
        let stored = self.assets.status(account, asset, None).await?;
        let planned = self.planned(&self.record);
        let old = match planned {
            None => stored,
            Some(AssetAction::Freeze(_, scope)) => scope.map(AccountStatus::from),
            Some(_) => Some(AccountStatus::Closed),
        };
        let mut review = Review {
            precondition: planned.is_none().then(|| self.unchanged(stored)),
            replaced: Some(Replaced::Status(old)),
            ..Review::default()
        };
        if self.made.is_some() {
            let state = format!("the status is now {}", AccountStatus::name(stored));
            review.undone = (stored != new).then(|| self.undone(&state));
        } else if old == Some(AccountStatus::Frozen) && new == Some(AccountStatus::DebitsFrozen) && !may_weaken {
            if !self.context.allows_weaker_freeze {
                return Err(PlanError::WeakensFreeze(account.clone(), asset.clone()));
            }
            review.warnings.push(format!(
                "{account} was frozen in full, and this weaker freeze of only its debits lets it receive {asset} again"
            ));
        } else if old == new {
            review.warnings.push(match new {
                Some(_) => format!("{account} was already frozen; one unfreeze ends both freezes"),
                None => format!("the {asset} account of {account} was not frozen, so no freeze has ended"),
            });
        }
        Ok(review)
    }

    async fn allowance(&self, account: &Account, spender: &Owner, grant: Option<Grant>) -> Result<Review, PlanError> {
        let asset = &self.prepared.instruction.asset;
        let name = self.context.show_owner(spender);
        let stored = self.assets.allowance(account, asset, spender, None).await?;
        let planned = self.planned(&self.record);
        let old = match planned {
            Some(AssetAction::Allow { grant, .. }) => grant.map(Allowance::from),
            _ => stored,
        };
        let mut review = Review { replaced: Some(Replaced::Allowance(old)), ..Review::default() };
        if let Some(AssetAction::Allow { grant: made, .. }) = &self.made {
            let made = made.map(Allowance::from);
            // Draws lower the amount, so only a higher amount or another deadline shows a later grant.
            if made.map(|it| it.deadline) != stored.map(|it| it.deadline)
                || stored.map(|it| it.left) > made.map(|it| it.left)
            {
                let now = stored.map_or_else(|| "revoked".to_owned(), |stored| self.allowance_text(spender, stored));
                review.undone = Some(self.undone(&format!("the allowance is now {now}")));
            }
        }
        // A revocation has no precondition, or the spender could keep it from succeeding by drawing a cent at a time.
        if grant.is_some() {
            let is_drawn = self.earlier.iter().any(|it| {
                let draws = matches!(&it.instruction.action, AssetAction::Draw(payment) if payment.from == *account);
                draws && it.instruction.asset == *asset && it.id.owner == *spender
            });
            review.precondition = (planned.is_none() && !is_drawn).then(|| self.unchanged(stored));
            return Ok(review);
        }
        if old.is_none() && planned.is_none() && self.made.is_none() {
            if !self.context.is_listed(spender) {
                let account = self.context.show(account);
                let text = format!("{name} is not in the network, and has no allowance on {account}");
                return Err(PlanError::refused(Detail::UnknownOwner, text, "`quipu asset balance` lists the spenders"));
            }
            review.warnings.push(format!(
                "{name} had no allowance on the {asset} account of {account}, so nothing was revoked; an allowance on \
                 another account or in another asset stays in force"
            ));
        }
        self.add_remaining(&mut review, account, spender).await;
        Ok(review)
    }

    /// Warns of the allowances of a member's organisation, or of an organisation's members. A failed read stops no
    /// revocation.
    async fn add_remaining(&self, review: &mut Review, account: &Account, spender: &Owner) {
        let asset = &self.prepared.instruction.asset;
        let name = self.context.show_owner(spender);
        let allowances = match self.assets.allowances(account, asset, &ReadOptions::default()).await {
            Ok(listing) => listing.items,
            Err(error) => {
                review.warnings.push(format!("cannot check whether {name} can draw on another allowance: {error}"));
                return;
            }
        };
        for (other, allowance) in allowances {
            let record = RecordKey::Allowance(account.clone(), asset.clone(), other.clone());
            // A revoked member counts, because a new key brings it back.
            let acts_for_both =
                |(member, _): (&Member, _)| spender.is_represented_by(member) && other.is_represented_by(member);
            let is_related = other != *spender && self.context.members.listed().any(acts_for_both);
            let is_usable = allowance.left > 0 && allowance.deadline > wall_time();
            if is_related && is_usable && self.planned(&record).is_none() {
                let text = self.allowance_text(&other, allowance);
                let warning = match spender {
                    Owner::Member(_) => format!("{name} can still draw through its organisation's allowance: {text}"),
                    Owner::Organisation(_) => format!("a member of {name} still has its own allowance: {text}"),
                };
                review.remaining.push((record, warning));
            }
        }
    }

    async fn nomination(&self, nominee: Option<&Account>) -> Result<Review, PlanError> {
        let asset = &self.prepared.instruction.asset;
        let stored = self.assets.nominee(asset).await?;
        let mut review = Review::default();
        if self.made.is_some() {
            // A nomination that its nominee has accepted has had its effect.
            let is_accepted = nominee.is_some() && self.assets.later_issuer(asset, None).await?.as_ref() == nominee;
            if stored.as_ref() != nominee && !is_accepted {
                let now = stored.map_or_else(|| "no account".to_owned(), |stored| self.context.show(&stored));
                review.undone = Some(self.undone(&format!("{now} is now nominated")));
            }
        } else if nominee.is_none() && stored.is_none() && self.planned(&self.record).is_none() {
            review.warnings.push(format!("{asset} had no nominee, so nothing was withdrawn"));
        }
        Ok(review)
    }

    /// Warns of the holds that are payable to `account`. A failed read does not stop the closing.
    async fn holds_warning(&self, account: &Account) -> Option<String> {
        let mut holds = match self.assets.holds(&ReadOptions::default()).await {
            Ok(holds) => holds.items,
            Err(error) => {
                return Some(format!(
                    "cannot check for holds that are payable to {account}: {error}; see `quipu asset list --holds`"
                ));
            }
        };
        holds.retain(|(id, hold)| {
            let this_hold = Some((&id.id, &hold.payment.from));
            let is_ended = self.earlier.iter().any(|it| closed_hold(&it.instruction.action) == this_hold);
            hold.asset == self.prepared.instruction.asset && hold.payment.to == *account && !is_ended
        });
        let list = short_list(&holds, ", ", |(id, hold)| {
            let amount = self.prepared.money(hold.payment.amount.units());
            format!("{} ({amount} from {})", id.id, hold.payment.from)
        });
        let warning = format!(
            "holds that are payable to {account} can no longer be posted: {list}; release them with `quipu asset \
             void`, which their payers cannot do before the deadline"
        );
        (!holds.is_empty()).then_some(warning)
    }

    /// The last of the earlier instructions that replaces `record`.
    fn planned(&self, record: &RecordKey) -> Option<&AssetAction> {
        let last = self.earlier.iter().rfind(|it| replaced_record(it).as_ref() == Some(record))?;
        Some(&last.instruction.action)
    }

    fn allowance_text(&self, spender: &Owner, allowance: Allowance) -> String {
        let left = self.prepared.money(allowance.left.try_into().unwrap_or(i128::MAX));
        format!("{left} for {}, until {}", self.context.show_owner(spender), write_time(allowance.deadline))
    }

    fn undone(&self, state: &str) -> (RecordKey, String) {
        let id = &self.prepared.id.id;
        (self.record.clone(), format!("{id} was made earlier, but has since been undone: {state}"))
    }

    fn unchanged(&self, value: Option<impl Serialize>) -> Operation {
        Operation::Require {
            namespace: self.assets.balances().clone(),
            key: codec::encode(&self.record),
            condition: value.map_or(Condition::Absent, |value| Condition::Value(codec::encode(&value))),
        }
    }
}
