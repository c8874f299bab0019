//! A thread pool for parallel disk reads, for blocks whose keys are scattered over a large state.
//!
//! RocksDB reads one record at a time, so disk latency limits a thread's throughput. These threads mostly wait for I/O,
//! so their number does not depend on the number of cores.
//!
//! Timing only decides which thread reads. Results are in the order of the keys, and so is the first error.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use rayon::prelude::*;
use rayon::{ThreadPool, ThreadPoolBuilder};

/// The number of concurrent reads.
const THREADS: usize = 4;
/// The number of keys that the caller reads itself, to measure the latency.
const PROBE_KEYS: usize = 8;
/// The pool is used if the probe takes at least this long. For cached data, it would cost more CPU time than it saves.
const SLOW_PROBE: Duration = Duration::from_micros(300);

/// A pool that starts when reads are first slow. If its threads cannot be spawned, the caller does all reads.
#[derive(Debug, Default)]
pub(crate) struct ReadPool(OnceLock<Option<ThreadPool>>);

impl ReadPool {
    /// Calls `read` on slices of `keys`, in parallel if reads are slow, and concatenates the results.
    pub(crate) fn read<K: Sync, T: Send, E: Send>(
        &self,
        keys: &[K],
        read: impl Fn(&[K]) -> Result<Vec<T>, E> + Sync,
    ) -> Result<Vec<T>, E> {
        // With this many execution threads, reads are already concurrent, and would only queue for the pool.
        if rayon::current_thread_index().is_some() && rayon::current_num_threads() >= THREADS {
            return read(keys);
        }
        let Some((probe, rest)) = keys.split_at_checked(PROBE_KEYS).filter(|(_, rest)| rest.len() >= PROBE_KEYS) else {
            return read(keys);
        };
        let started = Instant::now();
        let mut results = read(probe)?;
        let pool = if started.elapsed() < SLOW_PROBE { None } else { self.pool() };
        let batches = match pool {
            Some(pool) => pool.install(|| rest.par_chunks(rest.len().div_ceil(THREADS)).map(&read).collect()),
            None => vec![read(rest)],
        };
        for batch in batches {
            results.append(&mut batch?);
        }
        Ok(results)
    }

    fn pool(&self) -> Option<&ThreadPool> {
        let start = || {
            let threads = ThreadPoolBuilder::new().num_threads(THREADS);
            threads.thread_name(|number| format!("read-{number}")).build().ok()
        };
        self.0.get_or_init(start).as_ref()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Condvar, Mutex};

    use super::*;

    /// Gives each key back, later the smaller it is; fails from one key on.
    fn slowly(keys: &[u32], fails_from: u32) -> Result<Vec<u32>, u32> {
        let first = keys.first().copied().unwrap_or(0);
        std::thread::sleep(SLOW_PROBE.saturating_mul(64_u32.saturating_sub(first)));
        let answer = |key: &u32| if *key < fails_from { Ok(*key) } else { Err(*key) };
        keys.iter().map(answer).collect()
    }

    #[test]
    fn answers_and_the_first_error_come_in_the_order_of_the_keys() {
        let readers = ReadPool::default();
        let keys: Vec<u32> = (0..40).collect();
        for count in 0..40 {
            let some: Vec<u32> = (0..count).collect();
            assert_eq!(readers.read(&some, |run| slowly(run, u32::MAX)), Ok(some));
            assert_eq!(readers.read(&keys, |run| slowly(run, count)), Err(count));
        }
    }

    #[test]
    fn one_of_many_workers_reads_by_itself() {
        let workers = ThreadPoolBuilder::new().num_threads(THREADS).build().unwrap();
        let readers = ReadPool::default();
        workers.install(|| readers.read(&[0; 40], |run| slowly(run, 1))).unwrap();
        assert!(readers.0.get().is_none());
    }

    #[test]
    fn slow_reads_wait_side_by_side() {
        let missing = Mutex::new(THREADS);
        let came = Condvar::new();
        let keys: Vec<u32> = (0..40).collect();
        let answers = ReadPool::default().read(&keys, |run| {
            if !run.contains(&0) {
                let mut missing = missing.lock().unwrap();
                *missing = missing.saturating_sub(1);
                came.notify_all();
                let waited = came.wait_timeout_while(missing, Duration::from_secs(30), |missing| *missing > 0);
                assert_eq!(*waited.unwrap().0, 0, "the others never began");
            }
            slowly(run, u32::MAX)
        });
        assert_eq!(answers, Ok(keys));
    }
}
