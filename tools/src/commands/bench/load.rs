//! The load generator: a closed loop of clients that wait for each response, or an open loop that follows a schedule.
//!
//! Each step is started once and counted once. In an open loop, its latency counts from its due time. After a busy
//! response, a closed loop retries when the node says, and an open loop does not retry.

use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Poll;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quipu_client::Client;
use quipu_client::protocol::{Consistency, Entry, Rejection, ResponseBody, TransactionStatus};
use quipu_ledger::result::Outcome;
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::clock;
use quipu_node::telemetry::process;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use super::Workload;
use super::accounts::{self, Account};
use super::payments::{NetAmounts, RankedPayment};
use super::presign::{BenchPlan, BenchStep, NextStep, StepQueue};
use super::schedule::Schedule;
use super::stats::{BenchStats, StepOutcome, micros};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::progress::Progress;
use crate::rpc::write::final_rejection;
use crate::session::READ_TIMEOUT;

/// How long a sender waits if no signed transaction is ready.
const UNDERRUN_SLEEP: Duration = Duration::from_millis(1);
/// The shortest sleep of the scheduler thread. At a high rate, waking up for each step would cost more than sending it.
const MIN_SLEEP: Duration = Duration::from_micros(300);
/// The longest sleep of the scheduler thread.
const MAX_SLEEP: Duration = Duration::from_millis(5);
/// For this long after the client has throttled a step, the scheduler always sleeps for `MAX_SLEEP`. A busy node has
/// enough queued, and on a shared machine each wake-up takes CPU time from it. Latencies still count from the due time.
const OVERLOAD_PERIOD: Duration = Duration::from_secs(1);

/// The configuration of a run: what to send, and how.
pub(super) struct LoadGenerator {
    /// The connections, which are used in rotation. Never empty.
    pub(super) connections: Vec<Client>,
    pub(super) plan: Arc<BenchPlan>,
    pub(super) queue: StepQueue,
    pub(super) clients: u32,
    /// Steps per second of an open loop, or `None` for a closed loop.
    pub(super) rate: Option<u32>,
    /// How long a closed loop sends. With `None`, it sends every step of the plan.
    pub(super) duration: Option<Duration>,
    /// The consistency of reads.
    pub(super) consistency: Consistency,
    /// The timeout of one request.
    pub(super) timeout: Duration,
}

/// The measurements of a finished run.
pub(super) struct RunResult {
    pub(super) stats: BenchStats,
    pub(super) paid: NetAmounts,
    pub(super) queue: StepQueue,
    /// The start of the run, in milliseconds since the Unix epoch.
    pub(super) started_ms: u64,
    pub(super) elapsed: Duration,
    /// The CPU time that the hypervisor stole from the client's machine during the run.
    pub(super) stolen: Duration,
    /// Whether a timed run ended early because all prepared steps had been sent.
    pub(super) ran_out_of_steps: bool,
}

/// The state that all senders share.
struct RunState {
    load: LoadGenerator,
    /// The number of steps started, which selects the next connection.
    steps: AtomicUsize,
    /// Whether the client has throttled a step since the scheduler thread last woke up.
    throttled: Arc<AtomicBool>,
    started: Instant,
    stats: Mutex<BenchStats>,
    paid: Mutex<NetAmounts>,
    progress: Progress,
}

impl LoadGenerator {
    /// Sends the whole load, and waits for the last response.
    pub(super) async fn run(self, output: Output) -> Result<RunResult, CliError> {
        let rate = self.rate;
        let clients = self.clients;
        let duration = self.duration;
        let schedule = rate.map(|rate| Schedule::new(rate, self.plan.count));
        let stats = Mutex::new(BenchStats::new()?);
        for client in &self.connections {
            // The first response names the leader, and the second request connects to it.
            client.reader(READ_TIMEOUT).status().await?;
            client.reader(READ_TIMEOUT).status().await?;
        }
        let started_ms = clock::wall().get();
        let stolen_before = process::steal_time();
        let shared = Arc::new(RunState {
            load: self,
            steps: AtomicUsize::new(0),
            throttled: Arc::default(),
            started: Instant::now(),
            stats,
            paid: Mutex::default(),
            progress: Progress::spinner(output, "sending"),
        });
        match schedule {
            None => {
                let senders: JoinSet<()> = (0..clients).map(|_| Arc::clone(&shared).run_closed_loop_client()).collect();
                senders.join_all().await;
            }
            Some(schedule) => Arc::clone(&shared).run_open_loop(schedule, clients).await,
        }
        let elapsed = shared.started.elapsed();
        let shared =
            Arc::into_inner(shared).ok_or_else(|| CliError::general("internal", "a sender task is still running"))?;
        Ok(RunResult {
            stats: shared.stats.into_inner(),
            paid: shared.paid.into_inner(),
            ran_out_of_steps: rate.is_none() && duration.is_some_and(|duration| elapsed < duration),
            queue: shared.load.queue,
            started_ms,
            elapsed,
            stolen: process::steal_time().saturating_sub(stolen_before),
        })
    }
}

impl RunState {
    /// Runs one client of a closed loop.
    async fn run_closed_loop_client(self: Arc<Self>) {
        while self.load.duration.is_none_or(|duration| self.started.elapsed() < duration) {
            let (Some(step), Some(client)) = (self.next_step().await, self.next_connection()) else {
                return;
            };
            let started = Instant::now();
            let outcome = self.perform(client, step, true).await;
            self.record(outcome, started.elapsed());
        }
    }

    /// Waits for the next step. Returns `None` after the last one.
    async fn next_step(&self) -> Option<BenchStep> {
        loop {
            match self.load.queue.take() {
                NextStep::Step(step) => return Some(step),
                NextStep::NotYet => tokio::time::sleep(UNDERRUN_SLEEP).await,
                NextStep::End => return None,
            }
        }
    }

    /// Runs an open loop. Each step is sent when it is due, or as soon afterwards as fewer than `max_in_flight` are in
    /// flight.
    async fn run_open_loop(self: Arc<Self>, schedule: Schedule, max_in_flight: u32) {
        let permits = Arc::new(Semaphore::new(usize::try_from(max_in_flight).unwrap_or(usize::MAX)));
        let (due_sender, mut due_counts) = mpsc::unbounded_channel();
        let started = self.started;
        let throttled = Arc::clone(&self.throttled);
        thread::spawn(move || run_scheduler(schedule, started, &throttled, &due_sender));
        let mut number = 0_u64;
        'all: while let Some(due_count) = due_counts.recv().await {
            while number < due_count {
                if self.start_step(schedule, number, &permits).await.is_none() {
                    break 'all;
                }
                number = number.saturating_add(1);
            }
        }
        let _all = permits.acquire_many(max_in_flight).await;
    }

    /// Starts the step with this number, which is due. Returns `None` if there are no more steps.
    async fn start_step(self: &Arc<Self>, schedule: Schedule, number: u64, permits: &Arc<Semaphore>) -> Option<()> {
        let client = self.next_connection()?;
        let latency = move |shared: &Self| schedule.latency(number, shared.started.elapsed());
        // If the client would throttle the transaction anyway, count it as busy, and keep it for the next step.
        let only_submits = matches!(self.load.plan.workload, Workload::Put | Workload::Payments);
        if let Some(busy) = client.busy().filter(|_| only_submits) {
            self.throttled.store(true, Ordering::Relaxed);
            let late = latency(self);
            self.record_lag(late);
            self.record(StepOutcome::Busy(busy), late);
            return Some(());
        }
        let permit = Arc::clone(permits).acquire_owned().await.ok()?;
        let step = self.next_step().await?;
        self.record_lag(latency(self));
        let shared = Arc::clone(self);
        let client = client.clone();
        let mut sending = Box::pin(async move {
            let outcome = shared.perform(&client, step, false).await;
            shared.record(outcome, latency(&shared));
            // Release the permit last: once the loop holds all permits, it must be the only owner of the shared state.
            drop(shared);
            drop(permit);
        });
        // Poll it once here, so that the client's throttle counts it at once. Otherwise thousands more steps would be
        // taken, only to be refused, while the spawned tasks wait to run.
        let first_poll = poll_fn(|context| Poll::Ready(sending.as_mut().poll(context)));
        if first_poll.await.is_pending() {
            tokio::spawn(sending);
        }
        Some(())
    }

    /// Returns the next connection in rotation. There is always one.
    fn next_connection(&self) -> Option<&Client> {
        let clients = &self.load.connections;
        let step = self.steps.fetch_add(1, Ordering::Relaxed);
        clients.get(step.checked_rem(clients.len())?)
    }

    /// Performs one step. The rare cases are boxed to keep this future small, because an open loop moves it tens of
    /// thousands of times per second.
    async fn perform(&self, client: &Client, step: BenchStep, retry_if_busy: bool) -> StepOutcome {
        match step {
            BenchStep::Put(transaction) => self.send(client, &transaction, retry_if_busy).await,
            BenchStep::Payment(transaction, payment) => self.pay(client, &transaction, payment, retry_if_busy).await,
            BenchStep::Read(key) => match Box::pin(self.read(client, key)).await {
                Ok(_) => StepOutcome::Read,
                Err(error) => StepOutcome::ReadFailed(error),
            },
            BenchStep::Transfer { from, to } => Box::pin(self.transfer(client, from, to, retry_if_busy)).await,
        }
    }

    /// Sends a payment, and adds it to the accounts' net amounts if it is applied.
    async fn pay(
        &self,
        client: &Client,
        transaction: &SignedTransaction,
        payment: RankedPayment,
        retry_if_busy: bool,
    ) -> StepOutcome {
        let outcome = self.send(client, transaction, retry_if_busy).await;
        if matches!(outcome, StepOutcome::Applied) {
            self.paid.lock().record(payment);
        }
        outcome
    }

    /// Reads both accounts, then sends a transfer that applies only if neither has changed.
    async fn transfer(&self, client: &Client, from: u64, to: u64, retry_if_busy: bool) -> StepOutcome {
        let plan = &self.load.plan;
        let (from, to) = tokio::join!(
            self.read_account(client, plan.space.key(from)),
            self.read_account(client, plan.space.key(to))
        );
        let signed = from.and_then(|from| Ok(plan.signer.sign(accounts::transfer(plan, from, to?))?));
        match signed {
            Ok(signed) => self.send(client, &signed, retry_if_busy).await,
            // Nothing was sent. A failed read has already been counted as such.
            Err(error) => StepOutcome::Rejected(error),
        }
    }

    async fn read_account(&self, client: &Client, key: Vec<u8>) -> Result<Account, CliError> {
        let started = Instant::now();
        let entry = self.read(client, key).await;
        let missing = || CliError::general("internal", "a benchmark account no longer exists");
        let account = entry.and_then(|entry| Account::from_entry(entry.ok_or_else(missing)?));
        let outcome = match &account {
            Ok(_) => StepOutcome::Read,
            Err(error) => StepOutcome::ReadFailed(error.clone()),
        };
        self.record(outcome, started.elapsed());
        account
    }

    async fn read(&self, client: &Client, key: Vec<u8>) -> Result<Option<Entry>, CliError> {
        let reader = client.reader(self.load.timeout);
        let namespace = &self.load.plan.namespace;
        Ok(reader.get_at(namespace, &key, None, self.load.consistency).await?.0)
    }

    /// Sends a transaction until its outcome is known. After a busy response, it retries only if `retry_if_busy` is
    /// set.
    async fn send(&self, client: &Client, transaction: &SignedTransaction, retry_if_busy: bool) -> StepOutcome {
        let started = Instant::now();
        loop {
            let remaining = self.load.timeout.saturating_sub(started.elapsed());
            let busy = match client.offer(transaction, remaining).await {
                Ok(ResponseBody::Executed(receipt)) => return self.outcome_of_executed(client, &receipt).await,
                Ok(ResponseBody::Rejected(Rejection::Busy { retry_after_ms })) => retry_after_ms,
                Ok(ResponseBody::Rejected(rejection)) if !matches!(rejection, Rejection::Expired { .. }) => {
                    return StepOutcome::Rejected(rejection.into());
                }
                _ => return Box::pin(self.resend_until_final(client, transaction, remaining)).await,
            };
            let pause = Duration::from_millis(busy);
            if !retry_if_busy || remaining <= pause {
                return StepOutcome::Busy(busy);
            }
            self.update_stats(|stats| {
                stats.record_retry_hint(busy);
                stats.busy = stats.busy.saturating_add(1);
            });
            tokio::time::sleep(pause).await;
        }
    }

    /// Resends a transaction whose outcome is unknown, until the outcome is final or `timeout` has passed.
    async fn resend_until_final(
        &self,
        client: &Client,
        transaction: &SignedTransaction,
        timeout: Duration,
    ) -> StepOutcome {
        self.update_stats(|stats| stats.resent = stats.resent.saturating_add(1));
        match client.submit_until_final(transaction, false, timeout).await.map_err(final_rejection) {
            Ok(status) => self.outcome_of_executed(client, &status).await,
            Err(Ok(rejection)) => StepOutcome::Rejected(rejection.into()),
            Err(Err(error)) => StepOutcome::Unresolved(error),
        }
    }

    /// A failed payment is counted under its precise cause if a node gives it, and its latency includes that request.
    async fn outcome_of_executed(&self, client: &Client, receipt: &TransactionStatus) -> StepOutcome {
        let Outcome::Failed(reason) = receipt.outcome else {
            return StepOutcome::Applied;
        };
        let mut code = reason.code();
        let mut cause = reason.to_string();
        if self.load.plan.workload == Workload::Payments
            && let Ok(Some(detail)) = Box::pin(client.detail(receipt, self.load.timeout)).await
        {
            code = detail.code();
            cause = detail.to_string();
        }
        let text = format!("transaction {} had no effect: {cause}", receipt.id);
        StepOutcome::Failed(CliError::new(ExitKind::Rejected, code, text))
    }

    fn update_stats(&self, change: impl FnOnce(&mut BenchStats)) {
        change(&mut self.stats.lock());
    }

    fn record_lag(&self, lag: Duration) {
        self.stats.lock().lag.saturating_record(micros(lag));
    }

    fn record(&self, outcome: StepOutcome, latency: Duration) {
        let elapsed = self.started.elapsed();
        self.update_stats(|stats| stats.record(outcome, elapsed, latency));
        self.progress.advance(1);
    }
}

/// The scheduler thread: sends the number of due steps whenever it changes. It is a thread because its sleep is more
/// precise than tokio's timer.
fn run_scheduler(
    schedule: Schedule,
    started: Instant,
    throttled: &AtomicBool,
    due_sender: &mpsc::UnboundedSender<u64>,
) {
    let mut announced = 0_u64;
    let mut overload_end = Duration::ZERO;
    while announced < schedule.total() {
        let elapsed = started.elapsed();
        let due_count = schedule.due_by(elapsed);
        if due_count > announced {
            announced = due_count;
            if due_sender.send(due_count).is_err() {
                return;
            }
        }
        if throttled.swap(false, Ordering::Relaxed) {
            overload_end = elapsed.saturating_add(OVERLOAD_PERIOD);
        }
        let shortest = if elapsed < overload_end { MAX_SLEEP } else { MIN_SLEEP };
        let remaining = schedule.due_time(announced).saturating_sub(started.elapsed());
        thread::sleep(remaining.clamp(shortest, MAX_SLEEP));
    }
}
