//! What `asset freeze`, `unfreeze`, `allow` and `close` read before they send, so that they overwrite nothing unseen.

use quipu_client::plan::{AssetContext, Plan, Prepared};
use quipu_client::{Assets, ReadOptions};
use quipu_ledger::asset::{Account, AccountStatus, AssetAction, Grant, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::display::short_list;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::policy::{Detail, Name, Owner};
use quipu_node::clock;
use serde::Serialize;
use serde_json::Value;

use super::balance::{allowance_json, allowance_text};
use crate::error::{CliError, ExitKind};

/// What the command also prints once its instruction is applied.
#[derive(Default)]
pub(super) struct Review {
    /// Further lines, each after a line break.
    pub(super) text: String,
    /// A further field of the JSON.
    pub(super) field: Option<(&'static str, Value)>,
    pub(super) warnings: Vec<String>,
    /// Requires the record that was read to be unchanged.
    precondition: Option<Operation>,
}

impl Review {
    /// Reviews the plan's only instruction, and adds its precondition. `may_weaken` is `freeze --replace`.
    pub(super) async fn of(plan: &mut Plan, may_weaken: bool) -> Result<Self, CliError> {
        let mut context = plan.context().clone();
        // The ledger refuses any other signer, and that is the error to show.
        let Some(prepared) = plan.instructions().flatten().find(|it| context.acts_for(&it.id.owner)) else {
            return Ok(Self::default());
        };
        let assets = context.assets(&prepared.namespace).await?;
        let reviewer = Reviewer { context, assets, prepared };
        let mut review = match &prepared.instruction.action {
            AssetAction::Freeze(account, scope) => reviewer.status(account, scope.map(Into::into), may_weaken).await?,
            AssetAction::Allow { account, spender, grant } => reviewer.allowance(account, spender, *grant).await?,
            AssetAction::Close(account) => {
                Self { warnings: Vec::from_iter(reviewer.holds_warning(account).await), ..Self::default() }
            }
            _ => Self::default(),
        };
        if let Some(require) = review.precondition.take() {
            plan.add_precondition(require);
        }
        Ok(review)
    }
}

/// The error for a precondition that has failed.
pub(super) fn outdated_error(failure: CliError, refused: &Prepared) -> CliError {
    let record = match refused.instruction.action {
        AssetAction::Allow { .. } => "allowance",
        _ => "account's status",
    };
    failure
        .with_message(format!("the {record} has changed since this command read it"))
        .hint("`quipu asset balance` shows it; repeat the command if it still applies")
}

struct Reviewer<'p> {
    context: AssetContext,
    assets: Assets,
    prepared: &'p Prepared,
}

impl Reviewer<'_> {
    async fn status(
        &self,
        account: &Account,
        new: Option<AccountStatus>,
        may_weaken: bool,
    ) -> Result<Review, CliError> {
        let asset = &self.prepared.instruction.asset;
        let made = self.made_earlier().await?;
        let old = self.assets.status(account, asset, None).await?;
        let [old_name, new_name] = [old, new].map(AccountStatus::name);
        if made.is_some() && old != new {
            return Err(self.undone_error(&format!("the status is now {old_name}")));
        }
        if (old, new) == (Some(AccountStatus::Frozen), Some(AccountStatus::DebitsFrozen)) && !may_weaken {
            let text = format!("{account} is frozen in full, and --debits-only would let it receive {asset} again");
            return Err(CliError::new(ExitKind::Rejected, "weakens_freeze", text)
                .hint("nothing was sent; an account has only one freeze, and --replace replaces it"));
        }
        let repeats_freeze = old == new && new.is_some();
        let warning = format!("{account} was already frozen; one unfreeze ends both freezes");
        Ok(Review {
            text: format!("\nstatus        {new_name} (was {old_name})"),
            field: Some(("previous_status", old_name.into())),
            warnings: Vec::from_iter(repeats_freeze.then_some(warning)),
            precondition: Some(self.unchanged(&RecordKey::Status(account.clone(), asset.clone()), old)),
        })
    }

    async fn allowance(&self, account: &Account, spender: &Owner, grant: Option<Grant>) -> Result<Review, CliError> {
        let asset = &self.prepared.instruction.asset;
        let made = self.made_earlier().await?;
        let decimals = self.prepared.definition.decimals;
        let membership = &self.context.membership;
        let old = self.assets.allowance(account, asset, spender, None).await?;
        let name = self.context.show_owner(spender);
        let old_text = old.map(|old| allowance_text(&name, old, asset, decimals));
        // Draws lower the amount, so only a higher amount or another deadline shows a later grant.
        if let Some(AssetAction::Allow { grant, .. }) = &made
            && (grant.map(|it| it.deadline) != old.map(|it| it.deadline)
                || old.map(|it| it.left) > grant.map(|it| it.limit.units().unsigned_abs()))
        {
            let now = old_text.as_deref().unwrap_or("revoked");
            return Err(self.undone_error(&format!("the allowance is now {now}")));
        }
        let revokes_nothing = grant.is_none() && old.is_none() && made.is_none();
        let mut warnings = Vec::new();
        if revokes_nothing {
            warnings.push(format!("{name} had no allowance on the {asset} account of {account}"));
        }
        if grant.is_none() {
            warnings.extend(self.organisation_warning(account, spender).await);
        }
        let json = old.map(|old| allowance_json(account, spender, old, decimals, membership));
        let key = RecordKey::Allowance(account.clone(), asset.clone(), spender.clone());
        Ok(Review {
            text: old_text.map(|old| format!("\nreplaces      {old}")).unwrap_or_default(),
            field: Some(("previous_allowance", json.into())),
            warnings,
            // The planner has read the record too, but it is this reading that the command prints.
            precondition: grant.map(|_| self.unchanged(&key, old)),
        })
    }

    /// Warns if `spender` is a member whose organisation may draw on `account`. A failed read stops no revocation.
    async fn organisation_warning(&self, account: &Account, spender: &Owner) -> Option<String> {
        let Owner::Member(_) = spender else { return None };
        let context = &self.context;
        let asset = &self.prepared.instruction.asset;
        let member = context.membership.members.iter().find(|it| spender.is_represented_by(it))?;
        let owner = Owner::Organisation(Name::new(member.organisation.as_str()).ok()?);
        let [name, organisation] = [spender, &owner].map(|it| context.show_owner(it));
        let shared = match self.assets.allowance(account, asset, &owner, None).await {
            Ok(shared) => shared.filter(|it| it.left > 0 && it.deadline > clock::wall())?,
            Err(error) => {
                return Some(format!("cannot check whether {name} can draw for {organisation}: {error}"));
            }
        };
        let shared = allowance_text(&organisation, shared, asset, self.prepared.definition.decimals);
        Some(format!("{name} can still draw through its organisation's allowance: {shared}"))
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
        holds.retain(|(_, hold)| hold.asset == self.prepared.instruction.asset && hold.payment.to == *account);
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

    /// The stored action, if the command repeats one.
    async fn made_earlier(&self) -> Result<Option<AssetAction>, CliError> {
        let stored = self.assets.instruction(&self.prepared.id).await?;
        let repeated = stored.filter(|stored| self.prepared.is_repeat_of(&stored.value));
        Ok(repeated.map(|stored| stored.value.action))
    }

    fn undone_error(&self, state: &str) -> CliError {
        let id = &self.prepared.id.id;
        let text = format!("{id} was made earlier, but has since been undone: {state}");
        CliError::refused(Detail::IdUsed, text).hint("nothing was sent; to make it again, give it a new id")
    }

    fn unchanged(&self, key: &RecordKey, value: Option<impl Serialize>) -> Operation {
        Operation::Require {
            namespace: self.assets.balances().clone(),
            key: codec::encode(key),
            condition: value.map_or(Condition::Absent, |value| Condition::Value(codec::encode(&value))),
        }
    }
}
