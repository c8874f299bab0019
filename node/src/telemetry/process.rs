//! Time for which the operating system or the hypervisor kept this node from running.
//!
//! A figure that cannot be read is zero.

use std::time::Duration;

use procfs::process::Schedstat;
use procfs::{CurrentSI, FromRead, KernelStats};

/// How long the calling thread has been runnable but waiting for a CPU, since it started.
#[must_use]
pub fn run_queue_wait() -> Duration {
    Schedstat::from_file("/proc/thread-self/schedstat")
        .map_or(Duration::ZERO, |times| Duration::from_nanos(times.run_delay))
}

/// Steal time: how long the hypervisor has withheld this virtual machine's CPUs since boot, summed over all cores.
#[must_use]
pub fn steal_time() -> Duration {
    KernelStats::current().ok().and_then(|stats| stats.total.steal_duration()).unwrap_or_default()
}
