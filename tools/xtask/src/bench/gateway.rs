//! `cargo xtask bench gateway`: the rate and the latency of puts through `quipu gateway`, relative to the Rust client.

mod callers;

use std::io::Write;
use std::num::NonZeroU32;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quipu_testkit::{Process, reserve_address};

use super::network::Network;
use super::nodes::Nodes;
use super::report::{Figures, Metric, field, median};
use super::usage::cpu_seconds;
use super::{Programs, http};
use crate::cleanup::CleanupGuard;

const CALLERS: usize = 256;
/// The duration of a run with one caller.
const LONE_SECONDS: u32 = 1;

#[derive(clap::Args)]
pub(crate) struct GatewayOptions {
    #[command(flatten)]
    programs: Programs,
    /// Number of rounds. Every other round measures the gateway first.
    #[arg(long, value_name = "N", default_value = "5")]
    rounds: NonZeroU32,
    /// Duration of each run with 256 callers.
    #[arg(long, value_name = "N", default_value = "4")]
    seconds: NonZeroU32,
}

/// The result of one run.
struct Run {
    rate: f64,
    p50_ms: f64,
}

/// A running gateway. Dropping it kills the process.
struct Gateway {
    process: Process,
    address: String,
    token: String,
    /// The random text from which its callers cut their values.
    text: String,
}

pub(super) fn run(root: &Path, options: &GatewayOptions) -> anyhow::Result<()> {
    let quipu = options.programs.quipu(root)?;
    let mut figures = Figures::default();
    CleanupGuard::scope("gateway", &quipu, |folder| {
        let network = Network::new(&quipu, folder.join("net"));
        network.start("3")?;
        let nodes = Nodes::of(&network)?;
        let gateway = Gateway::start(&network, &folder.join("gateway"))?;
        for round in 0..options.rounds.get() {
            let mut compare = |subject, callers, seconds| {
                let direct = || {
                    nodes
                        .wait_until_idle()
                        .and_then(|_| run_client(&network, callers, seconds))
                };
                let first = round.is_multiple_of(2).then(direct).transpose()?;
                nodes.wait_until_idle()?;
                let through = gateway.run(callers, seconds, |name, value| figures.add(subject, name, value))?;
                anyhow::Ok((first.map_or_else(direct, Ok)?, through))
            };
            let (direct, through) = compare("load", CALLERS, options.seconds.get())?;
            let (lone_direct, lone_through) = compare("lone", 1, LONE_SECONDS)?;
            let (added, fsync) = (lone_through.p50_ms - lone_direct.p50_ms, fsync_ms(folder)?);
            for (subject, name, value) in [
                ("load", "puts a second, client", direct.rate),
                ("load", "puts a second, gateway", through.rate),
                ("load", "rate relative to the client", through.rate / direct.rate),
                ("lone", "p50 ms, client", lone_direct.p50_ms),
                ("lone", "p50 ms, gateway", lone_through.p50_ms),
                ("lone", "p50 ms, one fsync", fsync),
                ("lone", "added ms", added),
                ("lone", "added ms beyond one fsync", added - fsync),
            ] {
                figures.add(subject, name, value);
            }
        }
        drop(gateway);
        network.stop()
    })?;
    figures.print_medians();
    Ok(())
}

/// Sends puts with the Rust client.
fn run_client(network: &Network, callers: usize, seconds: u32) -> anyhow::Result<Run> {
    // With 1 MiB, all but the first 1,024 puts are signed during the run. That would only disturb a lone client,
    // whose latency never includes signing.
    let memory = if callers > 1 { " --memory 1" } else { "" };
    let report = network.bench(&format!(
        "--keys random --clients {callers} --seconds {seconds}{memory}"
    ))?;
    ensure!(field(&report, "/failed") == "0", "puts were refused: {report}");
    let read = |at| {
        Metric::At(at)
            .read(&report)
            .with_context(|| format!("the report has no {at}"))
    };
    Ok(Run {
        rate: read("/rate")?,
        p50_ms: read("/latency_us/p50")? / 1e3,
    })
}

/// The median time to append about as much as one signed put to a file in `folder`, and to sync it.
fn fsync_ms(folder: &Path) -> anyhow::Result<f64> {
    let (mut file, mut times) = (tempfile::tempfile_in(folder)?, Vec::new());
    for _ in 0..200 {
        let started = Instant::now();
        file.write_all(&[1; 512])?;
        file.sync_data()?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    median(times).context("no fsync was timed")
}

impl Gateway {
    fn start(network: &Network, dir: &Path) -> anyhow::Result<Self> {
        let address = reserve_address().to_string();
        // The log has its default format, text.
        let mut command = network.command(&["gateway", "--output", "text", "--listen", &address]);
        command.arg("--dir").arg(dir);
        let process = Process::spawn(command, &dir.with_extension("log"));
        process.wait_until("the gateway is ready", || {
            http::connect(&address).is_ok_and(|mut stream| http::get(&mut stream, "/readyz").is_ok())
        });
        let token = std::fs::read_to_string(dir.join("token"))?.trim().to_owned();
        Ok(Self {
            process,
            address,
            token,
            text: callers::random_text()?,
        })
    }

    /// Sends puts through the gateway, and passes the CPU time of both ends to `report`.
    fn run(&self, callers: usize, seconds: u32, mut report: impl FnMut(&str, f64)) -> anyhow::Result<Run> {
        let cpu = |pid: u32| cpu_seconds(&procfs::process::Process::new(i32::try_from(pid)?)?.stat()?);
        let (gateway, own) = (self.process.id(), std::process::id());
        let before = [("gateway", gateway, cpu(gateway)?), ("callers", own, cpu(own)?)];
        let (latencies, elapsed) = callers::run(self, callers, Duration::from_secs(seconds.into()))?;
        let puts = f64::from(u32::try_from(latencies.len())?);
        for (name, pid, before) in before {
            report(&format!("cpu us a put, {name}"), (cpu(pid)? - before) * 1e6 / puts);
        }
        Ok(Run {
            rate: puts / elapsed.as_secs_f64(),
            p50_ms: median(latencies.iter().map(Duration::as_secs_f64)).context("no put was sent")? * 1e3,
        })
    }
}
