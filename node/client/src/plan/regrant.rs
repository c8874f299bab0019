//! Replaces an allowance even while its spender draws.
//!
//! A grant requires the allowance to be as it was read, or the spender could draw both the old and the new limit. So each
//! draw makes it fail. No draw can stop a revocation, so after such a failure the owner revokes, and then grants the new
//! limit less what has been drawn since the read.

use quipu_ledger::asset::{self, Account, Allowance, Amount, AssetAction, Grant, Instruction, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::operation::{Condition, Operation, Version};
use quipu_ledger::policy::Owner;
use quipu_ledger::result::{Outcome, Reason};

use super::review::Review;
use super::{Plan, PlanError, PlannedStep, Prepared, Replaced};
use crate::rules::RulesError;
use crate::{Assets, Delivery, ReadError, ReadOptions, SendError, WriteError, Writer};

/// A grant that has failed because the spender has drawn since the plan read the allowance.
pub(super) struct OutdatedGrant {
    prepared: Prepared,
    account: Account,
    spender: Owner,
    grant: Grant,
    /// The allowance as the plan has read it.
    seen: Allowance,
}

impl Plan {
    /// Returns the plan's grant if that is its only step, and draws explain why it has failed or would fail.
    pub(super) async fn outdated_grant(
        &mut self,
        sent: &Result<Delivery, SendError>,
    ) -> Result<Option<OutdatedGrant>, PlanError> {
        let [PlannedStep { operations, instruction: Some(prepared), review }] = self.steps.as_slice() else {
            return Ok(None);
        };
        let AssetAction::Allow { account, spender, grant: Some(grant) } = prepared.instruction.action.clone() else {
            return Ok(None);
        };
        let ([unchanged, _], Some(Replaced::Allowance(Some(seen)))) = (operations.as_slice(), review.replaced) else {
            return Ok(None);
        };
        let has_changed = match sent {
            Ok(delivery) => delivery.failed_operation() == Some(unchanged) && delivery.detail.is_none(),
            Err(SendError::Unsent(WriteError::Rules(RulesError::WouldFail { reason, detail: None, .. }))) => {
                *reason == Reason::RequirementFailed { operation: 0 }
            }
            Err(_) => false,
        };
        if !has_changed {
            return Ok(None);
        }
        let assets = self.context.assets(&prepared.namespace).await?;
        let now = assets.allowance(&account, &prepared.instruction.asset, &spender, None).await?;
        let is_drawn = now.is_some_and(|now| now.deadline == seen.deadline && now.left < seen.left);
        Ok(is_drawn.then(|| OutdatedGrant { prepared: prepared.clone(), account, spender, grant, seen }))
    }

    /// Revokes the allowance, and grants the rest of the new limit. The plan then describes the last transaction.
    pub(super) async fn revoke_and_grant<E: From<PlanError> + From<SendError>>(
        &mut self,
        writer: &Writer,
        outdated: &OutdatedGrant,
    ) -> Result<Delivery, E> {
        let assets = self.context.assets(&outdated.prepared.namespace).await?;
        // The grant goes along for two reasons. If the ledger refuses it, the old allowance stays. And it uses up the
        // user's id, so a repetition grants nothing.
        let revocation = self.with_new_id(outdated, None).await?;
        let present = outdated.require(&assets, Condition::Present);
        let operations = vec![present, outdated.prepared.to_put(), revocation.to_put()];
        self.set_only_step(operations.clone(), outdated.prepared.clone(), outdated.seen);
        let revoked = writer.send(writer.draft(&self.operations()?).await?).await?;
        if revoked.status.outcome != Outcome::Applied {
            return Ok(revoked);
        }
        let granted = self.grant_rest::<E>(writer, &assets, outdated, revoked).await;
        if !granted.as_ref().is_ok_and(|granted| granted.status.outcome == Outcome::Applied) {
            tracing::warn!(
                "the spender was drawing, so its allowance has been revoked, and the new grant may not have followed; \
                 read the statement before you grant again"
            );
        }
        if granted.is_err() {
            // A repetition must use the first id. With that of the rest, it would grant the whole limit.
            self.set_only_step(operations, outdated.prepared.clone(), outdated.seen);
        }
        granted
    }

    async fn grant_rest<E: From<PlanError> + From<SendError>>(
        &mut self,
        writer: &Writer,
        assets: &Assets,
        outdated: &OutdatedGrant,
        revoked: Delivery,
    ) -> Result<Delivery, E> {
        let last = outdated.before(writer, assets, revoked.status.version).await.map_err(PlanError::from)?;
        // It is higher if another grant has come in between.
        let drawn = outdated.seen.left.saturating_sub(last.left);
        let decimals = outdated.prepared.definition.decimals;
        let amount = decimals.format(drawn.try_into().unwrap_or(i128::MAX));
        let asset = &outdated.prepared.instruction.asset;
        let cause = format!("the spender has drawn {amount} {asset} meanwhile, which counts against the new limit");
        let Ok(limit) = Amount::new(Allowance::from(outdated.grant).left.saturating_sub(drawn)) else {
            self.set_result(last, format!("{cause} and uses it up, so the allowance is revoked"));
            return Ok(revoked);
        };
        let rest = self.with_new_id(outdated, Some(Grant { limit, ..outdated.grant })).await?;
        self.set_only_step(vec![outdated.require(assets, Condition::Absent), rest.to_put()], rest, last);
        self.set_result(last, cause);
        Ok(writer.send(writer.draft(&self.operations()?).await?).await?)
    }

    /// The outdated instruction with a random id and another `grant`.
    async fn with_new_id(&mut self, outdated: &OutdatedGrant, grant: Option<Grant>) -> Result<Prepared, PlanError> {
        let Prepared { namespace, id, instruction, .. } = &outdated.prepared;
        let action = AssetAction::Allow { account: outdated.account.clone(), spender: outdated.spender.clone(), grant };
        let instruction = Instruction { asset: instruction.asset.clone(), action };
        Prepared::for_owner(&mut self.context, namespace, instruction, id.owner.clone()).await
    }

    fn set_only_step(&mut self, operations: Vec<Operation>, instruction: Prepared, replaced: Allowance) {
        let review = Review::replacing(replaced, None);
        self.steps = vec![PlannedStep { operations, instruction: Some(instruction), review }];
    }

    fn set_result(&mut self, replaced: Allowance, warning: String) {
        if let Some(step) = self.steps.first_mut() {
            step.review = Review::replacing(replaced, Some(warning));
        }
    }
}

impl OutdatedGrant {
    fn key(&self) -> Vec<u8> {
        let asset = self.prepared.instruction.asset.clone();
        codec::encode(&RecordKey::Allowance(self.account.clone(), asset, self.spender.clone()))
    }

    fn require(&self, assets: &Assets, condition: Condition) -> Operation {
        Operation::Require { namespace: assets.balances().clone(), key: self.key(), condition }
    }

    /// The allowance just before the transaction at `revocation`, which has required that there is one.
    async fn before(&self, writer: &Writer, assets: &Assets, revocation: Version) -> Result<Allowance, ReadError> {
        let previous = revocation.height.previous().ok_or(ReadError::Mismatch)?;
        // A read at the previous block alone would miss the draws in the revocation's own block.
        let after = Some(Version { height: previous, position: u32::MAX });
        let options = ReadOptions { after, at: Some(revocation.height), ..ReadOptions::default() };
        let in_block = writer.client.history(assets.balances(), &self.key(), &options, writer.timeout).await?.items;
        let allowance = match in_block.into_iter().rfind(|change| change.version < revocation) {
            Some(change) => change.value.and_then(|value| asset::decode(&value).ok()),
            None => {
                let asset = &self.prepared.instruction.asset;
                assets.allowance(&self.account, asset, &self.spender, Some(previous)).await?
            }
        };
        allowance.ok_or(ReadError::Mismatch)
    }
}
