//! How one transaction of a bulk submission reaches its final status, past locks and moving buckets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::Client;
use quipu_client::linked::{Backoff, Ledger, Shards};
use quipu_client::protocol::{Consistency, TransactionStatus};
use quipu_crypto::id::NetworkId;
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Detail;
use quipu_ledger::transaction::SignedTransaction;
use tokio::sync::Mutex;

use super::wait::keep_highest;
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::Output;
use crate::rpc::locks::{LockHolder, submit_past_locks};
use crate::rpc::refusal;
use crate::rpc::signer::TransactionSigner;
use crate::rpc::submit::{FinalStatus, is_proven_failure};
use crate::session::Session;

/// A transaction whose status is final.
pub(super) struct Finished {
    pub(super) status: FinalStatus,
    pub(super) detail: Option<Detail>,
    /// Whether it was refused only because the ledger already holds what it writes.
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
    /// The shards that have been used. Each has its own maximum lifetime and its own time.
    signers: Mutex<BTreeMap<NetworkId, Arc<(Ledger, TransactionSigner)>>>,
    /// The executed transaction with the highest position in the chain of each shard.
    highest: Mutex<BTreeMap<NetworkId, Option<TransactionStatus>>>,
}

/// Sends a transaction until its status is final, and finds out why a policy refused it. With a `signer`, it waits for
/// a locked key.
pub(super) async fn finish(
    client: &Client,
    transaction: &SignedTransaction,
    signer: Option<&TransactionSigner>,
    timeout: Duration,
    is_new: bool,
) -> Result<Finished, CliError> {
    let operations = &transaction.body().operations;
    let (status, detail) = submit_past_locks(client, transaction, signer, timeout, is_new).await?;
    let is_repeat = matches!(detail, Some(Detail::AlreadyWritten | Detail::IdUsed))
        && refusal::is_repeat(client, operations, timeout).await?;
    let holder = match (&status, detail) {
        (FinalStatus::Executed(status), Some(Detail::Locked)) => {
            LockHolder::of_failure(client, status, operations, timeout).await
        }
        _ => LockHolder::default(),
    };
    Ok(Finished {
        status,
        detail,
        is_repeat,
        holder,
    })
}

impl ShardRouter {
    /// `lifetime` is the value of `--expires-in`.
    pub(super) fn new(shards: Shards, global: &GlobalArgs, output: Output, lifetime: Option<Duration>) -> Self {
        Self {
            shards,
            global: global.clone(),
            output,
            lifetime,
            signers: Mutex::default(),
            highest: Mutex::default(),
        }
    }

    /// The shards to which anything was sent, each with the highest transaction that it executed.
    pub(super) async fn used(&self) -> Vec<(Ledger, Option<TransactionStatus>)> {
        let (signers, highest) = (self.signers.lock().await, self.highest.lock().await);
        let used = signers
            .iter()
            .map(|(network, used)| (used.0.clone(), highest.get(network).copied().flatten()));
        let mut used = Vec::from_iter(used);
        used.sort_by(|(left, _), (right, _)| left.name.cmp(&right.name));
        used
    }

    /// Like [`finish`], for operations on one plain key. They are signed again only after a receipt shows a failure,
    /// so at most one of their transactions is applied.
    pub(super) async fn finish(&self, operations: &[Operation], timeout: Duration) -> Result<Finished, CliError> {
        let (key, mut backoff) = (
            operations.first().map(Operation::key).unwrap_or_default(),
            Backoff::new(timeout),
        );
        loop {
            let Ok([(network, stored)]) = <[_; 1]>::try_from(self.shards.split(operations)?) else {
                return Err(CliError::general("internal", "the keys of a record span shards"));
            };
            let used = self.signer(network).await?;
            let (ledger, signer) = used.as_ref();
            let transaction = signer.sign(stored, Vec::new())?;
            let mut finished = finish(&ledger.client, &transaction, Some(signer), timeout, true).await?;
            let FinalStatus::Executed(status) = &mut finished.status else {
                return Ok(finished);
            };
            if finished.detail != Some(Detail::WrongShard)
                || !is_proven_failure(&ledger.client, status, &mut finished.detail, timeout).await
            {
                keep_highest(self.highest.lock().await.entry(network).or_default(), *status);
                return Ok(finished);
            }
            self.shards.correct(&mut backoff).await?;
            // A read waits until a shard serves the bucket, without adding failed transactions to a chain.
            self.shards.get(key, None, Consistency::Linearizable).await?;
        }
    }

    async fn signer(&self, network: NetworkId) -> Result<Arc<(Ledger, TransactionSigner)>, CliError> {
        let mut signers = self.signers.lock().await;
        if let Some(known) = signers.get(&network) {
            return Ok(Arc::clone(known));
        }
        let ledger = self.shards.ledgers().get(network).await?;
        let session = Session::of_ledger(&ledger, &self.global);
        let mut signer = TransactionSigner::new(&session, self.lifetime);
        signer.follow_time_and_lifetime(&session, self.output).await;
        Ok(Arc::clone(signers.entry(network).or_insert(Arc::new((ledger, signer)))))
    }
}
