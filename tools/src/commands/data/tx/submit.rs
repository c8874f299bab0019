//! `tx submit`: sends the signed transactions in a file. Sending them again is safe.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use quipu_client::linked::{Ledger, Ledgers};
use quipu_client::protocol::Consistency;
use quipu_crypto::id::Height;
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Detail;
use quipu_ledger::result::Outcome;

use super::pipeline::{BulkItem, BulkPayload, BulkSubmitter, BulkSummary};
use super::send::lookup_timeout;
use super::signed_file::SignedFileReader;
use super::wait::WaitArgs;
use super::{outcome_text, status_sentence};
use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::data::asset::repeat::Repeat;
use crate::error::CliError;
use crate::output::format::with_fields;
use crate::output::json::with_detail;
use crate::output::progress::Progress;
use crate::output::{Output, instructions};
use crate::rpc::block::status_json;
use crate::rpc::refusal::require_applied;
use crate::rpc::shards::{Rings, run_with_ledgers, with_shard};
use crate::session::{BULK_TIMEOUT, READ_TIMEOUT, Session};

/// Send the signed transactions in a file. Transactions that were already executed have no further effect.
#[derive(Args, Debug)]
pub(crate) struct Submit {
    /// A file written by the --save option of `tx put`, `tx delete`, `tx apply` or `tx import`.
    file: PathBuf,
    /// First execute the transaction here, and send nothing if the ledger would refuse it; see `quipu tx put --help`.
    /// The file must have only one transaction.
    #[arg(long)]
    precheck: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    identity: IdentityArgs,
}

impl Submit {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let session = Session::open(global, &self.identity)?;
        self.wait.check(&session)?;
        let timeout = global.timeout.unwrap_or(READ_TIMEOUT);
        run_with_ledgers(&session, global, timeout, async |ledgers| {
            let Some(shard) = shard_of_file(ledgers, &self.file).await? else {
                return self.submit(&session, global, output, None).await;
            };
            let session = Session::of_ledger(&shard, global);
            self.submit(&session, global, output, Some(&shard.name)).await
        })
    }

    async fn submit(
        &self,
        session: &Session,
        global: &GlobalArgs,
        output: Output,
        shard: Option<&str>,
    ) -> Result<(), CliError> {
        let network = session.genesis.network_id();
        // Read the whole file first, so that a corrupt file is reported before anything is sent.
        let mut count = 0_u64;
        let mut last = None;
        let mut reader = SignedFileReader::open(&self.file, network)?;
        for transaction in &mut reader {
            last = Some(transaction?);
            count = count.saturating_add(1);
        }
        if reader.torn() {
            output
                .warn("ignoring the incomplete last line of the file: its write was interrupted, so it was never sent");
        }
        let Some(last) = last else {
            let text = format!("{}: holds no transaction", self.file.display());
            return Err(CliError::general("empty", text));
        };
        if self.precheck {
            if count > 1 {
                let text = format!("--precheck needs a single transaction, but the file has {count}");
                return Err(CliError::usage(text).hint("nothing was sent; each of them could change another's verdict"));
            }
            session.client.precheck(&last, session.read_timeout()).await?;
        }
        let source = SignedFileReader::open(&self.file, network)?.map(|transaction| transaction.map(signed_item));
        let operations = last.body().operations.as_slice();
        let before = current_executed_height(session, global.timeout).await?;
        let timeout = global.timeout.unwrap_or(BULK_TIMEOUT);
        let mut submitter = BulkSubmitter {
            client: session.client.clone(),
            timeout,
            writer: Arc::new(session.writer(None, timeout, output)),
            signs_slowly: false,
            waits_for_locks: false,
            router: None,
            save: None,
            start_height: Some(before),
            progress: Progress::new(output, "submitting", count),
        };
        let (summary, result) = submitter.run(source).await;
        let repeat = match repeated_instruction(&summary).filter(|_| count == 1) {
            Some(put) => Some(Repeat::of_put(session, put, global.timeout.unwrap_or(READ_TIMEOUT)).await),
            None => None,
        };
        let mut certification = self.wait.wait_for_all(session, global, summary.highest).await?;
        // This clears the progress bar.
        drop(submitter);
        if let (Some(repeat), Some(refused)) = (repeat, &summary.last) {
            repeat.verify(session, &refused.status, &mut certification).await;
            let (json, first_line, rest) = repeat.report(None);
            let text = certification.text(first_line) + &rest;
            output.done(&certification.add_to(json), text, "the instructions were made")?;
            return certification.check();
        }
        if let (1, Some(last), Ok(())) = (count, &summary.last, &result) {
            let status = last.status;
            let detail = last.detail;
            let rule = last.rule.as_ref();
            let json = with_fields(
                with_shard(with_detail(status_json(&status), detail, rule), shard),
                [("already", (summary.already_executed == 1).into())],
            );
            let json = instructions::add_to(json, operations, Some(status.outcome), None);
            let mut text = certification.text(outcome_text(&status, detail, rule, operations));
            if status.outcome == Outcome::Applied {
                text += &instructions::lines(operations, Some(status.outcome));
            }
            output.done(&certification.add_to(json), text, status_sentence(&status))?;
            certification.check()?;
            return require_applied(&status, detail, rule, operations);
        }
        self.wait.note_unverified(output);
        output.done(&certification.add_to(summary.json()), certification.text(summary.text()), summary.text())?;
        result.map_err(|failure| {
            let file = self.file.display();
            failure.hint(format!("send the file again with `quipu tx submit {file}`; no transaction is executed twice"))
        })?;
        certification.check()?;
        summary.check()
    }
}

/// The shard for which the transactions in `path` were signed, if that is another ledger than the one that was given.
pub(super) async fn shard_of_file(ledgers: &Ledgers, path: &Path) -> Result<Option<Ledger>, CliError> {
    let given = ledgers.first();
    let Some(network) = SignedFileReader::network_of(path).filter(|network| *network != given.network()) else {
        return Ok(None);
    };
    match Rings::read(given, lookup_timeout(given.timeout)).await {
        Ok(rings) if rings.networks().contains(&network) => Ok(Some(ledgers.get(network).await?)),
        _ => Ok(None),
    }
}

/// The instruction whose id was already used, if the last transaction only repeated what the ledger holds.
fn repeated_instruction(summary: &BulkSummary) -> Option<&Operation> {
    let last = summary.last.as_ref()?;
    (last.failed_operation()).filter(|_| summary.last_is_repeat && last.detail == Some(Detail::IdUsed))
}

fn signed_item(transaction: quipu_ledger::transaction::SignedTransaction) -> BulkItem {
    BulkItem { label: transaction.id().to_string(), content: BulkPayload::Signed(transaction) }
}

/// The current executed height, from a linearizable read. Every transaction acknowledged so far is at or below it, and
/// every transaction first sent later is above it.
pub(super) async fn current_executed_height(session: &Session, timeout: Option<Duration>) -> Result<Height, CliError> {
    let reader = session.client.reader(timeout.unwrap_or(READ_TIMEOUT.saturating_mul(3)));
    Ok(reader.height(Consistency::Linearizable).await?)
}
