//! Preloads the keys of the `transfer` and `mixed` workloads, and builds transfers between accounts.
//!
//! A transfer is one transaction that requires both accounts to have the versions that were read, so it moves its
//! amount exactly once or fails. The sum of all balances therefore never changes, which is checked after the run.

use std::time::Duration;

use quipu_client::protocol::Entry;
use quipu_client::{Client, ReadOptions};
use quipu_ledger::operation::{Condition, Operation, Version};
use rand::SeedableRng;

use super::Workload;
use super::keys::BenchRng;
use super::preload::apply_batches;
use super::presign::BenchPlan;
use crate::error::CliError;

/// The initial balance of each account.
const INITIAL_BALANCE: u64 = 1_000_000;
/// The amount that one transfer moves.
const AMOUNT: u64 = 1;
/// The number of decimal digits of the balance at the start of an account's value.
const DIGITS: usize = 20;
/// The approximate size of one preloading transaction, in bytes.
const PRELOAD_BATCH_BYTES: usize = 64 * 1024;
/// The seed of the preloaded values, so that they differ from those that the run writes.
const PRELOAD_SEED: u64 = 0x5eed;

/// Writes every key of the plan once. Keys go in ascending order, because a node then needs only one seek for a whole
/// range of new keys.
pub(super) async fn preload(client: &Client, plan: &BenchPlan, timeout: Duration) -> Result<(), CliError> {
    let entry_bytes = plan.value_bytes.saturating_add(DIGITS).saturating_add(100);
    let batch_size = PRELOAD_BATCH_BYTES.checked_div(entry_bytes).unwrap_or(1).clamp(1, 256);
    let ranks = plan.space.ranks_in_key_order();
    let batches = ranks.chunks(batch_size).map(|ranks| (&plan.signer, Ok(initial_puts(plan, ranks))));
    apply_batches(client, batches, timeout).await
}

fn initial_puts(plan: &BenchPlan, ranks: &[u64]) -> Vec<Operation> {
    let first = ranks.first().copied().unwrap_or_default();
    let mut rng = BenchRng::seed_from_u64(PRELOAD_SEED.wrapping_add(first));
    let put = |rank: &u64| {
        let filler = plan.random_value(&mut rng);
        Operation::Put {
            namespace: plan.namespace.clone(),
            key: plan.space.key(*rank),
            value: match plan.workload {
                Workload::Transfer => value(INITIAL_BALANCE, &filler),
                Workload::Put | Workload::Mixed | Workload::Payments => filler,
            },
        }
    };
    ranks.iter().map(put).collect()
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
    pub(super) fn from_entry(entry: Entry) -> Result<Self, CliError> {
        let balance = balance(&entry.value)?;
        let filler = entry.value.get(DIGITS..).unwrap_or_default().to_vec();
        Ok(Self { key: entry.key, version: entry.version, balance, filler })
    }
}

/// Returns the operations that move [`AMOUNT`] from `from` to `to`, or the other way if `from` is empty.
pub(super) fn transfer(plan: &BenchPlan, from: Account, to: Account) -> Vec<Operation> {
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

/// Scans all accounts, and checks that their number and the sum of their balances are unchanged.
pub(super) async fn check_total_balance(client: &Client, plan: &BenchPlan, timeout: Duration) -> Result<(), CliError> {
    let prefix = plan.space.prefix();
    let options = ReadOptions::default();
    let accounts = client.scan(&plan.namespace, prefix.as_bytes(), &options, timeout).await?;
    let mut sum = 0_u64;
    let found = accounts.items.len() as u64;
    for entry in &accounts.items {
        sum = sum.saturating_add(balance(&entry.value)?);
    }
    let expected = plan.space.count.saturating_mul(INITIAL_BALANCE);
    if (found, sum) == (plan.space.count, expected) {
        return Ok(());
    }
    let text = format!(
        "found {found} accounts with a total of {sum}, but expected {} with {expected}: transfers were lost \
             or applied twice",
        plan.space.count
    );
    Err(CliError::verification("not_conserved", text))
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
        .ok_or_else(|| CliError::general("internal", "the value of a benchmark account does not start with a balance"))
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
