//! The output of the log. The lines of a batch of signatures share one system call, and all lines keep their order.

use std::cell::Cell;
use std::io::{self, Write};

use parking_lot::Mutex;

/// It is bounded by the writes in progress, because each waits until its lines have been flushed.
static PENDING: Mutex<Vec<u8>> = Mutex::new(Vec::new());

thread_local! {
    static IS_BUFFERED: Cell<bool> = const { Cell::new(false) };
}

/// Standard error, as the writer of a `tracing` subscriber. A signature's line is written before the signature is sent.
#[derive(Debug)]
pub struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        PENDING.lock().extend_from_slice(line);
        if !IS_BUFFERED.get() {
            flush();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        flush();
        Ok(())
    }
}

/// Runs `log`, and keeps its lines until the next [`flush`].
pub(crate) fn buffered(log: impl FnOnce()) {
    IS_BUFFERED.set(true);
    log();
    IS_BUFFERED.set(false);
}

pub(crate) fn flush() {
    let mut pending = PENDING.lock();
    let _nowhere_to_report = io::stderr().write_all(&pending);
    pending.clear();
}
