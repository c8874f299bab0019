//! Scheduling priority of background threads.
//!
//! A thread of the lowest priority must not use the store of a running node, not even to read. Reads take locks that writers
//! need, and on a busy machine such a thread can wait seconds for a CPU while it holds one. It gets a seventieth of an
//! ordinary thread's share. The HTTP threads do read the store, so they are lowered only to a third of that share.

use rustix::process::{getpriority_process, setpriority_process};

/// The nice value of the lowest scheduling priority.
const LOWEST_PRIORITY: i32 = 19;
/// What a thread that reads the store for clients adds to the node's nice value.
const READER_INCREMENT: i32 = 5;

/// Gives the calling thread, and no other, the lowest scheduling priority.
pub fn lower_thread_priority() {
    log_failure(setpriority_process(None, LOWEST_PRIORITY));
}

/// Returns a function that lets consensus and execution run before the thread that calls it, which may use the store.
///
/// That function sets a fixed nice value, and does not add to it. A thread inherits the value of the thread that starts it,
/// and Tokio's threads start each other.
pub(crate) fn yield_to_writes() -> impl Fn() {
    let reader = getpriority_process(None).map(|node| node.saturating_add(READER_INCREMENT).min(LOWEST_PRIORITY));
    move || log_failure(reader.and_then(|reader| setpriority_process(None, reader)))
}

fn log_failure(lowered: rustix::io::Result<()>) {
    if let Err(error) = lowered {
        tracing::debug!(%error, "cannot lower this thread's scheduling priority");
    }
}
