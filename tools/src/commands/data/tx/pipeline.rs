//! Pipelined bulk submission. Transactions are signed and saved in source order, a bounded number ahead of sending.
//! They are sent concurrently, except that those with a common key are sent one after another.
//!
//! With a save file, a transaction is synced to it before it is sent, and the file is always a prefix of the source. A
//! failed transaction does not stop the run, but one with an unknown outcome does.
//!
//! So does a record of an import whose key stays locked. A resumed import sends that record again, so no later record
//! with its key may be applied before.
//!
//! In a sharded namespace, a shard that does not respond holds back only its own records, and the run fails at its end.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quipu_client::protocol::{Rejection, TransactionStatus};
use quipu_client::rules::RuleRefusal;
use quipu_client::{Client, Delivery, Draft, Writer};
use quipu_crypto::id::{Height, TransactionId};
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::Detail;
use quipu_ledger::result::Outcome;
use quipu_ledger::shard::stored_key;
use quipu_ledger::transaction::SignedTransaction;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::delivery::{Finished, ShardRouter, Undelivered, send_record, split_record};
use super::key_order::{KeyOrderQueue, Ticket};
use super::signed_file::SignedFileWriter;
use super::wait::keep_highest;
use crate::error::{CliError, ExitKind};
use crate::output::describe;
use crate::output::format::with_fields;
use crate::output::progress::Progress;
use crate::rpc::refusal;

/// Maximum number of transactions sent and awaiting a response.
const MAX_IN_FLIGHT: usize = 1024;
/// Signing pauses while this many transactions are signed but not finished.
const MAX_SIGNED_AHEAD: usize = 4096;
/// Maximum number of transactions signed and saved in one batch.
const SIGN_BATCH_SIZE: usize = 512;
/// The same for a key in an agent, which may be so slow that a full batch would expire before it is sent.
const AGENT_BATCH_SIZE: usize = 8;
/// Maximum number of failures reported individually.
const MAX_REPORTED_FAILURES: usize = 5;

/// One transaction to send.
pub(super) struct BulkItem {
    /// Identifies the transaction in error messages, for example by its line.
    pub(super) label: String,
    pub(super) content: BulkPayload,
}

/// A transaction to send, signed or not.
pub(super) enum BulkPayload {
    /// Operations that still have to be signed.
    Unsigned(Vec<Operation>),
    /// A transaction that was signed earlier.
    Signed(SignedTransaction),
}

/// The totals of a bulk submission.
#[derive(Debug, Default)]
pub(super) struct BulkSummary {
    pub(super) submitted: u64,
    pub(super) applied: u64,
    pub(super) failed: u64,
    /// Transactions executed before this run, with any outcome, and those that a policy refused only because the ledger
    /// already holds exactly what they write.
    pub(super) already_executed: u64,
    /// Transactions whose outcome was unknown when the run ended.
    pub(super) unresolved: u64,
    pub(super) seconds: f64,
    /// The messages of the first failures.
    pub(super) reasons: Vec<String>,
    /// The number of refusals by policies, for each detail code.
    pub(super) details: BTreeMap<&'static str, u64>,
    /// The cause of the first refusal by a policy.
    pub(super) first_detail: Option<Detail>,
    /// The rule of that refusal, and its transaction.
    first_rule: Option<(RuleRefusal, TransactionId)>,
    /// The executed transaction with the highest position in the chain.
    pub(super) highest: Option<TransactionStatus>,
    /// The transaction that has finished last.
    pub(super) last: Option<Delivery>,
    /// Whether `last` was refused only because the ledger already holds what it writes.
    pub(super) last_is_repeat: bool,
}

/// The settings and resources of a bulk submission.
pub(super) struct BulkSubmitter {
    pub(super) client: Client,
    /// The timeout of each transaction.
    pub(super) timeout: Duration,
    pub(super) writer: Arc<Writer>,
    /// Whether the key is in an agent.
    pub(super) signs_slowly: bool,
    /// Whether the transactions are those of an import. One that fails at a lock or a declared read is then replaced.
    pub(super) waits_for_locks: bool,
    /// For a sharded namespace. It signs each transaction when it is sent, and has its own save file.
    pub(super) router: Option<Arc<ShardRouter>>,
    pub(super) save: Option<SignedFileWriter>,
    /// Transactions executed at or below this height were executed before this run.
    pub(super) start_height: Option<Height>,
    pub(super) progress: Progress,
}

/// A transaction, and whether it was signed in this run.
type LabelledTransaction = (BulkItem, bool);
type Key = (Namespace, Vec<u8>);

impl BulkPayload {
    pub(super) fn operations(&self) -> &[Operation] {
        match self {
            Self::Unsigned(operations) => operations,
            Self::Signed(transaction) => &transaction.body().operations,
        }
    }
}

/// The state of a running bulk submission.
struct BulkRun<'d> {
    submitter: &'d mut BulkSubmitter,
    order: KeyOrderQueue<Key, LabelledTransaction>,
    in_flight: JoinSet<(Ticket, LabelledTransaction, Result<Finished, Undelivered>)>,
    summary: BulkSummary,
    failure: Option<CliError>,
    /// Why a shard did not take a record.
    shard_failure: Option<CliError>,
}

impl BulkSubmitter {
    /// Sends everything that `source` yields, reading it on a blocking thread. Returns the totals, and the error if the
    /// run ended early.
    pub(super) async fn run<S>(&mut self, source: S) -> (BulkSummary, Result<(), CliError>)
    where
        S: Iterator<Item = Result<BulkItem, CliError>> + Send + 'static,
    {
        let started = Instant::now();
        let (sender, mut incoming) = mpsc::channel(SIGN_BATCH_SIZE);
        let reader = tokio::task::spawn_blocking(move || {
            for item in source {
                let last = item.is_err();
                if sender.blocking_send(item).is_err() || last {
                    return;
                }
            }
        });
        let mut run = BulkRun {
            submitter: self,
            order: KeyOrderQueue::new(),
            in_flight: JoinSet::new(),
            summary: BulkSummary::default(),
            failure: None,
            shard_failure: None,
        };
        run.drive(&mut incoming).await;
        let mut summary = run.summary;
        let failure = run.failure.or(run.shard_failure);
        drop(incoming);
        let _ended = reader.await;
        summary.seconds = started.elapsed().as_secs_f64();
        (summary, failure.map_or(Ok(()), Err))
    }
}

impl BulkRun<'_> {
    async fn drive(&mut self, incoming: &mut mpsc::Receiver<Result<BulkItem, CliError>>) {
        let mut has_more = true;
        let batch_size = if self.submitter.signs_slowly { AGENT_BATCH_SIZE } else { SIGN_BATCH_SIZE };
        while (self.failure.is_none() && (has_more || self.order.len() > 0)) || !self.in_flight.is_empty() {
            let can_receive = has_more && self.failure.is_none() && self.order.len() < MAX_SIGNED_AHEAD;
            let mut batch = Vec::new();
            tokio::select! {
                Some(joined) = self.in_flight.join_next(), if !self.in_flight.is_empty() => {
                    self.on_task_finished(joined);
                    while let Some(joined) = self.in_flight.try_join_next() {
                        self.on_task_finished(joined);
                    }
                }
                count = incoming.recv_many(&mut batch, batch_size), if can_receive => has_more = count > 0,
                else => {}
            }
            if let Err(failure) = self.enqueue_batch(batch) {
                self.failure.get_or_insert(failure);
            }
            self.send_ready();
        }
    }

    /// Signs and saves a batch in source order, and queues it for sending.
    fn enqueue_batch(&mut self, batch: Vec<Result<BulkItem, CliError>>) -> Result<(), CliError> {
        let mut signed: Vec<LabelledTransaction> = Vec::with_capacity(batch.len());
        let mut newly_signed = Vec::new();
        let mut source_error = None;
        for item in batch {
            match item {
                Err(failure) => source_error = Some(failure),
                Ok(BulkItem { label, content: BulkPayload::Unsigned(operations) })
                    if self.submitter.router.is_none() =>
                {
                    let transaction = self.submitter.writer.sign(operations)?;
                    newly_signed.push(transaction.clone());
                    let content = BulkPayload::Signed(transaction);
                    signed.push((BulkItem { label, content }, true));
                }
                Ok(item) => signed.push((item, false)),
            }
        }
        if let Some(writer) = &mut self.submitter.save
            && !newly_signed.is_empty()
        {
            writer.append(&newly_signed)?;
        }
        for (item, is_new) in signed {
            let (own, reads) = match item.content.operations() {
                operations if self.submitter.waits_for_locks => split_record(operations),
                operations => (operations, [].as_slice()),
            };
            let keys = |operations: &[Operation], needs_bucket| {
                let stored = if needs_bucket { stored_key } else { <[u8]>::to_vec };
                Vec::from_iter(operations.iter().map(|it| (it.namespace().clone(), stored(it.key()))))
            };
            let own = keys(own, self.submitter.router.is_some());
            let reads = keys(reads, false);
            self.order.push(own, reads, (item, is_new));
        }
        source_error.map_or(Ok(()), Err)
    }

    /// Sends the transactions that are not blocked by an earlier one, up to [`MAX_IN_FLIGHT`].
    fn send_ready(&mut self) {
        while self.failure.is_none() && self.in_flight.len() < MAX_IN_FLIGHT {
            let Some((ticket, (item, is_new))) = self.order.pop() else {
                return;
            };
            self.summary.submitted = self.summary.submitted.saturating_add(1);
            let client = self.submitter.client.clone();
            let timeout = self.submitter.timeout;
            let writer = Arc::clone(&self.submitter.writer);
            let is_import = self.submitter.waits_for_locks;
            let router = self.submitter.router.clone();
            let is_resumable = self.submitter.save.is_some();
            // Tickets count the source's items from 0, so they number the records.
            if router.as_ref().is_some_and(|router| router.was_applied(ticket)) {
                self.summary.already_executed = self.summary.already_executed.saturating_add(1);
                self.order.done(ticket);
                self.submitter.progress.advance(1);
                continue;
            }
            self.in_flight.spawn(async move {
                let final_status = match (&item.content, router) {
                    (BulkPayload::Signed(signed), _) => {
                        let mut draft = Draft::signed(signed.clone(), is_new);
                        if is_import {
                            draft = draft.replaceable(split_record(&signed.body().operations).0.len());
                        }
                        // The save file has only the first transaction of each record.
                        if is_resumable {
                            draft = draft.replayable();
                        }
                        async { Ok(Finished::read(&client, send_record(&writer, draft).await?, timeout).await?) }.await
                    }
                    (BulkPayload::Unsigned(operations), Some(router)) => {
                        Box::pin(router.finish(ticket, operations)).await
                    }
                    (BulkPayload::Unsigned(_), None) => {
                        Err(CliError::general("internal", "a transaction was not signed").into())
                    }
                };
                (ticket, (item, is_new), final_status)
            });
        }
    }

    fn on_task_finished(
        &mut self,
        joined: Result<(Ticket, LabelledTransaction, Result<Finished, Undelivered>), tokio::task::JoinError>,
    ) {
        let (ticket, (BulkItem { label, content }, _), final_status) = match joined {
            Ok(joined) => joined,
            Err(error) => {
                let failure = CliError::general("internal", format!("an internal task failed: {error}"));
                self.failure.get_or_insert(failure);
                return;
            }
        };
        match final_status {
            Ok(finished) => {
                if self.submitter.waits_for_locks && finished.delivery.detail == Some(Detail::Locked) {
                    let text = format!("stopped at {label}: {}{}", Detail::Locked, finished.holder.suffix());
                    let hint = "`quipu relay --once` finishes the intent; then repeat the import, with --resume if it \
                                has --save";
                    self.failure.get_or_insert(CliError::refused(Detail::Locked, text).hint(hint));
                }
                self.record_outcome(&label, content.operations(), finished);
            }
            Err(Undelivered::Rejected(rejection)) => {
                let mut reason = describe::rejection(&rejection, content.operations());
                // Unlike other rejections, this one is temporary: a saved transaction can be submitted again later.
                if let Rejection::ExpiryTooFar { expires_at, latest } = rejection {
                    let minutes = expires_at.get().saturating_sub(latest.get()).div_ceil(60_000);
                    reason = format!("{reason}; it becomes valid in {minutes} min");
                }
                self.summary.add_failure(&label, &reason);
            }
            Err(Undelivered::Unresolved(failure)) => {
                self.summary.unresolved = self.summary.unresolved.saturating_add(1);
                if self.submitter.router.is_some() && failure.exit == ExitKind::Unavailable {
                    self.shard_failure.get_or_insert(failure);
                    self.order.done(ticket);
                } else {
                    self.failure.get_or_insert(failure);
                }
                return;
            }
        }
        self.order.done(ticket);
        self.submitter.progress.advance(1);
    }

    fn record_outcome(&mut self, label: &str, operations: &[Operation], finished: Finished) {
        let summary = &mut self.summary;
        let Delivery { status, detail, rule, .. } = &finished.delivery;
        keep_highest(&mut summary.highest, *status);
        let stops_import = *detail == Some(Detail::Locked) && self.submitter.waits_for_locks;
        let is_old = (self.submitter.start_height).is_some_and(|before| status.version.height <= before);
        match status.outcome {
            _ if finished.is_repeat || is_old && !stops_import => {
                summary.already_executed = summary.already_executed.saturating_add(1);
            }
            Outcome::Applied => summary.applied = summary.applied.saturating_add(1),
            Outcome::Failed(reason) => {
                let reason = refusal::reason_text(reason, *detail, rule.as_ref(), operations);
                summary.add_failure(label, &(reason + &finished.holder.suffix()));
                if let Some(detail) = *detail {
                    if summary.first_detail.is_none() {
                        summary.first_detail = Some(detail);
                        summary.first_rule = rule.clone().map(|rule| (rule, status.id));
                    }
                    let count = summary.details.entry(detail.code()).or_default();
                    *count = count.saturating_add(1);
                }
            }
        }
        summary.last = Some(finished.delivery);
        summary.last_is_repeat = finished.is_repeat;
    }
}

impl BulkSummary {
    fn add_failure(&mut self, label: &str, reason: &str) {
        self.failed = self.failed.saturating_add(1);
        if self.reasons.len() < MAX_REPORTED_FAILURES {
            self.reasons.push(format!("{label}: {reason}"));
        }
    }

    pub(super) fn json(&self) -> Value {
        let json = json!({
            "submitted": self.submitted.to_string(),
            "applied": self.applied.to_string(),
            "failed": self.failed.to_string(),
            "already": self.already_executed.to_string(),
            "unresolved": self.unresolved.to_string(),
            "seconds": (self.seconds * 1000.0).round() / 1000.0,
            "reasons": self.reasons,
        });
        if self.details.is_empty() {
            return json;
        }
        let details = self.details.iter().map(|(code, count)| (*code, count.to_string()));
        with_fields(json, [("details", details.collect())])
    }

    pub(super) fn text(&self) -> String {
        let unresolved = match self.unresolved {
            0 => String::new(),
            unresolved => format!(", {unresolved} unresolved"),
        };
        format!(
            "{} submitted: {} applied, {} failed, {} already there{unresolved}, in {:.2} s",
            self.submitted, self.applied, self.failed, self.already_executed, self.seconds
        )
    }

    /// Fails with exit code 6 if any transaction failed.
    pub(super) fn check(&self) -> Result<(), CliError> {
        if self.failed == 0 {
            return Ok(());
        }
        let shown = self.reasons.join("\n  ");
        let text =
            format!("{} of {} transactions had no effect; the first failures:\n  {shown}", self.failed, self.submitted);
        let hint = self.first_detail.map_or("", refusal::linked_hint);
        let (rule, id) = self.first_rule.clone().unzip();
        let hint = id.map_or_else(|| hint.to_owned(), refusal::explain_hint);
        let failure = CliError::new(ExitKind::Rejected, "transactions_failed", text);
        Err(failure.hint(hint).detail(self.first_detail).rule(rule.as_ref()))
    }
}
