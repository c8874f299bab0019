//! The workload `witness`: what a witness costs under the headline workload, and how fast a new one catches up.

use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};
use quipu_testkit::{Process, reserve_address};
use serde_json::{Value, json};

use super::http;
use super::network::{Network, patient_timeout};
use super::report::field;
use super::testbed::Testbed;
use super::usage::{self, cpu_seconds_of, peak_kib_of, size_of_tree};

/// How often the feeder's lag is read. Each reading adds to its CPU time.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The name and the usual number of blocks of each chain. The short one has more if the headline workload left more.
const CHAINS: [(&str, u64); 2] = [("short", 25_000), ("long", 100_000)];

/// A running witness. Dropping it kills the process.
struct Witness {
    process: Process,
    dir: PathBuf,
    /// A policy file that names only this witness.
    policy: String,
    operations: String,
}

pub(super) fn measure(testbed: &Testbed<'_>) -> anyhow::Result<Value> {
    let mut figures = Vec::from(follow(testbed)?.map(|(name, value)| (format!("following: {name}"), value)));
    for (chain, blocks) in CHAINS {
        let caught_up = catch_up(testbed, chain, testbed.sized(blocks))?;
        figures.extend(caught_up.map(|(name, value)| (format!("{chain} chain: {name}"), value)));
    }
    Ok(json!({"figures": Value::from_iter(figures)}))
}

/// Feeds a witness under the headline workload, and compares its CPU time with the nodes' in the same period.
fn follow(testbed: &Testbed<'_>) -> anyhow::Result<[(&'static str, f64); 4]> {
    let network = &testbed.network;
    let nodes = &testbed.nodes;
    let witness = Witness::start(network, "following")?;
    let metrics = reserve_address().to_string();
    let feeder = witness.feed(network, ["--metrics", &metrics]);
    let feeder = Process::spawn(feeder, &network.dir.join("feeder.log"));
    let cpu_when_current = || {
        let height = nodes.greatest_height()?;
        feeder.wait_until("the witness has every block", || witness.height().is_ok_and(|held| held >= height));
        let [witness, feeder] = [witness.process.id(), feeder.id()].map(cpu_seconds_of);
        anyhow::Ok((nodes.mean_cpu_seconds()?, witness?, feeder?))
    };
    // The first run adds the senders to the membership.
    testbed.load("--transactions 1024")?;
    let (node_before, witness_before, feeder_before) = cpu_when_current()?;
    let mut lag = 0.0_f64;
    let rate = testbed.load_and_poll("", || {
        lag = lag.max(http::metric(&metrics, "quipu_feeder_lag_seconds")?);
        thread::sleep(POLL_INTERVAL);
        Ok(())
    })?;
    let (node_after, witness_after, feeder_after) = cpu_when_current()?;
    let percent = |seconds: f64| 100.0 * seconds / (node_after - node_before);
    Ok([
        ("puts a second", rate),
        ("witness, % of a node's CPU", percent(witness_after - witness_before)),
        ("feeder, % of a node's CPU", percent(feeder_after - feeder_before)),
        ("greatest lag, s", lag),
    ])
}

/// Extends the chain to at least `blocks` blocks, and feeds all of it to a new witness.
fn catch_up(testbed: &Testbed<'_>, name: &str, blocks: u64) -> anyhow::Result<[(&'static str, f64); 4]> {
    let network = &testbed.network;
    // A lone client gets a block for each put.
    if let missing @ 1.. = blocks.saturating_sub(testbed.nodes.greatest_height()?) {
        network.bench(&format!("--clients 1 --transactions {missing}"))?;
    }
    testbed.nodes.wait_until_idle()?;
    let witness = Witness::start(network, name)?;
    let fed = usage::measure(&mut witness.feed(network, ["--once", &patient_timeout()]))?;
    let height = witness.height()?;
    ensure!(height >= blocks, "the witness has {height} of {blocks} blocks");
    let peak_kib = peak_kib_of(witness.process.id()).context("the witness has ended")?;
    Ok([
        ("blocks", height as f64),
        ("seconds", fed.seconds),
        ("peak MiB", peak_kib as f64 / 1024.0),
        ("bytes on disk a block", size_of_tree(&witness.dir)? as f64 / height as f64),
    ])
}

impl Witness {
    /// Creates a witness in the folder `name` of the network, and waits until it listens.
    fn start(network: &Network, name: &str) -> anyhow::Result<Self> {
        let dir = network.dir.join(name);
        let command = |arguments: &[&str]| {
            let mut command = Command::new(network.quipu.with_file_name("quipu-node"));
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
        let id = printed("network ")?;
        let key = printed("key ")?;
        let listen = reserve_address().to_string();
        let operations = reserve_address().to_string();
        let policy = format!("{}.toml", dir.display());
        let entry = format!("name = 'bench'\nkey = '{key}'\naddress = '{listen}'");
        std::fs::write(&policy, format!("network = '{id}'\nthreshold = 1\n[[witness]]\n{entry}\n"))?;
        let feeder = network.run(&["key", "show", &network.dir.join("client.key").to_string_lossy()])?;
        let feeder = field(&feeder, "/public");
        let serve = command(&["--listen", &listen, "--operations", &operations, "--feeder", &feeder]);
        let process = Process::spawn(serve, &dir.with_extension("log"));
        process.wait_for_log("witness listening");
        Ok(Self { process, dir, policy, operations })
    }

    fn feed(&self, network: &Network, options: [&str; 2]) -> Command {
        let mut feed = network.command(&["witness", "feed", "--witnesses", &self.policy]);
        feed.args(options);
        feed
    }

    fn height(&self) -> anyhow::Result<u64> {
        http::metric(&self.operations, "quipu_witness_height")
    }
}
