//! `asset void --expired`: one void for each hold whose deadline has passed.
//!
//! A payee's void also succeeds before the deadline, so the ledger would not catch a wrong clock. Only block time counts.

use futures_util::{StreamExt as _, stream};
use quipu_client::ReadOptions;
use quipu_client::plan::Prepared;
use quipu_crypto::id::TimeMs;
use quipu_ledger::asset::{AssetAction, Instruction, Payment};
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::{Detail, Name};
use serde::Serialize;
use serde_json::Value;

use super::list::{HOLD_COLUMNS, hold_row, table_of};
use super::plan::online_context;
use crate::args::GlobalArgs;
use crate::commands::data::tx::send::{Executed, SendArgs};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::{time_text, to_json, with_fields};
use crate::rpc::{chain_time, refusal};
use crate::session::Session;

/// Maximum number of voids that await a response.
const MAX_IN_FLIGHT: usize = 64;

/// Which holds to void.
pub(super) struct ExpiredHolds<'a> {
    pub(super) namespace: &'a Namespace,
    pub(super) asset: Option<&'a Name>,
    pub(super) is_dry_run: bool,
}

#[derive(Serialize)]
struct ExpiredView<'a> {
    time: String,
    dry_run: bool,
    expired: String,
    voided: String,
    already: String,
    failed: String,
    /// As `asset list --holds` shows them, with an `error` if the void was refused.
    holds: &'a [Value],
}

impl ExpiredHolds<'_> {
    pub(super) fn void(&self, sending: &SendArgs, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let session = sending.open(global)?;
        session.run(async {
            let (time, voids, rows) = self.find(&session).await?;
            let sender = sending.sender(global, output);
            let writer = sender.writer(&session, None);
            let send =
                async |void: &Prepared| result_of(&sender.execute(&session, &writer, &void.operations()?).await?);
            let to_send = voids.iter().filter(|_| !self.is_dry_run);
            let mut sent = stream::iter(to_send).map(&send).buffered(MAX_IN_FLIGHT);
            let mut results = Vec::new();
            while let Some(result) = sent.next().await {
                match result {
                    Err(failure) if failure.exit != ExitKind::Rejected => {
                        return Err(failure.hint("some holds may have been voided; it is safe to repeat the command"));
                    }
                    result => results.push(result),
                }
            }
            self.report(time, rows, &results, output)
        })
    }

    /// The time of a fresh block, and the voids and the JSON of the holds that have expired by then.
    async fn find(&self, session: &Session) -> Result<(TimeMs, Vec<Prepared>, Vec<Value>), CliError> {
        let context = &mut online_context(session).await?;
        let assets = context.assets(self.namespace).await?;
        if let Some(asset) = self.asset {
            context.definition(self.namespace, asset).await?;
        }
        let mut holds = assets.holds(&ReadOptions::default()).await?.items;
        holds.retain(|(_, open)| self.asset.is_none_or(|asset| *asset == open.asset));
        let deadlines = holds.iter().map(|(_, open)| open.deadline).collect();
        let time = chain_time::advance(session, &deadlines, context.timeout).await?;
        let mut voids = Vec::new();
        let mut rows = Vec::new();
        for (id, open) in holds.into_iter().filter(|(_, open)| open.deadline <= time) {
            rows.push(hold_row(context, self.namespace, &id.id, &open).await?);
            let hold = id.id;
            let asset = open.asset;
            let Payment { from, to, .. } = open.payment;
            let action = AssetAction::Void { hold, from, to };
            voids.push(Prepared::new(context, self.namespace, Instruction { asset, action }).await?);
        }
        Ok((time, voids, rows))
    }

    fn report(
        &self,
        time: TimeMs,
        mut rows: Vec<Value>,
        results: &[Result<bool, CliError>],
        output: Output,
    ) -> Result<(), CliError> {
        let [voided, already] = [true, false].map(|wanted| results.iter().filter(|it| **it == Ok(wanted)).count());
        let mut causes = Vec::new();
        for (row, result) in rows.iter_mut().zip(results) {
            if let Err(failure) = result {
                *row = with_fields(row.take(), [("error", failure.message.as_str().into())]);
                causes.push(failure);
            }
        }
        let count = rows.len();
        let failed = causes.len();
        let outcome = if self.is_dry_run {
            "dry run, nothing was sent".to_owned()
        } else {
            format!("{voided} voided, {already} already ended, {failed} refused")
        };
        let summary = format!("{count} expired by {}: {outcome}", time_text(time));
        let json = to_json(ExpiredView {
            time: time.to_string(),
            dry_run: self.is_dry_run,
            expired: count.to_string(),
            voided: voided.to_string(),
            already: already.to_string(),
            failed: failed.to_string(),
            holds: &rows,
        });
        output.done(&json, format!("{}\n{summary}", table_of(HOLD_COLUMNS, &rows)), summary)?;
        causes.first().map_or(Ok(()), |first| {
            let text = format!("refused voids: {failed}; the first: {}", first.message);
            Err(CliError::new(ExitKind::Rejected, "transactions_failed", text).hint(&first.hint))
        })
    }
}

/// Whether the void has ended its hold. It is no error if another instruction was first.
fn result_of(executed: &Executed) -> Result<bool, CliError> {
    executed.certification.check()?;
    if executed.detail == Some(Detail::UnknownHold) {
        return Ok(false);
    }
    refusal::require_applied(&executed.status, executed.detail, None, &executed.claimed.operations).map(|()| true)
}
