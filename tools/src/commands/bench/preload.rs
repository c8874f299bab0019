//! Sends the transactions that build a workload's initial state, before the measurement starts.

use std::time::Duration;

use quipu_client::{Client, Writer};
use quipu_ledger::operation::Operation;
use quipu_ledger::result::Outcome;
use quipu_ledger::transaction::SignedTransaction;
use tokio::task::JoinSet;

use crate::error::CliError;

/// The number of preloading transactions in flight.
const CONCURRENCY: usize = 16;

/// Sends each batch as one transaction of its signer, in any order, and fails unless all of them are applied.
pub(super) async fn apply_batches(
    client: &Client,
    batches: impl IntoIterator<Item = (&Writer, Result<Vec<Operation>, CliError>)>,
    timeout: Duration,
) -> Result<(), CliError> {
    let mut tasks = JoinSet::new();
    for (signer, operations) in batches {
        if tasks.len() >= CONCURRENCY {
            join_next(&mut tasks).await?;
        }
        let (client, signed) = (client.clone(), signer.sign(operations?)?);
        tasks.spawn(async move { apply(&client, &signed, timeout).await });
    }
    while !tasks.is_empty() {
        join_next(&mut tasks).await?;
    }
    Ok(())
}

async fn join_next(tasks: &mut JoinSet<Result<(), CliError>>) -> Result<(), CliError> {
    match tasks.join_next().await {
        Some(Ok(result)) => result,
        Some(Err(error)) => Err(CliError::general("internal", error)),
        None => Ok(()),
    }
}

async fn apply(client: &Client, signed: &SignedTransaction, timeout: Duration) -> Result<(), CliError> {
    match client.submit_until_final(signed, false, timeout).await? {
        status if status.outcome == Outcome::Applied => Ok(()),
        status => Err(CliError::general(
            "internal",
            format!("a transaction that preloads keys failed: {status:?}"),
        )),
    }
}
