//! Keys that an intent has locked: which intent that is, and how a write waits for it.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_client::linked::Backoff;
use quipu_client::protocol::{Consistency, RequestBody, ResponseBody, TransactionStatus};
use quipu_client::rules::MAX_ATTEMPTS;
use quipu_client::{Client, ReadError};
use quipu_crypto::id::Height;
use quipu_ledger::asset::{AssetAction, FoundInstruction, RecordKey, instructions_in};
use quipu_ledger::codec;
use quipu_ledger::intent::{IntentId, decode_lock, keys_to_lock, lock_key};
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::{Detail, Policy};
use quipu_ledger::result::Outcome;
use quipu_ledger::state::StateKey;
use quipu_ledger::system::system_namespace;
use quipu_ledger::transaction::SignedTransaction;
use serde_json::{Value, json};

use crate::error::CliError;
use crate::output::format::with_fields;
use crate::output::{Output, describe};
use crate::rpc::declared_reads::DeclaredReads;
use crate::rpc::signer::TransactionSigner;
use crate::rpc::submit::{FinalStatus, is_proven_failure, submit_until_final_with, unresolved_error};

/// The intent that has locked a key, if any. The key is then in doubt.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LockHolder(pub(crate) Option<IntentId>);

impl LockHolder {
    /// Reads the lock on `key`, now or after the block `at`. A failed read counts as no lock, so that the command's own
    /// request reports the error.
    pub(crate) async fn read(
        client: &Client,
        key: &StateKey,
        (at, consistency): (Option<Height>, Consistency),
        timeout: Duration,
    ) -> Self {
        let request = RequestBody::Get {
            namespace: system_namespace(),
            key: lock_key(key),
            at,
            consistency,
        };
        Self(match client.call(request, timeout).await {
            Ok(ResponseBody::Value { entry: Some(lock), .. }) => decode_lock(&lock.value).ok(),
            _ => None,
        })
    }

    /// Reads the locks on the keys of `operations`, and on the balances that they change, until it finds one.
    pub(crate) async fn of_operations(client: &Client, operations: &[Operation], timeout: Duration) -> Self {
        Self::of_keys(client, &keys_of(client, operations, timeout).await, timeout).await
    }

    /// The intent whose lock made a transaction with these operations fail.
    pub(crate) async fn of_failure(
        client: &Client,
        status: &TransactionStatus,
        operations: &[Operation],
        timeout: Duration,
    ) -> Self {
        Self::of_operations(client, failed_operation(status, operations), timeout).await
    }

    async fn of_keys(client: &Client, keys: &[StateKey], timeout: Duration) -> Self {
        for key in keys {
            let holder = Self::read(client, key, (None, Consistency::Linearizable), timeout).await;
            if holder.0.is_some() {
                return holder;
            }
        }
        Self(None)
    }

    /// Adds the field `in_doubt`, with the intent's id, to the JSON output of a read.
    pub(crate) fn add_to(self, object: Value) -> Value {
        match self.0 {
            Some(id) => with_fields(object, [("in_doubt", json!(id.to_string()))]),
            None => object,
        }
    }

    /// Notes that what a read has found is in doubt. `subject` is, for example, "the key".
    pub(crate) fn note(self, output: Output, subject: &str) {
        if let Some(id) = self.0 {
            output.note(format_args!(
                "{subject} is in doubt: intent {id} has locked it, and may change it; `quipu relay --once` finishes \
                 the intent"
            ));
        }
    }

    /// The end of the message of a write that has failed at the lock.
    pub(crate) fn suffix(self) -> String {
        self.0.map(|id| format!("; it is intent {id}")).unwrap_or_default()
    }
}

/// Waits until the lock at which a transaction has failed is released. Returns false once `backoff` has timed out. It
/// polls with reads, because each further attempt would add a failed transaction to the chain.
pub(crate) async fn await_release(
    client: &Client,
    status: &TransactionStatus,
    operations: &[Operation],
    backoff: &mut Backoff,
) -> bool {
    let keys = keys_of(client, failed_operation(status, operations), backoff.remaining()).await;
    while backoff.wait().await {
        let holder = LockHolder::of_keys(client, &keys, backoff.remaining()).await;
        if holder.0.is_none() {
            return !backoff.remaining().is_zero();
        }
    }
    false
}

/// Like [`submit_until_final_with`], and also returns the cause of a refusal. If a key is locked and `signer` has
/// signed the transaction, waits at most `timeout` for the failure's receipt and for the lock, and continues with
/// [`TransactionSigner::successor`]. It does the same if the declared reads were out of date. It awaits `save`
/// before it sends a successor.
pub(crate) async fn submit_past_locks<Saving: Future<Output = Result<(), CliError>>>(
    client: &Client,
    transaction: &SignedTransaction,
    signer: Option<(&TransactionSigner, DeclaredReads)>,
    timeout: Duration,
    is_new: bool,
    save: impl Fn(SignedTransaction) -> Saving,
) -> Result<(FinalStatus, Option<Detail>), CliError> {
    let (mut successor, mut backoff) = (None, Backoff::new(timeout));
    let mut corrections = 1..MAX_ATTEMPTS;
    loop {
        let current = successor.as_ref().unwrap_or(transaction);
        let mut status = match submit_until_final_with(client, current, timeout, is_new).await? {
            FinalStatus::Executed(status) => status,
            other => return Ok((other, None)),
        };
        let mut detail = match client.detail(&status, timeout).await {
            Ok(detail) => detail,
            // Without the cause, a record that only met a lock would count as permanently refused.
            Err(ReadError::Client(error)) if signer.is_some() => return Err(error.into()),
            Err(_) => None,
        };
        let (body, is_locked) = (current.body(), detail == Some(Detail::Locked));
        let Some((signer, reads)) = signer else {
            return Ok((FinalStatus::Executed(status), detail));
        };
        let operations = if is_locked {
            reads.inverted(body, &status).or_else(|| Some(body.operations.clone()))
        } else {
            corrections
                .next()
                .and(reads.correct(client, body, (&status, detail), timeout).await)
        };
        let next = match operations {
            Some(operations) => signer.in_turn(|| signer.successor(current, operations)).await?,
            None => None,
        };
        let Some(next) = next else {
            return Ok((FinalStatus::Executed(status), detail));
        };
        let has_failed = is_proven_failure(client, &mut status, &mut detail, backoff.remaining()).await
            && reads.is_confirmed(client, body, &status, backoff.remaining()).await;
        if !has_failed && !is_locked && status.outcome != Outcome::Applied {
            // A resumed import may get the receipt and send the successor, so later records must not overtake it.
            return Err(unresolved_error(current));
        }
        if !has_failed || is_locked && !await_release(client, &status, &body.operations, &mut backoff).await {
            return Ok((FinalStatus::Executed(status), detail));
        }
        save(next.clone()).await?;
        successor = Some(next);
    }
}

/// The operation that has failed, or nothing.
fn failed_operation<'o>(status: &TransactionStatus, operations: &'o [Operation]) -> &'o [Operation] {
    let index = describe::failed_operation(status.outcome).and_then(|index| usize::try_from(index).ok());
    let failed = index.and_then(|index| operations.get(index..=index));
    failed.unwrap_or_default()
}

/// The keys whose locks can stop `operations`.
async fn keys_of(client: &Client, operations: &[Operation], timeout: Duration) -> Vec<StateKey> {
    let governance = client.governance(timeout).await.ok();
    let policy_of = |namespace: &Namespace| governance.as_ref()?.policy(namespace);
    let keys = operations
        .iter()
        .flat_map(|operation| keys_to_lock(operation, &policy_of));
    let balances = instructions_in(operations)
        .into_iter()
        .filter_map(level_4_balances)
        .flatten();
    Vec::from_iter(BTreeSet::from_iter(keys.chain(balances)))
}

/// The balances whose locks stop an instruction of level 4. [`keys_to_lock`] omits them, since no intent can have one.
fn level_4_balances(found: FoundInstruction) -> Option<Vec<StateKey>> {
    let accounts = match found.instruction.action {
        AssetAction::Order(payment) | AssetAction::Refund { payment, .. } => vec![payment.from, payment.to],
        AssetAction::TakeOver { from, to, .. } => vec![from, to],
        AssetAction::Close(account) => vec![account],
        _ => return None,
    };
    let (balances, asset) = (Policy::Assets.companion(&found.namespace)?, found.instruction.asset);
    let key = |account| StateKey::new(&balances, &codec::encode(&RecordKey::Account(account, asset.clone())));
    Some(accounts.into_iter().map(key).collect())
}
