//! `cargo xtask bench archive`: the size of an archive, and the speed and memory of the commands that read one.
//!
//! `verify` and `audit` alternate within each round, so that drift in the machine's speed affects both alike.

use std::fs;
use std::num::{NonZeroU32, NonZeroUsize};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::ensure;
use procfs::process::Process;

use super::Programs;
use super::network::Network;
use super::nodes::cpu_seconds;
use super::report::median;
use crate::cleanup::CleanupGuard;
use crate::command;

/// How often a running command's memory is read.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(clap::Args)]
pub(crate) struct ArchiveOptions {
    #[command(flatten)]
    programs: Programs,
    /// Number of transactions in the chain. With the workload `put`, each has one operation.
    #[arg(long, value_name = "N", default_value = "1000000")]
    transactions: NonZeroU32,
    /// The workload of `quipu bench` that fills the chain.
    #[arg(long, value_name = "NAME", default_value = "put")]
    workload: String,
    /// Number of rounds, each of which runs `verify` and `audit` once.
    #[arg(long, value_name = "N", default_value = "3")]
    rounds: NonZeroUsize,
    /// Also run the audit on one thread in each round.
    #[arg(long)]
    one_thread: bool,
    /// Use this stopped development network, which has that many transactions, instead of filling a new one.
    #[arg(long, value_name = "DIR")]
    network: Option<PathBuf>,
}

/// What one run of a command took.
pub(super) struct Usage {
    pub(super) seconds: f64,
    pub(super) cpu_seconds: f64,
    pub(super) peak_mib: u64,
}

pub(super) fn run(root: &Path, options: &ArchiveOptions) -> anyhow::Result<()> {
    let quipu = options.programs.quipu(root)?;
    CleanupGuard::scope("archive", &quipu, |folder| {
        let dir = options.network.as_ref().map(fs::canonicalize).transpose()?;
        let network = Network::new(&quipu, dir.unwrap_or_else(|| folder.join("net")));
        if options.network.is_none() {
            network.start("1")?;
            let (workload, count) = (&options.workload, options.transactions);
            network.bench(&format!("--workload {workload} --transactions {count} --clients 1024"))?;
            network.stop()?;
        }
        measure_commands(&network, folder, options)
    })
}

fn measure_commands(network: &Network, folder: &Path, options: &ArchiveOptions) -> anyhow::Result<()> {
    let count = f64::from(options.transactions.get());
    let text = |path: PathBuf| path.to_string_lossy().into_owned();
    let (node, genesis) = (text(network.dir.join("node1")), text(network.dir.join("genesis.toml")));
    let (archive, tables) = (text(folder.join("archive")), text(folder.join("tables")));
    let timed = |name: &str, arguments: &[&str]| {
        let usage = measure(&mut network.command(arguments))?;
        let (rate, cpu) = (count / usage.seconds, usage.cpu_seconds * 1e6 / count);
        println!(
            "{name:20} {rate:>9.0} transactions/s  {cpu:>6.1} us of CPU each  {:>5} MiB",
            usage.peak_mib
        );
        anyhow::Ok(usage.seconds)
    };
    timed("archive create", &["archive", "create", &node, "--to", &archive])?;
    timed(
        "export to Parquet",
        &["export", &archive, "--format", "parquet", "--out", &tables],
    )?;
    for (name, dir) in [("archive", &archive), ("Parquet tables", &tables)] {
        let kib = u32::try_from(size_of_tree(Path::new(dir))?.div_euclid(1024))?;
        println!(
            "{name:20} {:>9.0} bytes for each transaction",
            f64::from(kib) * 1024.0 / count
        );
    }
    fs::remove_dir_all(&tables)?;

    let (mut speed_ups, mut scalings) = (Vec::new(), Vec::new());
    for _ in 0..options.rounds.get() {
        let verify = timed("verify", &["verify", &archive, "--genesis", &genesis])?;
        let audit = timed("audit", &["audit", &archive, "--genesis", &genesis])?;
        speed_ups.push(verify / audit);
        if options.one_thread {
            let single = timed(
                "audit, one thread",
                &["audit", &archive, "--genesis", &genesis, "--threads", "1"],
            )?;
            scalings.push(single / audit);
        }
    }
    for (name, ratios) in [("audit / verify", speed_ups), ("all threads / one", scalings)] {
        if let Some(median) = median(ratios.iter().copied()) {
            println!("{name:20} {median:>9.2} times the rate, the median of {ratios:.2?}");
        }
    }
    Ok(())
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
