//! Turns steps as users write them into the operations of one transaction. This is the planner of `quipu tx apply`,
//! `quipu asset` and the gateway.
//!
//! A [`Step`] names accounts, amounts and holds in text. Build one from a [`Draft`], or parse the JSON of `tx apply`
//! with `parse_file` or `parse_operation`, which need the feature `plan`. A [`Plan`] looks up what the steps leave out,
//! and appends each guard once. A *guard* is a condition that fails the transaction if an asset is not as the plan
//! assumed. Planning sends no write, and checks neither ownership nor funds: the ledger refuses, and a [`Refusal`]
//! explains why. The ledger also applies some instructions that achieve nothing, so show the user the plan's
//! [warnings](Plan::warnings).
//!
//! ```no_run
//! use quipu_client::ledger::operation::Namespace;
//! use quipu_client::linked::Ledger;
//! use quipu_client::plan::{AssetContext, Plan, parse_file};
//!
//! async fn pay(ledger: &Ledger) -> Result<(), Box<dyn std::error::Error>> {
//!     let json = br#"[{"op": "transfer", "asset": "EUR", "to": "bob", "amount": "12.50", "id": "invoice-7"}]"#;
//!     let context = AssetContext::online(&ledger.client, ledger.signer().public(), ledger.timeout).await?;
//!     let mut plan = Plan::new(context);
//!     for (_line, step) in parse_file(json, &Namespace::new("cash")?)? {
//!         plan.add(&step).await?;
//!     }
//!     ledger.writer().apply(&plan.operations()?).await?;
//!     Ok(())
//! }
//! ```

mod allowance;
mod context;
mod draft;
mod error;
mod explain;
#[cfg(feature = "plan")]
mod file;
mod former_issuer;
mod id_scope;
mod instruct;
mod owners;
mod prepared;
mod refund;
mod regrant;
mod repeat;
mod review;
pub mod text;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use quipu_ledger::asset::{Account, AssetAction};
use quipu_ledger::limits::MAX_OPERATIONS;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::{Detail, Name, Policy};

pub use self::allowance::DraftAllowance;
pub use self::context::{AssetContext, shell_word};
pub use self::draft::{Deadline, Draft, DraftAction, DraftDefinition, DraftPayment, HoldReference};
pub use self::error::PlanError;
pub use self::explain::Refusal;
#[cfg(feature = "plan")]
pub use self::file::{ParseError, parse_field, parse_file, parse_operation};
pub use self::former_issuer::{FormerPayments, made_by_former_issuers};
pub use self::id_scope::{IdScope, adopt_used_form, payer};
pub use self::owners::{Kinds, namesakes, owners_in};
pub use self::prepared::Prepared;
pub use self::refund::DraftRefund;
pub use self::repeat::Record;
pub use self::review::Replaced;
use self::review::{Review, replaced_record};
use self::text::read_owner;
use crate::client::claims::owners_of;
use crate::client::concurrent_reads::CONCURRENT_READS;
use crate::{Delivery, Ending, SendError, Writer};

/// How often a take-over is sent again because payments have changed the amount issued.
const MAX_TAKE_OVER_RETRIES: usize = 10;

/// One thing that the user asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// A put, a delete or a require, which needs no planning.
    Operation(Operation),
    /// An instruction on an asset.
    Instruction(Draft),
    /// Gives an owned key to another owner.
    HandOver {
        /// A namespace with the policy `owned`.
        namespace: Namespace,
        /// The key.
        key: Vec<u8>,
        /// The new owner.
        to: String,
    },
}

impl Step {
    /// The namespace that the step names.
    #[must_use]
    pub fn namespace(&self) -> &Namespace {
        match self {
            Self::Operation(operation) => operation.namespace(),
            Self::Instruction(Draft { namespace, .. }) | Self::HandOver { namespace, .. } => namespace,
        }
    }

    /// The operation, if the step needs no planning.
    #[must_use]
    pub const fn operation(&self) -> Option<&Operation> {
        match self {
            Self::Operation(operation) => Some(operation),
            _ => None,
        }
    }

    /// Whether this is a forced transfer, whose transaction must give the reason in its memo.
    #[must_use]
    pub const fn needs_memo(&self) -> bool {
        matches!(self, Self::Instruction(draft) if matches!(draft.action, DraftAction::Order(_)))
    }
}

#[derive(Debug)]
struct PlannedStep {
    operations: Vec<Operation>,
    instruction: Option<Prepared>,
    review: Review,
}

/// The steps of one transaction. Puts of new keys into an owned namespace also need [claims](crate::Client::claims).
#[derive(Debug)]
pub struct Plan {
    context: AssetContext,
    steps: Vec<PlannedStep>,
    /// The namespaces of the hand-overs so far, whose policy need not be read again.
    owned: BTreeSet<Namespace>,
}

impl Plan {
    /// A plan without steps.
    #[must_use]
    pub const fn new(context: AssetContext) -> Self {
        let steps = Vec::new();
        Self { context, steps, owned: BTreeSet::new() }
    }

    /// What the plan knows about the network.
    #[must_use]
    pub const fn context(&self) -> &AssetContext {
        &self.context
    }

    /// For each step, its instruction if it is one.
    pub fn instructions(&self) -> impl Iterator<Item = Option<&Prepared>> {
        self.steps.iter().map(|step| step.instruction.as_ref())
    }

    /// For each step that replaces a status or an allowance, its instruction and the record that it replaces.
    pub fn replaced(&self) -> impl Iterator<Item = (&Prepared, Replaced)> {
        self.steps.iter().filter_map(|step| step.instruction.as_ref().zip(step.review.replaced))
    }

    /// Appends a step.
    pub async fn add(&mut self, step: &Step) -> Result<(), PlanError> {
        let context = &mut self.context;
        let mut review = Review::default();
        let (operations, instruction) = match step {
            Step::Operation(operation) => (vec![operation.clone()], None),
            Step::Instruction(draft) => {
                context.require_level(&draft.action).await?;
                let earlier = instructions_of(&self.steps);
                if let (Some(_), DraftAction::Transfer(payment)) = (&draft.id, &draft.action) {
                    // A written id may be that of a former issuer's issue.
                    context.reread_issuer(&draft.namespace, &payment.asset).await?;
                }
                let mut prepared = draft.prepare(context, &earlier).await?;
                let mut unchecked = BTreeSet::new();
                if let Some(id) = draft.id.as_ref().filter(|_| !context.is_offline()) {
                    let assets = context.assets(&draft.namespace).await?;
                    adopt_used_form(&assets, &mut prepared, id, &BTreeMap::new()).await?;
                    // The ledger refuses any other signer, and that is the error to show.
                    if context.acts_for(&prepared.id.owner) {
                        let mut former = Box::pin(made_by_former_issuers(&assets, &[&prepared])).await?;
                        if let Some(Some(made)) = former.made.pop() {
                            (prepared.id, prepared.instruction) = made;
                            prepared.is_former_issuers = true;
                        }
                        unchecked = former.warnings;
                    }
                }
                context.check_namesake(draft, &prepared).await?;
                review = Box::pin(Review::of(context, &prepared, &earlier, draft.replaces_freeze)).await?;
                review.warnings.extend(unchecked);
                if prepared.is_former_issuers {
                    review.precondition = Some(former_issuer::precondition(&prepared.namespace, &prepared.id));
                }
                (review.precondition.take().into_iter().chain([prepared.to_put()]).collect(), Some(prepared))
            }
            Step::HandOver { namespace, key, to } => {
                if let Some(client) = &context.client
                    && !self.owned.contains(namespace)
                    && client.policy(namespace, context.timeout).await? != Some(Policy::Owned)
                {
                    let text = format!("namespace '{namespace}' does not have the policy `owned`");
                    return Err(PlanError::invalid(text, "`quipu namespace list` shows the policies"));
                }
                self.owned.insert(namespace.clone());
                let owner = read_owner("`to`", to, &context.membership)?;
                let owners = owners_of(namespace).map_err(|error| PlanError::invalid(error, ""))?;
                (owner.hand_over(&owners, key).into(), None)
            }
        };
        if let Some(record) = instruction.as_ref().and_then(replaced_record) {
            for earlier in &mut self.steps {
                if earlier.instruction.as_ref().is_some_and(|it| it.namespace == *step.namespace()) {
                    earlier.review.supersede(&record);
                }
            }
        }
        self.steps.push(PlannedStep { operations, instruction, review });
        Ok(())
    }

    /// Makes a require part of the last step, and checks it before that step.
    pub fn add_precondition(&mut self, require: Operation) {
        if let Some(step) = self.steps.last_mut().filter(|step| !step.operations.contains(&require)) {
            step.operations.insert(0, require);
        }
    }

    /// Makes the last step the same instruction each time that it is planned. If it has no id, it gets `default_id`. If
    /// it depends on the clock or on a balance and has been made before, it takes the stored form.
    pub async fn make_repeatable(&mut self, default_id: Option<&Name>) -> Result<(), PlanError> {
        let Some(step) = self.steps.last_mut() else {
            return Ok(());
        };
        let Some(prepared) = &mut step.instruction else {
            return Ok(());
        };
        if let Some(id) = default_id.filter(|_| prepared.has_random_id) {
            prepared.id.id = id.clone();
            prepared.has_random_id = false;
        }
        if !prepared.has_random_id && (prepared.has_relative_deadline || prepared.is_take_over()) {
            let assets = self.context.assets(&prepared.namespace).await?;
            if let Some(stored) = assets.instruction(&prepared.id).await?
                && prepared.is_repeat_of(&stored.value)
            {
                prepared.instruction = stored.value;
            }
        }
        if let Some(put) = step.operations.last_mut() {
            *put = prepared.to_put();
        }
        Ok(())
    }

    /// For each of [`Self::operations`] before the guards, the index of its step.
    pub fn step_numbers(&self) -> impl Iterator<Item = usize> {
        let steps = self.steps.iter().enumerate();
        steps.flat_map(|(number, step)| std::iter::repeat_n(number, step.operations.len()))
    }

    /// Whether the owners of all payers and payees are members in force or organisations.
    pub fn knows_all_parties(&self) -> bool {
        let mut payments = instructions_of(&self.steps).into_iter().filter_map(Prepared::payment);
        let is_known = |account: &Account| self.context.members.includes(&account.owner);
        payments.all(|payment| is_known(&payment.from) && is_known(&payment.to))
    }

    /// Returns what the plan has read, for transfers that follow soon after. The membership in it grows stale.
    #[must_use]
    pub fn into_context(mut self) -> AssetContext {
        self.context.forget_later_issuers();
        self.context
    }

    /// The operations of the steps, and the guards. Fails if they repeat an instruction whose effect has been undone.
    pub fn operations(&self) -> Result<Vec<Operation>, PlanError> {
        let all = instructions_of(&self.steps);
        if all.iter().filter(|it| it.is_former_issuers).count() < self.steps.len() {
            self.refuse_former_issuers()?;
        }
        self.guarded_operations(&|prepared| prepared.issuer_guard(&all))
    }

    /// The same for a leg of an intent, where the issuer's guard would lock a record that all payments read.
    pub fn leg_operations(&self) -> Result<Vec<Operation>, PlanError> {
        self.refuse_former_issuers()?;
        self.guarded_operations(&|_| None)
    }

    /// Fails if a step repeats a former issuer's payment, which would make the other steps fail with it.
    fn refuse_former_issuers(&self) -> Result<(), PlanError> {
        let Some(repeated) = instructions_of(&self.steps).into_iter().find(|it| it.is_former_issuers) else {
            return Ok(());
        };
        Err(PlanError::refused(Detail::IdUsed, former_issuer::warning(&repeated.id), "nothing was sent"))
    }

    fn guarded_operations(
        &self,
        issuer_guard: &dyn Fn(&Prepared) -> Option<Operation>,
    ) -> Result<Vec<Operation>, PlanError> {
        // This needs all steps, because a later one may itself be what has undone an earlier one.
        self.steps.iter().try_for_each(|step| step.review.require_in_effect())?;
        let mut operations = Vec::from_iter(self.steps.iter().flat_map(|step| step.operations.clone()));
        let mut guards = Vec::new();
        for prepared in instructions_of(&self.steps) {
            for guard in prepared.guards()?.into_iter().chain(issuer_guard(prepared)) {
                if !guards.contains(&guard) {
                    guards.push(guard);
                }
            }
        }
        operations.append(&mut guards);
        if operations.len() > MAX_OPERATIONS {
            let text = format!(
                "with the conditions that instructions and hand-overs need, there are {} operations, but a \
                 transaction has at most {MAX_OPERATIONS}",
                operations.len()
            );
            return Err(PlanError::invalid(text, "split the file, or use `quipu asset import`"));
        }
        Ok(operations)
    }

    /// The puts and deletes that are not instructions.
    #[must_use]
    pub fn other_writes(&self) -> Vec<&Operation> {
        let others = self.steps.iter().filter(|step| step.instruction.is_none());
        others.flat_map(|step| &step.operations).filter(|it| it.writes()).collect()
    }

    /// If every instruction is already in effect, returns the records that show it. A refused transaction has then only
    /// repeated them.
    pub async fn records_in_effect(&mut self) -> Result<Option<Vec<Record>>, PlanError> {
        let mut records = Vec::new();
        let instructions = instructions_of(&self.steps);
        for batch in instructions.chunks(CONCURRENT_READS) {
            let mut lookups = Vec::new();
            for prepared in batch {
                if !prepared.is_former_issuers && !self.context.acts_for(&prepared.id.owner) {
                    return Ok(None);
                }
                lookups.push(repeat::record_of(self.context.assets(&prepared.namespace).await?, prepared));
            }
            for record in join_all(lookups).await {
                let Some(record) = record? else {
                    return Ok(None);
                };
                records.push(record);
            }
        }
        Ok(Some(records))
    }

    /// Sends the operations with `writer`. A take-over states the amount issued, so any payment by the issuer outdates
    /// it. After a proven failure for that cause, it is signed again with the current amounts.
    ///
    /// If the only step replaces an allowance and a draw outdates it, the plan revokes the allowance, and then grants the
    /// new limit less what has been drawn. It does not if the writer has a journal, which keeps one transaction.
    pub async fn send<E: From<PlanError> + From<SendError>>(&mut self, writer: &Writer) -> Result<Delivery, E> {
        let mut retries = 0..MAX_TAKE_OVER_RETRIES;
        loop {
            let draft = writer.draft(&self.operations()?).await?;
            let sent = writer.send(draft.proving(&[Detail::IssuerMismatch])).await;
            if writer.journal.is_none()
                && let Some(outdated) = self.outdated_grant(&sent).await?
            {
                return Box::pin(self.revoke_and_grant(writer, &outdated)).await;
            }
            let delivery = sent?;
            if delivery.ending != Ending::Proven || retries.next().is_none() || !self.refresh_take_overs().await? {
                return Ok(delivery);
            }
        }
    }

    /// Reads the amounts of the take-overs again, and returns whether any has changed. They keep their ids.
    async fn refresh_take_overs(&mut self) -> Result<bool, PlanError> {
        let mut has_changed = false;
        for step in &mut self.steps {
            let Some(prepared) = &mut step.instruction else {
                continue;
            };
            let assets = self.context.assets(&prepared.namespace).await?;
            let stated = &prepared.instruction;
            if let AssetAction::TakeOver { to, .. } = &stated.action
                && let Some(current) = assets.take_over(&stated.asset, to.clone()).await?
                && current != stated.action
            {
                prepared.instruction.action = current;
                step.operations = vec![prepared.to_put()];
                has_changed = true;
            }
        }
        Ok(has_changed)
    }

    /// What the user should know once the transaction has been applied.
    #[must_use]
    pub fn warnings(&self) -> BTreeSet<String> {
        let all = instructions_of(&self.steps);
        // The ledger still credits an account whose owner has left.
        let payees = all.iter().filter_map(|it| Some(&it.payment()?.to));
        let departed = payees.filter(|payee| !self.context.members.includes(&payee.owner));
        let mut warnings = BTreeSet::from_iter(departed.map(|payee| {
            let cause = self.context.departure(&payee.owner);
            let payee = self.context.show(payee);
            format!("the owner of {payee} is no longer in the network, so nobody can spend from it: {cause}")
        }));
        warnings.extend(self.steps.iter().flat_map(|step| step.review.warnings()).cloned());
        warnings.extend(all.iter().filter(|it| it.is_former_issuers).map(|it| former_issuer::warning(&it.id)));
        if all.iter().any(|it| it.is_take_over()) {
            warnings.extend(former_issuer::TAKE_OVER_WARNINGS.map(str::to_owned));
        }
        warnings
    }
}

fn instructions_of(steps: &[PlannedStep]) -> Vec<&Prepared> {
    steps.iter().filter_map(|step| step.instruction.as_ref()).collect()
}
