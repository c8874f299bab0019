//! Sends the transactions that build a workload's initial state, before the measurement starts.

use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quipu_client::{Client, Writer};
use quipu_ledger::operation::Operation;
use quipu_ledger::result::Outcome;

use crate::error::CliError;

/// The number of preloading transactions in flight.
const CONCURRENCY: usize = 16;

/// Sends each batch as one transaction of its signer, in any order, and fails unless all of them are applied.
pub(super) async fn apply_batches(
    client: &Client,
    batches: impl IntoIterator<Item = (&Writer, Result<Vec<Operation>, CliError>)>,
    timeout: Duration,
) -> Result<(), CliError> {
    let apply = async |(signer, operations): (&Writer, Result<Vec<Operation>, CliError>)| {
        let signed = signer.sign(operations?)?;
        let status = client.submit_until_final(&signed, false, timeout).await?;
        if status.outcome != Outcome::Applied {
            let text = format!("a transaction that preloads keys failed: {status:?}");
            return Err(CliError::general("internal", text));
        }
        Ok(())
    };
    let applied = stream::iter(batches).map(&apply).buffer_unordered(CONCURRENCY);
    applied.try_collect().await
}
