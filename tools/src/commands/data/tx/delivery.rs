//! Sends one record of a bulk submission, to a ledger or to the shard of its key.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::linked::{Ledger, LinkedError, Shards};
use quipu_client::protocol::{Rejection, TransactionStatus};
use quipu_client::{Client, Delivery, Draft, Ending, Writer};
use quipu_crypto::id::{Height, NetworkId};
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Detail;
use quipu_ledger::result::Outcome;
use quipu_ledger::shard::Bucket;
use tokio::sync::{Mutex, OnceCell};

use super::journal::{Attempt, Journal, Saved};
use super::submit::current_executed_height;
use super::wait::keep_highest;
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::Output;
use crate::rpc::locks::LockHolder;
use crate::rpc::refusal;
use crate::rpc::rule_cause::with_cause;
use crate::rpc::write::{final_rejection, unresolved_error};
use crate::session::Session;

/// A record whose transaction is in the chain.
pub(super) struct Finished {
    pub(super) delivery: Delivery,
    /// Whether it was refused only because the ledger already holds what it writes or, on a shard, was applied by an
    /// earlier run.
    pub(super) is_repeat: bool,
    /// The intent at whose lock it has failed.
    pub(super) holder: LockHolder,
}

/// Why a record has no final outcome in the chain.
pub(crate) enum Undelivered {
    /// A node did not admit it. The run continues.
    Rejected(Rejection),
    /// Its outcome is unknown, so no later record may overtake it.
    Unresolved(CliError),
}

impl<E: Into<CliError>> From<E> for Undelivered {
    fn from(error: E) -> Self {
        Self::Unresolved(error.into())
    }
}

/// Signs the records of an import for the shards that serve their keys.
pub(super) struct ShardRouter {
    pub(super) shards: Shards,
    global: GlobalArgs,
    output: Output,
    lifetime: Option<Duration>,
    journal: Option<Arc<Journal>>,
    /// The shards that have been needed. Each is contacted on its own, so that none waits for another.
    targets: Mutex<BTreeMap<NetworkId, Arc<Connection>>>,
    /// The shards that have stopped responding. They get no further records.
    down: Mutex<BTreeMap<NetworkId, CliError>>,
    /// The buckets with a record whose outcome is unknown. No later record may overtake that one.
    stalled: Mutex<BTreeMap<Bucket, CliError>>,
    /// The executed transaction with the highest position in the chain of each shard.
    highest: Mutex<BTreeMap<NetworkId, Option<TransactionStatus>>>,
}

/// The result of the first contact with a shard.
type Connection = OnceCell<Result<Arc<Target>, CliError>>;

/// A shard that has responded.
struct Target {
    ledger: Ledger,
    /// Each shard has its own maximum lifetime and its own time.
    writer: Writer,
    /// Transactions at or below this height were executed before this run.
    start_height: Height,
}

/// Splits the operations of an imported record after its put, into the record's own and its declared reads.
pub(super) fn split_record(operations: &[Operation]) -> (&[Operation], &[Operation]) {
    let reads = operations.iter().rev().take_while(|it| !it.writes()).count();
    operations.split_at(operations.len().saturating_sub(reads))
}

/// Sends a record. A failure that may have a remedy is not final, because a resumed import may send the record again.
/// The caller judges the two such failures that it can name: at a lock, and at the wrong shard.
pub(crate) async fn send_record(writer: &Writer, draft: Draft) -> Result<Delivery, Undelivered> {
    let delivery = match writer.send(draft).await {
        Ok(delivery) => delivery,
        Err(error) => return Err(Undelivered::Rejected(final_rejection(error)?)),
    };
    match delivery.ending {
        Ending::Unexplained(error) => Err(error.into()),
        Ending::Unproven if !matches!(delivery.detail, Some(Detail::Locked | Detail::WrongShard)) => {
            Err(unresolved_error(&delivery.transaction).into())
        }
        _ => Ok(delivery),
    }
}

impl Finished {
    /// Reads what the report of a refusal needs.
    pub(super) async fn read(client: &Client, mut delivery: Delivery, timeout: Duration) -> Result<Self, CliError> {
        delivery.rule = with_cause(client, delivery.status.id, delivery.rule).await;
        let is_repeat = matches!(delivery.detail, Some(Detail::AlreadyWritten | Detail::IdUsed))
            && Box::pin(refusal::is_repeat(client, &delivery.transaction.body().operations, timeout)).await?;
        Ok(Self { holder: LockHolder::of_failure(client, &delivery, timeout).await, delivery, is_repeat })
    }
}

impl ShardRouter {
    /// `lifetime` is the value of `--expires-in`.
    pub(super) fn new(
        shards: Shards,
        global: &GlobalArgs,
        output: Output,
        lifetime: Option<Duration>,
        journal: Option<Journal>,
    ) -> Self {
        Self {
            shards,
            global: global.clone(),
            output,
            lifetime,
            journal: journal.map(Arc::new),
            targets: Mutex::default(),
            down: Mutex::default(),
            stalled: Mutex::default(),
            highest: Mutex::default(),
        }
    }

    /// The shards to which anything was sent, each with the highest transaction that it executed.
    pub(super) async fn used(&self) -> Vec<(Ledger, Option<TransactionStatus>)> {
        let targets = self.targets.lock().await;
        let highest = self.highest.lock().await;
        let mut used = Vec::from_iter(targets.iter().filter_map(|(network, target)| {
            Some((target.get()?.as_ref().ok()?.ledger.clone(), highest.get(network).copied().flatten()))
        }));
        used.sort_by(|(left, _), (right, _)| left.name.cmp(&right.name));
        used
    }

    /// Whether the journal says that an earlier run has applied the record with this number.
    pub(super) fn was_applied(&self, record: u64) -> bool {
        self.saved(record) == Some(&Saved::Applied)
    }

    fn saved(&self, record: u64) -> Option<&Saved> {
        self.journal.as_ref()?.saved(record)
    }

    /// Sends a record's operations on one plain key. After an unknown outcome, later records of the key fail too.
    pub(super) async fn finish(&self, record: u64, operations: &[Operation]) -> Result<Finished, Undelivered> {
        let bucket = Bucket::of(operations.first().map(Operation::key).unwrap_or_default());
        if let Some(failure) = self.stalled.lock().await.get(&bucket) {
            return Err(failure.clone().into());
        }
        let result = self.deliver(record, operations).await;
        if let Err(Undelivered::Unresolved(failure)) = &result {
            self.stalled.lock().await.insert(bucket, failure.clone());
        }
        result
    }

    async fn deliver(&self, record: u64, operations: &[Operation]) -> Result<Finished, Undelivered> {
        let mut saved = match self.saved(record) {
            Some(Saved::Attempted(attempt)) => Some(&**attempt),
            _ => None,
        };
        let is_resumed = saved.is_some();
        let (operations, reads) = split_record(operations);
        let send = |network, stored| self.send(record, saved.take(), network, stored, reads);
        let delivery = self.shards.deliver(operations, send).await?;
        let delivery = delivery.ok_or_else(|| CliError::general("internal", "the keys of a record span shards"))?;
        let network = delivery.transaction.body().network;
        let status = delivery.status;
        let Target { ledger, start_height, .. } = &*self.target(network).await?;
        if (&delivery.ending, delivery.detail) == (&Ending::Unproven, Some(Detail::WrongShard))
            && self.journal.is_some()
        {
            // A resumed import may get the receipt and send the record again, so its outcome is not final.
            return Err(LinkedError::NotCertified(ledger.name.clone()).into());
        }
        let mut finished = Finished::read(&ledger.client, delivery, ledger.timeout).await?;
        keep_highest(self.highest.lock().await.entry(network).or_default(), status);
        let is_applied = status.outcome == Outcome::Applied;
        finished.is_repeat |= is_applied && is_resumed && status.version.height <= *start_height;
        if let Some(journal) = self.journal.as_ref().filter(|_| is_applied || finished.is_repeat) {
            journal.add_applied(record)?;
        }
        Ok(finished)
    }

    /// Sends the attempt that an earlier run has saved, wherever the bucket is now, or else signs for the shard `routed`.
    async fn send(
        &self,
        record: u64,
        saved: Option<&Attempt>,
        routed: NetworkId,
        stored: Vec<Operation>,
        reads: &[Operation],
    ) -> Result<Delivery, Undelivered> {
        let network = saved.map_or(routed, |attempt| attempt.network);
        let given = stored.len();
        if let Some(failure) = self.down.lock().await.get(&network) {
            return Err(failure.clone().into());
        }
        let Target { ledger, writer, .. } = &*self.target(network).await?;
        let draft = match saved {
            Some(attempt) => Draft::signed(attempt.sign(stored, ledger, writer).await?, false).replaceable(given),
            None => Draft::declared(stored, reads.to_vec()),
        };
        let writer = match &self.journal {
            Some(journal) => &writer.clone().with_journal(journal.of_record(record)),
            None => writer,
        };
        match send_record(writer, draft.proving(Shards::MOVED)).await {
            Err(Undelivered::Unresolved(failure)) => {
                self.journal.as_deref().map_or(Ok(()), Journal::check)?;
                let mut down = self.down.lock().await;
                Err(down.entry(network).or_insert(on_shard(ledger, failure)).clone().into())
            }
            sent => sent,
        }
    }

    /// Fails if the shard does not respond, so that nothing is signed that would expire while it is down.
    async fn target(&self, network: NetworkId) -> Result<Arc<Target>, CliError> {
        let connection = Arc::clone(self.targets.lock().await.entry(network).or_default());
        connection.get_or_init(|| Box::pin(self.connect(network))).await.clone()
    }

    async fn connect(&self, network: NetworkId) -> Result<Arc<Target>, CliError> {
        let ledger = self.shards.ledgers().get(network).await?;
        let session = Session::of_ledger(&ledger, &self.global);
        let start_height = current_executed_height(&session, self.global.timeout).await;
        let start_height = start_height.map_err(|failure| on_shard(&ledger, failure))?;
        let ledger = self.shards.ledger(network).await?;
        let writer = session.writer(self.lifetime, ledger.timeout, self.output);
        writer.refresh_expiry().await;
        Ok(Arc::new(Target { ledger, writer, start_height }))
    }
}

fn on_shard(ledger: &Ledger, failure: CliError) -> CliError {
    failure.context(format_args!("shard '{}'", ledger.name))
}
