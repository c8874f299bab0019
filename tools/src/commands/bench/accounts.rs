//! Keeps the state that some workloads need before they begin: accounts for `transfer`, values to read for `mixed`; and
//! one transfer between accounts.
//!
//! Invariants: a transfer is one transaction that requires both accounts to be of the versions that were read, so it
//! moves something exactly once or fails; the sum of all balances never changes, and a run ends with looking.

use std::sync::Arc;
use std::time::Duration;

use quipu_client::protocol::Entry;
use quipu_client::{Client, ReadOptions};
use quipu_ledger::operation::{Condition, Operation, Version};
use quipu_ledger::transaction::SignedTransaction;
use rand::SeedableRng;
use tokio::task::JoinSet;

use super::Workload;
use super::keys::Chance;
use super::presign::Plan;
use crate::error::{CliError, ExitKind};
use crate::rpc::submit::{FinalStatus, submit_until_final};

/// What each account begins with.
const BALANCE: u64 = 1_000_000;
/// What a transfer moves.
const AMOUNT: u64 = 1;
/// Digits of a balance, before the rest of the value.
const DIGITS: usize = 20;
/// Bytes of values in one transaction that prepares.
const PREPARED_BYTES: usize = 64 * 1024;
/// Transactions that prepare at the same time.
const PREPARING: usize = 16;
/// Seed of values that are there before the run, apart from those of the run.
const PREPARED_SEED: u64 = 0x5eed;

/// Writes every key of the plan once, in order: a node finds the place of a whole run of new keys as fast as of one.
pub(super) async fn prepare(client: &Client, plan: &Arc<Plan>, wait: Duration) -> Result<(), CliError> {
    let each = plan.value_bytes.saturating_add(DIGITS).saturating_add(100);
    let together = PREPARED_BYTES.checked_div(each).unwrap_or(1).clamp(1, 256);
    let mut waiting = JoinSet::new();
    for some in plan.space.by_key().chunks(together) {
        if waiting.len() >= PREPARING {
            join(&mut waiting).await?;
        }
        let (client, plan, some) = (client.clone(), Arc::clone(plan), some.to_vec());
        waiting.spawn(async move { write(&client, &plan, &some, wait).await });
    }
    while !waiting.is_empty() {
        join(&mut waiting).await?;
    }
    Ok(())
}

async fn join(waiting: &mut JoinSet<Result<(), CliError>>) -> Result<(), CliError> {
    match waiting.join_next().await {
        Some(Ok(result)) => result,
        Some(Err(error)) => Err(CliError::general("internal", error)),
        None => Ok(()),
    }
}

async fn write(client: &Client, plan: &Plan, ranks: &[u64], wait: Duration) -> Result<(), CliError> {
    let first = ranks.first().copied().unwrap_or_default();
    let mut chance = Chance::seed_from_u64(PREPARED_SEED.wrapping_add(first));
    let put = |rank: &u64| {
        let filler = plan.value(&mut chance);
        Operation::Put {
            namespace: plan.namespace.clone(),
            key: plan.space.key(*rank),
            value: match plan.workload {
                Workload::Transfer => value(BALANCE, &filler),
                Workload::Put | Workload::Mixed => filler,
            },
        }
    };
    let signed = plan.signer.sign(ranks.iter().map(put).collect(), Vec::new())?;
    match submit_until_final(client, &signed, wait).await? {
        FinalStatus::Executed(receipt) if receipt.outcome == quipu_ledger::result::Outcome::Applied => Ok(()),
        FinalStatus::Executed(receipt) => Err(CliError::general(
            "internal",
            format!("nothing was prepared: {receipt:?}"),
        )),
        FinalStatus::Rejected(rejection) => Err(rejection.into()),
        FinalStatus::Expired => Err(CliError::new(
            ExitKind::Rejected,
            "expired",
            "what prepares the run expired",
        )),
    }
}

/// An account as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Account {
    key: Vec<u8>,
    version: Version,
    balance: u64,
    filler: Vec<u8>,
}

impl Account {
    pub(super) fn of(entry: Entry) -> Result<Self, CliError> {
        let balance = balance(&entry.value)?;
        let filler = entry.value.get(DIGITS..).unwrap_or_default().to_vec();
        Ok(Self {
            key: entry.key,
            version: entry.version,
            balance,
            filler,
        })
    }
}

/// The operations that move something from one account to the other, or back where there is nothing left.
pub(super) fn transfer(plan: &Plan, from: Account, to: Account) -> Vec<Operation> {
    let (from, to) = if from.balance < AMOUNT { (to, from) } else { (from, to) };
    let require = |account: &Account| Operation::Require {
        namespace: plan.namespace.clone(),
        key: account.key.clone(),
        condition: Condition::Version(account.version),
    };
    let put = |account: &Account, balance: u64| Operation::Put {
        namespace: plan.namespace.clone(),
        key: account.key.clone(),
        value: value(balance, &account.filler),
    };
    vec![
        require(&from),
        require(&to),
        put(&from, from.balance.saturating_sub(AMOUNT)),
        put(&to, to.balance.saturating_add(AMOUNT)),
    ]
}

/// Signs a transfer between two accounts as they were read.
pub(super) fn sign(plan: &Plan, from: Account, to: Account) -> Result<SignedTransaction, CliError> {
    plan.signer.sign(transfer(plan, from, to), Vec::new())
}

/// Looks at all accounts: their sum is what it was.
pub(super) async fn audit(client: &Client, plan: &Plan, wait: Duration) -> Result<(), CliError> {
    let (prefix, options) = (plan.space.prefix(), ReadOptions::default());
    let accounts = client.scan(&plan.namespace, prefix.as_bytes(), &options, wait).await?;
    let (mut sum, mut found) = (0_u64, 0_u64);
    for entry in &accounts.items {
        sum = sum.saturating_add(balance(&entry.value)?);
        found = found.saturating_add(1);
    }
    let expected = plan.space.count.saturating_mul(BALANCE);
    if (found, sum) == (plan.space.count, expected) {
        return Ok(());
    }
    let text = format!(
        "{found} accounts hold {sum}, but {} began with {expected}: transfers were lost or doubled",
        plan.space.count
    );
    Err(CliError::new(ExitKind::Verification, "not_conserved", text))
}

fn value(balance: u64, filler: &[u8]) -> Vec<u8> {
    let mut value = format!("{balance:0DIGITS$}").into_bytes();
    value.extend_from_slice(filler);
    value
}

fn balance(value: &[u8]) -> Result<u64, CliError> {
    let digits = value.get(..DIGITS).and_then(|digits| str::from_utf8(digits).ok());
    digits
        .and_then(|digits| digits.parse().ok())
        .ok_or_else(|| CliError::general("internal", "an account of this run holds no balance"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_balance_reads_back_and_what_is_none_does_not() {
        assert_eq!(balance(&value(7, b"rest")).unwrap(), 7);
        assert_eq!(balance(&value(u64::MAX, b"")).unwrap(), u64::MAX);
        assert!(balance(b"7").is_err() && balance(b"no number at all here").is_err());
    }
}
