//! Scheduling priority of background threads.
//!
//! A thread of low priority must not write to the node's store or flush it. It would hold RocksDB's write path, or start
//! a drain that inherits its priority, and on a busy machine every write would then wait for seconds.

use std::{panic, thread};

/// The nice value of the lowest scheduling priority.
const LOWEST_PRIORITY: i32 = 19;

/// Gives the calling thread, and no other, the lowest scheduling priority.
pub fn lower_thread_priority() {
    if let Err(error) = rustix::process::nice(LOWEST_PRIORITY) {
        tracing::debug!(%error, "cannot lower this thread's scheduling priority");
    }
}

/// Runs `work` on a thread of the lowest priority, and waits for it. A thread cannot raise its own priority again.
pub(crate) fn at_low_priority<T: Send>(work: impl FnOnce() -> T + Send) -> std::io::Result<T> {
    thread::scope(|scope| {
        let worker = thread::Builder::new().spawn_scoped(scope, || {
            lower_thread_priority();
            work()
        })?;
        Ok(worker.join().unwrap_or_else(|payload| panic::resume_unwind(payload)))
    })
}
