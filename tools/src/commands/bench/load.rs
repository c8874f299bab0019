//! Keeps the load itself: a closed loop of clients that wait, or an open loop of steps that become due.
//!
//! Invariants: each step is begun once and counted once; in an open loop its latency begins when it was due. What a
//! busy node refuses is sent again by a client of a closed loop, when the node says, and by nobody in an open one.

use std::future::{Future, poll_fn};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::thread;
use std::time::{Duration, Instant};

use quipu_client::Client;
use quipu_client::protocol::{Consistency, Entry, Rejection, RequestBody, ResponseBody, TransactionStatus};
use quipu_ledger::result::Outcome;
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::clock;
use quipu_node::telemetry::process;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use super::Workload;
use super::accounts::{self, Account};
use super::presign::{Plan, Step, Supply, Taken};
use super::schedule::Schedule;
use super::stats::{End, Tally, micros};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::progress::Progress;
use crate::rpc::submit::{FinalStatus, submit_until_final};
use crate::session::{READ_TIMEOUT, unexpected_response};

/// How long a sender waits where nothing is signed yet.
const NOTHING_READY: Duration = Duration::from_millis(1);
/// Shortest sleep of whoever looks at the timetable: to wake for each step of a high rate costs more than to send it.
const DOZE: Duration = Duration::from_micros(300);
/// Its longest.
const LOOK: Duration = Duration::from_millis(5);
/// For so long after the client held a step back, every sleep is the longest: a busy node has enough that waits, and on
/// the same machine each waking takes time from it. Latencies still begin when a step was due.
const OVERLOADED: Duration = Duration::from_secs(1);

/// What to send, and how.
pub(super) struct Load {
    /// Never empty; steps go over one after the other.
    pub(super) connections: Vec<Client>,
    pub(super) plan: Arc<Plan>,
    pub(super) supply: Supply,
    pub(super) clients: u32,
    /// Steps that become due in a second; a closed loop without.
    pub(super) rate: Option<u32>,
    /// When a closed loop stops sending; when all are sent, without.
    pub(super) until: Option<Duration>,
    /// How fresh reads are.
    pub(super) consistency: Consistency,
    /// How long one may take.
    pub(super) wait: Duration,
}

/// What was measured.
pub(super) struct Measured {
    pub(super) tally: Tally,
    pub(super) supply: Supply,
    /// When the first step was begun, ms since 1970.
    pub(super) began: u64,
    pub(super) elapsed: Duration,
    /// What the host took from the cores of the client's machine meanwhile.
    pub(super) stolen: Duration,
    /// Everything that was made for a run by time was sent before the time was over.
    pub(super) ran_dry: bool,
}

/// What all senders share.
struct Shared {
    load: Load,
    /// Steps that were begun: whose turn it is follows from it.
    steps: AtomicUsize,
    /// Whether the client held a step back since the timetable was last looked at.
    held_back: Arc<AtomicBool>,
    begun: Instant,
    tally: Mutex<Tally>,
    progress: Progress,
}

impl Load {
    /// Sends everything and waits for the last answer.
    pub(super) async fn run(self, output: Output) -> Result<Measured, CliError> {
        let (rate, clients, until) = (self.rate, self.clients, self.until);
        let schedule = rate.map(|rate| Schedule::new(rate, self.plan.count));
        let tally = Mutex::new(Tally::new()?);
        for client in &self.connections {
            // The first answer says who leads, the second connects to it.
            client.call(RequestBody::Status, READ_TIMEOUT).await?;
            client.call(RequestBody::Status, READ_TIMEOUT).await?;
        }
        let (began, stolen_before) = (clock::wall().get(), process::steal_time());
        let shared = Arc::new(Shared {
            load: self,
            steps: AtomicUsize::new(0),
            held_back: Arc::default(),
            begun: Instant::now(),
            tally,
            progress: Progress::spinner(output, "sending"),
        });
        match schedule {
            None => {
                let senders: JoinSet<()> = (0..clients).map(|_| Arc::clone(&shared).in_turn()).collect();
                senders.join_all().await;
            }
            Some(schedule) => Arc::clone(&shared).as_due(schedule, clients).await,
        }
        let elapsed = shared.begun.elapsed();
        let shared = Arc::into_inner(shared).ok_or_else(|| CliError::general("internal", "a sender is still there"))?;
        Ok(Measured {
            tally: shared.tally.into_inner().unwrap_or_else(PoisonError::into_inner),
            ran_dry: rate.is_none() && until.is_some_and(|until| elapsed < until),
            supply: shared.load.supply,
            began,
            elapsed,
            stolen: process::steal_time().saturating_sub(stolen_before),
        })
    }
}

impl Shared {
    /// One client of a closed loop.
    async fn in_turn(self: Arc<Self>) {
        while self.load.until.is_none_or(|until| self.begun.elapsed() < until) {
            let (Some(step), Some(client)) = (self.next().await, self.client()) else {
                return;
            };
            let begun = Instant::now();
            let end = self.perform(client, step, true).await;
            self.count(end, begun.elapsed());
        }
    }

    /// The next step, as soon as there is one.
    async fn next(&self) -> Option<Step> {
        loop {
            match self.load.supply.take() {
                Taken::Step(step) => return Some(step),
                Taken::NotYet => tokio::time::sleep(NOTHING_READY).await,
                Taken::End => return None,
            }
        }
    }

    /// An open loop: each is sent when it is due, or as soon after as fewer than `most` wait for their answer.
    async fn as_due(self: Arc<Self>, schedule: Schedule, most: u32) {
        let places = Arc::new(Semaphore::new(usize::try_from(most).unwrap_or(usize::MAX)));
        let (due, mut dues) = mpsc::unbounded_channel();
        let (begun, held_back) = (self.begun, Arc::clone(&self.held_back));
        thread::spawn(move || tell_when_due(schedule, begun, &held_back, &due));
        let mut number = 0_u64;
        'all: while let Some(upto) = dues.recv().await {
            while number < upto {
                if self.begin(schedule, number, &places).await.is_none() {
                    break 'all;
                }
                number = number.saturating_add(1);
            }
        }
        let _all = places.acquire_many(most).await;
    }

    /// Begins the step with this number, which is due; none where there are no more.
    async fn begin(self: &Arc<Self>, schedule: Schedule, number: u64, places: &Arc<Semaphore>) -> Option<()> {
        let client = self.client()?;
        let latency = move |shared: &Self| schedule.latency(number, shared.begun.elapsed());
        // What would not even be sent is not taken: the next one that is due finds it.
        if let Some(busy) = client.busy().filter(|_| self.load.plan.workload == Workload::Put) {
            self.held_back.store(true, Ordering::Relaxed);
            let late = latency(self);
            self.lagged(late);
            self.count(End::Busy(busy), late);
            return Some(());
        }
        let place = Arc::clone(places).acquire_owned().await.ok()?;
        let step = self.next().await?;
        self.lagged(latency(self));
        let (shared, client) = (Arc::clone(self), client.clone());
        let mut sending = Box::pin(async move {
            let end = shared.perform(&client, step, false).await;
            shared.count(end, latency(&shared));
            // In this order: whoever has all places has the rest to himself.
            drop(shared);
            drop(place);
        });
        // Its first part is done here, where the throttle counts it: while tasks wait for their turn, thousands more
        // would be taken, only to be refused.
        let begins = poll_fn(|context| Poll::Ready(sending.as_mut().poll(context)));
        if begins.await.is_pending() {
            tokio::spawn(sending);
        }
        Some(())
    }

    /// The connection whose turn it is; there is always one.
    fn client(&self) -> Option<&Client> {
        let clients = &self.load.connections;
        let step = self.steps.fetch_add(1, Ordering::Relaxed);
        clients.get(step.checked_rem(clients.len())?)
    }

    /// Boxes what is rare: an open loop moves the room for a step tens of thousands of times a second.
    async fn perform(&self, client: &Client, step: Step, patient: bool) -> End {
        match step {
            Step::Put(transaction) => self.send(client, &transaction, patient).await,
            Step::Read(key) => match Box::pin(self.read(client, key)).await {
                Ok(_) => End::Read,
                Err(failure) => End::Unread(failure),
            },
            Step::Transfer { from, to } => Box::pin(self.transfer(client, from, to, patient)).await,
        }
    }

    /// Reads both accounts, then sends a transaction that counts only while they are as they were read.
    async fn transfer(&self, client: &Client, from: u64, to: u64, patient: bool) -> End {
        let plan = &self.load.plan;
        let (from, to) = tokio::join!(
            self.account(client, plan.space.key(from)),
            self.account(client, plan.space.key(to))
        );
        let signed = from.and_then(|from| to.and_then(|to| accounts::sign(plan, from, to)));
        match signed {
            Ok(signed) => self.send(client, &signed, patient).await,
            // Nothing was sent, because of a read that is counted.
            Err(failure) => End::Refused(failure),
        }
    }

    async fn account(&self, client: &Client, key: Vec<u8>) -> Result<Account, CliError> {
        let begun = Instant::now();
        let entry = self.read(client, key).await;
        let account = entry.and_then(|entry| {
            entry.map_or_else(
                || Err(CliError::general("internal", "an account of this run is gone")),
                Account::of,
            )
        });
        let end = match &account {
            Ok(_) => End::Read,
            Err(failure) => End::Unread(failure.clone()),
        };
        self.count(end, begun.elapsed());
        account
    }

    async fn read(&self, client: &Client, key: Vec<u8>) -> Result<Option<Entry>, CliError> {
        let call = RequestBody::Get {
            namespace: self.load.plan.namespace.clone(),
            key,
            at: None,
            consistency: self.load.consistency,
        };
        match client.call(call, self.load.wait).await? {
            ResponseBody::Value { entry, .. } => Ok(entry),
            ResponseBody::Unavailable(unavailable) => Err(unavailable.into()),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Sends a transaction until its fate is known. What a busy node has refused is sent again only by the `patient`.
    async fn send(&self, client: &Client, transaction: &SignedTransaction, patient: bool) -> End {
        let begun = Instant::now();
        loop {
            let left = self.load.wait.saturating_sub(begun.elapsed());
            let busy = match client.offer(transaction, left).await {
                Ok(ResponseBody::Executed(receipt)) => return executed(&receipt),
                Ok(ResponseBody::Rejected(Rejection::Busy { retry_after_ms })) => retry_after_ms,
                Ok(ResponseBody::Rejected(rejection)) if !matches!(rejection, Rejection::Expired { .. }) => {
                    return End::Refused(rejection.into());
                }
                _ => return Box::pin(self.settled(client, transaction, left)).await,
            };
            let pause = Duration::from_millis(busy);
            if !patient || left <= pause {
                return End::Busy(busy);
            }
            self.note(|tally| {
                tally.hint(busy);
                tally.busy = tally.busy.saturating_add(1);
            });
            tokio::time::sleep(pause).await;
        }
    }

    /// Nobody said what has become of it: sends it again until somebody does.
    async fn settled(&self, client: &Client, transaction: &SignedTransaction, wait: Duration) -> End {
        self.note(|tally| tally.resent = tally.resent.saturating_add(1));
        match submit_until_final(client, transaction, wait).await {
            Ok(FinalStatus::Executed(receipt)) => executed(&receipt),
            Ok(FinalStatus::Rejected(rejection)) => End::Refused(rejection.into()),
            Ok(FinalStatus::Expired) => {
                let text = format!("transaction {} expired before it was executed", transaction.id());
                End::Refused(CliError::new(ExitKind::Rejected, "expired", text))
            }
            Err(failure) => End::Unresolved(failure),
        }
    }

    fn note(&self, change: impl FnOnce(&mut Tally)) {
        change(&mut self.tally.lock().unwrap_or_else(PoisonError::into_inner));
    }

    fn lagged(&self, lag: Duration) {
        let lag = micros(lag);
        self.note(|tally| tally.lag.saturating_record(lag));
    }

    fn count(&self, end: End, latency: Duration) {
        let elapsed = self.begun.elapsed();
        self.note(|tally| tally.count(end, elapsed, latency));
        self.progress.advance(1);
    }
}

fn executed(receipt: &TransactionStatus) -> End {
    match receipt.outcome {
        Outcome::Applied => End::Applied,
        Outcome::Failed(reason) => {
            let text = format!("transaction {} had no effect: {reason}", receipt.id);
            End::Failed(CliError::new(ExitKind::Rejected, reason.code(), text))
        }
    }
}

/// Says how many are due, whenever that changes. A thread of its own: its sleep is finer than the runtime's timer.
fn tell_when_due(schedule: Schedule, begun: Instant, held_back: &AtomicBool, due: &mpsc::UnboundedSender<u64>) {
    let (mut told, mut calm_from) = (0_u64, Duration::ZERO);
    while told < schedule.total() {
        let elapsed = begun.elapsed();
        let upto = schedule.due_by(elapsed);
        if upto > told {
            told = upto;
            if due.send(upto).is_err() {
                return;
            }
        }
        if held_back.swap(false, Ordering::Relaxed) {
            calm_from = elapsed.saturating_add(OVERLOADED);
        }
        let shortest = if elapsed < calm_from { LOOK } else { DOZE };
        let left = schedule.due(told).saturating_sub(begun.elapsed());
        thread::sleep(left.clamp(shortest, LOOK));
    }
}
