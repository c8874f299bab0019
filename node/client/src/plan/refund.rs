//! Finds the payment that a refund means, and how much of it is left.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quipu_ledger::asset::{Amount, AssetAction, Instruction, InstructionId, Payment};
use quipu_ledger::codec;
use quipu_ledger::display::short_list;
use quipu_ledger::policy::{Detail, Name, Owner};

use super::PlanError;
use super::context::AssetContext;
use super::draft::Draft;
use super::owners::owners_in;
use super::prepared::Prepared;
use super::text::{read_amount, read_owner};
use crate::client::concurrent_reads::CONCURRENT_READS;

/// A refund as the user writes it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DraftRefund {
    /// The id of the payment.
    pub original: Name,
    /// The owner of that id.
    pub owner: Option<String>,
    /// The payment's asset.
    pub asset: Option<Name>,
    /// The account that received the payment.
    pub from: Option<String>,
    /// The account to pay back.
    pub to: Option<String>,
    /// `None` stands for all that has not been refunded.
    pub amount: Option<String>,
}

/// A payment that can be refunded.
struct Refundable {
    id: InstructionId,
    asset: Name,
    payment: Payment,
}

impl DraftRefund {
    /// A refund of what is left of the payment `original`.
    #[must_use]
    pub const fn of(original: Name) -> Self {
        Self { original, owner: None, asset: None, from: None, to: None, amount: None }
    }

    /// The asset and the action. `earlier` are the instructions before `draft` in its transaction and namespace.
    pub(super) async fn resolve(
        &self,
        draft: &Draft,
        context: &mut AssetContext,
        earlier: &[&Prepared],
    ) -> Result<(Name, AssetAction), PlanError> {
        if context.is_offline() {
            return self.resolve_offline(draft, context).await;
        }
        let mut attempts = draft.earlier_attempts(context).await?.into_iter();
        let attempt = attempts.find_map(|(_, made)| match made.action {
            AssetAction::Refund { original, payment } if original.id == self.original => {
                Some((original.owner, payment.amount))
            }
            _ => None,
        });
        let (known_owner, known_amount) = attempt.unzip();
        let Refundable { id: original, asset, payment: paid } = self.find(draft, context, earlier, known_owner).await?;
        let amount = if let Some(text) = &self.amount {
            let decimals = context.definition(&draft.namespace, &asset).await?.decimals;
            read_amount(text, &asset, decimals)?
        } else {
            let refunded = context.assets(&draft.namespace).await?.refunded(&original).await?;
            // The first attempt has left nothing, so a repetition takes its amount.
            rest(&original, paid.amount, refunded, earlier).or(known_amount).ok_or_else(|| {
                let text = format!("the payment {} has already been refunded in full", original.id);
                PlanError::refused(Detail::ExceedsPayment, text, "`quipu asset statement` shows the refunds")
            })?
        };
        let from = paid.to;
        let to = paid.from;
        let payment = Payment { from, to, amount };
        Ok((asset, AssetAction::Refund { original, payment }))
    }

    fn stated_owner(&self, context: &AssetContext) -> Result<Option<Owner>, PlanError> {
        let parse = |text| read_owner("the owner", text, &context.membership);
        self.owner.as_deref().map(parse).transpose()
    }

    /// Unless the owner is stated, takes the payment for a transfer, whose id belongs to its payer.
    async fn resolve_offline(
        &self,
        draft: &Draft,
        context: &mut AssetContext,
    ) -> Result<(Name, AssetAction), PlanError> {
        let (Some(asset), Some(to), Some(amount)) = (&self.asset, &self.to, &self.amount) else {
            return Err(PlanError::invalid("--offline cannot read the payment", "give the amount, --to and --asset"));
        };
        let payment = Payment {
            from: context.account(self.from.as_deref())?,
            to: context.account(Some(to))?,
            amount: read_amount(amount, asset, context.definition(&draft.namespace, asset).await?.decimals)?,
        };
        let owner = self.stated_owner(context)?.unwrap_or_else(|| payment.to.owner.clone());
        let id = self.original.clone();
        let original = InstructionId { owner, id };
        Ok((asset.clone(), AssetAction::Refund { original, payment }))
    }

    /// Looks for the id among those of every owner who may have used it, and prefers a payment to the signer.
    async fn find(
        &self,
        draft: &Draft,
        context: &mut AssetContext,
        earlier: &[&Prepared],
        known_owner: Option<Owner>,
    ) -> Result<Refundable, PlanError> {
        let assets = context.assets(&draft.namespace).await?;
        let name = &self.original;
        let account = |text: Option<&str>| text.map(|text| context.account(Some(text))).transpose();
        let payer = account(self.to.as_deref())?;
        let payee = account(self.from.as_deref())?;
        let owners: BTreeSet<Owner> = match (self.stated_owner(context)?, &payer, known_owner) {
            (Some(owner), ..) | (None, None, Some(owner)) => [owner].into(),
            // The payer may have left the network. The id of a post belongs to its payee, and that of a draw to anyone.
            (None, Some(payer), _) => owners_in(&context.membership).chain([payer.owner.clone()]).collect(),
            (None, None, None) => owners_in(&context.membership).collect(),
        };
        let mut ids = Vec::from_iter(owners.into_iter().map(|owner| InstructionId { owner, id: name.clone() }));
        let encoded: Vec<Vec<u8>> = ids.iter().map(codec::encode).collect();
        let keys = Vec::from_iter(encoded.iter().map(Vec::as_slice));
        // This only rules out the unused ids. A value without its version may be ordinary data from before the policy.
        if let Some(client) = &context.client
            && let Some(values) = client.read_in_bulk(&draft.namespace, &keys, context.timeout).await?
        {
            let mut values = values.into_iter();
            ids.retain(|id| values.next().flatten().is_some() || earlier.iter().any(|it| it.id == *id));
        }
        let read = async |id: InstructionId| {
            let stored = assets.instruction(&id).await?.map(|stored| stored.value);
            let pending = || Some(earlier.iter().find(|it| it.id == id)?.instruction.clone());
            Ok::<_, PlanError>(stored.or_else(pending).and_then(|made| refundable(id, made)))
        };
        let reads = Vec::from_iter(ids.into_iter().map(&read));
        let found: Vec<_> = stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await?;
        let mut found = Vec::from_iter(found.into_iter().flatten());
        found.retain(|it| self.asset.as_ref().is_none_or(|asset| *asset == it.asset));
        found.retain(|it| payer.as_ref().is_none_or(|payer| *payer == it.payment.from));
        found.retain(|it| payee.as_ref().is_none_or(|payee| *payee == it.payment.to));
        let pays_signer = |it: &Refundable| context.acts_for(&it.payment.to.owner);
        if found.iter().any(pays_signer) {
            found.retain(pays_signer);
        }
        if found.len() > 1 {
            let owners = short_list(&found, ", ", |it| context.show_owner(&it.id.owner));
            return Err(PlanError::SeveralPayments(name.clone(), owners));
        }
        found.pop().ok_or_else(|| {
            PlanError::refused(
                Detail::UnknownPayment,
                format!("there is no such transfer or post {name}"),
                "use the id that `quipu asset statement` shows, which for a hold is that of its post; if the payer has \
                 left the network, name its account with --to, and if the spender of a draw has, name it with --owner",
            )
        })
    }
}

fn refundable(id: InstructionId, Instruction { asset, action }: Instruction) -> Option<Refundable> {
    Some(Refundable { id, asset, payment: action.refundable_payment()?.clone() })
}

/// What is left of the payment `id`, after the refunds in the ledger and those among `earlier`.
pub(super) fn rest(
    id: &InstructionId,
    paid: Amount,
    refunded: Option<Amount>,
    earlier: &[&Prepared],
) -> Option<Amount> {
    let pending = earlier.iter().filter_map(|it| match &it.instruction.action {
        AssetAction::Refund { original, payment } if original == id => Some(payment.amount),
        _ => None,
    });
    let rest = pending.chain(refunded).map(Amount::units).fold(paid.units(), i128::saturating_sub);
    Amount::new(rest.try_into().ok()?).ok()
}
