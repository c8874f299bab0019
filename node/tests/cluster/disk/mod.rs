//! Disk faults on real nodes: a restored old copy, a lost log tail, corruption, a full disk, and failed reads, writes
//! and syncs.

mod damage;
mod lost;
pub(crate) mod refusal;
mod space;
mod tasks;

use std::time::Duration;

use quipu_client::Client;
use quipu_client::protocol::{ResponseBody, TransactionStatus};
use quipu_testkit::wait_for_async;

use crate::processes::Processes;

/// Starts a network, and writes `count` values to it.
async fn start_written(nodes: usize, count: usize) -> (Processes, Client, Vec<TransactionStatus>) {
    let network = Processes::start(nodes);
    let client = network.client();
    let receipts = write(&network, &client, "before", count).await;
    (network, client, receipts)
}

/// Writes `count` values, each until it is acknowledged.
pub(crate) async fn write(network: &Processes, client: &Client, name: &str, count: usize) -> Vec<TransactionStatus> {
    let mut receipts = Vec::new();
    for number in 0..count {
        receipts.push(write_one(network, client, &format!("{name}/{number}")).await);
    }
    receipts
}

async fn write_one(network: &Processes, client: &Client, name: &str) -> TransactionStatus {
    let transaction = network.put(name, &"x".repeat(300));
    wait_for_async(&format!("{name} is written"), async || {
        match client.submit(&transaction, Duration::from_secs(5)).await {
            Ok(ResponseBody::Executed(receipt)) => Ok(receipt),
            other => Err(other),
        }
    })
    .await
}
