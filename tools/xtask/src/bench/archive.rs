//! `cargo xtask bench archive`: the size of an archive, and the speed and memory of the commands that read one.
//!
//! `verify` and `audit` alternate within each round, so that drift in the machine's speed affects both alike.

use std::fs;
use std::num::{NonZeroU32, NonZeroUsize};
use std::path::{Path, PathBuf};

use super::Programs;
use super::network::Network;
use super::report::median;
use super::usage::{measure, size_of_tree};
use crate::cleanup::CleanupGuard;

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
