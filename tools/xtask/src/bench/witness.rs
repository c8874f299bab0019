//! `cargo xtask bench witness`: what a witness costs under the headline workload, and how fast a new one catches up.

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use quipu_testkit::{Process, reserve_address};

use super::network::{Network, patient_timeout};
use super::nodes::Nodes;
use super::report::{Figures, field};
use super::usage::{cpu_seconds, measure, size_of_tree};
use super::{Programs, http};
use crate::cleanup::CleanupGuard;

/// How often the feeder's lag is read. Each reading adds to its CPU time.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(clap::Args)]
pub(crate) struct WitnessOptions {
    #[command(flatten)]
    programs: Programs,
    /// Number of times that each figure is measured.
    #[arg(long, value_name = "N", default_value = "3")]
    rounds: NonZeroU32,
    /// Duration of each run of the headline workload.
    #[arg(long, value_name = "N", default_value = "8")]
    seconds: NonZeroU32,
    /// Number of blocks in the long chain. The short one has a quarter as many, or what the headline workload has left.
    #[arg(long, value_name = "N", default_value = "100000")]
    blocks: NonZeroU32,
}

/// A running witness. Dropping it kills the process.
struct Witness {
    process: Process,
    dir: PathBuf,
    /// A policy file that names only this witness.
    policy: String,
    operations: String,
}

pub(super) fn run(root: &Path, options: &WitnessOptions) -> anyhow::Result<()> {
    let quipu = options.programs.quipu(root)?;
    let mut figures = Figures::default();
    CleanupGuard::scope("witness", &quipu, |folder| {
        let network = Network::new(&quipu, folder.join("net"));
        network.start("3")?;
        let nodes = Nodes::of(&network)?;
        let start = |name: &str| Witness::start(&quipu.with_file_name("quipu-node"), &network, folder.join(name));
        follow(&network, &nodes, &start("following")?, options, &mut figures)?;
        for (chain, blocks) in [("short", options.blocks.get() / 4), ("long", options.blocks.get())] {
            // A lone client gets a block for each put.
            if let missing @ 1.. = u64::from(blocks).saturating_sub(nodes.greatest_height()?) {
                network.bench(&format!("--clients 1 --transactions {missing}"))?;
            }
            nodes.wait_until_idle()?;
            for round in 0..options.rounds.get() {
                for (name, value) in catch_up(&network, &start(&format!("{chain}{round}"))?, blocks)? {
                    figures.add("catch-up", &format!("{chain} chain: {name}"), value);
                }
            }
        }
        network.stop()
    })?;
    figures.print_medians();
    Ok(())
}

/// Feeds `witness` under the headline workload, and compares its CPU time with the nodes' in the same period.
fn follow(
    network: &Network,
    nodes: &Nodes,
    witness: &Witness,
    options: &WitnessOptions,
    figures: &mut Figures,
) -> anyhow::Result<()> {
    let metrics = reserve_address().to_string();
    let feeder = witness.feed(network, ["--metrics", &metrics]);
    let feeder = Process::spawn(feeder, &network.dir.join("feeder.log"));
    let cpu_when_current = || {
        let height = float(nodes.greatest_height()?)?;
        feeder.wait_until("the witness has every block", || {
            witness.height().is_ok_and(|held| held >= height)
        });
        let cpu = |process| cpu_seconds(&inspect(process)?.stat()?);
        anyhow::Ok((nodes.mean_cpu_seconds()?, cpu(&witness.process)?, cpu(&feeder)?))
    };
    // The first run adds the senders to the membership.
    network.headline_rate("--transactions 1024")?;
    for _ in 0..options.rounds.get() {
        let (node_before, witness_before, feeder_before) = cpu_when_current()?;
        let mut lag = 0.0_f64;
        let rate = thread::scope(|scope| {
            let load = scope.spawn(|| network.headline_rate(&format!("--seconds {}", options.seconds)));
            while !load.is_finished() {
                lag = lag.max(http::metric(&metrics, "quipu_feeder_lag_seconds")?);
                thread::sleep(POLL_INTERVAL);
            }
            load.join().map_err(|_panic| anyhow!("the load's thread panicked"))?
        })?;
        let (node_after, witness_after, feeder_after) = cpu_when_current()?;
        let percent = |seconds: f64| 100.0 * seconds / (node_after - node_before);
        for (name, value) in [
            ("puts a second", rate),
            ("witness, % of a node's CPU", percent(witness_after - witness_before)),
            ("feeder, % of a node's CPU", percent(feeder_after - feeder_before)),
            ("greatest lag, s", lag),
        ] {
            figures.add("headline", name, value);
        }
    }
    Ok(())
}

/// Feeds a new witness the whole chain, which has at least `blocks` blocks.
fn catch_up(network: &Network, witness: &Witness, blocks: u32) -> anyhow::Result<[(&'static str, f64); 4]> {
    let fed = measure(&mut witness.feed(network, ["--once", &patient_timeout()]))?;
    let height = witness.height()?;
    ensure!(
        height >= f64::from(blocks),
        "the witness has {height} of {blocks} blocks"
    );
    let peak_kib = inspect(&witness.process)?
        .status()?
        .vmhwm
        .context("the witness has ended")?;
    Ok([
        ("blocks", height),
        ("seconds", fed.seconds),
        ("peak MiB", float(peak_kib)? / 1024.0),
        ("bytes on disk a block", float(size_of_tree(&witness.dir)?)? / height),
    ])
}

impl Witness {
    /// Creates a witness in `dir` with the program `quipu_node`, and waits until it listens.
    fn start(quipu_node: &Path, network: &Network, dir: PathBuf) -> anyhow::Result<Self> {
        let command = |arguments: &[&str]| {
            let mut command = Command::new(quipu_node);
            command.args(["witness", "--dir"]).arg(&dir).args(arguments);
            command.arg("--genesis").arg(network.dir.join("genesis.toml"));
            command
        };
        let created = command(&["--init"]).output()?;
        let text = String::from_utf8_lossy(&created.stdout);
        let printed = |name: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
            value.with_context(|| format!("cannot create a witness: {}", String::from_utf8_lossy(&created.stderr)))
        };
        let (id, key) = (printed("network ")?, printed("key ")?);
        let (listen, operations) = (reserve_address().to_string(), reserve_address().to_string());
        let policy = format!("{}.toml", dir.display());
        let entry = format!("name = 'bench'\nkey = '{key}'\naddress = '{listen}'");
        std::fs::write(
            &policy,
            format!("network = '{id}'\nthreshold = 1\n[[witness]]\n{entry}\n"),
        )?;
        let feeder = network.run(&["key", "show", &network.dir.join("client.key").to_string_lossy()])?;
        let feeder = field(&feeder, "/public");
        let serve = command(&["--listen", &listen, "--operations", &operations, "--feeder", &feeder]);
        let process = Process::spawn(serve, &dir.with_extension("log"));
        process.wait_for_log("witness listening");
        Ok(Self {
            process,
            dir,
            policy,
            operations,
        })
    }

    fn feed(&self, network: &Network, options: [&str; 2]) -> Command {
        let mut feed = network.command(&["witness", "feed", "--witnesses", &self.policy]);
        feed.args(options);
        feed
    }

    fn height(&self) -> anyhow::Result<f64> {
        http::metric(&self.operations, "quipu_witness_height")
    }
}

fn inspect(process: &Process) -> anyhow::Result<procfs::process::Process> {
    Ok(procfs::process::Process::new(i32::try_from(process.id())?)?)
}

fn float(count: u64) -> anyhow::Result<f64> {
    Ok(f64::from(u32::try_from(count)?))
}
