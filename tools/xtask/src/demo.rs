//! `cargo xtask demo`: starts three nodes, imports a real data set, queries it with SQL, makes payments, sets rules,
//! kills the leader during an import, verifies the three copies, detects a flipped byte, and has witnesses refuse a
//! forged history.
//!
//! Each step prints its command and its output. The demo fails as soon as a step's result is not the expected one.

mod corrupt;
mod forgery;
mod keep;
pub(crate) mod payments;
mod rules;
pub(crate) mod runner;
mod sql;
pub(crate) mod unoptimised_test;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use runner::Runner;
use serde_json::Value;

use crate::check::Outcome;
use crate::cleanup::CleanupGuard;
use crate::command;
use crate::programs::{self, Profile};

/// A package that appears once in [`PACKAGES`] and twice in [`UPDATES`].
const KEY: &str = "libactivemq-java";
pub(crate) const PACKAGES: &str = "tools/data/debian-packages.ndjson";
const UPDATES: &str = "tools/data/debian-security-updates.ndjson";
pub(crate) const RULES: &str = "tools/data/trade-rules.toml";
const NODES: [&str; 3] = ["node1", "node2", "node3"];
/// The exit code of `quipu verify` if it finds a problem.
const VERIFICATION_FAILED: i32 = 3;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Leave the network running, and print its explorer's address and commands to try.
    #[arg(long)]
    keep: bool,
    /// Build the programs as released. The first such build takes much longer.
    #[arg(long, conflicts_with = "programs")]
    release: bool,
    /// Use the programs in this folder instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
}

/// `cargo xtask demo`.
pub(crate) fn run(root: &Path, options: &Options) -> anyhow::Result<()> {
    let profile = if options.release { Profile::Release } else { Profile::Dev };
    let programs = programs::given_or_built(root, options.programs.as_deref(), profile)?;
    let guard = CleanupGuard::new("demo", &programs.join("quipu"))?;
    let folder = guard.folder().to_owned();
    let runner = Runner::new(root, &programs, &folder);
    let started = Instant::now();
    let result = run_steps(&runner);
    let cleaned = guard.finish(options.keep || result.is_err());
    result.with_context(|| {
        format!("the demo failed; its nodes are stopped, and its files are in {}", folder.display())
    })?;
    cleaned?;
    if options.keep {
        keep::restart(&runner)?.print();
    } else {
        println!(
            "\nDone in {} s. The nodes are stopped and their files removed; `--keep` leaves them running.",
            started.elapsed().as_secs()
        );
    }
    if programs::find_unoptimised(&programs).is_some() {
        println!("\nThe demo's programs are unoptimised. Do not run them in production, and do not measure them.");
    }
    println!("\nTo build and install the optimised programs, run:\n\n    cargo xtask install");
    Ok(())
}

/// Tests the demo, and everything that `--keep` tells the user to try.
pub(crate) fn check(root: &Path, programs: &Path) -> anyhow::Result<Outcome> {
    if command::output_of("curl", ["--version"]).is_none() {
        return Ok(Outcome::Skipped("curl is not installed"));
    }
    let guard = CleanupGuard::new("demo", &programs.join("quipu"))?;
    let runner = Runner::new(root, programs, guard.folder());
    let checked = run_steps(&runner).and_then(|()| {
        let result = keep::restart(&runner)?;
        let explorer = format!("curl -sSf {} | grep -q '<title>'", result.explorer);
        let script = [result.commands, vec![explorer, result.stop]].concat().join("; ");
        command::run(Command::new("sh").args(["-ec", &script]))
    });
    guard.finish(false)?;
    checked.map(|()| Outcome::Passed)
}

fn run_steps(runner: &Runner) -> anyhow::Result<()> {
    start(runner)?;
    import(runner)?;
    read(runner)?;
    sql::run(runner)?;
    payments::run(runner)?;
    rules::run(runner)?;
    let killed = kill_the_leader(runner)?;
    restart_node(runner, &killed)?;
    stop(runner)?;
    verify(runner)?;
    detect_corruption(runner)?;
    forgery::run(runner)
}

fn start(runner: &Runner) -> anyhow::Result<()> {
    runner.heading("A network of three nodes, each a process of its own");
    runner.exports().iter().for_each(|line| println!("$ {line}"));
    runner.show(&["network", "up", "--nodes", "3", "--dir", runner.network(), "--detach"])?;
    runner.show(&["network", "status"])?;
    pids(runner).map(drop)
}

/// Returns the process ids of the nodes, which must all be running.
fn pids(runner: &Runner) -> anyhow::Result<Vec<u64>> {
    let status = runner.json(&["network", "status"])?;
    let pids = Vec::from_iter(nodes(&status).filter_map(|node| node.get("pid")?.as_u64()));
    ensure!(pids.len() == NODES.len(), "expected three running nodes: {status}");
    Ok(pids)
}

/// Imports the data set, as one signed transaction for each record.
fn import(runner: &Runner) -> anyhow::Result<()> {
    runner.heading("300 packages of Debian, then 120 security updates, each record a signed transaction");
    runner.show(&["tx", "import", PACKAGES, "--key", "package"])?;
    runner.show(&["tx", "import", UPDATES, "--key", "package"])?;
    Ok(())
}

/// Shows a block, a value and its history, and compares them with the imported files.
fn read(runner: &Runner) -> anyhow::Result<()> {
    runner.heading("Blocks, reads, history");
    let entry = runner.json(&["get", KEY])?;
    let height = text(&entry, "/version/height")?;
    runner.show(&["block", "show", &height])?;
    runner.show(&["get", KEY])?;
    runner.show(&["scan", "liba", "--limit", "5"])?;
    runner.show(&["history", KEY])?;
    let latest = runner.last_record(UPDATES, "package", KEY)?;
    let value = text(&entry, "/value")?;
    ensure!(is_same_record(&value, &latest), "the value of {KEY} is not the last record of the file, but {value}");
    expect_history(runner, 3)
}

/// Whether `value` is the JSON of `record`, with its fields in any order.
fn is_same_record(value: &str, record: &Value) -> bool {
    serde_json::from_str::<Value>(value).is_ok_and(|value| value == *record)
}

fn expect_history(runner: &Runner, count: usize) -> anyhow::Result<()> {
    let history = runner.json(&["history", KEY, "--limit", "100000"])?;
    let entries =
        history.pointer("/entries").and_then(Value::as_array).context("the output of `history` has no entries")?;
    ensure!(entries.len() == count, "{KEY} was written {count} times, but its history has {} entries", entries.len());
    Ok(())
}

/// Sends SIGKILL to the leader while an import runs, and returns the name of that node.
fn kill_the_leader(runner: &Runner) -> anyhow::Result<String> {
    runner.heading("The leader is killed during an import, and nothing is lost");
    // A fast machine may finish the import before the kill. If so, try again with a larger file.
    let mut written = 3_usize;
    for times in [10_usize, 40, 160, 640] {
        let file = runner.write_repeated(&[PACKAGES, UPDATES], times)?;
        println!("(both files, {times} times over, to keep the network busy for a while)");
        let before = runner.height()?;
        let import = runner.spawn(&["tx", "import", &file, "--key", "package"])?;
        runner.wait_until("the import has started", || Ok(runner.height()? > before))?;
        let status = runner.json(&["network", "status"])?;
        let leader = nodes(&status).find(|node| text(node, "/role").is_ok_and(|role| role == "leader"));
        let leader = leader.context("the network has no leader")?;
        let name = text(leader, "/name")?;
        let pid = leader.get("pid").and_then(Value::as_u64);
        let was_running = import.is_running();
        if was_running {
            runner.kill(pid.context("the status has no process id for the leader")?)?;
        }
        let output = import.expect_success()?;
        print!("{output}");
        written = written.saturating_add(times.saturating_mul(3));
        if was_running {
            expect_history(runner, written)?;
            println!("(every record is there exactly once: {written} entries in the history of {KEY})");
            runner.show(&["network", "status"])?;
            return Ok(name);
        }
        println!("(the import finished before the kill; trying again with a larger file)");
    }
    bail!("the import ends before the leader can be killed, even with the largest file")
}

/// Restarts the killed node, and waits until it has caught up.
fn restart_node(runner: &Runner, killed: &str) -> anyhow::Result<()> {
    runner.heading("The killed node restarts and catches up");
    runner.show(&["network", "start", killed])?;
    runner.wait_until("all three nodes have executed the same tip", || {
        let status = runner.json(&["network", "status"])?;
        let heights = |node: &Value| Some((text(node, "/tip").ok()?, text(node, "/executed").ok()?));
        let all_heights: Option<Vec<_>> = nodes(&status).map(heights).collect();
        Ok(all_heights.is_some_and(|all_heights| all_heights.len() == NODES.len() && all_equal(&all_heights)))
    })?;
    runner.show(&["network", "status"])?;
    runner.show(&["get", KEY, "--consistency", "linearizable"])?;
    Ok(())
}

fn stop(runner: &Runner) -> anyhow::Result<()> {
    runner.heading("The network stops");
    let pids = pids(runner)?;
    runner.show(&["network", "down"])?;
    runner.wait_until("every node process has exited", || {
        let alive = |pid: &u64| command::output_of("sh", ["-c", &format!("kill -0 {pid} && echo yes")]).is_some();
        Ok(!pids.iter().any(alive))
    })
}

/// Verifies each node's copy offline, as an auditor would.
fn verify(runner: &Runner) -> anyhow::Result<()> {
    runner.heading("An auditor verifies all three copies, offline");
    let mut tips = Vec::new();
    for node in NODES {
        let data = runner.in_network(&format!("{node}/data"));
        let genesis = runner.in_network("genesis.toml");
        runner.show(&["verify", &data, "--genesis", &genesis])?;
        tips.push(text(&runner.json(&["verify", &data, "--genesis", &genesis])?, "/tip")?);
    }
    ensure!(all_equal(&tips), "the three copies are valid, but their tips differ: {tips:?}");
    Ok(())
}

/// Corrupts one byte of a copy, and expects verification to report the height.
fn detect_corruption(runner: &Runner) -> anyhow::Result<()> {
    runner.heading("One byte of a copy is changed, and verification locates it");
    let data = runner.in_network("node1/data");
    let genesis = runner.in_network("genesis.toml");
    let changed = runner.in_network("changed");
    runner.shell(&["cp", "-r", &data, &changed])?;
    let flipped = corrupt::flip_one_byte(Path::new(&changed), &runner.needles(&[PACKAGES, UPDATES])?)?;
    println!("(one byte changed: {flipped})");
    runner.show_failing(&["verify", &changed, "--genesis", &genesis], VERIFICATION_FAILED)?;
    let report = runner.json_failing(&["verify", &changed, "--genesis", &genesis], VERIFICATION_FAILED)?;
    let findings =
        report.pointer("/findings").and_then(Value::as_array).context("the output of `verify` has no findings")?;
    let first = findings.first().context("`verify` found nothing in the corrupt copy")?;
    let height = text(first, "/height").context("the first finding has no height")?;
    println!("(found at height {height})");
    Ok(())
}

fn nodes(status: &Value) -> impl Iterator<Item = &Value> {
    status.pointer("/nodes").and_then(Value::as_array).into_iter().flatten()
}

fn all_equal<T: PartialEq>(values: &[T]) -> bool {
    values.windows(2).all(|two| two.first() == two.last())
}

/// Returns the string at a JSON pointer.
fn text(value: &Value, pointer: &str) -> anyhow::Result<String> {
    let found = value.pointer(pointer).and_then(Value::as_str);
    Ok(found.with_context(|| format!("no `{pointer}` in {value}"))?.to_owned())
}
