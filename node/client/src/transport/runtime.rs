//! The Tokio runtime for QUIC connections, for the command line and the services that it runs.

use std::{io, thread};

use tokio::runtime::{Builder, Runtime};

/// Builds a runtime with two worker threads, or one on a machine with at most two cores.
///
/// A worker that receives a packet wakes another to look for more work. With few cores, that only wastes CPU: on two
/// cores, a second worker adds about 5 % to the CPU time of a single put.
///
/// # Errors
/// If the runtime's I/O driver cannot be created.
pub fn runtime() -> io::Result<Runtime> {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let workers = if cores > 2 { 2 } else { 1 };
    Builder::new_multi_thread().worker_threads(workers).enable_all().build()
}
