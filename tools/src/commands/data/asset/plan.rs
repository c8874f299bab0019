//! One transaction from a user's instructions and operations: builds it, sends it, and reports the outcome in terms of
//! what the user wrote.
//!
//! The transaction has the claims for new owned keys first, then the user's steps, then each guard once.

use std::collections::{BTreeMap, BTreeSet};

use quipu_client::protocol::TransactionStatus;
use quipu_ledger::asset::{Account, AssetAction};
use quipu_ledger::limits::MAX_OPERATIONS;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::{Detail, Name, Policy};
use quipu_ledger::result::{Outcome, Reason};
use serde_json::{Value, json};

use super::context::{AssetContext, KnownAssets, shell_word};
use super::draft::{Draft, DraftAction};
use super::explain::Refusal;
use super::prepared::Prepared;
use super::{id_scope, repeat};
use crate::args::GlobalArgs;
use crate::commands::data::tx::send::{Executed, SendArgs};
use crate::commands::data::tx::status_text;
use crate::error::{CliError, ExitKind};
use crate::output::format::with_fields;
use crate::output::json::with_detail;
use crate::output::{Output, describe, instructions};
use crate::rpc::block::status_json;
use crate::rpc::claims::{ClaimArgs, owners_of, parse_owner};
use crate::rpc::refusal;

/// How often a take-over is sent again because payments have changed the amount issued.
const MAX_TAKE_OVER_RETRIES: usize = 10;

/// One thing that the user asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Operation(Operation),
    Instruction(Draft),
    /// Gives an owned key to another owner.
    HandOver {
        namespace: Namespace,
        key: Vec<u8>,
        to: String,
    },
}

impl Step {
    pub(crate) fn namespace(&self) -> &Namespace {
        match self {
            Self::Operation(operation) => operation.namespace(),
            Self::Instruction(Draft { namespace, .. }) | Self::HandOver { namespace, .. } => namespace,
        }
    }

    /// Fails if this is a transfer that the issuer orders, and the transaction does not say why.
    pub(crate) fn check_reason(&self, sending: &SendArgs) -> Result<(), CliError> {
        match self {
            Self::Instruction(draft) if matches!(draft.action, DraftAction::Order(_)) && !sending.has_memo() => {
                Err(CliError::usage("a forced transfer needs a reason")
                    .hint("give it with --memo; the statements of both accounts show it"))
            }
            _ => Ok(()),
        }
    }
}

struct PlannedStep {
    /// The line in the user's file.
    line: Option<usize>,
    operations: Vec<Operation>,
    instruction: Option<Prepared>,
}

/// The steps of one transaction.
pub(crate) struct Plan<'s> {
    context: AssetContext<'s>,
    steps: Vec<PlannedStep>,
}

impl<'s> Plan<'s> {
    pub(crate) const fn new(context: AssetContext<'s>) -> Self {
        let steps = Vec::new();
        Self { context, steps }
    }

    /// Appends a step, which is in `line` if it comes from a file.
    pub(crate) async fn add(&mut self, step: &Step, line: Option<usize>) -> Result<(), CliError> {
        let (operations, instruction) = self.translate(step).await.map_err(|failure| CliError {
            message: location(self.steps.len(), line) + &failure.message,
            ..failure
        })?;
        self.steps.push(PlannedStep {
            line,
            operations,
            instruction,
        });
        Ok(())
    }

    async fn translate(&mut self, step: &Step) -> Result<(Vec<Operation>, Option<Prepared>), CliError> {
        let context = &mut self.context;
        Ok(match step {
            Step::Operation(operation) => (vec![operation.clone()], None),
            Step::Instruction(draft) => {
                if draft.action.needs_level_4() && !context.is_offline() {
                    context.require_level_4().await?;
                }
                let mut prepared = draft.prepare(context, &instructions_of(&self.steps)).await?;
                if let Some(id) = draft.id.as_ref().filter(|_| !context.is_offline()) {
                    id_scope::adopt_used_form(
                        &context.assets(&draft.namespace).await?,
                        &mut prepared,
                        id,
                        &BTreeMap::new(),
                    )
                    .await?;
                }
                context.check_namesake(draft, &prepared).await?;
                (vec![prepared.to_put()], Some(prepared))
            }
            Step::HandOver { namespace, key, to } => {
                let policy = context.session.client.policy(namespace, context.timeout);
                if !context.is_offline() && policy.await? != Some(Policy::Owned) {
                    let text = format!("namespace '{namespace}' does not have the policy `owned`");
                    return Err(CliError::usage(text).hint("`quipu namespace list` shows the policies"));
                }
                let owner = parse_owner("`to`", to, &context.membership)?;
                (owner.hand_over(&owners_of(namespace)?, key).into(), None)
            }
        })
    }

    /// Makes the last step the same instruction each time that it is planned. If it has no id, it gets `default_id`. If
    /// it depends on the clock or on a balance and has been made before, it takes the stored form.
    pub(crate) async fn make_repeatable(&mut self, default_id: Option<&Name>) -> Result<(), CliError> {
        let Some(PlannedStep {
            operations,
            instruction: Some(prepared),
            ..
        }) = self.steps.last_mut()
        else {
            return Ok(());
        };
        if let Some(id) = default_id.filter(|_| prepared.has_random_id) {
            (prepared.id.id, prepared.has_random_id) = (id.clone(), false);
        }
        let is_take_over = matches!(prepared.instruction.action, AssetAction::TakeOver { .. });
        if !prepared.has_random_id && (prepared.has_relative_deadline || is_take_over) {
            let assets = self.context.assets(&prepared.namespace).await?;
            if let Some(stored) = assets.instruction(&prepared.id).await?
                && prepared.is_repeat_of(&stored.value)
            {
                prepared.instruction = stored.value;
            }
        }
        *operations = vec![prepared.to_put()];
        Ok(())
    }

    /// For each of [`Self::operations`] before the guards, the index of its step.
    pub(crate) fn step_numbers(&self) -> impl Iterator<Item = usize> {
        let steps = self.steps.iter().enumerate();
        steps.flat_map(|(number, step)| std::iter::repeat_n(number, step.operations.len()))
    }

    /// Whether the membership lists the owners of all payers and payees.
    pub(crate) fn knows_all_parties(&self) -> bool {
        let mut payments = instructions_of(&self.steps).into_iter().filter_map(Prepared::payment);
        let is_listed = |account: &Account| account.owner.is_listed_in(&self.context.membership);
        payments.all(|payment| is_listed(&payment.from) && is_listed(&payment.to))
    }

    pub(crate) fn into_known(self) -> KnownAssets {
        self.context.into_known()
    }

    /// The operations of the steps, and the guards.
    pub(crate) fn operations(&self) -> Result<Vec<Operation>, CliError> {
        let all = instructions_of(&self.steps);
        self.guarded_operations(&|prepared| prepared.issuer_guard(&all))
    }

    /// The same for a leg of an intent, where the issuer's guard would lock a record that all payments read.
    pub(crate) fn leg_operations(&self) -> Result<Vec<Operation>, CliError> {
        self.guarded_operations(&|_| None)
    }

    fn guarded_operations(
        &self,
        issuer_guard: &dyn Fn(&Prepared) -> Option<Operation>,
    ) -> Result<Vec<Operation>, CliError> {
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
            return Err(CliError::usage(text).hint("split the file, or use `quipu asset import`"));
        }
        Ok(operations)
    }

    /// Sends the transaction and prints its outcome. Repeating earlier instructions is a success.
    pub(crate) async fn send(
        mut self,
        sending: &SendArgs,
        claims: Option<&ClaimArgs>,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<(), CliError> {
        let mut retries = 0..MAX_TAKE_OVER_RETRIES;
        let mut executed = loop {
            let operations = self.operations()?;
            let executed = sending.execute(self.context.session, global, output, &operations, claims);
            let executed = executed.await.map_err(|failure| self.with_retry_hint(failure))?;
            let may_retry = executed.detail == Some(Detail::IssuerMismatch) && retries.next().is_some();
            if !may_retry || !self.refresh_take_overs().await? {
                break executed;
            }
            sending.remove_saved()?;
        };
        let (status, sent) = (&executed.status, executed.claimed.operations.as_slice());
        let Some(index) = describe::failed_operation(status.outcome) else {
            if status.outcome != Outcome::Applied || self.has_no_instruction() {
                return executed.report(output);
            }
            let text =
                executed.certification.text(status_text(status)) + &instructions::lines(sent, Some(status.outcome));
            let (mut json, warnings) = (self.json(status, sent), self.warnings());
            for warning in &warnings {
                output.note(format_args!("warning: {warning}"));
            }
            if !warnings.is_empty() {
                json = with_fields(json, [("warnings", json!(warnings))]);
            }
            return self.print(&executed, &json, &text, output);
        };
        let writes = self.steps.iter().filter(|step| step.instruction.is_none());
        let writes = Vec::from_iter(writes.flat_map(|step| &step.operations).filter(|it| it.writes()));
        let repeat = repeat::find(&mut self.context, &instructions_of(&self.steps), &writes).await;
        match repeat.map_err(|failure| self.with_retry_hint(failure))? {
            Some(repeat) => {
                repeat
                    .verify(self.context.session, status, &mut executed.certification)
                    .await;
                let (json, first_line, rest) = repeat.report(Some(&self.context.membership));
                self.print(
                    &executed,
                    &json,
                    &(executed.certification.text(first_line) + &rest),
                    output,
                )
            }
            None if executed.certification.check().is_err() => executed.report(output),
            None => self.report_refusal(&executed, index, output).await,
        }
    }

    /// Reads the amounts of the take-overs again, and returns whether any has changed. They keep their ids.
    async fn refresh_take_overs(&mut self) -> Result<bool, CliError> {
        let mut has_changed = false;
        for step in &mut self.steps {
            let Some(prepared) = &mut step.instruction else {
                continue;
            };
            let (assets, stated) = (self.context.assets(&prepared.namespace).await?, &prepared.instruction);
            if let AssetAction::TakeOver { to, .. } = &stated.action
                && let Some(current) = assets.take_over(&stated.asset, to.clone()).await?
                && current != stated.action
            {
                prepared.instruction.action = current;
                (step.operations, has_changed) = (vec![prepared.to_put()], true);
            }
        }
        Ok(has_changed)
    }

    fn warnings(&self) -> BTreeSet<String> {
        let (mut warnings, all) = (self.departed_payees(), instructions_of(&self.steps));
        if all
            .iter()
            .any(|it| matches!(it.instruction.action, AssetAction::TakeOver { .. }))
        {
            warnings.insert("programs of earlier releases still name the first issuer, and issue from it".to_owned());
            let ids = "each owner has its own ids, so repeating another owner's issue or forced transfer pays again";
            warnings.insert(ids.to_owned());
        }
        warnings
    }

    /// A warning for each payee whose owner has left the network. The ledger still credits its account.
    fn departed_payees(&self) -> BTreeSet<String> {
        let payments = instructions_of(&self.steps).into_iter().filter_map(Prepared::payment);
        let departed = payments.filter(|payment| !payment.to.owner.is_listed_in(&self.context.membership));
        let warning = |payee: &Account| {
            let (cause, payee) = (self.context.departure(&payee.owner), self.context.show(payee));
            format!("the owner of {payee} is no longer in the network, so nobody can spend from it: {cause}")
        };
        departed.map(|payment| warning(&payment.to)).collect()
    }

    fn has_no_instruction(&self) -> bool {
        instructions_of(&self.steps).is_empty()
    }

    fn json(&self, status: &TransactionStatus, operations: &[Operation]) -> Value {
        let json = with_fields(status_json(status), [("already", json!(false))]);
        instructions::add_to(json, operations, Some(status.outcome), Some(&self.context.membership))
    }

    fn print(&self, executed: &Executed, json: &Value, text: &str, output: Output) -> Result<(), CliError> {
        let json = executed.certification.add_to(json.clone());
        output.done(&json, text, "the instructions were made")?;
        executed.certification.check()
    }

    /// Reports that the operation with this index in the transaction failed.
    async fn report_refusal(&mut self, executed: &Executed, index: u32, output: Output) -> Result<(), CliError> {
        let (status, detail, sent) = (&executed.status, executed.detail, &executed.claimed.operations);
        let index = usize::try_from(index).unwrap_or(usize::MAX);
        let number = index
            .checked_sub(executed.claimed.added)
            .and_then(|index| self.step_numbers().nth(index));
        let Some((number, step)) = number.and_then(|number: usize| Some((number, self.steps.get(number)?))) else {
            // A claim or a guard failed, which the user did not write.
            return executed.report(output);
        };
        let rule = executed.rule.as_ref();
        let mut failure = match (&step.instruction, detail, status.outcome) {
            (Some(refused), Some(detail), _) if !matches!(detail, Detail::RuleFailed | Detail::UndeclaredRead) => {
                let refusal = Refusal {
                    refused,
                    detail,
                    height: status.version.height,
                    forecast: None,
                    earlier: &instructions_of(self.steps.get(..number).unwrap_or_default()),
                };
                refusal.explain(&mut self.context).await
            }
            (.., outcome) => {
                let Err(failure) = refusal::require_applied(status, detail, rule, sent) else {
                    return Ok(());
                };
                let cause = match (detail, outcome) {
                    (Some(detail), _) => refusal::cause_text(detail, rule),
                    (None, _) if step.instruction.is_some() => "the ledger refused it".to_owned(),
                    (None, Outcome::Failed(Reason::NotPermitted { .. })) => "the sender may not do this".to_owned(),
                    (None, _) => "the required condition did not hold".to_owned(),
                };
                let operation = sent.get(index).map(describe::operation).unwrap_or_default();
                let operation = step.instruction.as_ref().map_or(operation, Prepared::words);
                let message = format!("{cause} ({operation})");
                CliError { message, ..failure }
            }
        };
        failure.message.insert_str(0, &location(number, step.line));
        let line = step.line.map(|line| line.to_string());
        let fields = [
            ("failed_operation", json!(number.to_string())),
            ("failed_line", json!(line)),
        ];
        let json = with_fields(with_detail(self.json(status, sent), detail, rule), fields);
        let (id, version) = (status.id, status.version);
        let text = format!(
            "{id}  height {}  position {}  refused",
            version.height, version.position
        );
        output.done(
            &executed.certification.add_to(json),
            text,
            format!("transaction {id} had no effect"),
        )?;
        Err(failure)
    }

    /// If the outcome is unknown, says how to try again without paying twice.
    fn with_retry_hint(&self, failure: CliError) -> CliError {
        if failure.exit != ExitKind::Unavailable || self.has_no_instruction() {
            return failure;
        }
        let instructions = instructions_of(&self.steps);
        let random = instructions.iter().filter(|it| it.has_random_id);
        let ids = Vec::from_iter(random.map(|it| shell_word(it.id.id.as_str()))).join(", ");
        let advice = match self.steps.first().and_then(|step| step.line) {
            _ if ids.is_empty() => "it is safe to repeat the command, because an id pays only once".to_owned(),
            None => format!("to repeat the command without paying twice, add --id {ids}"),
            Some(_) => {
                format!("to repeat the file without paying twice, give the instructions without an id these: {ids}")
            }
        };
        let hint = [advice.as_str(), &failure.hint].join("; ");
        failure.hint(hint.trim_end_matches("; "))
    }
}

fn instructions_of(steps: &[PlannedStep]) -> Vec<&Prepared> {
    steps.iter().filter_map(|step| step.instruction.as_ref()).collect()
}

/// The start of a message about a step of a file.
fn location(number: usize, line: Option<usize>) -> String {
    line.map(|line| format!("operation {number}, line {line}: "))
        .unwrap_or_default()
}
