//! Scheduling priority of background threads.

/// The nice value of the lowest scheduling priority.
const LOWEST_PRIORITY: i32 = 19;

/// Gives the calling thread, and no other, the lowest scheduling priority.
pub fn lower_thread_priority() {
    if let Err(error) = rustix::process::nice(LOWEST_PRIORITY) {
        tracing::debug!(%error, "cannot lower this thread's scheduling priority");
    }
}
