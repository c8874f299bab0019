//! # xtask: the developers' commands
//!
//! `cargo xtask` sets up a fresh clone, and runs the demo, the tests and the benchmarks. It does not depend on RocksDB,
//! so it builds quickly and can install what RocksDB needs. `docs/contributing.md` describes the commands.
//!
//! | module | job |
//! | --- | --- |
//! | [`setup`] | finds or installs what the build and the tests need |
//! | [`ci`] | `cargo xtask test`: the checks of both tiers, in order |
//! | [`check`] | the outcome of a check that may be skipped |
//! | [`tidy`] | checks of the repository that no standard tool does |
//! | [`lint`] | linters and type checkers for Python, JavaScript and TypeScript |
//! | [`demo`] | the demo: a network whose leader is killed and whose copies are verified |
//! | [`manual_test`] | runs the manual's commands and compares their output |
//! | [`install_test`] | tests the README's install command |
//! | [`released`] | builds the released commit for the compatibility tests |
//! | [`mod@package`] | makes the Debian package, and tests installing it |
//! | [`monitoring_test`] | tests metrics, alerts and dashboard with Prometheus |
//! | [`simulate`] | runs seeds of the simulator, or traces one |
//! | [`mutants`] | searches for the seed that kills each mutant of the Raft engine |
//! | [`mod@bench`] | the standard benchmarks |
//! | [`cleanup`] | stops the networks of a run, however it ends |
//! | [`command`] | runs other programs |
#![forbid(unsafe_code)]
#![expect(clippy::print_stdout, reason = "a developer's tool speaks to its terminal")]

mod bench;
mod check;
mod ci;
mod cleanup;
mod command;
mod demo;
mod install_test;
mod lint;
mod manual_test;
mod monitoring_test;
mod mutants;
mod package;
mod released;
mod setup;
mod simulate;
mod tidy;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::{Parser, Subcommand};

/// What developers of Quipu run.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Find or install what the build needs: libclang for RocksDB, a C++ compiler, the tools of the tests.
    Setup {
        /// Only look; install nothing.
        #[arg(long)]
        check: bool,
    },
    /// Run every check: format, lints, documentation, house rules, tests. Installs the tools that they need.
    Test {
        /// Run the full tier: more seeds, longer chaos runs, the install from git, and the upgrade from the release.
        #[arg(long)]
        full: bool,
    },
    /// Only the house rules.
    Tidy,
    /// Three nodes, a real data set, a killed leader, three verified copies, one flipped byte.
    ///
    /// Installs only what the build needs, and says so first.
    Demo {
        /// Leave the network running, and print its explorer's address and commands to try.
        #[arg(long)]
        keep: bool,
        /// Use the programs in this folder instead of building them.
        #[arg(long, value_name = "DIR")]
        programs: Option<PathBuf>,
    },
    /// Run the commands in the README and the manual, and compare what they print.
    #[command(alias = "readme")]
    Manual {
        /// Pages to test, such as docs/tutorial.md [default: all].
        pages: Vec<String>,
        /// Use the programs in this folder instead of building them.
        #[arg(long, value_name = "DIR")]
        programs: Option<PathBuf>,
    },
    /// Make the Debian package, with both programs, manual pages and completions.
    Package {
        /// Use the programs in this folder instead of building them.
        #[arg(long, value_name = "DIR")]
        programs: Option<PathBuf>,
        /// Install it in a small Debian of its own, and run nodes of it; needs root.
        #[arg(long)]
        play: bool,
    },
    /// Let Prometheus read a live network, our alerts and our dashboard.
    Observe {
        /// Use the programs in this folder instead of building them.
        #[arg(long, value_name = "DIR")]
        programs: Option<PathBuf>,
    },
    /// Run seeds of the simulated network under every fault; or show the trace of one.
    Simulate(simulate::Options),
    /// Measure the standard set on networks of one and three nodes, in under five minutes. Sets up what it needs.
    Bench(bench::Options),
    /// Measure what writers feel of a thousand subscribers and five hundred readers over HTTP.
    Audience(bench::read_load::Options),
    /// Bring a new node into a network with a million keys while writes go on, and kill it on its way.
    Join(bench::state_sync::Options),
    /// Search, for each planted bug of the ordering engine, the first seed that kills it and the scenarios that break.
    Mutants {
        /// Only those whose name holds this, or one of several, with commas between.
        #[arg(long, value_name = "PART", default_value = "")]
        name: String,
        /// How many seeds to try.
        #[arg(long, value_name = "N", default_value_t = 2000)]
        seeds: u64,
        /// Write the seeds that are found into the tables.
        #[arg(long)]
        record: bool,
    },
}

fn main() -> ExitCode {
    match run(&Arguments::parse().verb) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("\nxtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(verb: &Verb) -> anyhow::Result<()> {
    let root = workspace_root()?;
    match verb {
        Verb::Setup { check } => setup::run(&root, *check),
        Verb::Test { full } => ci::run(&root, *full),
        Verb::Demo { programs, keep } => demo::run(&root, programs.as_deref(), *keep),
        Verb::Manual { pages, programs } => manual_test::run(&root, pages, programs.as_deref()),
        Verb::Package { programs, play } => package::run(&root, programs.as_deref(), *play),
        Verb::Observe { programs } => monitoring_test::run(&root, programs.as_deref()),
        Verb::Bench(options) => bench::run(&root, options),
        Verb::Audience(options) => bench::read_load::run(&root, options),
        Verb::Join(options) => bench::state_sync::run(&root, options),
        Verb::Simulate(options) => simulate::run(&root, options),
        Verb::Mutants { name, seeds, record } => mutants::run(&root, name, *seeds, *record),
        Verb::Tidy => tidy::run(&root),
    }
}

/// The root of the checkout that this runs for: cargo says where the crate is; by hand, the current folder counts.
fn workspace_root() -> anyhow::Result<PathBuf> {
    let start = match std::env::var_os("CARGO_MANIFEST_DIR") {
        Some(directory) => PathBuf::from(directory),
        None => std::env::current_dir()?,
    };
    let is_root = |directory: &&Path| directory.join("tools/xtask/Cargo.toml").is_file();
    let root = start
        .ancestors()
        .find(is_root)
        .context("not inside a checkout of Quipu")?;
    Ok(root.to_path_buf())
}
