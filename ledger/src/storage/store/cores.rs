//! The number of cores that this process plans for. The sizes of its thread pools follow it.
//!
//! It belongs to the process and not to a store, because all databases of a process share RocksDB's threads.

use std::num::NonZeroUsize;
use std::sync::OnceLock;
use std::thread;

static PLANNED: OnceLock<NonZeroUsize> = OnceLock::new();

/// Sets [`planned_cores`]. Call it before opening a store: once that number has been set or read, this has no effect.
pub fn plan_for_cores(cores: NonZeroUsize) {
    let _first = PLANNED.set(cores);
}

/// The number of cores for which stores and execution pools start threads. By default, these are the cores that the
/// process may run on, or its cgroup's CPU limit if that is lower.
#[must_use]
pub fn planned_cores() -> usize {
    PLANNED.get_or_init(|| thread::available_parallelism().unwrap_or(NonZeroUsize::MIN)).get()
}
