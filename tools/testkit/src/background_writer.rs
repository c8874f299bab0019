//! A writer that keeps a ledger busy while a test runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::wait_until;

/// The time between two writes. After a pause of 100 ms the leader adds an empty block, whose certificate covers the
/// latest state, and that hides most faults of a busy ledger.
const INTERVAL: Duration = Duration::from_millis(30);

/// Starts a write every 30 ms, whether or not the earlier ones have ended. It stops when it is dropped.
pub struct BackgroundWriter {
    applied: Arc<AtomicU64>,
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

/// One write of a [`BackgroundWriter`].
#[derive(Clone)]
pub struct BackgroundWrite {
    /// How many writes were started before this one.
    pub number: u64,
    applied: Arc<AtomicU64>,
}

impl BackgroundWrite {
    /// Reports that the ledger has applied the write.
    pub fn applied(self) {
        self.applied.fetch_add(1, Ordering::Relaxed);
    }
}

impl BackgroundWriter {
    /// Calls `send` for each write, and returns once the ledger has applied a few. `send` must not wait for the result.
    pub fn start(send: impl FnMut(BackgroundWrite) + Send + 'static) -> Self {
        let writer = Self::counting_in(Arc::default(), send);
        writer.wait_for_writes(5);
        writer
    }

    /// Like [`Self::start`], but returns at once, and counts the applied writes in `applied`.
    pub(crate) fn counting_in(applied: Arc<AtomicU64>, mut send: impl FnMut(BackgroundWrite) + Send + 'static) -> Self {
        let (stop, stopped) = mpsc::channel();
        let counter = Arc::clone(&applied);
        let thread = thread::spawn(move || {
            for number in (0..).take_while(|_| stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout)) {
                send(BackgroundWrite { number, applied: Arc::clone(&counter) });
            }
        });
        Self { applied, stop, thread: Some(thread) }
    }

    /// Waits until the ledger has applied `count` further writes. Call it at the end of a test, to show that the ledger
    /// was still busy.
    #[track_caller]
    pub fn wait_for_writes(&self, count: u64) {
        let target = self.applied.load(Ordering::Relaxed).saturating_add(count);
        wait_until("the background writes are applied", || self.applied.load(Ordering::Relaxed) >= target);
    }
}

impl Drop for BackgroundWriter {
    fn drop(&mut self) {
        let _has_panicked = self.stop.send(());
        let _already_reported = self.thread.take().map(JoinHandle::join);
    }
}
