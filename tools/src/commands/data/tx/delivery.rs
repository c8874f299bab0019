//! How one transaction of a bulk submission reaches its final status, past locks and moving buckets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::Client;
use quipu_client::linked::{Backoff, Ledger, LinkedError, Shards};
use quipu_client::protocol::{Consistency, TransactionStatus};
use quipu_client::rules::{MAX_ATTEMPTS, RuleRefusal};
use quipu_crypto::id::{Height, NetworkId};
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Detail;
use quipu_ledger::result::Outcome;
use quipu_ledger::shard::Bucket;
use quipu_ledger::transaction::SignedTransaction;
use tokio::sync::{Mutex, OnceCell};

use super::journal::{Journal, Saved};
use super::submit::current_executed_height;
use super::wait::keep_highest;
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::Output;
use crate::rpc::declared_reads::{DeclaredReads, split_record};
use crate::rpc::locks::{LockHolder, submit_past_locks};
use crate::rpc::refusal;
use crate::rpc::signer::TransactionSigner;
use crate::rpc::submit::{FinalStatus, is_proven_failure};
use crate::session::Session;

/// A transaction whose status is final.
pub(super) struct Finished {
    pub(super) status: FinalStatus,
    pub(super) detail: Option<Detail>,
    pub(super) rule: Option<RuleRefusal>,
    /// Whether it was refused only because the ledger already holds what it writes or, on a shard, was applied by an
    /// earlier run.
    pub(super) is_repeat: bool,
    /// The intent at whose lock it has failed.
    pub(super) holder: LockHolder,
}

/// Signs the records of an import for the shards that serve their keys.
pub(super) struct ShardRouter {
    pub(super) shards: Shards,
    global: GlobalArgs,
    output: Output,
    lifetime: Option<Duration>,
    journal: Option<Journal>,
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
    signer: TransactionSigner,
    /// Transactions at or below this height were executed before this run.
    start_height: Height,
}

/// Sends a transaction until its status is final, and finds out why a policy refused it. With a `signer`, it waits for
/// a locked key, and corrects the [`DeclaredReads`].
///
/// Each successor is added to the `journal` under the record's number. Otherwise a node could tell a resumed import that
/// the first transaction failed with `wrong_shard`, and have the record signed again although a successor was applied.
pub(super) async fn finish(
    client: &Client,
    transaction: &SignedTransaction,
    signer: Option<&TransactionSigner>,
    is_resumable: bool,
    timeout: Duration,
    is_new: bool,
    journal: Option<(&Journal, u64)>,
) -> Result<Finished, CliError> {
    let operations = &transaction.body().operations;
    let given = split_record(operations).0.len();
    let signer = signer.map(|signer| (signer, DeclaredReads { given, is_resumable }));
    let save = |successor: SignedTransaction| async move {
        match journal {
            Some((journal, record)) => journal.add_attempt(record, &successor).await,
            None => Ok(()),
        }
    };
    let (status, detail) = submit_past_locks(client, transaction, signer, timeout, is_new, save).await?;
    let is_repeat = matches!(detail, Some(Detail::AlreadyWritten | Detail::IdUsed))
        && refusal::is_repeat(client, operations, timeout).await?;
    let holder = match (&status, detail) {
        (FinalStatus::Executed(status), Some(Detail::Locked)) => {
            LockHolder::of_failure(client, status, operations, timeout).await
        }
        _ => LockHolder::default(),
    };
    let rule = match &status {
        FinalStatus::Executed(status) => refusal::read_rule(client, status, detail, operations, timeout).await,
        _ => None,
    };
    Ok(Finished {
        rule,
        status,
        detail,
        is_repeat,
        holder,
    })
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
            journal,
            targets: Mutex::default(),
            down: Mutex::default(),
            stalled: Mutex::default(),
            highest: Mutex::default(),
        }
    }

    /// The shards to which anything was sent, each with the highest transaction that it executed.
    pub(super) async fn used(&self) -> Vec<(Ledger, Option<TransactionStatus>)> {
        let (targets, highest) = (self.targets.lock().await, self.highest.lock().await);
        let mut used = Vec::from_iter(targets.iter().filter_map(|(network, target)| {
            Some((
                target.get()?.as_ref().ok()?.ledger.clone(),
                highest.get(network).copied().flatten(),
            ))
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

    /// Like [`finish`], for a record's operations on one plain key. They are signed again only after a receipt shows a
    /// failure, so at most one of their transactions is applied. After an error, later records of the key fail too.
    pub(super) async fn finish(
        &self,
        record: u64,
        operations: &[Operation],
        timeout: Duration,
    ) -> Result<Finished, CliError> {
        let key = operations.first().map(Operation::key).unwrap_or_default();
        let bucket = Bucket::of(key);
        if let Some(failure) = self.stalled.lock().await.get(&bucket) {
            return Err(failure.clone());
        }
        let result = self.deliver(record, key, operations, timeout).await;
        if let Err(failure) = &result {
            self.stalled.lock().await.insert(bucket, failure.clone());
        }
        result
    }

    async fn deliver(
        &self,
        record: u64,
        key: &[u8],
        operations: &[Operation],
        timeout: Duration,
    ) -> Result<Finished, CliError> {
        self.shards.refresh().await;
        let mut backoff = Backoff::new(timeout);
        let mut saved = match self.saved(record) {
            Some(Saved::Attempted(attempt)) => Some(attempt),
            _ => None,
        };
        let (operations, reads) = split_record(operations);
        let (mut reads, mut corrections) = (Some(reads.to_vec()), 1..MAX_ATTEMPTS);
        loop {
            let Ok([(routed, stored)]) = <[_; 1]>::try_from(self.shards.split(operations)?) else {
                return Err(CliError::general("internal", "the keys of a record span shards"));
            };
            let (network, is_new) = (saved.map_or(routed, |attempt| attempt.network), saved.is_none());
            let target = self.target(network).await?;
            let (ledger, signer) = (&target.ledger, &target.signer);
            let reads = match reads.take() {
                Some(reads) => reads,
                // If this fails, the ledger refuses the record for its undeclared read.
                None => ledger
                    .client
                    .declare_reads(ledger.signer().public(), &stored, timeout)
                    .await
                    .unwrap_or_default(),
            };
            let sign = || match saved.take() {
                Some(attempt) => attempt.sign(stored, &ledger.signer()),
                None => signer.sign([stored, reads].concat(), Vec::new()),
            };
            let transaction = signer.in_turn(sign).await?;
            if let Some(journal) = self.journal.as_ref().filter(|_| is_new) {
                journal.add_attempt(record, &transaction).await?;
            }
            let (client, journal) = (&ledger.client, self.journal.as_ref().zip(Some(record)));
            let mut finished = match finish(client, &transaction, Some(signer), true, timeout, is_new, journal).await {
                Ok(finished) => finished,
                Err(failure) => {
                    return Err(self
                        .down
                        .lock()
                        .await
                        .entry(network)
                        .or_insert(on_shard(ledger, failure))
                        .clone());
                }
            };
            let FinalStatus::Executed(status) = &mut finished.status else {
                return Ok(finished);
            };
            if finished.detail == Some(Detail::WrongShard)
                && is_proven_failure(&ledger.client, status, &mut finished.detail, timeout).await
            {
                // A saved attempt can be for a shard that the routes have left behind already.
                if network == routed {
                    self.shards.correct(&mut backoff).await?;
                }
                // A read waits until a shard serves the bucket, without adding failed transactions to a chain.
                self.shards.get(key, None, Consistency::Linearizable).await?;
                continue;
            }
            // The put must be what has failed, because a transaction that fails at a read has its own successor.
            let declared = DeclaredReads {
                given: operations.len(),
                is_resumable: true,
            };
            let lacks_reads = finished.detail == Some(Detail::UndeclaredRead)
                && corrections.next().is_some()
                && DeclaredReads::after(operations)
                    .correct(&ledger.client, transaction.body(), (status, finished.detail), timeout)
                    .await
                    .is_some();
            if lacks_reads
                && declared.inverted(transaction.body(), status).is_none()
                && is_proven_failure(&ledger.client, status, &mut finished.detail, timeout).await
                && declared
                    .is_confirmed(&ledger.client, transaction.body(), status, timeout)
                    .await
            {
                continue;
            }
            if (lacks_reads || finished.detail == Some(Detail::WrongShard)) && self.journal.is_some() {
                // A resumed import may get the receipt and send the record again, so its outcome is not final.
                return Err(LinkedError::NotCertified(ledger.name.clone()).into());
            }
            keep_highest(self.highest.lock().await.entry(network).or_default(), *status);
            let is_applied = status.outcome == Outcome::Applied;
            finished.is_repeat |= is_applied && !is_new && status.version.height <= target.start_height;
            if let Some(journal) = self.journal.as_ref().filter(|_| is_applied || finished.is_repeat) {
                journal.add_applied(record)?;
            }
            return Ok(finished);
        }
    }

    /// Fails if the shard does not respond, so that nothing is signed that would expire while it is down.
    async fn target(&self, network: NetworkId) -> Result<Arc<Target>, CliError> {
        if let Some(failure) = self.down.lock().await.get(&network) {
            return Err(failure.clone());
        }
        let connection = Arc::clone(self.targets.lock().await.entry(network).or_default());
        connection.get_or_init(|| Box::pin(self.connect(network))).await.clone()
    }

    async fn connect(&self, network: NetworkId) -> Result<Arc<Target>, CliError> {
        let ledger = self.shards.ledgers().get(network).await?;
        let session = Session::of_ledger(&ledger, &self.global);
        let start_height = current_executed_height(&session, self.global.timeout).await;
        let start_height = start_height.map_err(|failure| on_shard(&ledger, failure))?;
        let ledger = self.shards.ledger(network).await?;
        let mut signer = TransactionSigner::new(&session, self.lifetime);
        signer.follow_time_and_lifetime(&session, self.output).await;
        Ok(Arc::new(Target {
            ledger,
            signer,
            start_height,
        }))
    }
}

fn on_shard(ledger: &Ledger, failure: CliError) -> CliError {
    let message = format!("shard '{}': {}", ledger.name, failure.message);
    CliError { message, ..failure }
}
