//! `cargo xtask bench latency`: compares two builds on a machine whose speed drifts. Each build has its own network,
//! and their clients take short turns, so that drift affects both alike.
//!
//! One client runs at a time, while the other is paused with SIGSTOP. Rates and tail latencies include those pauses and
//! are not shown. CPU time includes what a network uses while it is idle.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};
use quipu_testkit::Process;
use rustix::process::Signal;
use serde_json::Value;

use super::network::Network;
use super::report::Metric;
use super::{Programs, node_count};
use crate::cleanup::CleanupGuard;

/// The length of a turn: much longer than a put, and much shorter than the drift in the machine's speed.
const TURN: Duration = Duration::from_millis(150);
/// The command of each client. It must finish within a minute, before the idle network's scrubbers start.
const LOAD: [&str; 5] = ["bench", "--clients", "1", "--transactions", "5000"];
/// The figures that the pauses do not distort.
const FIGURES: [(&str, Metric); 3] = [
    ("p50, us", Metric::At("/latency_us/p50")),
    ("p90, us", Metric::At("/latency_us/p90")),
    ("cpu us a transaction, all processes", Metric::ProcessSum("cpu_us_per_transaction")),
];

#[derive(clap::Args)]
pub(crate) struct LatencyOptions {
    #[command(flatten)]
    programs: Programs,
    /// The folder with the programs of the other build.
    #[arg(long, value_name = "DIR")]
    against: PathBuf,
}

pub(super) fn run(root: &Path, LatencyOptions { programs, against }: &LatencyOptions) -> anyhow::Result<()> {
    let other = against.join("quipu");
    let ours = programs.quipu(root)?;
    CleanupGuard::scope("latency", &ours, |folder| compare(&other, &ours, programs.engine.as_deref(), folder))
}

/// Compares one client's puts with the programs `other` and `ours`, on networks in `folder`. Only `ours` gets
/// the `engine`.
fn compare(other: &Path, ours: &Path, engine: Option<&str>, folder: &Path) -> anyhow::Result<()> {
    let networks =
        [Network::new(other, folder.join("other")), Network::new(ours, folder.join("ours")).with_engine(engine)];
    let nodes = node_count(engine, "3");
    println!("\n== {nodes} nodes, put, 1 client, in turns of {TURN:?}");
    for network in &networks {
        network.start(nodes)?;
    }
    let mut clients = Vec::new();
    let report = |network: &Network| network.dir.with_extension("json");
    for network in &networks {
        let file = File::create(report(network))?;
        clients.push(Process::adopt(network.command(&LOAD).stdout(file).spawn()?));
    }
    take_turns(&clients)?;
    let [other, ours] = networks.map(|network| std::fs::read(report(&network)));
    print(&serde_json::from_slice(&other?)?, &serde_json::from_slice(&ours?)?)
}

/// Runs the clients in turns until all have finished.
fn take_turns(clients: &[Process]) -> anyhow::Result<()> {
    let running = || clients.iter().filter(|client| client.exit_status().is_none());
    running().for_each(|client| client.signal(Signal::STOP));
    while running().next().is_some() {
        for client in running() {
            client.resume();
            thread::sleep(TURN);
            client.signal(Signal::STOP);
        }
    }
    for status in clients.iter().filter_map(Process::exit_status) {
        ensure!(status.success(), "a client failed: {status}");
    }
    Ok(())
}

fn print(other: &Value, ours: &Value) -> anyhow::Result<()> {
    println!("{:36} {:>10} {:>10}", "", "other", "ours");
    for (figure, metric) in &FIGURES {
        let both = metric.read(other).zip(metric.read(ours));
        let (other, ours) = both.with_context(|| format!("a report has no '{figure}'"))?;
        println!("{figure:36} {other:>10.0} {ours:>10.0}  x {:.2}", ours / other);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Succeeds once it and the other script have each seen the other one paused.
    const WATCH: &str = r#"
echo $$ >"$0"
for look in $(seq 500); do
    [ -s "$1" ] && grep -qs stopped "/proc/$(cat "$1")/status" && : >"$0.saw"
    [ -e "$0.saw" ] && [ -e "$1.saw" ] && exit 0
    sleep 0.02
done
exit 1
"#;

    #[test]
    fn each_runs_while_the_other_is_stopped_and_a_failure_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let shell = |words: &[&str]| {
            let child = Command::new("sh").arg("-c").args(words).current_dir(&dir).spawn();
            Process::adopt(child.unwrap())
        };
        take_turns(&[shell(&[WATCH, "a", "b"]), shell(&[WATCH, "b", "a"])]).unwrap();
        let error = take_turns(&[shell(&["exit 0"]), shell(&["exit 5"])]).unwrap_err();
        assert_eq!(error.to_string(), "a client failed: exit status: 5");
    }
}
