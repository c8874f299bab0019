//! Scheduling priority of background threads.

/// The highest niceness.
const LEAST_URGENT: i32 = 19;

/// Makes the calling thread, and it alone, take of a busy machine only what the others leave.
pub fn be_least_urgent() {
    if let Err(error) = rustix::process::nice(LEAST_URGENT) {
        tracing::debug!(%error, "this thread is as urgent as everything else");
    }
}
