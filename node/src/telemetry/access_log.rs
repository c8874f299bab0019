//! The access log: a JSON line for each request, with its caller and what it asked for. `docs/access-log.md` describes
//! the format. `server::access` fills in the lines of HTTP requests, and `network::read_log` those of QUIC clients.
//!
//! Invariants:
//! - A response is sent only after the operating system has taken its line. If that fails, the request is refused,
//!   unless it is a probe or comes from another node.
//! - Only the log's own thread touches the file. A request waits at most [`WRITE_TIMEOUT`] for it, without blocking.
//! - After a failure, the first line that is written is a `gap` line, which counts the lost requests.
//!
//! `tracing-appender` is not used because it does not tell the caller whether a line was written.

mod file;
mod line;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{fmt, io, thread};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use self::file::LogFile;
pub(crate) use self::file::check;
pub use self::line::AccessLine;

/// The most bytes that wait for the disk. The lines of the largest request fit several times.
const MAX_QUEUED_BYTES: usize = 16 * 1024 * 1024;
/// How long a request waits for its line to be written.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a failing log is tried again if no request arrives.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

tokio::task_local! {
    static CURRENT: CurrentAccess;
}

/// A handle to an open access log. Its thread ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct AccessLog {
    jobs: Sender<Job>,
    /// One permit for each byte that may still be queued.
    room: Arc<Semaphore>,
    state: Arc<LogState>,
}

#[derive(Debug, Default)]
struct LogState {
    is_failing: AtomicBool,
    /// The requests whose lines could not be written.
    lost: AtomicU64,
}

enum Job {
    /// Dropping `written` tells the request that its lines are lost.
    Append {
        lines: Vec<u8>,
        written: oneshot::Sender<()>,
        _room: OwnedSemaphorePermit,
    },
    Reopen,
}

impl AccessLog {
    /// Opens or creates the file, and starts the thread that writes it.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = LogFile::open(path)?;
        let (jobs, queue) = crossbeam_channel::unbounded();
        let state = Arc::<LogState>::default();
        let writer = Writer { file, state: Arc::clone(&state), reported: 0 };
        thread::Builder::new().name("access-log".to_owned()).spawn(move || writer.run(&queue))?;
        Ok(Self { jobs, room: Arc::new(Semaphore::new(MAX_QUEUED_BYTES)), state })
    }

    /// Makes the log continue in the file that has its path now, as a rotation needs. It does not wait for that.
    pub fn reopen(&self) {
        let _writer_is_gone = self.jobs.send(Job::Reopen);
    }

    /// Whether lines cannot be written at the moment, so that requests are refused.
    pub fn is_failing(&self) -> bool {
        self.state.is_failing.load(Ordering::Relaxed)
    }

    /// The number of requests whose lines could not be written.
    pub fn lost_requests(&self) -> u64 {
        self.state.lost.load(Ordering::Relaxed)
    }

    /// Waits for the lines that no request waits for, such as those of abandoned ones. Call it before the process ends.
    pub async fn flush(&self) {
        if !self.is_failing() {
            self.append(Vec::new()).wait().await;
        }
    }

    /// Starts the line of a request that has just arrived.
    pub(crate) fn begin(&self, protocol: &'static str, peer: SocketAddr) -> Access {
        let mut line = AccessLine::now();
        line.set("protocol", protocol);
        line.set("peer", SocketAddr::new(peer.ip().to_canonical(), peer.port()));
        Access(Arc::new(OpenLine { log: self.clone(), line: Mutex::new(line), is_finished: AtomicBool::new(false) }))
    }

    fn append(&self, lines: Vec<u8>) -> QueuedLine {
        let (written, receiver) = oneshot::channel();
        let bytes = u32::try_from(lines.len()).unwrap_or(u32::MAX);
        let room = Arc::clone(&self.room).try_acquire_many_owned(bytes);
        let is_queued = room.is_ok_and(|_room| self.jobs.send(Job::Append { lines, written, _room }).is_ok());
        if !is_queued {
            self.state.fail(1, "too many lines are waiting for the disk");
        }
        QueuedLine { written: receiver, state: Arc::clone(&self.state) }
    }
}

impl LogState {
    fn fail(&self, lost_requests: u64, error: impl fmt::Display) {
        self.lost.fetch_add(lost_requests, Ordering::Relaxed);
        if !self.is_failing.swap(true, Ordering::Relaxed) {
            tracing::error!(%error, "cannot write the access log; refusing requests until it can be written");
        }
    }
}

/// A request in progress. If it is dropped, as happens when its caller disconnects, it is logged as `abandoned`.
pub(crate) struct Access(Arc<OpenLine>);

/// A gateway completes a write whose caller has left, so an abandoned line waits for its last holder. Otherwise a
/// caller could keep its keys out of the log by leaving at once.
#[derive(Debug)]
struct OpenLine {
    log: AccessLog,
    line: Mutex<AccessLine>,
    is_finished: AtomicBool,
}

impl Access {
    pub(crate) fn line(&self) -> MutexGuard<'_, AccessLine> {
        self.0.line.lock()
    }

    /// Whether the request must be refused without being handled, because its line would be lost.
    pub(crate) fn is_log_failing(&self) -> bool {
        self.0.log.is_failing()
    }

    /// The handle through which the request's handler adds to the line.
    pub(crate) fn share(&self) -> CurrentAccess {
        CurrentAccess(Some(Arc::clone(&self.0)))
    }

    /// Queues the line. The response must wait for it, unless it is a refusal without data.
    pub(crate) fn finish(self, outcome: &'static str) -> QueuedLine {
        self.0.queue(outcome)
    }
}

impl OpenLine {
    fn queue(&self, outcome: &'static str) -> QueuedLine {
        self.is_finished.store(true, Ordering::Relaxed);
        let mut line = self.line.lock();
        line.set("outcome", outcome);
        self.log.append(line.encode())
    }
}

impl Drop for OpenLine {
    fn drop(&mut self) {
        if !*self.is_finished.get_mut() {
            self.queue("abandoned");
        }
    }
}

/// A line on its way to the file. Dropping this does not cancel the write.
pub(crate) struct QueuedLine {
    written: oneshot::Receiver<()>,
    state: Arc<LogState>,
}

impl QueuedLine {
    /// Waits until the line is in the file, and returns `false` if that has failed or takes too long.
    pub(crate) async fn wait(self) -> bool {
        self.wait_at_most(WRITE_TIMEOUT).await
    }

    async fn wait_at_most(self, timeout: Duration) -> bool {
        let Ok(result) = tokio::time::timeout(timeout, self.written).await else {
            self.state.fail(0, "a write is taking too long");
            return false;
        };
        result.is_ok()
    }
}

/// The line of the HTTP request that the current task serves, if there is an access log.
#[derive(Clone, Debug, Default)]
pub struct CurrentAccess(Option<Arc<OpenLine>>);

impl CurrentAccess {
    /// The line of the current task.
    pub fn get() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Adds to the line of the current task. Without an access log, `add` is not called.
    pub fn note(add: impl FnOnce(&mut AccessLine)) {
        if let Some(open) = Self::get().0 {
            add(&mut open.line.lock());
        }
    }

    /// Makes this the current line while `future` runs.
    pub fn scope<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, future)
    }
}

/// The log's thread. It writes all waiting lines with one system call.
struct Writer {
    file: LogFile,
    state: Arc<LogState>,
    /// How many of the lost requests `gap` lines have counted.
    reported: u64,
}

impl Writer {
    fn run(mut self, queue: &Receiver<Job>) {
        loop {
            match queue.recv_timeout(RETRY_INTERVAL) {
                // The jobs keep their permits until they are written, which bounds the batch.
                Ok(first) => self.write(Vec::from_iter(std::iter::once(first).chain(queue.try_iter()))),
                Err(RecvTimeoutError::Timeout) if self.state.is_failing.load(Ordering::Relaxed) => {
                    self.write(Vec::new());
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn write(&mut self, jobs: Vec<Job>) {
        let lost = self.state.lost.load(Ordering::Relaxed);
        let lost_requests = lost.saturating_sub(self.reported);
        let has_gap = lost_requests > 0 || self.state.is_failing.load(Ordering::Relaxed);
        let mut bytes = if has_gap { AccessLine::gap(lost_requests).encode() } else { Vec::new() };
        let mut requests = 0_u64;
        for job in &jobs {
            match job {
                Job::Append { lines, .. } => {
                    bytes.extend_from_slice(lines);
                    requests = requests.saturating_add(1);
                }
                Job::Reopen => self.file.close(),
            }
        }
        if let Err(error) = self.file.append(&bytes) {
            return self.state.fail(requests, error);
        }
        self.reported = lost;
        // A failure that began during this write stays in force until the next one has written its `gap` line.
        if has_gap && self.state.is_failing.swap(false, Ordering::Relaxed) {
            tracing::info!(lost_requests, "the access log can be written again");
        }
        for job in jobs {
            if let Job::Append { written, .. } = job {
                let _nobody_waits = written.send(());
            }
        }
    }
}
