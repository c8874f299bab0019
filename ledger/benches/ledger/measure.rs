//! Measuring tools that the benchmarks share. They use CPU time where they can, because other load on the machine
//! disturbs it less than elapsed time.

use std::time::Duration;

use procfs::process::Process;
use tempfile::TempDir;

/// The CPU time of the main thread and of the pools that execute and read for it. None of them exits during a run.
pub(crate) fn foreground_cpu_time() -> Duration {
    let main = thread_cpu_time();
    // `Task::stat` has the name too, but is slower, and this function's own time is part of every measurement.
    let name = |tid| std::fs::read_to_string(format!("/proc/self/task/{tid}/comm"));
    let is_pool = |name: String| name.starts_with("execute-") || name.starts_with("read-");
    let tasks = Process::myself().unwrap().tasks().unwrap().flatten();
    let pools = tasks.filter(|task| name(task.tid).is_ok_and(is_pool));
    main + Duration::from_nanos(pools.map(|task| task.schedstat().unwrap().sum_exec_runtime).sum())
}

/// The CPU time of all other threads, which drain the overlay, flush and compact. It includes threads that have exited,
/// and is accurate only to a clock tick.
pub(crate) fn background_cpu_time() -> Duration {
    let stat = Process::myself().unwrap().stat().unwrap();
    let total = Duration::from_millis((stat.utime + stat.stime) * 1000 / procfs::ticks_per_second());
    total.saturating_sub(foreground_cpu_time())
}

/// The CPU time of the main thread alone. It leaves out the store's own threads, which work on earlier blocks.
pub(crate) fn thread_cpu_time() -> Duration {
    // Linux updates a thread's CPU time when the thread is descheduled.
    std::thread::yield_now();
    Duration::from_nanos(Process::myself().unwrap().schedstat().unwrap().sum_exec_runtime)
}

/// The number of bytes that this process has sent to the disk.
pub(crate) fn bytes_written() -> u64 {
    Process::myself().unwrap().io().unwrap().write_bytes
}

pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Creates a temporary folder in `QUIPU_BENCH_DIR`, or else in the current folder: `TMPDIR` is often not on a disk.
pub(crate) fn temp_dir() -> TempDir {
    tempfile::tempdir_in(std::env::var_os("QUIPU_BENCH_DIR").unwrap_or_else(|| ".".into())).unwrap()
}
