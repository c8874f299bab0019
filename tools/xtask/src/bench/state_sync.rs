//! Keeps `cargo xtask join`: a network with many keys takes in a new node while writes go on, and the node is killed
//! and started again several times on its way. Tells how long writes take before and meanwhile. Asserts nothing about
//! times; but every copy must verify, the new one too. Leaves measuring to `quipu bench`.

use std::fs::{self, File};
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::bench::ask;
use crate::cleanup::Keeper;
use crate::{command, demo};

/// What a node logs when it begins to take a snapshot, and when it has one.
const BEGUN: &str = "it takes a snapshot";
const WHOLE: &str = "the snapshot is whole";
/// Longest wait for it.
const LONGEST: Duration = Duration::from_secs(3_600);

/// How large, and under which load.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Use the programs in this folder instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// How many keys the network has before the node comes.
    #[arg(long, value_name = "N", default_value_t = 1_000_000)]
    keys: u64,
    /// Writes a second, before and meanwhile.
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    rate: u32,
    /// How long writes are measured each time, seconds.
    #[arg(long, value_name = "N", default_value_t = 30)]
    seconds: u32,
    /// How often the new node is killed on its way.
    #[arg(long, value_name = "N", default_value_t = 4)]
    kills: u32,
}

/// `cargo xtask join`.
pub(crate) fn run(root: &Path, options: &Options) -> anyhow::Result<()> {
    let programs = demo::programs(root, options.programs.as_deref())?;
    let keeper = Keeper::new("join", &programs.join("quipu"))?;
    let told = tell(&programs, keeper.folder(), options);
    let ended = keeper.end(false);
    told.and(ended)
}

fn tell(programs: &Path, folder: &Path, options: &Options) -> anyhow::Result<()> {
    let (quipu, network) = (programs.join("quipu"), folder.join("net"));
    let quipu = |words: &[&str]| ask(&quipu, &network, words, None);
    let place = network.display().to_string();
    quipu(&["network", "up", "--nodes", "3", "--detach", "--dir", &place])?;
    println!("\n== {} keys are written", options.keys);
    let filled = quipu(&[
        "bench",
        "--clients",
        "1024",
        "--transactions",
        &options.keys.to_string(),
    ])?;
    println!(
        "{} keys in {} s",
        field(&filled, "/committed"),
        field(&filled, "/seconds")
    );
    let (rate, seconds) = (options.rate.to_string(), options.seconds.to_string());
    let load = ["bench", "--rate", &rate, "--clients", "4096", "--seconds", &seconds];
    println!("\n== {rate} writes a second");
    println!("before     {}", latencies(&quipu(&load)?));

    let mut node = Newcomer::make(programs, folder, &network)?;
    let public = node.dir.join("node.pub.toml").display().to_string();
    quipu(&["node", "add", &public])?;
    let (meanwhile, joined) = thread::scope(|scope| {
        let load = scope.spawn(|| quipu(&load));
        let joined = node.join(options.kills);
        (load.join(), joined)
    });
    let meanwhile = meanwhile.map_err(|_| anyhow::anyhow!("the load has panicked"))??;
    println!("meanwhile  {}", latencies(&meanwhile));
    println!(
        "joined in {:.1} s, killed {} times on the way",
        joined?.as_secs_f32(),
        node.begun()?.saturating_sub(1)
    );

    println!("\n== every copy, from the genesis alone");
    quipu(&["network", "down"])?;
    node.stop()?;
    let genesis = network.join("genesis.toml").display().to_string();
    for dir in ["node1", "node2", "node3"]
        .map(|name| network.join(name))
        .iter()
        .chain([&node.dir])
    {
        let report = quipu(&["verify", &dir.display().to_string(), "--genesis", &genesis, "--partial"])?;
        let open = report
            .pointer("/unchecked")
            .and_then(Value::as_array)
            .map_or(0, Vec::len);
        println!(
            "{}: ok up to block {}, {open} things left open",
            dir.display(),
            field(&report, "/height")
        );
    }
    Ok(())
}

/// A value of a report, as people read it.
fn field(report: &Value, pointer: &str) -> String {
    let found = report.pointer(pointer).map(Value::to_string);
    found.unwrap_or_default().replace('"', "")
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

/// The node that comes; ended with this.
struct Newcomer {
    program: PathBuf,
    dir: PathBuf,
    process: Option<Child>,
}

impl Newcomer {
    fn make(programs: &Path, folder: &Path, network: &Path) -> anyhow::Result<Self> {
        let (program, dir) = (programs.join("quipu-node"), folder.join("newcomer"));
        let address = UdpSocket::bind("127.0.0.1:0")?.local_addr()?.to_string();
        let mut init = Command::new(&program);
        init.args(["init", "--name", "newcomer", "--address", &address, "--dir"])
            .arg(&dir)
            .stdout(Stdio::null());
        ensure!(command::succeeds(&mut init)?, "`{}` failed", command::shown(&init));
        fs::copy(network.join("genesis.toml"), dir.join("genesis.toml"))?;
        // However short the chain is.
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
        self.process = Some(run.spawn().context("the new node does not start")?);
        Ok(())
    }

    fn log(&self) -> anyhow::Result<String> {
        Ok(fs::read_to_string(self.dir.join("log"))?)
    }

    /// How often it has begun to take a snapshot.
    fn begun(&self) -> anyhow::Result<usize> {
        Ok(self.log()?.matches(BEGUN).count())
    }

    /// Runs it until it has the snapshot, killed again and again, each time a little later.
    fn join(&mut self, kills: u32) -> anyhow::Result<Duration> {
        let since = Instant::now();
        for kill in 1..=kills {
            self.start()?;
            thread::sleep(Duration::from_millis(500).saturating_mul(kill));
            if self.log()?.contains(WHOLE) {
                break;
            }
            self.kill()?;
        }
        if self.process.is_none() {
            self.start()?;
        }
        while !self.log()?.contains(WHOLE) {
            ensure!(
                since.elapsed() < LONGEST,
                "the new node gets no snapshot:\n{}",
                self.log()?
            );
            thread::sleep(Duration::from_millis(20));
        }
        Ok(since.elapsed())
    }

    fn kill(&mut self) -> anyhow::Result<()> {
        if let Some(mut process) = self.process.take() {
            process.kill()?;
            process.wait()?;
        }
        Ok(())
    }

    /// Ends it in good order.
    fn stop(&mut self) -> anyhow::Result<()> {
        if let Some(mut process) = self.process.take() {
            command::answer("kill", [process.id().to_string()]);
            process.wait()?;
        }
        Ok(())
    }
}

impl Drop for Newcomer {
    fn drop(&mut self) {
        let _gone = self.kill();
    }
}
