//! `cargo xtask demo`: starts three nodes, imports a real data set, kills the leader during an import, verifies the
//! three copies, and detects a flipped byte.
//!
//! Each step prints its command and its output. The demo fails as soon as a step's result is not the expected one.

mod corrupt;
mod keep;
mod runner;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use crate::check::Outcome;
use crate::cleanup::Keeper;
use crate::setup::Purpose;
use crate::{command, setup};
use runner::Stage;

/// A package that appears once in [`PACKAGES`] and twice in [`UPDATES`].
const KEY: &str = "libactivemq-java";
pub(crate) const PACKAGES: &str = "tools/data/debian-packages.ndjson";
const UPDATES: &str = "tools/data/debian-security-updates.ndjson";
const NODES: [&str; 3] = ["node1", "node2", "node3"];
/// The exit code of `quipu verify` if it finds a problem.
const VERIFICATION_FAILED: i32 = 3;

/// `cargo xtask demo`.
pub(crate) fn run(root: &Path, built: Option<&Path>, keep: bool) -> anyhow::Result<()> {
    let programs = programs(root, built)?;
    let keeper = Keeper::new("demo", &programs.join("quipu"))?;
    let folder = keeper.folder().to_owned();
    let stage = Stage::new(root, &programs, &folder);
    let started = Instant::now();
    let told = tell(&stage);
    let ended = keeper.end(keep || told.is_err());
    told.with_context(|| {
        format!(
            "the demo failed; its nodes are stopped, and its files are in {}",
            folder.display()
        )
    })?;
    ended?;
    if keep {
        keep::restart(&stage)?.print();
    } else {
        println!(
            "\nDone in {} s. The nodes are stopped and their files removed; `--keep` leaves them running.",
            started.elapsed().as_secs()
        );
    }
    Ok(())
}

/// Tests the demo, and everything that `--keep` tells the user to try.
pub(crate) fn check(root: &Path, programs: &Path) -> anyhow::Result<Outcome> {
    if command::answer("curl", ["--version"]).is_none() {
        return Ok(Outcome::Skipped("curl is not installed"));
    }
    let keeper = Keeper::new("demo", &programs.join("quipu"))?;
    let stage = Stage::new(root, programs, keeper.folder());
    let checked = tell(&stage).and_then(|()| {
        let told = keep::restart(&stage)?;
        let explorer = format!("curl -sSf {} | grep -q '<title>'", told.explorer);
        let script = [told.commands, vec![explorer, told.stop]].concat().join("; ");
        command::run(Command::new("sh").args(["-ec", &script]))
    });
    keeper.end(false)?;
    checked.map(|()| Outcome::Passed)
}

/// Returns the folder with both programs: `built` if it is given, or else the target folder, after building them.
pub(crate) fn programs(root: &Path, built: Option<&Path>) -> anyhow::Result<PathBuf> {
    if let Some(folder) = built {
        return folder
            .canonicalize()
            .with_context(|| format!("no folder {}", folder.display()));
    }
    println!("== What the build needs");
    let environment = setup::prepare(root, Purpose::Build, false)?;
    println!("\n== Building the programs. The first build compiles RocksDB, and prints nothing for some minutes.");
    let mut cargo = command::cargo(root, &environment);
    command::run(cargo.args([
        "build",
        "--release",
        "--timings",
        "--bin",
        "quipu",
        "--bin",
        "quipu-node",
    ]))?;
    Ok(setup::target_directory(root)?.join("release"))
}

fn tell(stage: &Stage) -> anyhow::Result<()> {
    start(stage)?;
    import(stage)?;
    read(stage)?;
    let killed = kill_the_leader(stage)?;
    come_back(stage, &killed)?;
    stop(stage)?;
    verify(stage)?;
    flip(stage)
}

fn start(stage: &Stage) -> anyhow::Result<()> {
    stage.chapter("A network of three nodes, each a process of its own");
    stage.exports().iter().for_each(|line| println!("$ {line}"));
    stage.show(&["network", "up", "--nodes", "3", "--dir", stage.network(), "--detach"])?;
    stage.show(&["network", "status"])?;
    let pids = pids(stage)?;
    ensure!(
        pids.len() == NODES.len(),
        "expected three running nodes, but the status lists {} processes",
        pids.len()
    );
    Ok(())
}

/// Returns the process ids of the running nodes.
fn pids(stage: &Stage) -> anyhow::Result<Vec<u64>> {
    let status = stage.json(&["network", "status"])?;
    Ok(nodes(&status).filter_map(|node| node.get("pid")?.as_u64()).collect())
}

/// Imports the data set, as one signed transaction for each record.
fn import(stage: &Stage) -> anyhow::Result<()> {
    stage.chapter("300 packages of Debian, then 120 security updates, each record a signed transaction");
    stage.show(&["tx", "import", PACKAGES, "--key", "package"])?;
    stage.show(&["tx", "import", UPDATES, "--key", "package"])?;
    Ok(())
}

/// Shows a block, a value and its history, and compares them with the imported files.
fn read(stage: &Stage) -> anyhow::Result<()> {
    stage.chapter("Blocks, reads, history");
    let entry = stage.json(&["get", KEY])?;
    let height = text(&entry, "/version/height")?;
    stage.show(&["block", "show", &height])?;
    stage.show(&["get", KEY])?;
    stage.show(&["scan", "liba", "--limit", "5"])?;
    stage.show(&["history", KEY])?;
    let latest = stage.last_record(UPDATES, "package", KEY)?;
    let value = text(&entry, "/value")?;
    ensure!(
        same(&value, &latest),
        "the value of {KEY} is not the last record of the file, but {value}"
    );
    expect_history(stage, 3)
}

/// Whether `value` is the JSON of `record`, with its fields in any order.
fn same(value: &str, record: &Value) -> bool {
    serde_json::from_str::<Value>(value).is_ok_and(|value| value == *record)
}

fn expect_history(stage: &Stage, count: usize) -> anyhow::Result<()> {
    let history = stage.json(&["history", KEY, "--limit", "100000"])?;
    let entries = history
        .pointer("/entries")
        .and_then(Value::as_array)
        .context("the output of `history` has no entries")?;
    ensure!(
        entries.len() == count,
        "{KEY} was written {count} times, but its history has {} entries",
        entries.len()
    );
    Ok(())
}

/// Sends SIGKILL to the leader while an import runs, and returns the name of that node.
fn kill_the_leader(stage: &Stage) -> anyhow::Result<String> {
    stage.chapter("The leader is killed during an import, and nothing is lost");
    // A fast machine may finish the import before the kill. If so, try again with a larger file.
    let mut written = 3_usize;
    for times in [40_usize, 160, 640] {
        let file = stage.repeated(&[PACKAGES, UPDATES], times)?;
        println!("(both files, {times} times over, to keep the network busy for a while)");
        let before = stage.height()?;
        let import = stage.begin(&["tx", "import", &file, "--key", "package"])?;
        stage.wait_until("the import has started", || Ok(stage.height()? > before))?;
        let status = stage.json(&["network", "status"])?;
        let leader = nodes(&status).find(|node| text(node, "/role").is_ok_and(|role| role == "leader"));
        let leader = leader.context("the network has no leader")?;
        let (name, pid) = (text(leader, "/name")?, leader.get("pid").and_then(Value::as_u64));
        let midst = import.runs()?;
        if midst {
            stage.kill(pid.context("the status has no process id for the leader")?)?;
        }
        let output = import.end()?;
        print!("{output}");
        written = written.saturating_add(times.saturating_mul(3));
        if midst {
            expect_history(stage, written)?;
            println!("(every record is there exactly once: {written} entries in the history of {KEY})");
            stage.show(&["network", "status"])?;
            return Ok(name);
        }
        println!("(the import finished before the kill; trying again with a larger file)");
    }
    bail!("the import ends before the leader can be killed, even with the largest file")
}

/// Restarts the killed node, and waits until it has caught up.
fn come_back(stage: &Stage, killed: &str) -> anyhow::Result<()> {
    stage.chapter("The killed node restarts and catches up");
    stage.show(&["network", "start", killed])?;
    stage.wait_until("all three nodes have executed the same tip", || {
        let status = stage.json(&["network", "status"])?;
        let stand = |node: &Value| Some((text(node, "/tip").ok()?, text(node, "/executed").ok()?));
        let stands: Option<Vec<_>> = nodes(&status).map(stand).collect();
        Ok(stands.is_some_and(|stands| stands.len() == NODES.len() && all_equal(&stands)))
    })?;
    stage.show(&["network", "status"])?;
    stage.show(&["get", KEY, "--consistency", "linearizable"])?;
    Ok(())
}

fn stop(stage: &Stage) -> anyhow::Result<()> {
    stage.chapter("The network stops");
    let pids = pids(stage)?;
    ensure!(
        pids.len() == NODES.len(),
        "expected three running nodes after the restart, but the status lists {} processes",
        pids.len()
    );
    stage.show(&["network", "down"])?;
    stage.wait_until("every node process has exited", || {
        let alive = |pid: &u64| command::answer("sh", ["-c", &format!("kill -0 {pid} && echo yes")]).is_some();
        Ok(!pids.iter().any(alive))
    })
}

/// Verifies each node's copy offline, as an auditor would.
fn verify(stage: &Stage) -> anyhow::Result<()> {
    stage.chapter("An auditor verifies all three copies, offline");
    let mut tips = Vec::new();
    for node in NODES {
        let (data, genesis) = (
            stage.in_network(&format!("{node}/data")),
            stage.in_network("genesis.toml"),
        );
        stage.show(&["verify", &data, "--genesis", &genesis])?;
        tips.push(text(&stage.json(&["verify", &data, "--genesis", &genesis])?, "/tip")?);
    }
    ensure!(
        tips.windows(2).all(|two| two.first() == two.last()),
        "the three copies are valid, but their tips differ: {tips:?}"
    );
    Ok(())
}

/// Corrupts one byte of a copy, and expects verification to report the height.
fn flip(stage: &Stage) -> anyhow::Result<()> {
    stage.chapter("One byte of a copy is changed, and verification locates it");
    let (data, genesis) = (stage.in_network("node1/data"), stage.in_network("genesis.toml"));
    let changed = stage.in_network("changed");
    stage.shell(&["cp", "-r", &data, &changed])?;
    let flipped = corrupt::flip_one_byte(Path::new(&changed), &stage.needles(&[PACKAGES, UPDATES])?)?;
    println!("(one byte changed: {flipped})");
    stage.show_failing(&["verify", &changed, "--genesis", &genesis], VERIFICATION_FAILED)?;
    let report = stage.json_failing(&["verify", &changed, "--genesis", &genesis], VERIFICATION_FAILED)?;
    let findings = report
        .pointer("/findings")
        .and_then(Value::as_array)
        .context("the output of `verify` has no findings")?;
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

/// How long one command may take.
const PATIENCE: Duration = Duration::from_secs(300);
