//! One transaction from a user's steps: plans it, sends it, and reports the outcome in terms of what the user wrote.
//!
//! The transaction has the claims for new owned keys first, then the user's steps, then each guard once.

use quipu_client::plan::{AssetContext, Plan, PlanError, Prepared, Refusal, Step, shell_word};
use quipu_client::protocol::TransactionStatus;
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Detail;
use quipu_ledger::result::{Outcome, Reason};
use serde_json::{Value, json};

use super::explain::refusal_error;
use super::repeat::{self, Repeat};
use super::review::{ReplacedView, outdated_error};
use crate::args::GlobalArgs;
use crate::commands::data::tx::send::{Executed, SendArgs, Sender};
use crate::commands::data::tx::status_text;
use crate::error::{CliError, ExitKind};
use crate::output::format::with_fields;
use crate::output::json::with_detail;
use crate::output::{Output, describe, instructions};
use crate::rpc::block::status_json;
use crate::rpc::claims::ClaimArgs;
use crate::rpc::refusal::{self, ALLOWANCES_HINT, LEVEL_4_HINT};
use crate::session::{Session, allows_weaker_freeze};

/// Reads the current membership, for instructions of the session's key.
pub(crate) async fn online_context(session: &Session) -> Result<AssetContext, CliError> {
    let timeout = session.read_timeout();
    let mut context = AssetContext::online(&session.client, session.key.public(), timeout).await?;
    context.allows_weaker_freeze = allows_weaker_freeze();
    Ok(context)
}

/// Like [`online_context`], but with --offline it reads nothing, and has the membership of the genesis.
pub(crate) async fn context_for(session: &Session, sending: &SendArgs) -> Result<AssetContext, CliError> {
    match sending.offline_file() {
        Some(_) => Ok(AssetContext::offline(session.genesis.membership().clone(), session.key.public())),
        None => online_context(session).await,
    }
}

/// Fails if `step` is a transfer that the issuer orders, and the transaction does not say why.
pub(crate) fn check_reason(step: &Step, sending: &SendArgs) -> Result<(), CliError> {
    if step.needs_memo() && !sending.has_memo() {
        return Err(CliError::usage("a forced transfer needs a reason")
            .hint("give it with --memo; the statements of both accounts show it"));
    }
    Ok(())
}

/// A plan, and the line of each step if they come from a file.
pub(crate) struct UserPlan {
    pub(crate) plan: Plan,
    lines: Vec<Option<usize>>,
}

impl UserPlan {
    pub(crate) fn new(context: AssetContext) -> Self {
        let plan = Plan::new(context);
        let lines = Vec::new();
        Self { plan, lines }
    }

    /// Appends a step, which is in `line` if it comes from a file.
    pub(crate) async fn add(&mut self, step: &Step, line: Option<usize>) -> Result<(), CliError> {
        let added = self.plan.add(step).await;
        added.map_err(|error| locate(error.into(), self.lines.len(), line))?;
        self.lines.push(line);
        Ok(())
    }

    /// Sends the transaction and prints its outcome. Repeating earlier instructions is a success.
    pub(crate) async fn send(
        mut self,
        session: &Session,
        sending: &SendArgs,
        claims: Option<&ClaimArgs>,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<(), CliError> {
        let sender = sending.sender(global, output);
        let sent = self.plan.send::<CliError>(&sender.writer(session, claims)).await;
        let is_refused = sent.as_ref().is_err_and(|failure| failure.exit == ExitKind::Rejected);
        // The plan itself refuses a repeat whose effect has been undone, and that is no success.
        let is_held_back = sending.prechecks() && is_refused && self.plan.operations().is_ok();
        if is_held_back && let Some(repeat) = repeat::find(session, &mut self.plan).await? {
            return self.report_unsent_repeat(session, &sender, &repeat, output).await;
        }
        let executed = sender.confirm(session, sent).await;
        let mut executed = executed.map_err(|failure| self.with_retry_hint(failure))?;
        let status = &executed.status;
        let sent = executed.claimed.operations.as_slice();
        let Some(index) = describe::failed_operation(status.outcome) else {
            if status.outcome != Outcome::Applied || self.has_no_instruction() {
                return executed.report(output);
            }
            let mut text =
                executed.certification.text(status_text(status)) + &instructions::lines(sent, Some(status.outcome));
            let mut json = self.json(status, sent);
            if let Some(replaced) = ReplacedView::of(&self.plan) {
                text += &replaced.text;
                json = with_fields(json, [replaced.field]);
            }
            let warnings = self.plan.warnings();
            output.warn_all(&warnings);
            if !warnings.is_empty() {
                json = with_fields(json, [("warnings", json!(warnings))]);
            }
            return print(&executed, json, &text, output);
        };
        let repeat = repeat::find(session, &mut self.plan).await;
        match repeat.map_err(|failure| self.with_retry_hint(failure))? {
            Some(repeat) => {
                repeat.verify(session, status, &mut executed.certification).await;
                let (json, first_line, rest) = repeat.report(Some(&self.plan.context().membership));
                let text = executed.certification.text(first_line) + &rest;
                output.warn_all(self.plan.warnings());
                print(&executed, json, &text, output)
            }
            None if executed.certification.check().is_err() => executed.report(output),
            None => self.report_refusal(session, &executed, index, output).await,
        }
    }

    /// Reports instructions that the precheck has held back only because they were made before.
    async fn report_unsent_repeat(
        &self,
        session: &Session,
        sender: &Sender<'_>,
        repeat: &Repeat,
        output: Output,
    ) -> Result<(), CliError> {
        let original = repeat.status();
        let mut certification = sender.certify(session, original).await?;
        if let Some(status) = &original {
            repeat.verify(session, status, &mut certification).await;
        }
        let (json, first_line, rest) = repeat.report(Some(&self.plan.context().membership));
        let text = certification.text(first_line) + &rest;
        output.warn_all(self.plan.warnings());
        output.done(&certification.add_to(json), text, "the instructions were made")?;
        certification.check()
    }

    fn has_no_instruction(&self) -> bool {
        self.plan.instructions().all(|it| it.is_none())
    }

    fn json(&self, status: &TransactionStatus, operations: &[Operation]) -> Value {
        let json = with_fields(status_json(status), [("already", json!(false))]);
        instructions::add_to(json, operations, Some(status.outcome), Some(&self.plan.context().membership))
    }

    /// Reports that the operation with this index in the transaction failed.
    async fn report_refusal(
        &self,
        session: &Session,
        executed: &Executed,
        index: u32,
        output: Output,
    ) -> Result<(), CliError> {
        let status = &executed.status;
        let detail = executed.detail;
        let sent = &executed.claimed.operations;
        let index = usize::try_from(index).unwrap_or(usize::MAX);
        let number = index.checked_sub(executed.claimed.added).and_then(|index| self.plan.step_numbers().nth(index));
        let Some((number, instruction)) = number.and_then(|number| self.plan.instructions().enumerate().nth(number))
        else {
            // A claim or a guard failed, which the user did not write.
            return executed.report(output);
        };
        let rule = executed.rule.as_ref();
        let line = self.lines.get(number).copied().flatten();
        let failure = match (instruction, detail, status.outcome) {
            (Some(refused), Some(detail), _) if !matches!(detail, Detail::RuleFailed | Detail::UndeclaredRead) => {
                let earlier = Vec::from_iter(self.plan.instructions().take(number).flatten());
                let refusal = Refusal::new(refused, detail, status.version.height, &earlier);
                refusal_error(&session.client, &mut self.plan.context().clone(), refusal).await
            }
            (.., outcome) => {
                let Err(failure) = refusal::require_applied(status, detail, rule, sent) else {
                    return Ok(());
                };
                let cause = match (detail, outcome) {
                    (Some(detail), _) => refusal::cause_text(detail, rule),
                    (None, _) if instruction.is_some() => "the ledger refused it".to_owned(),
                    (None, Outcome::Failed(Reason::NotPermitted { .. })) => "the sender may not do this".to_owned(),
                    (None, _) => "the required condition did not hold".to_owned(),
                };
                let operation = sent.get(index).map(describe::operation).unwrap_or_default();
                let operation = instruction.map_or(operation, Prepared::words);
                let message = format!("{cause} ({operation})");
                match (instruction, sent.get(index)) {
                    (Some(refused), Some(Operation::Require { .. })) => outdated_error(failure, refused),
                    _ => CliError { message, ..failure },
                }
            }
        };
        let fields = [
            ("failed_operation", json!(number.to_string())),
            ("failed_line", json!(line.map(|line| line.to_string()))),
        ];
        let json = with_fields(with_detail(self.json(status, sent), detail, rule), fields);
        let id = status.id;
        let version = status.version;
        let text = format!("{id}  height {}  position {}  refused", version.height, version.position);
        output.done(&executed.certification.add_to(json), text, format!("transaction {id} had no effect"))?;
        Err(locate(failure, number, line))
    }

    /// If the outcome is unknown, says how to try again without paying twice.
    fn with_retry_hint(&self, failure: CliError) -> CliError {
        if failure.exit != ExitKind::Unavailable || self.has_no_instruction() {
            return failure;
        }
        let random = self.plan.instructions().flatten().filter(|it| it.has_random_id);
        let ids = Vec::from_iter(random.map(|it| shell_word(it.id.id.as_str()))).join(", ");
        let advice = match self.lines.first().copied().flatten() {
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

fn print(executed: &Executed, json: Value, text: &str, output: Output) -> Result<(), CliError> {
    let json = executed.certification.add_to(json);
    output.done(&json, text, "the instructions were made")?;
    executed.certification.check()
}

/// Says in the message which step has failed, if the steps come from a file.
fn locate(failure: CliError, number: usize, line: Option<usize>) -> CliError {
    match line {
        Some(line) => failure.context(format_args!("operation {number}, line {line}")),
        None => failure,
    }
}

impl From<PlanError> for CliError {
    fn from(error: PlanError) -> Self {
        let hint = error.hint(|field| format!("--{field}"));
        match error {
            PlanError::Read(error) => error.into(),
            PlanError::Random(error) => error.into(),
            PlanError::Refused(detail, ..) => Self::refused(detail, error).hint(hint),
            PlanError::LevelTooLow(_) => Self::new(ExitKind::Rejected, "level_too_low", error).hint(LEVEL_4_HINT),
            PlanError::LevelLacksAllowances(_) => {
                Self::new(ExitKind::Rejected, "level_too_low", error).hint(ALLOWANCES_HINT)
            }
            PlanError::WeakensFreeze(..) => {
                Self::new(ExitKind::Rejected, "weakens_freeze", error).hint(hint + r#" (in a file: "replace": true)"#)
            }
            PlanError::WrongPolicy(_) => Self::new(ExitKind::Rejected, "wrong_policy", error).hint(
                "choose one with --namespace (see `quipu namespace list`), or create one with `quipu namespace add \
                 NAME --policy assets`",
            ),
            _ => Self::usage(error).hint(hint),
        }
    }
}
