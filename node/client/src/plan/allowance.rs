//! Grants and revocations of allowances as users write them.

use quipu_ledger::asset::{Account, AssetAction, Grant, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::display::quoted;
use quipu_ledger::operation::{Condition, Namespace, Operation};
use quipu_ledger::policy::{Detail, Name, Owner};

use super::text::read_amount;
use super::{AssetContext, Deadline, PlanError, Prepared};

/// The grant or the revocation of an allowance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DraftAllowance {
    pub(super) asset: Name,
    account: Option<String>,
    spender: String,
    pub(super) grant: Option<(String, Deadline)>,
}

impl DraftAllowance {
    /// `grant` is the limit and the deadline, and `None` revokes. Without an `account`, it is the signer's own.
    #[must_use]
    pub const fn new(asset: Name, account: Option<String>, spender: String, grant: Option<(String, Deadline)>) -> Self {
        Self { asset, account, spender, grant }
    }

    pub(super) async fn resolve(
        &self,
        context: &mut AssetContext,
        namespace: &Namespace,
    ) -> Result<AssetAction, PlanError> {
        let account = context.account(self.account.as_deref())?;
        let spender = read_spender(&self.spender, context)?;
        let mut grant = None;
        if let Some((limit, deadline)) = &self.grant {
            // The ledger accepts any name, and a member who later joins under it could draw.
            if !context.is_offline() && !spender.is_listed_in(&context.membership) {
                let text = format!("the spender {} is not in the network", context.show_owner(&spender));
                let hint = "see `quipu member list` and `quipu organisation list`";
                return Err(PlanError::refused(Detail::UnknownOwner, text, hint));
            }
            let decimals = context.definition(namespace, &self.asset).await?.decimals;
            grant = Some(Grant {
                limit: read_amount(limit, &self.asset, decimals)?,
                deadline: deadline.resolve(context).await,
            });
        }
        Ok(AssetAction::Allow { account, spender, grant })
    }
}

/// Reads the allowance that `prepared` replaces. For a grant, returns the condition that it is unchanged. A revocation
/// has none, or the spender could keep it from succeeding by drawing a cent at a time.
pub(super) async fn check_replaced(
    context: &mut AssetContext,
    prepared: &Prepared,
    earlier: &[&Prepared],
) -> Result<Option<Operation>, PlanError> {
    let AssetAction::Allow { account, spender, grant } = &prepared.instruction.action else {
        return Ok(None);
    };
    let namespace = &prepared.namespace;
    let asset = &prepared.instruction.asset;
    let mut in_asset = earlier.iter().filter(|it| it.namespace == *namespace && it.instruction.asset == *asset);
    let is_changed_earlier = in_asset.any(|it| changed_allowance(it) == Some((account, spender)));
    // The ledger refuses any other signer, and that is the error to show.
    if context.is_offline() || is_changed_earlier || !context.acts_for(&account.owner) {
        return Ok(None);
    }
    let assets = context.assets(namespace).await?;
    let old = assets.allowance(account, asset, spender, None).await?;
    if grant.is_some() {
        return Ok(Some(Operation::Require {
            namespace: assets.balances().clone(),
            key: codec::encode(&RecordKey::Allowance(account.clone(), asset.clone(), spender.clone())),
            condition: old.map_or(Condition::Absent, |old| Condition::Value(codec::encode(&old))),
        }));
    }
    // The ledger would apply a revocation with a mistyped name, and leave the real allowance in force.
    if old.is_none() && !spender.is_listed_in(&context.membership) {
        let stored = assets.instruction(&prepared.id).await?;
        if !stored.is_some_and(|stored| prepared.is_repeat_of(&stored.value)) {
            let name = context.show_owner(spender);
            let account = context.show(account);
            let text = format!("{name} is not in the network, and has no allowance on {account}");
            let hint = "`quipu asset balance` lists the spenders";
            return Err(PlanError::refused(Detail::UnknownOwner, text, hint));
        }
    }
    Ok(None)
}

/// The account and the spender of the allowance that an instruction changes.
const fn changed_allowance(prepared: &Prepared) -> Option<(&Account, &Owner)> {
    match &prepared.instruction.action {
        AssetAction::Allow { account, spender, .. } => Some((account, spender)),
        AssetAction::Draw(payment) => Some((&payment.from, &prepared.id.owner)),
        _ => None,
    }
}

/// Reads a spender, who need not be in the membership.
pub(super) fn read_spender(text: &str, context: &AssetContext) -> Result<Owner, PlanError> {
    let invalid = |problem: &str| PlanError::invalid(format!("the spender {} is invalid: {problem}", quoted(text)), "");
    let spender = Owner::parse(text, &context.membership).map_err(|error| invalid(&error.to_string()))?;
    if text.contains('/') && !spender.is_listed_in(&context.membership) {
        return Err(invalid("name a member or an organisation, not one of its accounts"));
    }
    Ok(spender)
}
