//! Keeps the pruning of old transactions, where the configuration asks for it.
//!
//! Invariant: it removes no more than the store lets go, and only what is older than both limits that are set. Leaves
//! what must stay whatever the configuration says to `quipu_ledger::store`.

use std::thread;
use std::time::Duration;

use quipu_crypto::id::{Height, TimeMs};
use quipu_ledger::store::{Store, StoreError};

use crate::clock;
use crate::config::History;

/// How often it is looked at how much could go.
const EVERY: Duration = Duration::from_secs(10);
/// An hour, ms.
const HOUR_MS: u64 = 3_600_000;

/// Prunes for as long as the node runs.
pub fn run(store: &Store, keep: History) {
    crate::priority::be_least_urgent();
    loop {
        thread::sleep(EVERY);
        match prune(store, keep) {
            Ok(None) => {}
            Ok(Some(from)) => tracing::info!(%from, "transactions of older blocks were pruned"),
            Err(error) => {
                tracing::error!(%error, "old blocks could not be pruned: nothing more is, until the next start");
                return;
            }
        }
    }
}

/// Prunes where that gives back a tenth of what is kept; answers with the first block that still has transactions.
fn prune(store: &Store, keep: History) -> Result<Option<Height>, StoreError> {
    let tip = store.tip().height;
    let by_blocks = tip.since(Height(keep.keep_blocks));
    let time = store.header(tip)?.map_or(TimeMs::ZERO, |header| header.time);
    // One wrong clock, here or in the chain, must not make recent blocks look old.
    let time = time.min(clock::wall());
    let by_time = time.get().saturating_sub(keep.keep_hours.saturating_mul(HOUR_MS));
    let by_time = store.first_since(TimeMs(by_time))?;
    // One that is not set does not hold the other back.
    let wanted = match (keep.keep_blocks, keep.keep_hours) {
        (0, _) => by_time,
        (_, 0) => Height(by_blocks),
        _ => by_time.min(Height(by_blocks)),
    };
    let before = store.pruned();
    if wanted.since(before) <= tip.since(wanted).div_euclid(10) {
        return Ok(None);
    }
    let from = store.prune(wanted)?;
    Ok((from > before).then_some(from))
}
