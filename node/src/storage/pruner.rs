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

/// Prunes periodically, until the process exits.
pub fn run(store: &Store, retention: HistoryConfig) {
    let pruner = Pruner { store, retention, archive: None, report: &|_| (), is_disk_full: &|| false };
    pruner.run();
}

/// What the pruner thread works with.
pub(crate) struct Pruner<'a> {
    pub(crate) store: &'a Store,
    pub(crate) retention: HistoryConfig,
    /// If set, only what it is confirmed to have is pruned.
    pub(crate) archive: Option<&'a NodeArchive>,
    /// Receives the errors of the store, so that a corrupt header or membership block is repaired.
    pub(crate) report: &'a dyn Fn(&StoreError),
    pub(crate) is_disk_full: &'a dyn Fn() -> bool,
}

impl Pruner<'_> {
    /// Prunes periodically, until the process exits. A failure only delays pruning.
    pub(crate) fn run(&self) {
        let mut pause = self.interval();
        loop {
            thread::sleep(pause);
            pause = self.attempt();
        }
    }

    fn interval(&self) -> Duration {
        let seconds = self.archive.map(|archive| archive.config.interval_seconds);
        seconds.map_or(PRUNE_INTERVAL, |seconds| Duration::from_secs(seconds).min(PRUNE_INTERVAL))
    }

    /// Prunes what is due, and returns the pause before the next attempt.
    fn attempt(&self) -> Duration {
        let store = self.store;
        let mut pause = self.interval();
        let confirm = |below| {
            let Some(archive) = self.archive else { return below };
            let started = Instant::now();
            let confirmed = archive.confirm_below(store, below);
            pause = pause.max(pause_after_check(started.elapsed(), store.pruned()..below, confirmed));
            confirmed
        };
        let work = || prune(store, self.retention, (self.is_disk_full)(), confirm).inspect_err(self.report);
        match store.tasks().attempt("pruner", work) {
            Ok(None) => {}
            Ok(Some(from)) => tracing::info!(%from, "pruned the transactions of old blocks"),
            Err(backoff) => pause = pause.max(backoff),
        }
        pause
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

/// Prunes if the number of prunable blocks exceeds a tenth of the number to keep, or if the disk is full, because the
/// chain does not grow then. Returns the first height that still has its transactions, or `None` if nothing was pruned.
/// `confirm` may lower the height below which blocks are pruned.
fn prune(
    store: &Store,
    retention: HistoryConfig,
    is_disk_full: bool,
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
    let is_due = |below: Height| {
        let batch = if is_disk_full { 0 } else { tip.since(below).div_euclid(10) };
        below.since(already_pruned) > batch
    };
    if !is_due(keep_from) {
        return Ok(None);
    }
    // The store may have to keep far more than the limits do, and each pruning flushes.
    let prunable = store.prunable(keep_from)?;
    if !is_due(prunable) {
        return Ok(None);
    }
    let below = confirm(prunable);
    if below <= already_pruned {
        return Ok(None);
    }
    let from = store.prune(below)?;
    Ok((from > already_pruned).then_some(from))
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use quipu_fixtures::fixture::raw::{change_record, copy_of, open_db};
    use quipu_ledger::store::LogChange;
    use quipu_ledger::store::schema::Family;

    use super::*;
    use crate::sync::peer_set::tests::chain::Chain;

    #[test]
    fn pruning_backs_off_at_a_damaged_header_and_resumes_after_the_repair() {
        let chain = Chain::new();
        chain.store.flush().unwrap();
        let dir = copy_of(chain.store.dir());
        change_record(&open_db(dir.path()), Family::Headers, 50, Vec::clear);
        let store = Store::open(dir.path()).unwrap();
        let reported = RefCell::new(Vec::new());
        let is_disk_full = Cell::new(false);
        let mut pruner = Pruner {
            store: &store,
            retention: HistoryConfig { keep_blocks: 81, ..HistoryConfig::default() },
            archive: None,
            report: &|error| reported.borrow_mut().push(error.clone()),
            is_disk_full: &|| is_disk_full.get(),
        };
        let pauses = [(); 7].map(|()| pruner.attempt().as_secs());
        assert_eq!(pauses, [10, 10, 10, 10, 16, 32, 60]);
        let error = reported.borrow_mut().pop().unwrap();
        assert!(matches!(error, StoreError::DamagedBlock { height: Height(50), .. }));
        assert_eq!(store.tasks().statuses()["pruner"].error, Some(error.to_string()));

        let repair = LogChange::Restore(chain.blocks[50].clone());
        store.write_log(&[repair], false).unwrap();
        assert_eq!((pruner.attempt(), store.pruned()), (PRUNE_INTERVAL, Height(20)));
        assert_eq!(store.tasks().statuses()["pruner"].error, None);

        // One more block is too little to prune, unless the disk is full.
        pruner.retention.keep_blocks = 80;
        for (is_full, pruned) in [(false, 20), (true, 21)] {
            is_disk_full.set(is_full);
            pruner.attempt();
            assert_eq!(store.pruned(), Height(pruned));
        }
    }

    /// Regression: with a limit below the replay window, the node pruned a few blocks every ten seconds, and flushed.
    #[test]
    fn a_few_prunable_blocks_wait_although_the_limit_would_allow_many_more() {
        let chain = Chain::new();
        let store = &chain.store;
        let retention = HistoryConfig { keep_blocks: 1, ..HistoryConfig::default() };
        let prunable = store.prunable(Height::MAX).unwrap();
        store.prune(prunable.previous().unwrap()).unwrap();
        assert_eq!(prune(store, retention, false, |below| below), Ok(None));
        assert_eq!(prune(store, retention, true, |below| below), Ok(Some(prunable)));
    }

    #[test]
    fn a_failed_check_is_not_repeated_at_once_and_a_hung_one_does_not_suspend_pruning() {
        let pause = |seconds, confirmed| {
            pause_after_check(Duration::from_secs(seconds), Height(10)..Height(30), Height(confirmed)).as_secs()
        };
        assert_eq!([10, 20, 30].map(|confirmed| pause(5, confirmed)), [50, 0, 50]);
        assert_eq!(pause(86_400, 30), 600);
    }
}
