//! The planner's checks for [`Writer::instruct`], whose callers build their instructions themselves.

use quipu_ledger::asset::{AssetAction, Instruction, InstructionId};
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Name;

use super::review::{Review, replaces_record};
use super::{AssetContext, IdScope, PlanError, Prepared, former_issuer, id_scope};
use crate::{Asset, ReadError, Writer};

impl Writer {
    /// The operations of an instruction without its guards, and what the caller should know once it is applied. If the
    /// ledger would not recognise it as an earlier payment, they are those of that payment.
    pub(crate) async fn check_instruction(
        &self,
        asset: &Asset,
        id: &InstructionId,
        instruction: &Instruction,
    ) -> Result<(Vec<Operation>, Vec<String>), ReadError> {
        let namespace = asset.namespace();
        let put_under = |id| vec![instruction.to_put(namespace, id)];
        if replaces_record(&instruction.action) {
            // Released programs rely on these instructions being sent, so a refusal becomes a warning.
            let review = Box::pin(self.review(asset, id, instruction)).await;
            return Ok((put_under(id), review.unwrap_or_else(|error| vec![error.to_string()])));
        }
        if matches!(instruction.action, AssetAction::TakeOver { .. }) {
            return Ok((put_under(id), former_issuer::TAKE_OVER_WARNINGS.map(str::to_owned).into()));
        }
        let first = &asset.definition().issuer;
        let payer = id_scope::payer(instruction);
        let follows_issuer = asset.issuer_guard().is_some() && former_issuer::is_by_issuer(instruction, asset.issuer());
        if !follows_issuer && payer.is_none_or(|payer| payer.label.is_none()) {
            return Ok((put_under(id), Vec::new()));
        }
        let Some(assets) = self.client.assets(asset.namespace(), self.timeout).await? else {
            return Ok((put_under(id), Vec::new()));
        };
        // A caller scopes an id by writing the label before it.
        let unscoped =
            id.id.as_str().strip_prefix(&IdScope::Account.prefix(instruction)).and_then(|it| Name::new(it).ok());
        let written = unscoped.as_ref().unwrap_or(&id.id);
        if let Some(used) = id_scope::used_form(&assets, id, written, instruction, &|_, _| false).await? {
            return Ok((vec![instruction.to_put(namespace, &used)], Vec::new()));
        }
        if !follows_issuer {
            return Ok((put_under(id), Vec::new()));
        }
        let later = assets.later_issuers(asset.name()).await?;
        if let Some((former, made)) = former_issuer::find(&assets, first, &later.accounts, id, instruction).await? {
            let operations = vec![former_issuer::precondition(namespace, &former), made.to_put(namespace, &former)];
            return Ok((operations, vec![former_issuer::warning(&former)]));
        }
        let unchecked = (!later.is_complete).then(|| former_issuer::unknown_issuers_warning(asset.name()));
        Ok((put_under(id), Vec::from_iter(unchecked)))
    }

    async fn review(
        &self,
        asset: &Asset,
        id: &InstructionId,
        instruction: &Instruction,
    ) -> Result<Vec<String>, PlanError> {
        let mut context = AssetContext::online(&self.client, self.key.public(), self.timeout).await?;
        context.allows_weaker_freeze = true;
        context.assume(asset.namespace(), asset.name(), asset.definition().clone());
        let owner = id.owner.clone();
        let mut prepared = Prepared::for_owner(&mut context, asset.namespace(), instruction.clone(), owner).await?;
        prepared.id = id.clone();
        let review = Review::of(&mut context, &prepared, &[], false).await?;
        review.require_in_effect()?;
        Ok(review.warnings().cloned().collect())
    }
}
