//! A bounded queue in front of standard error, so that logging never blocks or fails.
//!
//! One thread writes the lines. If the queue is full, the oldest lines are dropped, so the lines that explain an exit
//! are the last to go. A line that cannot be written is dropped too. `tracing-appender` is not used because it does not
//! count failed writes and cannot be flushed without being shut down.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use rustix::io::Errno;

/// Maximum number of queued bytes. A single longer line is kept until the next one arrives.
const MAX_QUEUED_BYTES: usize = 1024 * 1024;
/// A flush before an exit gives up if no line is written for this long.
const EXIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// The corresponding timeout after a panic. It is short because the node may keep running, and need the thread.
const PANIC_FLUSH_TIMEOUT: Duration = Duration::from_millis(100);
/// A flush takes at most this many times its timeout, even if lines are being written.
const FLUSH_LIMIT: u32 = 5;
/// Pause before a write is repeated, if standard error is non-blocking and full.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

static QUEUE: Mutex<LineQueue> =
    Mutex::new(LineQueue { lines: VecDeque::new(), bytes: 0, writing: false, dropped: 0, has_writer: false });
/// Notified when a line is queued.
static QUEUED: Condvar = Condvar::new();
/// Notified when the writer has finished with a line.
static WRITTEN: Condvar = Condvar::new();

struct LineQueue {
    lines: VecDeque<Vec<u8>>,
    /// The total length of `lines`.
    bytes: usize,
    /// Whether the writer has taken a line that it has not finished with.
    writing: bool,
    dropped: u64,
    has_writer: bool,
}

impl LineQueue {
    fn pop(&mut self) -> Option<Vec<u8>> {
        let line = self.lines.pop_front()?;
        self.bytes = self.bytes.saturating_sub(line.len());
        Some(line)
    }
}

/// Queues each write as one line. `tracing-subscriber` writes each event with a single call.
pub(super) struct LineWriter;

impl Write for LineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        push(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn push(line: Vec<u8>) {
    let mut queue = QUEUE.lock();
    while queue.bytes.saturating_add(line.len()) > MAX_QUEUED_BYTES && queue.pop().is_some() {
        queue.dropped = queue.dropped.saturating_add(1);
    }
    queue.bytes = queue.bytes.saturating_add(line.len());
    queue.lines.push_back(line);
    QUEUED.notify_one();
}

/// Starts the writer thread, unless it is running.
pub(super) fn start() -> io::Result<()> {
    let mut queue = QUEUE.lock();
    if !queue.has_writer {
        thread::Builder::new().name("stderr".to_owned()).spawn(write_lines)?;
        queue.has_writer = true;
    }
    Ok(())
}

fn write_lines() {
    let mut reported = 0;
    let mut mid_line = false;
    loop {
        let mut queue = QUEUE.lock();
        QUEUED.wait_while(&mut queue, |queue| queue.lines.is_empty());
        let mut line = queue.pop().unwrap_or_default();
        queue.writing = true;
        drop(queue);

        if mid_line {
            line.insert(0, b'\n');
        }
        let (written, unwritten) = line.split_at(write_stderr(&line));
        mid_line = written.last().map_or(mid_line, |byte| *byte != b'\n');

        let mut queue = QUEUE.lock();
        queue.dropped = queue.dropped.saturating_add(u64::from(!unwritten.is_empty()));
        let recovered = unwritten.is_empty() && queue.lines.is_empty() && queue.dropped > reported;
        if recovered {
            let lines = queue.dropped.saturating_sub(reported);
            reported = queue.dropped;
            drop(queue);
            tracing::warn!(lines, "log lines were dropped because standard error did not accept them");
            queue = QUEUE.lock();
        }
        queue.writing = false;
        WRITTEN.notify_all();
    }
}

/// Returns how many bytes were written before an error. It does not take the lock of [`io::Stderr`], because it may
/// block forever.
fn write_stderr(bytes: &[u8]) -> usize {
    let mut written = 0;
    while let Some(rest @ [_, ..]) = bytes.get(written..) {
        match rustix::io::write(io::stderr(), rest) {
            Ok(count @ 1..) => written = written.saturating_add(count),
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => thread::sleep(RETRY_PAUSE),
            Ok(0) | Err(_) => break,
        }
    }
    written
}

/// Sends panic messages through the queue. The default hook blocks if standard error does.
pub(super) fn capture_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = thread::current();
        let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>"));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            text.push_str(&format!("stack backtrace:\n{backtrace}"));
        }
        push(text.into_bytes());
        // A panic that cannot unwind aborts the process right after this hook.
        drain(PANIC_FLUSH_TIMEOUT);
    }));
}

/// Writes a line to standard error after the queued log lines, whatever the log filter is. Call [`flush`] afterwards.
pub fn print_line(text: &str) {
    let line = format!("{text}\n");
    match start() {
        Ok(()) => push(line.into_bytes()),
        Err(_) => drop(io::stderr().write_all(line.as_bytes())),
    }
}

/// Waits until the queued log lines are written. Call it before the process exits or replaces itself.
///
/// It gives up if standard error accepts no line for 2 seconds, and after 10 seconds in any case.
pub fn flush() {
    drain(EXIT_FLUSH_TIMEOUT);
}

fn drain(timeout: Duration) {
    let started = Instant::now();
    let mut queue = QUEUE.lock();
    while (queue.writing || !queue.lines.is_empty()) && started.elapsed() < timeout.saturating_mul(FLUSH_LIMIT) {
        if WRITTEN.wait_for(&mut queue, timeout).timed_out() {
            return;
        }
    }
}

/// The number of log lines that this process has dropped.
pub(crate) fn dropped_lines() -> u64 {
    QUEUE.lock().dropped
}
