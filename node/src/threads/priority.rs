//! Scheduling priority of background threads.
//!
//! A thread of the lowest priority must not use the store of a running node, not even to read. Reads take locks that writers
//! need, and on a busy machine such a thread can wait seconds for a CPU while it holds one. It gets a seventieth of an
//! ordinary thread's share. The HTTP threads do read the store, so they are lowered only to a third of that share.

/// The nice value of the lowest scheduling priority.
const LOWEST_PRIORITY: i32 = 19;
/// The nice value of threads that read the store for clients.
const READER_PRIORITY: i32 = 5;

/// Gives the calling thread, and no other, the lowest scheduling priority.
pub fn lower_thread_priority() {
    lower_to(LOWEST_PRIORITY);
}

/// Lets consensus and execution run before the calling thread, which may use the store.
pub(crate) fn yield_to_writes() {
    lower_to(READER_PRIORITY);
}

fn lower_to(nice: i32) {
    if let Err(error) = rustix::process::nice(nice) {
        tracing::debug!(%error, "cannot lower this thread's scheduling priority");
    }
}
