//! `cargo xtask bench proofs`: the time for a proof of the latest state on a busy ledger, relative to a certified put.
//!
//! The two commands alternate beside the load. Each time includes the start of `quipu` and its connection.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};

use super::network::Network;
use super::report::{Metric, field};
use super::{HEADLINE, Programs, node_count};
use crate::cleanup::CleanupGuard;

const CERTIFIED_PUT: [&str; 6] = ["tx", "put", "proven", "value", "--wait", "certified"];
const PROOF: [&str; 3] = ["get", "proven", "--proof"];
/// The ledger counts as busy if it makes a block within this time.
const PAUSE: Duration = Duration::from_millis(50);

#[derive(clap::Args)]
pub(crate) struct ProofsOptions {
    #[command(flatten)]
    programs: Programs,
    /// Duration of each load, up to 120.
    #[arg(long, value_name = "N", default_value_t = 15, value_parser = clap::value_parser!(u32).range(1..=120))]
    seconds: u32,
}

pub(super) fn run(root: &Path, ProofsOptions { programs, seconds }: &ProofsOptions) -> anyhow::Result<()> {
    let quipu = programs.quipu(root)?;
    let engine = programs.engine.as_deref();
    CleanupGuard::scope("proofs", &quipu, |folder| {
        let network = Network::new(&quipu, folder.join("network")).with_engine(engine);
        network.start(node_count(engine, "3"))?;
        println!("{:>12} {:>8} {:>18} {:>10}", "writes/s", "samples", "certified put, ms", "proof, ms");
        for limit in ["--rate 1000", ""] {
            measure(&network, &format!("{HEADLINE} --seconds {seconds} {limit}"))?;
        }
        Ok(())
    })
}

/// Prints the medians beside a run of `quipu bench` with these options.
fn measure(network: &Network, load: &str) -> anyhow::Result<()> {
    let mut puts = Vec::new();
    let mut proofs = Vec::new();
    let report = thread::scope(|scope| {
        let load = scope.spawn(|| network.bench(load));
        // The load pauses while it signs, and while it writes its report.
        let mut was_busy = false;
        while !load.is_finished() {
            let pair =
                was_busy.then(|| anyhow::Ok((time(network, &CERTIFIED_PUT)?, time(network, &PROOF)?))).transpose()?;
            was_busy = is_busy(network)?;
            if let Some((put, proof)) = pair.filter(|_| was_busy) {
                puts.push(put);
                proofs.push(proof);
            }
        }
        load.join().map_err(|_panic| anyhow!("the load's thread panicked"))?
    })?;
    let rate = Metric::At("/rate").read(&report).context("the report has no rate")?;
    let samples = puts.len();
    let [put, proof] = [puts, proofs].map(median_ms);
    let (put, proof) = put.zip(proof).context("the load ended before the first sample; raise --seconds")?;
    println!("{rate:>12.0} {samples:>8} {put:>18.1} {proof:>10.1}  x {:.2}", proof / put);
    Ok(())
}

/// Whether the chain grows. After a proof, an idle one does not.
fn is_busy(network: &Network) -> anyhow::Result<bool> {
    let height = || anyhow::Ok(field(&network.run(&["scan", "none/"])?, "/height"));
    let before = height()?;
    thread::sleep(PAUSE);
    Ok(height()? != before)
}

fn time(network: &Network, arguments: &[&str]) -> anyhow::Result<Duration> {
    let started = Instant::now();
    network.run(arguments)?;
    Ok(started.elapsed())
}

fn median_ms(mut times: Vec<Duration>) -> Option<f64> {
    times.sort_unstable();
    times.get(times.len() / 2).map(|time| time.as_secs_f64() * 1000.0)
}
