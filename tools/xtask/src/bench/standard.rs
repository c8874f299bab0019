//! The standard set of `quipu bench` runs on one and three nodes. The results are saved as JSON and HTML.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::network::Network;
use super::report::field;
use super::{HEADLINE, Programs, host, interleaved};
use crate::cleanup::CleanupGuard;
use crate::{command, setup};

const SECONDS_PER_RUN: u32 = 6;
const NETWORK_SIZES: [&str; 2] = ["3", "1"];
/// The name of the run with the headline workload. It comes first, on a network of its own.
const HEADLINE_RUN: &str = "3 nodes, headline";

/// The name of each other run, which starts with its number of nodes, and its arguments to `quipu bench`.
const RUNS: [(&str, &str); 9] = [
    ("3 nodes, put, 1 client", "--clients 1"),
    ("3 nodes, put, 64 clients", "--clients 64"),
    ("3 nodes, put, 1024 clients", "--clients 1024"),
    ("3 nodes, put, 2000 a second", "--rate 2000 --clients 4096"),
    (
        "3 nodes, put zipf, 256 clients",
        "--clients 256 --keys zipf --key-count 100000",
    ),
    (
        "3 nodes, transfer zipf, 64 clients",
        "--workload transfer --clients 64 --keys zipf --key-count 1000",
    ),
    ("3 nodes, mixed, 256 clients", "--workload mixed --clients 256"),
    ("1 node, put, 1 client", "--clients 1"),
    ("1 node, put, 1024 clients", "--clients 1024"),
];

#[derive(clap::Args)]
pub(crate) struct StandardOptions {
    #[command(flatten)]
    programs: Programs,
    /// The engine of the nodes (default: raft). The programs of --against always run Raft, so pass the same build there
    /// to compare the engines.
    #[arg(long, value_parser = ["raft", "paxos"])]
    engine: Option<String>,
    /// Do only the runs whose name contains this text.
    #[arg(long, value_name = "PART", default_value = "")]
    name: String,
    /// Instead of the standard set, compare one client's latency with that of the programs in this folder. The two
    /// builds take short turns, which shows differences of a few percent even on a noisy machine.
    #[arg(long, value_name = "DIR", conflicts_with = "name")]
    against: Option<PathBuf>,
}

pub(super) fn run(root: &Path, options: &StandardOptions) -> anyhow::Result<()> {
    let quipu = options.programs.quipu(root)?;
    let engine = options.engine.as_deref();
    if let Some(other) = &options.against {
        let compare = |folder: &Path| interleaved::run(&other.join("quipu"), &quipu, engine, folder);
        return CleanupGuard::scope("bench", &quipu, compare);
    }
    let started = Instant::now();
    let runs = CleanupGuard::scope("bench", &quipu, |folder| measure(&quipu, engine, folder, &options.name))?;
    let document = json!({"machine": host::describe(root), "engine": engine.unwrap_or("raft"), "runs": runs});
    let folder = setup::target_directory(root)?.join("bench");
    std::fs::create_dir_all(&folder)?;
    let (saved, page) = (folder.join("bench.json"), folder.join("bench.html"));
    std::fs::write(&saved, format!("{document:#}")).with_context(|| format!("cannot write {}", saved.display()))?;
    let mut render = Command::new(&quipu);
    command::run(render.args(["bench", "--render"]).arg(&saved).arg("--html").arg(&page))?;
    println!("\n{} runs in {} s", runs.len(), started.elapsed().as_secs());
    println!("figures {}\npage    {}", saved.display(), page.display());
    Ok(())
}

/// Does the runs whose name contains `filter`. Other than the headline, runs with the same number of nodes share
/// a network.
fn measure(quipu: &Path, engine: Option<&str>, folder: &Path, filter: &str) -> anyhow::Result<Vec<Value>> {
    let mut results = Vec::new();
    let headline = std::iter::once(("3", vec![(HEADLINE_RUN, HEADLINE)]));
    let networks = headline.chain(NETWORK_SIZES.map(|nodes| (nodes, RUNS.to_vec())));
    for (number, (nodes, mut runs)) in networks.enumerate() {
        runs.retain(|(name, _)| node_count(name) == nodes && name.contains(filter));
        if runs.is_empty() {
            continue;
        }
        println!("\n== a network of {nodes}");
        let network = Network::new(quipu, folder.join(format!("net{number}"))).with_engine(engine);
        network.start(nodes)?;
        for (name, arguments) in runs {
            let report = network.bench(&format!("--seconds {SECONDS_PER_RUN} {arguments}"));
            let report = report.with_context(|| format!("`{name}`"))?;
            println!("{name:36} {}", summary(&report));
            results.push(json!({"name": name, "report": report}));
        }
        network.stop()?;
    }
    ensure!(!results.is_empty(), "no run has '{filter}' in its name");
    Ok(results)
}

fn node_count(name: &str) -> &str {
    name.split(' ').next().unwrap_or_default()
}

fn summary(report: &Value) -> String {
    format!(
        "{:>9}/s  p50 {:>7} us  p99 {:>8} us  failed {:>5}  rejected {:>5}  {:>5} bytes and {:>5} us cpu a transaction",
        field(report, "/rate"),
        field(report, "/latency_us/p50"),
        field(report, "/latency_us/p99"),
        field(report, "/failed"),
        field(report, "/rejected"),
        field(report, "/processes/0/written_per_transaction"),
        field(report, "/processes/0/cpu_us_per_transaction"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_run_has_a_name_of_its_own_that_tells_its_nodes() {
        let mut names = RUNS.map(|(name, _)| name).to_vec();
        assert!(names.iter().all(|name| NETWORK_SIZES.contains(&node_count(name))));
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), RUNS.len());
    }

    #[test]
    fn networks_are_taken_down_where_a_run_fails() {
        // A fake `quipu` that records its arguments, and fails in the second run.
        let folder = tempfile::tempdir().unwrap();
        let quipu = folder.path().join("quipu");
        let script = r#"#!/bin/sh
echo "$*" >>"$(dirname "$0")/asked"
case "$*" in
*"network up"*) mkdir -p "$QUIPU_NETWORK"; : >"$QUIPU_NETWORK/genesis.toml";;
*"clients 64"*) exit 5;;
esac
echo '{}'
"#;
        std::fs::write(&quipu, script).unwrap();
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(&quipu, mode).unwrap();
        let options = StandardOptions {
            programs: Programs {
                programs: Some(folder.path().to_owned()),
            },
            engine: Some("paxos".to_owned()),
            against: None,
            name: "3 nodes, put".to_owned(),
        };
        let error = run(folder.path(), &options).unwrap_err();
        assert!(format!("{error:#}").contains("64 clients"), "{error:#}");
        let asked = std::fs::read_to_string(folder.path().join("asked")).unwrap();
        assert!(asked.lines().next().unwrap().ends_with("--engine paxos"), "{asked}");
        assert!(asked.ends_with("network down\n"), "{asked}");
        assert_eq!(asked.lines().count(), 4, "up, two runs, down: {asked}");
    }
}
