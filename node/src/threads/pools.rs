//! The sizes of the node's thread pools, which follow the setting `cores`. The store sizes those of execution and
//! RocksDB by the same number.

use std::io;
use std::num::NonZeroUsize;
use std::time::Duration;

use quipu_ledger::store::{plan_for_cores, planned_cores};
use tokio::runtime::{Builder, Runtime};

use super::priority;

/// How long a runtime keeps an idle thread that it has started for a blocking read of the store.
///
/// Tokio wakes its idle threads in turn, so it keeps as many as there are reads in this time. With its default of 10 s, a
/// few reads a second would keep all threads of the largest burst. The QUIC runtime must not limit their number instead,
/// because slow reads could then take every thread, and it also carries the messages of consensus.
const IDLE_THREAD_LIFETIME: Duration = Duration::from_millis(200);

/// Applies the setting `cores`, of which 0 keeps the default.
pub(crate) fn plan(cores: u16) {
    NonZeroUsize::new(cores.into()).into_iter().for_each(plan_for_cores);
}

/// Also starts the runtime of the QUIC connections.
pub(crate) fn plan_and_start_runtime(cores: u16) -> io::Result<Runtime> {
    plan(cores);
    Builder::new_multi_thread()
        .worker_threads(network_threads())
        .thread_keep_alive(IDLE_THREAD_LIFETIME)
        .enable_all()
        .build()
}

/// Starts the runtime of the HTTP API, which has up to `blocking_threads` threads besides its workers. While all of both
/// kinds wait for the store, the API pauses.
pub(crate) fn start_http_runtime(blocking_threads: usize) -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(http_threads())
        .max_blocking_threads(blocking_threads)
        .thread_keep_alive(IDLE_THREAD_LIFETIME)
        .thread_name("http")
        .on_thread_start(priority::yield_to_writes())
        .enable_all()
        .build()
}

/// The threads that verify signatures: half of the cores, which leaves the rest for execution, the log and the network.
pub(crate) fn signature_threads() -> usize {
    planned_cores().div_ceil(2)
}

/// The worker threads of the HTTP API.
fn http_threads() -> usize {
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

#[cfg(test)]
mod tests {
    use std::cell::OnceCell;
    use std::collections::BTreeSet;
    use std::sync::{Arc, Barrier};

    use quipu_testkit::wait_until;
    use tokio::task::block_in_place;

    use super::*;

    const BURST: usize = 128;

    thread_local! {
        /// Dropped when the thread exits.
        static ALIVE: OnceCell<Arc<()>> = const { OnceCell::new() };
    }

    /// Blocks `BURST` threads at the same time, and returns what `look` gives on each.
    fn burst<T: Send + 'static>(runtime: &Runtime, look: impl Fn() -> T + Clone + Send + 'static) -> Vec<T> {
        let all_reading = Arc::new(Barrier::new(BURST));
        let reads = Vec::from_iter((0..BURST).map(|_| {
            let look = look.clone();
            let all_reading = Arc::clone(&all_reading);
            runtime.spawn(async move {
                let seen = look();
                block_in_place(|| all_reading.wait());
                seen
            })
        }));
        runtime.block_on(futures_util::future::try_join_all(reads)).unwrap()
    }

    #[test]
    fn the_threads_of_a_burst_of_reads_exit_under_a_steady_load() {
        for runtime in [plan_and_start_runtime(0).unwrap(), start_http_runtime(BURST).unwrap()] {
            let alive = Arc::new(());
            let held = Arc::clone(&alive);
            burst(&runtime, move || ALIVE.with(|cell| cell.set(Arc::clone(&held))).unwrap());

            runtime.spawn(async {
                loop {
                    block_in_place(|| std::thread::sleep(Duration::from_millis(20)));
                    tokio::task::yield_now().await;
                }
            });
            wait_until("most threads have exited", || Arc::strong_count(&alive) < BURST / 4);
            runtime.shutdown_background();
        }
    }

    /// A worker that blocks starts its successor, which inherits its nice value.
    #[test]
    fn all_http_threads_are_five_nice_levels_below_the_node() {
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let runtime = start_http_runtime(BURST).unwrap();
        assert_eq!(BTreeSet::from_iter(burst(&runtime, nice)), BTreeSet::from([(nice() + 5).min(19)]));
    }
}
