//! The progress and the failures of the node's archive, for metrics, the log and the pruner.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quipu_crypto::id::Height;

/// The minimum time between two log lines about failures of the same task.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// What the archiver, the pruner and the readers have done since startup.
#[derive(Debug, Default)]
pub(crate) struct ArchiveStats {
    /// The number of blocks from block 0 on that the archive had without a gap when the archiver last looked.
    blocks: AtomicU64,
    pub(crate) written_bytes: AtomicU64,
    /// Reads of pruned blocks that the cache served.
    pub(crate) cached_reads: AtomicU64,
    /// Reads of pruned blocks that the archive served.
    pub(crate) fetched_reads: AtomicU64,
    pub(crate) reads: Failures,
    pub(crate) writes: Failures,
    /// The checks of segments before pruning.
    pub(crate) checks: Failures,
    /// The damaged copies that archive peers have served.
    pub(crate) copies: Failures,
}

impl ArchiveStats {
    /// The first block that is not known to be archived.
    pub(crate) fn next_height(&self) -> Height {
        Height(self.blocks.load(Ordering::Relaxed))
    }

    pub(crate) fn set_archived(&self, last: Option<Height>) {
        let blocks = last.map_or(0, |last| last.next().get());
        self.blocks.store(blocks, Ordering::Relaxed);
    }
}

/// Counts the failures of one task, and logs them at a limited rate.
#[derive(Debug, Default)]
pub(crate) struct Failures(Mutex<FailureState>);

#[derive(Debug, Default)]
struct FailureState {
    count: u64,
    /// The error of the last attempt, if that failed.
    error: Option<String>,
    logged_at: Option<Instant>,
}

impl Failures {
    /// Records a failed attempt. `consequence` starts the log line.
    pub(crate) fn record(&self, consequence: &str, error: &dyn Display) {
        let mut state = self.0.lock();
        state.count = state.count.saturating_add(1);
        state.error = Some(error.to_string());
        if state.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            state.logged_at = Some(Instant::now());
            tracing::error!(%error, failures = state.count, "{consequence}");
        }
    }

    /// Records a successful attempt. If the previous one failed, this logs `recovery`, and the next failure is logged
    /// at once.
    pub(crate) fn clear(&self, recovery: &str) {
        let mut state = self.0.lock();
        if state.error.take().is_some() {
            state.logged_at = None;
            tracing::info!("{recovery}");
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.lock().count
    }

    pub(crate) fn is_failing(&self) -> bool {
        self.0.lock().error.is_some()
    }

    pub(crate) fn error(&self) -> Option<String> {
        self.0.lock().error.clone()
    }
}
