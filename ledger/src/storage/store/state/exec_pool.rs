//! The thread pool for parallel block execution. Its threads sleep between blocks.
//!
//! With a thread count of one there is no pool, and the caller executes sequentially. Scheduling never affects the
//! result.

use rayon::{ThreadPool, ThreadPoolBuilder};

use crate::execution::execute::Parallelism;
use crate::storage::store::error::StoreError;
use crate::storage::store::planned_cores;

/// The minimum number of keys for parallel execution. Waking the threads takes about 0.1 ms, and a key 1 to 5 us.
const MIN_PARALLEL_KEYS: usize = 256;

/// The most threads that a pool gets by default, which is also the limit of `execution.threads`.
const MAX_DEFAULT_THREADS: usize = 256;

/// The threads that execute a block's transactions in parallel.
#[derive(Debug)]
pub struct ExecutionPool(Option<ThreadPool>);

impl ExecutionPool {
    /// Creates a pool of `threads` threads. The calling thread sleeps while they work.
    ///
    /// 0 means one thread per two [planned cores](planned_cores), because signature checks, the log and the network
    /// need cores too, and parallel execution uses somewhat more CPU time in total.
    ///
    /// # Errors
    /// If the threads cannot be spawned.
    pub fn new(threads: usize) -> Result<Self, StoreError> {
        let threads = match threads {
            0 => planned_cores().div_ceil(2).min(MAX_DEFAULT_THREADS),
            given => given,
        };
        if threads == 1 {
            return Ok(Self::none());
        }
        let pool =
            ThreadPoolBuilder::new().num_threads(threads).thread_name(|number| format!("execute-{number}")).build();
        let pool = pool
            .map_err(|error| StoreError::System { what: "starting threads for execution", error: error.to_string() })?;
        Ok(Self(Some(pool)))
    }

    /// No pool: the calling thread executes blocks sequentially.
    #[must_use]
    pub const fn none() -> Self {
        Self(None)
    }
}

impl Parallelism for ExecutionPool {
    /// Blocks with many operations on the same keys run faster sequentially, as locks would serialise them anyway.
    fn worth(&self, keys: usize, operations: usize) -> bool {
        self.0.is_some() && keys >= MIN_PARALLEL_KEYS && keys.saturating_mul(2) >= operations
    }

    /// Runs `lead` on a pool thread. That thread takes back any shared job that has not started when it is done, so it
    /// never waits for a thread that has not been scheduled yet.
    fn enter<R: Send>(&self, lead: impl FnOnce() -> R + Send) -> R {
        match &self.0 {
            Some(pool) => pool.install(lead),
            None => lead(),
        }
    }

    fn share(&self, job: impl Fn() + Sync) {
        let Some(pool) = &self.0 else { return job() };
        pool.scope(|scope| {
            for _ in 1..pool.current_num_threads() {
                scope.spawn(|_| job());
            }
            job();
        });
    }
}
