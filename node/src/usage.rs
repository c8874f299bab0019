//! CPU, memory and disk usage of this process, and the machine's CPU steal time, read from `/proc` on Linux.
//!
//! A value that cannot be read is reported as zero and never as an error. On other systems, all values are zero.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::stages::Capped;

/// The maximum number of thread names in a response.
pub const MAX_THREADS: usize = 64;
/// The length of a clock tick in `/proc`, in milliseconds. Linux reports 100 ticks per second on the supported
/// architectures.
const TICK_MS: u64 = 10;

/// The resources that a process has used since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// CPU time in user mode, in milliseconds.
    pub user_ms: u64,
    /// CPU time in kernel mode, in milliseconds.
    pub system_ms: u64,
    /// The number of bytes that the process has caused to be written to disk.
    pub written: u64,
    /// The resident memory, in bytes.
    pub resident: u64,
    /// The peak resident memory, in bytes.
    pub resident_peak: u64,
    /// The usage of the live threads, grouped by name.
    pub threads: Capped<ThreadUsage, MAX_THREADS>,
}

/// The combined usage of all threads with the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThreadUsage {
    /// The thread name, which the kernel truncates to 15 bytes.
    pub name: String,
    /// The number of threads with this name.
    pub count: u64,
    /// CPU time, in nanoseconds.
    pub cpu_nanos: u64,
    /// The time spent runnable but waiting for a CPU, in nanoseconds.
    pub ready_nanos: u64,
}

impl Usage {
    /// Reads the current usage of this process.
    #[must_use]
    pub fn now() -> Self {
        let (user_ms, system_ms) = processor(&text("/proc/self/stat"));
        let status = text("/proc/self/status");
        let io = text("/proc/self/io");
        let kibibytes = |name| field(&status, name).saturating_mul(1024);
        Self {
            user_ms,
            system_ms,
            written: field(&io, "write_bytes:").saturating_sub(field(&io, "cancelled_write_bytes:")),
            resident: kibibytes("VmRSS:"),
            resident_peak: kibibytes("VmHWM:"),
            threads: Capped::of(threads()),
        }
    }
}

fn text(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// The number after `name` at the beginning of a line.
fn field(text: &str, name: &str) -> u64 {
    let rest = text.lines().find_map(|line| line.strip_prefix(name));
    let number = rest.and_then(|rest| rest.split_whitespace().next());
    number.and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// Parses the user and system CPU time, in milliseconds. The second field is the process name, which may contain
/// parentheses and spaces.
fn processor(stat: &str) -> (u64, u64) {
    let after = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let mut fields = after
        .split_whitespace()
        .skip(11)
        .map(|field| field.parse::<u64>().unwrap_or(0));
    let mut next = || fields.next().unwrap_or(0).saturating_mul(TICK_MS);
    (next(), next())
}

fn threads() -> Vec<ThreadUsage> {
    let mut found: BTreeMap<String, ThreadUsage> = BTreeMap::new();
    let tasks = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    for task in tasks {
        let Ok(name) = fs::read_to_string(task.path().join("comm")) else {
            continue;
        };
        let (cpu_nanos, ready_nanos) = times(&task.path().join("schedstat"));
        let name = name.trim_end().to_owned();
        let thread = found.entry(name.clone()).or_default();
        thread.name = name;
        thread.count = thread.count.saturating_add(1);
        thread.cpu_nanos = thread.cpu_nanos.saturating_add(cpu_nanos);
        thread.ready_nanos = thread.ready_nanos.saturating_add(ready_nanos);
    }
    found.into_values().collect()
}

/// Returns a thread's CPU time and run-queue wait, in nanoseconds.
fn times(schedstat: &Path) -> (u64, u64) {
    let times = fs::read_to_string(schedstat).unwrap_or_default();
    let mut times = times.split_whitespace().map(|field| field.parse().unwrap_or(0));
    (times.next().unwrap_or(0), times.next().unwrap_or(0))
}

/// Returns the total time that the calling thread has been runnable but waiting for a CPU.
#[must_use]
pub fn kept_waiting() -> Duration {
    Duration::from_nanos(times(Path::new("/proc/thread-self/schedstat")).1)
}

/// Returns the CPU steal time since boot, summed over all cores: the time during which the hypervisor did not run this
/// virtual machine.
#[must_use]
pub fn stolen() -> Duration {
    steal(&text("/proc/stat"))
}

/// Parses the steal time, which is the eighth number of the first line. See `proc_stat(5)`.
fn steal(stat: &str) -> Duration {
    let field = stat.lines().next().and_then(|all| all.split_whitespace().nth(8));
    let ticks: u64 = field.and_then(|ticks| ticks.parse().ok()).unwrap_or(0);
    Duration::from_millis(ticks.saturating_mul(TICK_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_read_as_linux_writes_them() {
        let stat = "6223 (a) b) R 6221 6221 30092 0 -1 4194304 135 0 0 0 17 5 0 0 20 0 1 0 3755905";
        assert_eq!(processor(stat), (170, 50));
        assert_eq!(processor(""), (0, 0));
        let io = "rchar: 6976\nwrite_bytes: 4096\ncancelled_write_bytes: 96\n";
        assert_eq!(field(io, "write_bytes:"), 4096);
        assert_eq!(field(io, "none:"), 0);
        let machine = "cpu  131 47 213 951 409 3 185 152 7 9\ncpu0 65 20 100 470 200 1 90 76 3 4\n";
        assert_eq!(steal(machine), Duration::from_millis(1_520));
        assert_eq!(steal("cpu  131 47 213 951\ncpu0 65 20 100 470\n"), Duration::ZERO);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn this_process_uses_something() {
        let before = Usage::now();
        let mut number = 1_u64;
        while Usage::now().user_ms.saturating_add(Usage::now().system_ms) < before.user_ms + before.system_ms + 20 {
            number = std::hint::black_box(number.wrapping_mul(3));
        }
        let now = Usage::now();
        assert!(now.resident > 1_000_000 && now.resident_peak >= now.resident, "{now:?}");
        let cpu: u64 = now.threads.as_slice().iter().map(|thread| thread.cpu_nanos).sum();
        assert!(cpu > 0 && !now.threads.as_slice().is_empty(), "{now:?}");
    }
}
