//! The pruner thread, which removes the transactions of old blocks if the configuration sets a retention limit.
//!
//! A block is pruned only if it is older than every limit that is set. The store decides what must be kept regardless
//! of the configuration.

use std::thread;
use std::time::Duration;

use quipu_crypto::id::{Height, TimeMs};
use quipu_ledger::store::{Store, StoreError};

use crate::clock;
use crate::config::HistoryConfig;

/// How often to check for blocks to prune.
const PRUNE_INTERVAL: Duration = Duration::from_secs(10);
/// One hour in milliseconds.
const HOUR_MS: u64 = 3_600_000;

/// Prunes periodically, until the node stops or pruning fails.
pub fn run(store: &Store, retention: HistoryConfig) {
    crate::priority::lower_thread_priority();
    loop {
        thread::sleep(PRUNE_INTERVAL);
        match prune(store, retention) {
            Ok(None) => {}
            Ok(Some(from)) => tracing::info!(%from, "pruned the transactions of old blocks"),
            Err(error) => {
                tracing::error!(%error, "cannot prune old blocks; pruning is disabled until the node restarts");
                return;
            }
        }
    }
}

/// Prunes if the number of prunable blocks exceeds a tenth of the number to keep. Returns the first height that still
/// has its transactions, or `None` if nothing was pruned.
fn prune(store: &Store, retention: HistoryConfig) -> Result<Option<Height>, StoreError> {
    let tip = store.tip().height;
    let by_blocks = tip.since(Height(retention.keep_blocks));
    let time = store.header(tip)?.map_or(TimeMs::ZERO, |header| header.time);
    // One wrong clock, here or in the chain, must not make recent blocks look old.
    let time = time.min(clock::wall());
    let by_time = time.get().saturating_sub(retention.keep_hours.saturating_mul(HOUR_MS));
    let by_time = store.first_since(TimeMs(by_time))?;
    // A limit of zero is not set, and does not restrict the other one.
    let keep_from = match (retention.keep_blocks, retention.keep_hours) {
        (0, _) => by_time,
        (_, 0) => Height(by_blocks),
        _ => by_time.min(Height(by_blocks)),
    };
    let already_pruned = store.pruned();
    if keep_from.since(already_pruned) <= tip.since(keep_from).div_euclid(10) {
        return Ok(None);
    }
    let from = store.prune(keep_from)?;
    Ok((from > already_pruned).then_some(from))
}
