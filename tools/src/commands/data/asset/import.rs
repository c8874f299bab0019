//! `asset import`: one payment for each row of a file.
//!
//! The command keeps no state. The ledger remembers each id, so an import is continued by running it again.

mod amounts;
mod earlier;
mod forecast;
mod ids;
mod payments;
mod pipeline;

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use quipu_ledger::codec;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Detail;
use quipu_ledger::state::StateKey;
use quipu_records::RecordFileArgs;
use serde_json::{Value, json};

use self::earlier::Earlier;
use self::payments::{ColumnArgs, PaymentFile, PaymentRow};
use self::pipeline::{ImportSummary, Importer};
use super::plan::online_context;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::data::tx::wait::WaitArgs;
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::{read_namespace, with_fields};
use crate::output::json::with_detail;
use crate::output::progress::Progress;
use crate::session::Session;

/// The error message lists at most this many refused rows.
const MAX_LISTED_REFUSALS: usize = 100;
/// A dry run shows this many payments.
const SHOWN_PAYMENTS: usize = 5;

#[derive(Args, Debug)]
pub(crate) struct Import {
    /// The file of payments, which may be gzipped, or - for standard input. At most 1,000,000 rows.
    file: PathBuf,
    /// The namespace, which has the policy `assets`.
    #[arg(long, default_value = "default", value_parser = read_namespace)]
    namespace: Namespace,
    /// Check the file and show what it would pay and which rows the ledger would refuse now, but send nothing.
    #[arg(long)]
    dry_run: bool,
    /// Always refused, with the reason.
    #[arg(long, hide = true)]
    precheck: bool,
    #[command(flatten)]
    columns: ColumnArgs,
    #[command(flatten)]
    read: RecordFileArgs,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    identity: IdentityArgs,
}

impl Import {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        if self.precheck {
            return Err(crate::commands::data::tx::send::import_precheck_error());
        }
        let session = Session::open(global, &self.identity)?;
        self.wait.check(&session)?;
        let input = crate::input::records(&self.file)?;
        let file = PaymentFile::read(&input, &self.read, &self.columns)?;
        session.run(async {
            let mut context = online_context(&session).await?;
            let assets = context.assets(&self.namespace).await?;
            let spinner = Progress::spinner(output, "checking");
            let (rows, findings) = file.prepare(&mut context, &self.namespace).await?;
            drop(spinner);
            output.findings(&findings);
            let mut importer = Importer::new(&session, context, assets, output);
            let unpaid = importer.skip_used_ids(&rows).await?;
            let about = [
                ("payments", json!(rows.len().to_string())),
                ("notes", json!(findings.notes())),
                ("warnings", json!(findings.warnings())),
            ];
            if self.dry_run {
                let payable = importer.forecast(&unpaid).await?;
                let (json, text) = dry_run(&payable, &importer.summary);
                output.data(&with_fields(json, about), text)?;
                return check_refusals(&importer.summary);
            }
            let result = importer.pay(&unpaid).await;
            let summary = &importer.summary;
            let count = rows.len();
            let json = with_fields(summary_json(summary), about);
            let text = summary_text(summary, count);
            if let Err(failure) = result {
                output.done(&json, &text, &text)?;
                return Err(failure.hint("run the same command again: it continues the import, and pays no row twice"));
            }
            let mut certification = self.wait.wait_for_all(&session, global, summary.highest).await?;
            // No receipt shows a payment that an earlier run has made.
            if let Some(row) = rows.last().filter(|_| summary.already == count) {
                let (id, instruction) = match row.earlier.as_deref() {
                    Some(Earlier::Paid(id, made)) => (id, made.as_ref()),
                    _ => (&row.prepared.id, &row.prepared.instruction),
                };
                let key = StateKey::new(&self.namespace, &codec::encode(id));
                let proof = session.client.proven_record(key, None, global.read_timeout());
                let is_paid = |value: Vec<u8>| value == codec::encode(instruction);
                certification.require(proof, is_paid).await;
            }
            self.wait.note_unverified(output);
            output.done(&certification.add_to(json), certification.text(text.clone()), text)?;
            certification.check()?;
            check_refusals(summary)
        })
    }
}

fn summary_json(summary: &ImportSummary) -> Value {
    let refusals = summary.refused.iter().map(|(line, (id, refusal))| {
        let detail = refusal.detail.map(Detail::code);
        let json = json!({"line": line.to_string(), "id": id.as_str(), "detail": detail, "message": refusal.message});
        with_detail(json, refusal.detail, refusal.rule.as_deref())
    });
    json!({
        "applied": summary.paid.to_string(),
        "already": summary.already.to_string(),
        "failed": summary.refused.len().to_string(),
        "unresolved": summary.unresolved.to_string(),
        "refused": refusals.collect::<Value>(),
    })
}

fn summary_text(summary: &ImportSummary, count: usize) -> String {
    let ImportSummary { paid, already, .. } = *summary;
    let refused = summary.refused.len();
    let rest = match count.saturating_sub(paid).saturating_sub(already).saturating_sub(refused) {
        0 => String::new(),
        rest => format!(", {rest} unknown or not sent"),
    };
    format!("{count} payments: {paid} paid, {already} already paid, {refused} refused{rest}")
}

fn dry_run(unpaid: &[&PaymentRow], summary: &ImportSummary) -> (Value, String) {
    let mut sums = BTreeMap::new();
    for row in unpaid {
        let (sum, _) = sums.entry(row.prepared.instruction.asset.as_str()).or_insert((0_i128, row));
        *sum = sum.saturating_add(row.payment.amount.units());
    }
    let shown = || unpaid.iter().take(SHOWN_PAYMENTS);
    let mut lines = Vec::from_iter(shown().map(|row| format!("line {:<8} {}", row.line, row.prepared.words())));
    if unpaid.len() > SHOWN_PAYMENTS {
        lines.push(format!("...           {} more", unpaid.len().saturating_sub(SHOWN_PAYMENTS)));
    }
    lines.extend(sums.values().map(|(sum, row)| format!("total         {}", row.prepared.money(*sum))));
    lines.push(format!("dry run: {} to pay, {} already paid; nothing was sent", unpaid.len(), summary.already));
    let totals = sums.iter().map(|(asset, (sum, row))| (*asset, row.prepared.definition.decimals.format(*sum)));
    let first = shown().map(|row| json!({"line": row.line.to_string(), "text": row.prepared.words()}));
    let fields = [
        ("dry_run", json!(true)),
        ("to_pay", json!(unpaid.len().to_string())),
        ("totals", totals.collect()),
        ("first", first.collect()),
    ];
    (with_fields(summary_json(summary), fields), lines.join("\n"))
}

/// Fails with exit code 6 if any row was refused.
fn check_refusals(summary: &ImportSummary) -> Result<(), CliError> {
    if summary.refused.is_empty() {
        return Ok(());
    }
    let listed = summary.refused.iter().take(MAX_LISTED_REFUSALS);
    let lines = listed.map(|(line, (id, refusal))| format!("\n  line {line} (id {id}): {}", refusal.message));
    let mut text = format!("refused rows: {}{}", summary.refused.len(), String::from_iter(lines));
    if summary.refused.len() > MAX_LISTED_REFUSALS {
        text.push_str("\n  ...; --output json lists them all");
    }
    Err(CliError::new(ExitKind::Rejected, "transactions_failed", text)
        .hint("remove the causes and import the file again; rows that were paid are skipped"))
}
