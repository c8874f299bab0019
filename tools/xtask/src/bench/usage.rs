//! Measures the time, the memory and the disk space that programs use.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::ensure;
use procfs::process::Process;

use crate::command;

/// How often a running command's memory is read.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What one run of a command took.
pub(super) struct Usage {
    pub(super) seconds: f64,
    cpu_seconds: f64,
    peak_mib: u64,
}

impl Usage {
    /// The rate, the CPU time and the memory of a command that handled this many puts. The names begin with `subject`.
    pub(super) fn figures(&self, subject: &str, puts: u64) -> [(String, f64); 3] {
        [
            (format!("{subject}: puts a second"), puts as f64 / self.seconds),
            (format!("{subject}: cpu us a put"), self.cpu_seconds * 1e6 / puts as f64),
            (format!("{subject}: peak MiB"), self.peak_mib as f64),
        ]
    }
}

/// The user and system time of a process. It can be read until the process has been waited for.
pub(super) fn cpu_seconds_of(pid: u32) -> anyhow::Result<f64> {
    let stat = Process::new(pid.try_into()?)?.stat()?;
    Ok(stat.utime.saturating_add(stat.stime) as f64 / procfs::ticks_per_second() as f64)
}

/// The peak resident memory of a process, or `None` if it has exited.
pub(super) fn peak_kib_of(pid: u32) -> Option<u64> {
    Process::new(pid.try_into().ok()?).ok()?.status().ok()?.vmhwm
}

/// Runs a command to its end, which must be a success.
pub(super) fn measure(command: &mut Command) -> anyhow::Result<Usage> {
    let started = Instant::now();
    let mut child = command.stdout(Stdio::null()).spawn()?;
    let process = Process::new(child.id().try_into()?)?;
    let mut peak_kib = 0;
    // A process that has exited keeps its CPU time until it is waited for, but not its peak memory.
    while process.stat()?.state != 'Z' {
        peak_kib = peak_kib_of(child.id()).unwrap_or(peak_kib);
        std::thread::sleep(POLL_INTERVAL);
    }
    let usage = Usage {
        seconds: started.elapsed().as_secs_f64(),
        cpu_seconds: cpu_seconds_of(child.id())?,
        peak_mib: peak_kib.div_euclid(1024),
    };
    ensure!(child.wait()?.success(), "`{}` failed", command::display(command));
    Ok(usage)
}

pub(super) fn size_of_tree(path: &Path) -> anyhow::Result<u64> {
    if !path.is_dir() {
        return Ok(fs::metadata(path)?.len());
    }
    fs::read_dir(path)?.map(|entry| size_of_tree(&entry?.path())).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peak_memory_is_that_of_the_command_and_a_failure_is_an_error() {
        let shell = |script| measure(Command::new("sh").args(["-c", script]));
        let large = shell("text=$(head -c 30000000 /dev/zero | tr '\\0' x); sleep 1").unwrap();
        assert!(large.peak_mib >= 28 && shell("sleep 0.1").unwrap().peak_mib < 28);
        assert!(shell("exit 3").is_err());
    }
}
