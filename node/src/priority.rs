//! Scheduling priority of background threads.

/// The nice value of the lowest scheduling priority.
const LEAST_URGENT: i32 = 19;

/// Gives the calling thread, and no other, the lowest scheduling priority.
pub fn be_least_urgent() {
    if let Err(error) = rustix::process::nice(LEAST_URGENT) {
        tracing::debug!(%error, "cannot lower this thread's scheduling priority");
    }
}
