//! `cargo xtask spark`: archives a small network, audits the archive on a standalone Spark cluster, and queries the
//! ledger's tables with Spark SQL.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::ensure;
use quipu_testkit::SparkCluster;

use crate::cleanup::CleanupGuard;
use crate::demo::payments;
use crate::demo::runner::Runner;
use crate::setup::Purpose;
use crate::{command, demo, programs, setup};

/// A row that the query must print, without its spaces: the demo's bakery has received 100.00 and paid 12.50.
const EXPECTED_ROW: &str = "|cash|EUR|bakery|2|8750|";

/// Installs Spark if it is missing, and runs the example.
pub(crate) fn run(root: &Path, built: Option<&Path>) -> anyhow::Result<()> {
    println!("== What Spark needs");
    setup::prepare(root, Purpose::Spark, false)?;
    let programs = programs::given_or_built(root, built, programs::Profile::Release)?;
    let started = Instant::now();
    example(root, &programs)?;
    println!(
        "\nDone in {} s. The network and the cluster are stopped, and their files removed. See docs/spark.md.",
        started.elapsed().as_secs()
    );
    Ok(())
}

/// Runs the example with an installed Spark.
pub(crate) fn example(root: &Path, programs: &Path) -> anyhow::Result<()> {
    let packages = setup::spark::packages(&setup::target_directory(root)?);
    CleanupGuard::scope("spark", &programs.join("quipu"), |folder| {
        let runner = Runner::new(root, programs, folder);
        write_archive_and_tables(&runner)?;

        runner.heading("A standalone Spark cluster on loopback: one master and two workers");
        let cluster = SparkCluster::start(&packages, &folder.join("spark"), programs)?;
        println!("The master is {}.", cluster.url());
        let source = root.join("tools/spark/src");

        runner.heading("The audit runs on the cluster");
        let mut audit = cluster.driver("python3", &source);
        audit.args(["-m", "quipu_spark", "audit", "archive", "--genesis", "genesis.toml"]);
        command::run(audit.args(["--master", cluster.url()]).current_dir(runner.network()))?;

        runner.heading("Spark SQL adds up the postings of each account");
        let mut query = cluster.driver(cluster.submit(), &source);
        query.args(["--master", cluster.url()]);
        query.arg(root.join("tools/spark/examples/balances.py")).arg("tables");
        show_balances(query.current_dir(runner.network()))
    })
}

fn write_archive_and_tables(runner: &Runner) -> anyhow::Result<()> {
    runner.heading("A network of one node stores 300 packages of Debian");
    runner.show(&["network", "up", "--nodes", "1", "--dir", runner.network(), "--detach"])?;
    runner.show(&["tx", "import", demo::PACKAGES, "--key", "package"])?;
    payments::run(runner)?;
    runner.show(&["network", "down"])?;

    runner.heading("Its chain goes into an archive, and from there into Parquet tables");
    let [node, archive, tables] = ["node1", "archive", "tables"].map(|name| runner.in_network(name));
    runner.show(&["archive", "create", &node, "--to", &archive, "--segment-blocks", "4"])?;
    runner.show(&["export", &archive, "--format", "parquet", "--out", &tables])
}

/// Runs the query, and shows Spark's log only if it fails.
fn show_balances(query: &mut Command) -> anyhow::Result<()> {
    println!("$ {}", command::display(query));
    let output = query.output()?;
    let table = String::from_utf8_lossy(&output.stdout);
    print!("{table}");
    ensure!(
        output.status.success() && table.replace(' ', "").contains(EXPECTED_ROW),
        "the query should print the row {EXPECTED_ROW}; Spark's log:\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}
