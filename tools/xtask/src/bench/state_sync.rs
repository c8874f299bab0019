//! `cargo xtask bench state-sync`: the latency of writes before and while a new node joins a network with many keys.
//!
//! The node is killed and restarted several times during its state sync. Afterwards every copy must verify.

use std::fs::{self, File};
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::Programs;
use super::network::Network;
use super::report::field;
use crate::cleanup::CleanupGuard;
use crate::command;

/// What a node logs when it starts to download a snapshot, and when it has finished.
const SYNC_STARTED: &str = "downloading a state snapshot";
const SYNC_FINISHED: &str = "state sync complete";
const SYNC_TIMEOUT: Duration = Duration::from_secs(3_600);

#[derive(clap::Args)]
pub(crate) struct StateSyncOptions {
    #[command(flatten)]
    programs: Programs,
    /// Number of keys to write before the node joins.
    #[arg(long, value_name = "N", default_value_t = 1_000_000)]
    keys: u64,
    /// Writes a second during the measurements.
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    rate: u32,
    /// Duration of each of the two measurements, in seconds.
    #[arg(long, value_name = "N", default_value_t = 30)]
    seconds: u32,
    /// Number of times to kill the joining node.
    #[arg(long, value_name = "N", default_value_t = 4)]
    kills: u32,
}

/// Runs the benchmark, and prints the results.
pub(crate) fn run(root: &Path, options: &StateSyncOptions) -> anyhow::Result<()> {
    let quipu = options.programs.quipu(root)?;
    CleanupGuard::scope("state-sync", &quipu, |folder| measure(&quipu, folder, options))
}

fn measure(quipu: &Path, folder: &Path, options: &StateSyncOptions) -> anyhow::Result<()> {
    let StateSyncOptions {
        keys,
        rate,
        seconds,
        kills,
        ..
    } = *options;
    let network = Network::new(quipu, folder.join("net"));
    network.start("3")?;
    println!("\n== writing {keys} keys");
    let filled = network.bench(&format!("--clients 1024 --transactions {keys}"))?;
    println!(
        "{} keys in {} s",
        field(&filled, "/committed"),
        field(&filled, "/seconds")
    );
    let load = format!("--rate {rate} --clients 4096 --seconds {seconds}");
    println!("\n== {rate} writes a second");
    println!("before     {}", latencies(&network.bench(&load)?));

    let genesis = network.dir.join("genesis.toml");
    let mut node = JoiningNode::create(quipu.with_file_name("quipu-node"), folder, &genesis)?;
    network.run(&["node", "add", &node.dir.join("node.pub.toml").to_string_lossy()])?;
    let (meanwhile, joined) = thread::scope(|scope| {
        let load = scope.spawn(|| network.bench(&load));
        let joined = node.join(kills);
        (load.join(), joined)
    });
    let meanwhile = meanwhile.ok().context("the thread of the load panicked")??;
    println!("meanwhile  {}", latencies(&meanwhile));
    let (seconds, restarts) = (
        joined?.as_secs_f32(),
        node.log()?.matches(SYNC_STARTED).count().saturating_sub(1),
    );
    println!("joined in {seconds:.1} s, killed {restarts} times on the way");

    println!("\n== verifying every copy against the genesis file");
    network.stop()?;
    node.stop()?;
    let founders = ["node1", "node2", "node3"].map(|name| network.dir.join(name));
    for dir in founders.iter().chain([&node.dir]) {
        let (dir, genesis) = (dir.to_string_lossy(), genesis.to_string_lossy());
        let report = network.run(&["verify", &dir, "--genesis", &genesis, "--partial"])?;
        let unchecked = report.get("unchecked").and_then(Value::as_array).map_or(0, Vec::len);
        println!(
            "{dir}: ok up to block {}, {unchecked} items not checked",
            field(&report, "/height")
        );
    }
    Ok(())
}

fn latencies(report: &Value) -> String {
    format!(
        "{} committed, p50 {} us, p90 {} us, p99 {} us, max {} us",
        field(report, "/committed"),
        field(report, "/latency_us/p50"),
        field(report, "/latency_us/p90"),
        field(report, "/latency_us/p99"),
        field(report, "/latency_us/max"),
    )
}

/// The node that joins. Dropping this kills it.
struct JoiningNode {
    program: PathBuf,
    dir: PathBuf,
    process: Option<Child>,
}

impl JoiningNode {
    fn create(program: PathBuf, folder: &Path, genesis: &Path) -> anyhow::Result<Self> {
        let dir = folder.join("newcomer");
        let address = UdpSocket::bind("127.0.0.1:0")?.local_addr()?.to_string();
        let mut init = Command::new(&program);
        init.args(["init", "--name", "newcomer", "--address", &address, "--dir"])
            .arg(&dir)
            .stdout(Stdio::null());
        ensure!(command::succeeds(&mut init)?, "`{}` failed", command::display(&init));
        fs::copy(genesis, dir.join("genesis.toml"))?;
        // Make the node use a snapshot even though the chain is short.
        let config = dir.join("node.toml");
        let text = fs::read_to_string(&config)?.replace("snapshot_blocks = 10000", "snapshot_blocks = 100");
        fs::write(&config, text)?;
        let process = None;
        Ok(Self { program, dir, process })
    }

    fn start(&mut self) -> anyhow::Result<()> {
        let log = File::options().create(true).append(true).open(self.dir.join("log"))?;
        let mut run = Command::new(&self.program);
        run.args(["run", "--dir"])
            .arg(&self.dir)
            .stdin(Stdio::null())
            .stderr(log);
        self.process = Some(run.spawn().context("cannot start the new node")?);
        Ok(())
    }

    fn log(&self) -> anyhow::Result<String> {
        Ok(fs::read_to_string(self.dir.join("log"))?)
    }

    /// Runs the node until it has the snapshot, and returns how long that took. Each kill comes a little later than
    /// the one before.
    fn join(&mut self, kills: u32) -> anyhow::Result<Duration> {
        let started = Instant::now();
        for kill in 1..=kills {
            self.start()?;
            thread::sleep(Duration::from_millis(500).saturating_mul(kill));
            if self.log()?.contains(SYNC_FINISHED) {
                break;
            }
            self.kill()?;
        }
        if self.process.is_none() {
            self.start()?;
        }
        while !self.log()?.contains(SYNC_FINISHED) {
            ensure!(
                started.elapsed() < SYNC_TIMEOUT,
                "the new node did not finish its state sync in time:\n{}",
                self.log()?
            );
            thread::sleep(Duration::from_millis(20));
        }
        Ok(started.elapsed())
    }

    fn kill(&mut self) -> anyhow::Result<()> {
        if let Some(mut process) = self.process.take() {
            process.kill()?;
            process.wait()?;
        }
        Ok(())
    }

    /// Shuts the node down cleanly.
    fn stop(&mut self) -> anyhow::Result<()> {
        if let Some(mut process) = self.process.take() {
            kill_process(Pid::from_child(&process), Signal::TERM)?;
            process.wait()?;
        }
        Ok(())
    }
}

impl Drop for JoiningNode {
    fn drop(&mut self) {
        let _gone = self.kill();
    }
}
