//! Keeps the threads that drive connections, of a node and of the command line alike.

use std::{io, thread};

use tokio::runtime::{Builder, Runtime};

/// A runtime for connections: two threads, and one on a machine of one or two cores.
///
/// A worker that gets a packet wakes another to look for more. Where cores are few, that one finds nothing and stands
/// in the way: on two cores, a lone put costs some 5 % more processor time with it.
///
/// # Errors
/// Where the system gives no means to wait for sockets.
pub fn runtime() -> io::Result<Runtime> {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let workers = if cores > 2 { 2 } else { 1 };
    Builder::new_multi_thread().worker_threads(workers).enable_all().build()
}
