//! `cargo xtask bench ceiling`: the CPU time of each of a node's threads for one transaction.
//!
//! The costliest single thread bounds the rate on any number of cores. The nodes plan for 16 cores whatever the machine has,
//! so they run the threads of a large server.

mod threads;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use self::threads::CpuTimes;
use super::network::Network;
use super::nodes::Nodes;
use super::report::{field, median, median_and_range};
use super::{HEADLINE, PAYMENTS, node_count};
use crate::check::Outcome;
use crate::cleanup::CleanupGuard;
use crate::{command, programs};

const MANY_CORES: u32 = 16;
/// The summary leaves out threads that take fewer microseconds in every turn.
const MIN_SHOWN_US: f64 = 0.5;
const WHOLE_NODE: &str = "the whole node";
const COSTLIEST: &str = "the costliest thread";

#[derive(clap::Args)]
pub(crate) struct CeilingOptions {
    /// Use the programs in this folder instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Also measure the programs in this folder. A preloaded library makes them see 16 cores.
    #[arg(long, value_name = "DIR")]
    against: Option<PathBuf>,
    /// The engines. Raft has three nodes, and BFT four.
    #[arg(long, value_delimiter = ',', value_parser = ["raft", "bft"], default_value = "raft,bft")]
    engines: Vec<String>,
    /// The workloads: the headline workload, or payments.
    #[arg(long, value_delimiter = ',', value_parser = ["put", "payment"], default_value = "put,payment")]
    workloads: Vec<String>,
    /// Number of rounds.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Number of transactions in a turn. The default is enough for a flush.
    #[arg(long, value_name = "N", default_value_t = 150_000, value_parser = clap::value_parser!(u32).range(1..))]
    transactions: u32,
}

/// A build, and the number of cores that its nodes plan for.
struct System {
    name: &'static str,
    quipu: PathBuf,
    /// `None` for the build of `--against`.
    cores: Option<u32>,
}

/// Microseconds for a transaction, by role and by thread.
type Turn = BTreeMap<(&'static str, String), f64>;

pub(super) fn run(root: &Path, options: &CeilingOptions) -> anyhow::Result<()> {
    let quipu = programs::optimised(root, options.programs.as_deref())?.join("quipu");
    let mut systems = vec![
        System { name: "16 cores", quipu: quipu.clone(), cores: Some(MANY_CORES) },
        System { name: "2 cores", quipu: quipu.clone(), cores: Some(2) },
    ];
    if let Some(other) = &options.against {
        let quipu = programs::optimised(root, Some(other))?.join("quipu");
        systems.push(System { name: "other, 16 cores", quipu, cores: None });
    }
    for engine in &options.engines {
        for workload in &options.workloads {
            let arguments = if workload == "put" { HEADLINE } else { PAYMENTS };
            let mut turns: BTreeMap<&str, Vec<Turn>> = BTreeMap::new();
            for _ in 0..options.rounds {
                for system in &systems {
                    let turn = measure(system, &quipu, engine, arguments, options.transactions)?;
                    turns.entry(system.name).or_default().push(turn);
                }
                systems.reverse();
            }
            println!("\n{engine}, µs for a {workload}\n{}", summary(&turns));
        }
    }
    Ok(())
}

/// A short run for the full tier.
pub(crate) fn check(root: &Path, programs: &Path) -> anyhow::Result<Outcome> {
    let options = CeilingOptions {
        programs: Some(programs.to_owned()),
        against: Some(programs.to_owned()),
        engines: vec!["bft".to_owned()],
        workloads: vec!["put".to_owned()],
        rounds: 1,
        transactions: 5000,
    };
    run(root, &options)?;
    Ok(Outcome::Passed)
}

/// Runs one turn on a new network. The program `client` sends the load.
fn measure(system: &System, client: &Path, engine: &str, load: &str, transactions: u32) -> anyhow::Result<Turn> {
    CleanupGuard::scope("ceiling", &system.quipu, |folder| {
        let mut network = Network::new(&system.quipu, folder.join("network")).with_engine(Some(engine));
        let nodes = node_count(Some(engine), "3");
        if let Some(cores) = system.cores {
            network.start_configured(nodes, |config| format!("cores = {cores}\n{config}"))?;
        } else {
            network.preload = Some(compile_library(folder)?);
            network.start(nodes)?;
        }
        let client = Network::new(client, network.dir.clone());
        // This adds the senders, and upgrades the chain if payments need that.
        client.bench(&format!("{load} --transactions 1000 --timeout 120s"))?;
        let nodes = Nodes::of(&network)?;
        let pids = Vec::from_iter(nodes.wait_until_idle()?.iter().map(|usage| usage.pid));
        let before = pids.iter().map(|pid| CpuTimes::of(*pid)).collect::<anyhow::Result<Vec<_>>>()?;
        let report = client.bench(&format!("{load} --transactions {transactions} --timeout 120s"))?;
        ensure!(field(&report, "/failed") == "0", "transactions were refused: {report}");
        nodes.wait_until_idle()?;
        let leader = leader_pid(&network)?;
        let mut turn = Turn::new();
        for (pid, before) in pids.iter().zip(&before) {
            let role = if pid.to_string() == leader { "leader" } else { "follower" };
            let (total, threads) = CpuTimes::of(*pid)?.since(before);
            let costliest = threads.values().copied().fold(0.0, f64::max);
            let sums = [(WHOLE_NODE.to_owned(), total), (COSTLIEST.to_owned(), costliest)];
            for (thread, seconds) in threads.into_iter().chain(sums) {
                // Of the followers, the highest figure counts.
                let highest = turn.entry((role, thread)).or_default();
                *highest = highest.max(seconds * 1e6 / f64::from(transactions));
            }
        }
        Ok(turn)
    })
}

fn leader_pid(network: &Network) -> anyhow::Result<String> {
    let status = network.run(&["network", "status"])?;
    let mut nodes = status.get("nodes").and_then(Value::as_array).into_iter().flatten();
    let leader = nodes.find(|node| field(node, "/role") == "leader").context("the network has no leader")?;
    Ok(field(leader, "/pid"))
}

/// Compiles the library that makes a process see [`MANY_CORES`].
fn compile_library(folder: &Path) -> anyhow::Result<PathBuf> {
    let source = folder.join("more_cores.c");
    let library = folder.join("more_cores.so");
    std::fs::write(&source, include_str!("ceiling/more_cores.c"))?;
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-Wall", "-Werror", &format!("-DCORES={MANY_CORES}"), "-o"]);
    command::stdout(compiler.arg(&library).arg(source))?;
    Ok(library)
}

/// A column of medians for each system, and the ratios of the first system to the others within a round.
fn summary(turns: &BTreeMap<&str, Vec<Turn>>) -> String {
    let figures = turns.values().flatten().flatten().filter(|(_, micros)| **micros >= MIN_SHOWN_US);
    let rows: BTreeSet<_> = figures.map(|(row, _)| row).collect();
    let mut lines = vec![format!("{:32}", "") + &String::from_iter(turns.keys().map(|name| format!("{name:>17}")))];
    for row @ (role, thread) in rows {
        let columns =
            turns.values().map(|turns| Vec::from_iter(turns.iter().filter_map(|turn| turn.get(row).copied())));
        let columns = Vec::from_iter(columns);
        let cell = |values: &Vec<f64>| median(values.clone()).map_or(format!("{:17}", ""), |it| format!("{it:17.1}"));
        let mut line = format!("{role:10}{thread:22}") + &String::from_iter(columns.iter().map(cell));
        if let Some((first, others)) = columns.split_first().filter(|_| [WHOLE_NODE, COSTLIEST].contains(&&**thread)) {
            for other in others {
                let ratios = Vec::from_iter(first.iter().zip(other).map(|(first, other)| first / other));
                line.extend(median_and_range(&ratios, 2).map(|ratios| format!("   x {ratios}")));
            }
        }
        lines.push(line);
    }
    lines.join("\n")
}
