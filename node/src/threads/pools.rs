//! The sizes of the node's thread pools, which follow the setting `cores`. The store sizes those of execution and
//! RocksDB by the same number.

use std::io;
use std::num::NonZeroUsize;

use quipu_ledger::store::{plan_for_cores, planned_cores};
use tokio::runtime::{Builder, Runtime};

/// Applies the setting `cores`, of which 0 keeps the default.
pub(crate) fn plan(cores: u16) {
    NonZeroUsize::new(cores.into()).into_iter().for_each(plan_for_cores);
}

/// Also starts the runtime of the QUIC connections.
pub(crate) fn plan_and_start_runtime(cores: u16) -> io::Result<Runtime> {
    plan(cores);
    Builder::new_multi_thread().worker_threads(network_threads()).enable_all().build()
}

/// The threads that verify signatures: half of the cores, which leaves the rest for execution, the log and the network.
pub(crate) fn signature_threads() -> usize {
    planned_cores().div_ceil(2)
}

/// The worker threads of the HTTP API.
pub(crate) fn http_threads() -> usize {
    (planned_cores() / 4).clamp(2, 16)
}

/// The worker threads of the QUIC connections. A worker that receives a packet wakes another to look for more work, which
/// only wastes CPU time on two cores.
fn network_threads() -> usize {
    match planned_cores() {
        ..=2 => 1,
        cores => (cores / 4).clamp(2, 16),
    }
}
