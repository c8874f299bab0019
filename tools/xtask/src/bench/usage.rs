//! Measures the time, the memory and the disk space that programs use.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use procfs::process::{Process, Stat};

use crate::command;

/// How often a running command's memory is read.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What one run of a command took.
pub(super) struct Usage {
    pub(super) seconds: f64,
    pub(super) cpu_seconds: f64,
    pub(super) peak_mib: u64,
}

/// The user and system time of a process.
pub(super) fn cpu_seconds(stat: &Stat) -> anyhow::Result<f64> {
    let ticks = u32::try_from(stat.utime.saturating_add(stat.stime)).context("the process ran too long")?;
    Ok(f64::from(ticks) / f64::from(u32::try_from(procfs::ticks_per_second())?))
}

/// Runs a command to its end, which must be a success.
pub(super) fn measure(command: &mut Command) -> anyhow::Result<Usage> {
    let started = Instant::now();
    let mut child = command.stdout(Stdio::null()).spawn()?;
    let process = Process::new(i32::try_from(child.id())?)?;
    let mut peak_kib = 0;
    // A process that has exited keeps its CPU time until it is waited for, but not its peak memory.
    let stat = loop {
        let stat = process.stat()?;
        if stat.state == 'Z' {
            break stat;
        }
        peak_kib = process
            .status()
            .ok()
            .and_then(|status| status.vmhwm)
            .unwrap_or(peak_kib);
        std::thread::sleep(POLL_INTERVAL);
    };
    let seconds = started.elapsed().as_secs_f64();
    ensure!(child.wait()?.success(), "`{}` failed", command::display(command));
    Ok(Usage {
        seconds,
        cpu_seconds: cpu_seconds(&stat)?,
        peak_mib: peak_kib.div_euclid(1024),
    })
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
