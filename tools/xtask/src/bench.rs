//! `cargo xtask bench`: the harness for all developers' benchmarks. None of them asserts a speed.
//!
//! Those that need a network start their own, and generate load with `quipu bench`. Those that link RocksDB are built
//! and run through cargo, so that xtask itself stays quick to build.

mod archive;
mod etcd;
mod gateway;
mod host;
mod http;
mod interleaved;
mod mirror;
mod network;
mod nodes;
mod payments;
pub(crate) mod ratios;
mod report;
mod restart;
mod rules;
mod standard;
mod usage;
mod witness;

use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

use crate::{command, setup};

/// The arguments to `quipu bench` of the headline workload, which runs on three nodes.
const HEADLINE: &str = "--senders 200 --keys random --value-bytes 200 --clients 1024";

#[derive(clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_value_name = "NAME",
    subcommand_help_heading = "Benchmarks"
)]
pub(crate) struct BenchOptions {
    #[command(subcommand)]
    benchmark: Option<Benchmark>,
    #[command(flatten)]
    standard: standard::StandardOptions,
}

#[derive(clap::Subcommand)]
enum Benchmark {
    /// The headline workload and others, relative to another build and to etcd, in alternating turns on three nodes.
    Ratios(ratios::RatiosOptions),
    /// The rate of payments relative to that of plain puts, in interleaved runs on three nodes.
    Payments(payments::PaymentsOptions),
    /// The rate of puts under the example rules relative to that without rules, in alternating runs on three nodes.
    Rules(rules::RulesOptions),
    /// The size of an archive, and the rates and memory of `archive create`, a Parquet export, `verify` and `audit`.
    Archive(archive::ArchiveOptions),
    /// The rate, the lag and the memory of `quipu mirror`, on SQLite and PostgreSQL in alternating runs.
    Mirror(mirror::MirrorOptions),
    /// A witness's CPU time relative to a node's, and the time, memory and disk space in which a new one catches up.
    Witness(witness::WitnessOptions),
    /// The rate and the latency of puts through `quipu gateway`, relative to the Rust client, in alternating runs.
    Gateway(gateway::GatewayOptions),
    /// The CPU time and the bytes written for a put as one store grows, without a network.
    Throughput {
        /// Number of puts.
        #[arg(long, value_name = "N", default_value = "100000")]
        puts: NonZeroU64,
        /// Number of keys to choose from at random; 0 writes new keys in ascending order.
        #[arg(long, value_name = "N", default_value_t = u64::MAX)]
        keys: u64,
        /// Size of the write buffers. The block cache gets three quarters of this in addition. An eighth of the
        /// memory shows the cost of eight times as many puts.
        #[arg(long, value_name = "MIB", default_value_t = 128)]
        memory: u64,
        /// Number of threads that execute a block.
        #[arg(long, value_name = "N", default_value_t = 1)]
        threads: u64,
    },
    /// The speed-up of parallel execution, on an in-memory state.
    Execution {
        /// Number of rounds to take the median of.
        #[arg(long, value_name = "N", default_value = "51")]
        rounds: NonZeroU64,
        /// Number of threads to compare with one.
        #[arg(long, value_name = "N", default_value_t = 2)]
        threads: u64,
    },
    /// The time to execute the costliest blocks that rules allow, relative to a block of plain puts of the same size.
    Costliest {
        /// Number of rounds.
        #[arg(long, value_name = "N", default_value = "5")]
        rounds: NonZeroU64,
    },
}

/// The programs to measure.
#[derive(clap::Args)]
struct Programs {
    /// Use the programs in this folder instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
}

impl Programs {
    /// Returns the path of `quipu`, after building both programs unless a folder was given.
    fn quipu(&self, root: &Path) -> anyhow::Result<PathBuf> {
        Ok(setup::programs(root, self.programs.as_deref())?.join("quipu"))
    }
}

/// Runs the named benchmark, or the standard set.
pub(crate) fn run(root: &Path, options: &BenchOptions) -> anyhow::Result<()> {
    match &options.benchmark {
        None => standard::run(root, &options.standard),
        Some(Benchmark::Ratios(options)) => ratios::run(root, options),
        Some(Benchmark::Payments(options)) => payments::run(root, options),
        Some(Benchmark::Rules(options)) => rules::run(root, options),
        Some(Benchmark::Archive(options)) => archive::run(root, options),
        Some(Benchmark::Mirror(options)) => mirror::run(root, options),
        Some(Benchmark::Witness(options)) => witness::run(root, options),
        Some(Benchmark::Gateway(options)) => gateway::run(root, options),
        Some(Benchmark::Throughput {
            puts,
            keys,
            memory,
            threads,
        }) => run_in_process(root, &format!("throughput {puts} {keys} {memory} {threads}")),
        Some(Benchmark::Execution { rounds, threads }) => {
            run_in_process(root, &format!("execution {rounds} {threads}"))
        }
        Some(Benchmark::Costliest { rounds }) => run_in_process(root, &format!("costliest {rounds}")),
    }
}

/// Runs a benchmark of `ledger/benches`. `arguments` are its name and parameters, separated by spaces.
fn run_in_process(root: &Path, arguments: &str) -> anyhow::Result<()> {
    let mut cargo = command::cargo(root, &setup::prepare(root, setup::Purpose::Build, false)?);
    // Selecting a package would change the features of dependencies, and compile them again.
    command::run(
        cargo
            .args(["bench", "--bench", "ledger", "--"])
            .args(arguments.split(' ')),
    )
}
