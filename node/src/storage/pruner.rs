//! The pruner thread, which removes the transactions of old blocks if the configuration sets a retention limit.
//!
//! A block is pruned only if it is older than every limit that is set. The store decides what must be kept regardless
//! of the configuration. With an archive, a block is also kept until its archived copy has been read back.

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use quipu_crypto::id::{Height, TimeMs};
use quipu_ledger::store::{Store, StoreError};

use crate::archive::NodeArchive;
use crate::clock;
use crate::config::HistoryConfig;

/// How often to check for blocks to prune.
const PRUNE_INTERVAL: Duration = Duration::from_secs(10);
/// After reading back segments, the pruner pauses at least this many times as long, unless it has more to catch up.
const CHECK_PAUSE_FACTOR: u32 = 10;
/// The upper limit of that pause, because a check takes as long as the storage hangs.
const MAX_CHECK_PAUSE: Duration = Duration::from_secs(600);
/// One hour in milliseconds.
const HOUR_MS: u64 = 3_600_000;

/// Prunes periodically, until the node stops or pruning fails.
pub fn run(store: &Store, retention: HistoryConfig) {
    run_with(store, retention, None);
}

/// Like [`run`], but prunes only what `archive` is confirmed to have. A failure of the archive only delays pruning.
pub(crate) fn run_with(store: &Store, retention: HistoryConfig, archive: Option<&NodeArchive>) {
    crate::priority::lower_thread_priority();
    let archive_interval = archive.map(|archive| Duration::from_secs(archive.config.interval_seconds));
    let interval = archive_interval.map_or(PRUNE_INTERVAL, |interval| interval.min(PRUNE_INTERVAL));
    let mut pause = interval;
    loop {
        thread::sleep(std::mem::replace(&mut pause, interval));
        let confirm = |below| {
            let Some(archive) = archive else { return below };
            let started = Instant::now();
            let confirmed = archive.confirm_below(store, below);
            pause = interval.max(pause_after_check(started.elapsed(), store.pruned()..below, confirmed));
            confirmed
        };
        match prune(store, retention, confirm) {
            Ok(None) => {}
            Ok(Some(from)) => tracing::info!(%from, "pruned the transactions of old blocks"),
            Err(error) => {
                tracing::error!(%error, "cannot prune old blocks; pruning is disabled until the node restarts");
                return;
            }
        }
    }
}

/// The pause after a check of the blocks `wanted`. Without one, a large segment would be downloaded all the time: for a
/// few more blocks each time, or to find the same damage again.
fn pause_after_check(took: Duration, wanted: Range<Height>, confirmed: Height) -> Duration {
    let is_catching_up = wanted.start < confirmed && confirmed < wanted.end;
    if is_catching_up {
        return Duration::ZERO;
    }
    took.saturating_mul(CHECK_PAUSE_FACTOR).min(MAX_CHECK_PAUSE)
}

/// Prunes if the number of prunable blocks exceeds a tenth of the number to keep. Returns the first height that still
/// has its transactions, or `None` if nothing was pruned. `confirm` may lower the height below which blocks are pruned.
fn prune(
    store: &Store,
    retention: HistoryConfig,
    confirm: impl FnOnce(Height) -> Height,
) -> Result<Option<Height>, StoreError> {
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
    let below = confirm(store.prunable(keep_from)?);
    if below <= already_pruned {
        return Ok(None);
    }
    let from = store.prune(below)?;
    Ok((from > already_pruned).then_some(from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_check_is_not_repeated_at_once_and_a_hung_one_does_not_suspend_pruning() {
        let pause = |seconds, confirmed| {
            pause_after_check(Duration::from_secs(seconds), Height(10)..Height(30), Height(confirmed)).as_secs()
        };
        assert_eq!([10, 20, 30].map(|confirmed| pause(5, confirmed)), [50, 0, 50]);
        assert_eq!(pause(86_400, 30), 600);
    }
}
