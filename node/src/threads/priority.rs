//! Scheduling priority of background threads.
//!
//! A thread of low priority must not use the store of a running node, not even to read. Reads take locks that writers
//! need, and on a busy machine such a thread can wait seconds for a CPU while it holds one.

/// The nice value of the lowest scheduling priority.
const LOWEST_PRIORITY: i32 = 19;

/// Gives the calling thread, and no other, the lowest scheduling priority.
pub fn lower_thread_priority() {
    if let Err(error) = rustix::process::nice(LOWEST_PRIORITY) {
        tracing::debug!(%error, "cannot lower this thread's scheduling priority");
    }
}
