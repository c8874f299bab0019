//! `cargo xtask bench`: the harness for all developers' benchmarks. None of them asserts a speed.
//!
//! [`ratios`] runs workloads on new networks, in alternating rounds. To add one, give it a variant of `Workload` there.
//! The benchmarks that link RocksDB are built and run through cargo, so that xtask itself stays quick to build.

mod archive;
pub(crate) mod ceiling;
mod etcd;
mod failover;
mod gateway;
mod host;
mod hosted;
mod http;
mod import;
mod interleaved;
pub(crate) mod links;
mod members;
mod mirror;
mod network;
mod nodes;
mod proofs;
mod random_puts;
pub(crate) mod ratios;
mod report;
mod restart;
mod rules;
pub(crate) mod soak;
mod testbed;
mod usage;
mod witness;

use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

use crate::{command, programs, setup};

/// The arguments to `quipu bench` of the headline workload.
const HEADLINE: &str = "--senders 200 --keys random --value-bytes 200 --clients 1024";
/// Those of the payments workload.
const PAYMENTS: &str = "--workload payments --senders 200 --ids random --clients 1024";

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
    ratios: ratios::RatiosOptions,
}

#[derive(clap::Subcommand)]
enum Benchmark {
    /// The figures of docs/performance.md, from several runs of `ratios`.
    Figures(ratios::figures::FiguresOptions),
    /// The workloads of the manual, relative to a baseline, another build and etcd, in alternating turns.
    Ratios(ratios::RatiosOptions),
    /// The latency of a lone put relative to another build, in turns so short that a few percent show.
    Latency(interleaved::LatencyOptions),
    /// Writes, bulk reads and snapshots with a delay and loss on every link, in round trips and relative to loopback.
    Links(links::LinksOptions),
    /// The time for a proof of the latest state beside steady writes, relative to a certified put.
    Proofs(proofs::ProofsOptions),
    /// Each thread's CPU time for a put and a payment, with nodes that plan for 16 cores.
    Ceiling(ceiling::CeilingOptions),
    /// Memory, threads, files and latency during an hour of mixed load, with pruning, a gateway and a mirror.
    Soak(soak::SoakOptions),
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
    /// The engine of their nodes (default: raft). Those of --against always run Raft, so pass the same build there to
    /// compare the engines. With bft, the networks of both have four nodes instead of three.
    #[arg(long, value_parser = ["raft", "paxos", "bft"])]
    engine: Option<String>,
}

/// The size of all networks in a comparison with `engine`, for a workload that otherwise has `usual` nodes.
fn node_count<'a>(engine: Option<&str>, usual: &'a str) -> &'a str {
    if engine == Some("bft") { "4" } else { usual }
}

impl Programs {
    /// Returns the path of `quipu`, after building both programs unless a folder was given.
    fn quipu(&self, root: &Path) -> anyhow::Result<PathBuf> {
        Ok(programs::optimised(root, self.programs.as_deref())?.join("quipu"))
    }
}

/// Runs the named benchmark, or else `ratios`.
pub(crate) fn run(root: &Path, options: &BenchOptions) -> anyhow::Result<()> {
    match &options.benchmark {
        None => ratios::run(root, &options.ratios),
        Some(Benchmark::Figures(options)) => ratios::figures::run(root, options),
        Some(Benchmark::Ratios(options)) => ratios::run(root, options),
        Some(Benchmark::Latency(options)) => interleaved::run(root, options),
        Some(Benchmark::Links(options)) => links::run(root, options),
        Some(Benchmark::Proofs(options)) => proofs::run(root, options),
        Some(Benchmark::Ceiling(options)) => ceiling::run(root, options),
        Some(Benchmark::Soak(options)) => soak::run(root, options),
        Some(Benchmark::Throughput { puts, keys, memory, threads }) => {
            run_in_process(root, &format!("throughput {puts} {keys} {memory} {threads}"))
        }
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
    command::run(cargo.args(["bench", "--bench", "ledger", "--"]).args(arguments.split(' ')))
}
