//! `cargo xtask bench soak`: a long, mixed load, under which memory, threads, files and latency should level off.
//!
//! Three pruning nodes get reads and writes of 10,000 keys, and writes of new ones. Beside those run proofs, watchers that
//! reconnect, puts through a gateway, and a mirror that follows.

use std::collections::BTreeMap;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use quipu_testkit::Process;
use serde_json::Value;

use super::gateway::RunningGateway;
use super::network::Network;
use super::nodes::Nodes;
use super::random_puts::RandomPuts;
use super::report::{Metric, field, median};
use super::testbed::Testbed;
use super::{Programs, node_count};
use crate::check::Outcome;
use crate::cleanup::CleanupGuard;

const OLD_KEYS: &str = "--workload mixed --keys uniform --key-count 10000 --key-space old --rate 400";
const NEW_KEYS: &str = "--keys random --rate 50";
/// The pause between two rounds of a proof, a watch and puts through the gateway.
const PAUSE: Duration = Duration::from_secs(1);
const WATCH_TIMEOUT: Duration = Duration::from_secs(30);
const GATEWAY_PUTS: u32 = 5;
const PRUNINGS: &str = "node prunings";
/// A node keeps the blocks of the last 20 minutes at most, for protection against replays.
const PRUNED_WITHIN_SECONDS: u32 = 1800;

#[derive(clap::Args)]
pub(crate) struct SoakOptions {
    #[command(flatten)]
    programs: Programs,
    /// Number of samples.
    #[arg(long, value_name = "N", default_value_t = 60, value_parser = clap::value_parser!(u32).range(4..))]
    samples: u32,
    /// Duration of the load before each sample.
    #[arg(long, value_name = "N", default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..=120))]
    seconds: u32,
}

/// Figures by name.
type Sample = BTreeMap<String, f64>;

pub(super) fn run(root: &Path, options: &SoakOptions) -> anyhow::Result<()> {
    let quipu = options.programs.quipu(root)?;
    let engine = options.programs.engine.as_deref();
    CleanupGuard::scope("soak", &quipu, |folder| {
        let network = Network::new(&quipu, folder.join("network")).with_engine(engine);
        let configure =
            |config: String| format!("cores = 16\n{}", config.replace("keep_blocks = 0", "keep_blocks = 1000"));
        network.start_configured(node_count(engine, "3"), configure)?;
        let nodes = Nodes::of(&network)?;
        let testbed = Testbed { root, network, nodes, seconds: options.seconds, size_percent: 100 };
        let gateway = RunningGateway::start(&testbed, &[]);
        let database = folder.join("mirror.db");
        let mirror = testbed.network.command(&["mirror", &database.to_string_lossy(), "--follow"]);
        let mirror = Process::spawn(mirror, &folder.join("mirror.log"));
        let mut samples = Vec::new();
        for number in 1..=options.samples {
            let report = load(&testbed, &gateway)?;
            ensure!(mirror.exit_status().is_none(), "the mirror has exited: {}", mirror.log());
            let sample = sample(&testbed, &report, [("gateway", gateway.id()), ("mirror", mirror.id())])?;
            let figures = Vec::from_iter(sample.iter().map(|(name, value)| format!("{name} {value:.0}")));
            println!("{number:3}: {}", figures.join("; "));
            samples.push(sample);
        }
        println!("\n{}", summary(&samples));
        let has_pruned = samples.last().and_then(|sample| sample.get(PRUNINGS)).is_some_and(|count| *count > 0.0);
        ensure!(
            has_pruned || options.samples.saturating_mul(options.seconds) < PRUNED_WITHIN_SECONDS,
            "no node has pruned"
        );
        Ok(())
    })
}

/// A short run for the full tier.
pub(crate) fn check(root: &Path, programs: &Path) -> anyhow::Result<Outcome> {
    let programs = Programs { programs: Some(programs.to_owned()), engine: None };
    run(root, &SoakOptions { programs, samples: 4, seconds: 2 })?;
    Ok(Outcome::Passed)
}

/// Runs all loads for one sample, and returns the report of that on the old keys.
fn load(testbed: &Testbed<'_>, gateway: &RunningGateway) -> anyhow::Result<Value> {
    let network = &testbed.network;
    let bench = |options: &str| {
        let report = network.bench(&format!("{options} --seconds {}", testbed.seconds))?;
        ensure!(["/failed", "/unresolved"].map(|count| field(&report, count)) == ["0", "0"], "writes failed: {report}");
        Ok(report)
    };
    let token = std::fs::read_to_string(RunningGateway::dir(testbed).join("token"))?;
    let bearer = format!("Bearer {}", token.trim());
    let random = RandomPuts::new();
    thread::scope(|scope| {
        let loads = [OLD_KEYS, NEW_KEYS].map(|options| scope.spawn(move || bench(options)));
        while !loads.iter().all(thread::ScopedJoinHandle::is_finished) {
            let mut watcher = network.command(&["watch", "--limit", "1"]);
            let watcher = Process::adopt(watcher.stdout(std::process::Stdio::null()).spawn()?);
            for _ in 0..GATEWAY_PUTS {
                put_through(gateway, &bearer, &random)?;
            }
            network.run(&["get", "soak/gateway", "--proof"])?;
            thread::sleep(PAUSE);
            // If the loads have ended, the watcher needs another write.
            let started = Instant::now();
            while watcher.exit_status().is_none() && started.elapsed() < WATCH_TIMEOUT {
                put_through(gateway, &bearer, &random)?;
            }
            ensure!(watcher.exit_status().is_some_and(|status| status.success()), "a watcher got no event");
        }
        let [old, new] = loads.map(|load| load.join().map_err(|_panic| anyhow!("a load's thread panicked"))?);
        new.and(old)
    })
}

fn put_through(gateway: &RunningGateway, bearer: &str, random: &RandomPuts) -> anyhow::Result<()> {
    let (key, value) = random.draw();
    let body = format!(r#"{{"operations":[{{"op":"put","key":"soak/gateway","value":"{value}"}}]}}"#);
    let key = format!("\"{key}\"");
    let headers = [("Authorization", bearer), ("Idempotency-Key", &key), ("Content-Type", "application/json")];
    let response = quipu_testkit::http::request(&gateway.address, "POST /v1/apply", &headers, body.as_bytes())?;
    ensure!(response.status == 200, "the gateway refused a put: {}", response.text());
    Ok(())
}

/// Of the nodes, the highest figure counts.
fn sample(testbed: &Testbed<'_>, report: &Value, services: [(&str, u32); 2]) -> anyhow::Result<Sample> {
    let p99 = Metric::At("/latency_us/p99").read(report).context("the report has no latency")?;
    let mut sample = Sample::from([("p99 of a write, ms".to_owned(), p99 / 1000.0)]);
    let mut record = |name: String, value: f64| {
        let highest = sample.entry(name).or_default();
        *highest = highest.max(value);
    };
    let nodes = testbed.nodes.usage()?.into_iter().map(|usage| ("node", usage.pid.unsigned_abs()));
    for (name, pid) in nodes.chain(services) {
        let process = procfs::process::Process::new(pid.try_into()?)?;
        let status = process.status()?;
        record(format!("{name} MiB"), status.vmrss.unwrap_or(0) as f64 / 1024.0);
        record(format!("{name} threads"), status.threads as f64);
        record(format!("{name} open files"), process.fd_count()? as f64);
    }
    for node in std::fs::read_dir(&testbed.network.dir)? {
        let node = node?.path();
        let files = std::fs::read_dir(node.join("data")).into_iter().flatten().flatten();
        let sizes = Vec::from_iter(files.filter_map(|file| Some(file.metadata().ok()?.len())));
        record("node stored files".to_owned(), sizes.len() as f64);
        record("node stored MiB".to_owned(), (sizes.iter().sum::<u64>() >> 20) as f64);
        let log = std::fs::read_to_string(node.join("node.log")).unwrap_or_default();
        record(PRUNINGS.to_owned(), log.matches("pruned the transactions").count() as f64);
    }
    Ok(sample)
}

/// The median of each figure in each quarter of the run.
fn summary(samples: &[Sample]) -> String {
    let line = |name: &String| {
        let quarters = samples.chunks(samples.len().div_ceil(4));
        let medians = quarters.filter_map(|quarter| median(quarter.iter().filter_map(|it| it.get(name).copied())));
        format!("{name:22}") + &String::from_iter(medians.map(|median| format!("{median:9.0}")))
    };
    let lines = samples.first().into_iter().flat_map(Sample::keys).map(line);
    Vec::from_iter(["Medians of the four quarters".to_owned()].into_iter().chain(lines)).join("\n")
}
