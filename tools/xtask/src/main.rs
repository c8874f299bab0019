//! # xtask: the developers' commands
//!
//! `cargo xtask` sets up a fresh clone, and runs the demo, the tests and the benchmarks. It does not depend on RocksDB,
//! so it builds quickly and can install what RocksDB needs. `docs/contributing.md` describes the commands.
//!
//! | module | job |
//! | --- | --- |
//! | [`setup`] | finds or installs what the build and the tests need |
//! | [`programs`] | builds both programs, as released, for the tests or for the demo |
//! | [`ci`] | `cargo xtask test`: the checks of both tiers, in order; `cargo xtask soak` |
//! | [`check`] | the outcome of a check that may be skipped |
//! | [`tidy`] | checks of the repository that no standard tool does |
//! | [`lint`] | linters and type checkers for the languages other than Rust, and for the workflows |
//! | [`demo`] | the demo: a network whose leader is killed and whose copies are verified |
//! | [`manual_test`] | runs the manual's commands and compares their output |
//! | [`book`] | builds the manual as a site |
//! | [`install`] | installs both programs |
//! | [`install_test`] | tests the manual's `cargo install` command |
//! | [`released`] | builds the released commits for the compatibility tests |
//! | [`api`] | checks the public Rust API against its listing and the latest release |
//! | [`mod@package`] | builds the Debian package, and tests installing it |
//! | [`hosts`] | runs the package, the compose file and the chart in an emulated machine |
//! | [`dist`] | makes the files of a release, and tests installing them |
//! | [`third_party`] | the crates and npm packages in the programs, and their licence notices |
//! | [`advisories`] | looks up the shipped dependencies in the databases of vulnerabilities |
//! | [`monitoring_test`] | tests metrics, alerts and dashboard with Prometheus |
//! | [`spark`] | the example on a Spark cluster: an audit and a query |
//! | [`simulate`] | runs seeds of the simulator, or traces one |
//! | [`mutants`] | searches for the seed that kills each mutant of the consensus engines |
//! | [`mod@bench`] | `cargo xtask bench`: all benchmarks |
//! | [`cleanup`] | stops the networks of a run, however it ends |
//! | [`command`] | runs other programs |
#![forbid(unsafe_code)]
#![expect(clippy::print_stdout, reason = "printing to the terminal is this program's job")]

mod advisories;
mod api;
mod bench;
mod book;
mod check;
mod ci;
mod cleanup;
mod command;
mod demo;
mod dist;
mod hosts;
mod install;
mod install_test;
mod lint;
mod manual_test;
mod monitoring_test;
mod mutants;
mod package;
mod programs;
mod released;
mod setup;
mod simulate;
mod spark;
mod third_party;
mod tidy;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::{Parser, Subcommand};

/// Commands for developing Quipu; see docs/contributing.md.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Install what the build and the tests need, and compile RocksDB once for all cargo commands.
    Setup {
        /// Report what is missing without installing anything.
        #[arg(long)]
        check: bool,
        /// Include the programs that the full tier puts on the PATH, such as helm, kube-apiserver and go.
        #[arg(long)]
        full: bool,
    },
    /// Run every check: format, lints, documentation and tests. Installs the tools that they need.
    Test {
        /// Run the full tier: more seeds, longer chaos runs, the install from git, Spark, and the upgrade from the
        /// release.
        #[arg(long)]
        full: bool,
        /// Run only these parts of the full tier, separated by commas [default: all].
        #[arg(long, value_name = "PART", value_delimiter = ',', requires = "full", conflicts_with = "changed")]
        parts: Vec<ci::Part>,
        /// Run only the tests of the packages that differ from this commit, and of those that depend on them [default:
        /// HEAD].
        #[arg(long, value_name = "COMMIT", num_args = 0..=1, default_missing_value = "HEAD", conflicts_with = "full")]
        changed: Option<String>,
    },
    /// Repeat the simulators, the property tests and the chaos tests with new seeds, until one fails.
    Soak {
        /// Start no further round after this many minutes. With 0, run one round.
        minutes: u64,
    },
    /// Run the repository checks that clippy and cargo-deny cannot do. They are also part of `test`.
    Tidy,
    /// Check the shipped dependencies for known vulnerabilities. Needs the internet, cargo-deny, npm and pip-audit.
    Advisories,
    /// Check the public Rust API against its listing and the latest release. This is also part of `test --full`.
    Api {
        /// Rewrite the listing instead.
        #[arg(long)]
        write: bool,
    },
    /// Run the demo: start three nodes, import data, kill the leader, verify each copy, and detect tampering.
    ///
    /// Installs only what the build needs, and says so first. To start sooner, it builds the programs without
    /// optimisation.
    Demo(demo::Options),
    /// Build quipu and quipu-node as released, and install them.
    Install(install::Options),
    /// Build the manual as a site with search, in target/book.
    Book,
    /// Run the commands in the README and the manual, and compare what they print.
    #[command(alias = "readme")]
    Manual {
        /// Pages to test, such as docs/tutorial.md [default: all].
        pages: Vec<String>,
        /// Use the programs in this folder instead of building them.
        #[arg(long, value_name = "DIR")]
        programs: Option<PathBuf>,
    },
    /// Build the Debian package, with both programs, manual pages and completions.
    Package {
        /// Use the programs in this folder instead of building them.
        #[arg(long, value_name = "DIR")]
        programs: Option<PathBuf>,
        /// Test the package by installing it in a chroot and running nodes there. Needs root.
        #[arg(long)]
        play: bool,
    },
    /// Make the files of a release in target/dist, replacing that folder.
    ///
    /// They are a tarball of the programs, the Debian package, the Python wheel, the npm package, the Helm chart, a
    /// software bill of materials and checksums.
    Dist(dist::Options),
    /// Run the Debian package, the compose file and the Helm chart in an emulated machine. Needs root.
    Hosts(hosts::Options),
    /// Test the metrics, alert rules and dashboard with Prometheus on a live network.
    Observe {
        /// Use the programs in this folder instead of building them.
        #[arg(long, value_name = "DIR")]
        programs: Option<PathBuf>,
    },
    /// Set up Apache Spark, and run an example: audit an archive on a cluster, and query its tables in SQL.
    ///
    /// Installs Spark into the target folder, and Java if it is missing, and says so first.
    Spark {
        /// Use the programs in this folder instead of building them.
        #[arg(long, value_name = "DIR")]
        programs: Option<PathBuf>,
    },
    /// Run seeds of the deterministic simulator with fault injection, or print the trace of one seed.
    Simulate(simulate::Options),
    /// Run a benchmark. Without a name, run `ratios`.
    Bench(bench::BenchOptions),
    /// For each mutant of the consensus engines, find the first seed and the scenarios that kill it.
    Mutants {
        /// Try only the mutants whose name contains one of these comma-separated parts. `raft` or `paxos` selects
        /// those of that engine.
        #[arg(long, value_name = "PART", default_value = "")]
        name: String,
        /// Number of seeds to try.
        #[arg(long, value_name = "N", default_value_t = 2000)]
        seeds: u64,
        /// Write the results into the tables of mutants in the source.
        #[arg(long)]
        record: bool,
    },
}

fn main() -> ExitCode {
    match run(&Arguments::parse().task) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("\nxtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(task: &Task) -> anyhow::Result<()> {
    let root = workspace_root()?;
    setup::local_config::restart_without_variables(&root).context("cannot restart xtask")?;
    match task {
        Task::Setup { check, full } => setup::run(&root, *check, *full),
        Task::Test { full, parts, changed } => match changed {
            Some(commit) => ci::changed::run(&root, commit),
            None => ci::run(&root, *full, parts),
        },
        Task::Soak { minutes } => ci::soak(&root, *minutes),
        Task::Demo(options) => demo::run(&root, options),
        Task::Install(options) => install::run(&root, options),
        Task::Book => book::run(&root),
        Task::Manual { pages, programs } => manual_test::run(&root, pages, programs.as_deref()),
        Task::Package { programs, play } => package::run(&root, programs.as_deref(), *play),
        Task::Dist(options) => dist::run(&root, options),
        Task::Hosts(options) => hosts::run(&root, options),
        Task::Observe { programs } => monitoring_test::run(&root, programs.as_deref()),
        Task::Spark { programs } => spark::run(&root, programs.as_deref()),
        Task::Bench(options) => bench::run(&root, options),
        Task::Simulate(options) => simulate::run(&root, options),
        Task::Mutants { name, seeds, record } => mutants::run(&root, name, *seeds, *record),
        Task::Api { write } => api::run(&root, *write),
        Task::Tidy => tidy::run(&root),
        Task::Advisories => advisories::run(&root),
    }
}

/// Finds the root of the checkout, starting from this crate's folder under cargo and from the current folder otherwise.
fn workspace_root() -> anyhow::Result<PathBuf> {
    let start = match std::env::var_os("CARGO_MANIFEST_DIR") {
        Some(directory) => PathBuf::from(directory),
        None => std::env::current_dir()?,
    };
    let is_root = |directory: &&Path| directory.join("tools/xtask/Cargo.toml").is_file();
    let root = start.ancestors().find(is_root).context("not inside a checkout of Quipu")?;
    Ok(root.to_path_buf())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn benchmark_commands_parse() {
        Arguments::command().debug_assert();
        let parses = |line: &str| Arguments::try_parse_from(format!("xtask {line}").split(' ')).is_ok();
        for line in [
            "bench --programs a --against b --engine paxos",
            "bench latency --against a",
            "bench ratios --against a --etcd --workloads headline,lone --filled 1000 --rounds 1 --seconds 1",
        ] {
            assert!(parses(line), "{line}");
        }
        assert!(!parses("bench --save a ratios"));
    }
}
