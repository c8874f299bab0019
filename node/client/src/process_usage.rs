//! Reads this process's resource usage from Linux's `/proc`. Only nodes and benchmarks need it (feature
//! `process-usage`).

use std::collections::BTreeMap;

use procfs::process::Process;

use crate::protocol::metrics::{BoundedVec, ProcessUsage, ThreadUsage};

impl ProcessUsage {
    /// The current usage of this process. A figure that cannot be read is zero.
    #[must_use]
    pub fn now() -> Self {
        let Ok(process) = Process::myself() else {
            return Self::default();
        };
        let millis = |ticks: u64| ticks.saturating_mul(1_000).checked_div(procfs::ticks_per_second()).unwrap_or(0);
        let bytes = |kibibytes: Option<u64>| kibibytes.unwrap_or(0).saturating_mul(1024);
        let (user, system) = process.stat().map_or((0, 0), |stat| (stat.utime, stat.stime));
        let (resident, peak) = process.status().map_or((None, None), |status| (status.vmrss, status.vmhwm));
        Self {
            user_ms: millis(user),
            system_ms: millis(system),
            written: process.io().map_or(0, |io| io.write_bytes.saturating_sub(io.cancelled_write_bytes)),
            resident: bytes(resident),
            resident_peak: bytes(peak),
            threads: BoundedVec::of(threads(&process)),
        }
    }
}

/// The live threads, summed by name.
fn threads(process: &Process) -> Vec<ThreadUsage> {
    let mut by_name: BTreeMap<String, ThreadUsage> = BTreeMap::new();
    for task in process.tasks().into_iter().flatten().flatten() {
        let Ok(stat) = task.stat() else { continue };
        let thread = by_name.entry(stat.comm.clone()).or_default();
        thread.name = stat.comm;
        thread.count = thread.count.saturating_add(1);
        if let Ok(times) = task.schedstat() {
            thread.cpu_nanos = thread.cpu_nanos.saturating_add(times.sum_exec_runtime);
            thread.ready_nanos = thread.ready_nanos.saturating_add(times.run_delay);
        }
    }
    by_name.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_uses_something() {
        let before = ProcessUsage::now();
        let mut number = 1_u64;
        while ProcessUsage::now().user_ms.saturating_add(ProcessUsage::now().system_ms)
            < before.user_ms + before.system_ms + 20
        {
            number = std::hint::black_box(number.wrapping_mul(3));
        }
        let now = ProcessUsage::now();
        assert!(now.resident > 1_000_000 && now.resident_peak >= now.resident, "{now:?}");
        let cpu: u64 = now.threads.as_slice().iter().map(|thread| thread.cpu_nanos).sum();
        assert!(cpu > 0 && !now.threads.as_slice().is_empty(), "{now:?}");
    }
}
