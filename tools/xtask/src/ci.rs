//! `cargo xtask test`: the checks of both tiers, in order.
//!
//! A failure of the first build ends the run. Otherwise every check runs, whatever fails.
//! The quick tier builds everything with cargo's `test` profile, and the full tier runs the programs as released. The
//! last line counts the tests and checks.

mod bft;
mod busy;
pub(crate) mod changed;
mod count;
mod part;
mod runner;
mod soak;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use clap::ValueEnum as _;
use count::Count;
pub(crate) use part::Part;
use runner::Binaries;

use crate::check::Outcome;
use crate::programs::Profile;
use crate::setup::Purpose;
use crate::{
    api, bench, book, command, demo, dist, hosts, install_test, lint, manual_test, monitoring_test, package, released,
    setup, spark,
};

const CLIPPY: &str = "clippy --workspace --all-targets --keep-going -- -D warnings";

/// A run of the checks.
struct Suite<'a> {
    root: &'a Path,
    environment: setup::Environment,
    target: PathBuf,
    /// The folder with the programs under test.
    programs: PathBuf,
    full: bool,
    started: Instant,
    count: Count,
}

/// Runs the quick tier, or the full one. If `named` has parts, it runs only those.
pub(crate) fn run(root: &Path, full: bool, named: &[Part]) -> anyhow::Result<()> {
    let parts = part::select(full, named);
    let mut suite = Suite::new(root, full)?;
    if parts != [Part::Api] {
        suite.build()?;
    }
    let mut failed = Vec::new();
    for &part in &parts {
        let failed_before = suite.count.failed;
        if let Err(error) = suite.run_part(part) {
            println!("   {}: FAILED: {error:#}", part::list(&[part]));
            suite.count.add(&Err(error));
        }
        if suite.count.failed > failed_before {
            failed.push(part);
        }
    }
    if full && !failed.is_empty() {
        println!("\nTo repeat what failed: cargo xtask test --full --parts {}", part::list(&failed));
    }
    suite.finish(&part::title(full, &parts))
}

/// `cargo xtask soak`.
pub(crate) fn soak(root: &Path, minutes: u64) -> anyhow::Result<()> {
    let mut suite = Suite::new(root, false)?;
    suite.build()?;
    suite.soak(minutes)?;
    suite.finish("soak")
}

/// Prints a heading, runs `work`, and prints how long it took.
fn timed<T>(name: &str, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    println!("\n== {name}");
    let started = Instant::now();
    let result = work();
    let seconds = started.elapsed().as_secs();
    match &result {
        Ok(_) => println!("   {name}: done after {seconds} s"),
        Err(error) => println!("   {name}: FAILED after {seconds} s: {error:#}"),
    }
    result
}

impl<'a> Suite<'a> {
    fn new(root: &'a Path, full: bool) -> anyhow::Result<Self> {
        let started = Instant::now();
        println!("== set-up");
        let mut environment = setup::prepare(root, Purpose::tier(full), false)?;
        environment.insert("INSTA_UPDATE".to_owned(), "no".to_owned());
        environment.insert(quipu_testkit::DEPTH.to_owned(), if full { "full" } else { "quick" }.to_owned());
        environment.extend(soak::seed_variables(quipu_testkit::first_seed()));
        let target = setup::target_directory(root)?;
        Ok(Self {
            root,
            environment,
            programs: Profile::of_tier(full).folder(&target),
            target,
            full,
            started,
            count: Count::default(),
        })
    }

    /// Runs one part with the built programs. No part depends on another.
    fn run_part(&mut self, part: Part) -> anyhow::Result<()> {
        let root = self.root;
        let programs = self.programs.clone();
        match part {
            Part::Checks => self.checks()?,
            Part::Tests if self.full => {
                for binaries in Binaries::FULL_TIER {
                    self.run_tests("tests", self.test_runner(binaries, &[], None))?;
                }
            }
            Part::Tests => self.run_tests("tests", self.test_runner(Binaries::All, &[], None))?,
            Part::Api => {
                self.check("listing of the public API", |suite| api::check_listing(root, &suite.environment));
                self.check("Rust API of the latest release", |suite| api::check_semver(root, &suite.environment));
            }
            Part::LongTests => {
                self.prepare_pkcs11();
                for binaries in Binaries::FULL_TIER {
                    self.run_tests(
                        "tests of the full tier only",
                        self.test_runner(binaries, &[], Some("full_tier::")),
                    )?;
                }
            }
            Part::Bft => {
                self.prepare_pkcs11();
                self.bft()?;
            }
            Part::Busy => {
                self.prepare_pkcs11();
                self.busy()?;
            }
            Part::Spark => self.spark()?,
            Part::Benchmarks => {
                self.check("benchmark against etcd", |_| bench::ratios::check(root, &programs));
                self.check("benchmark on long links", |_| bench::links::check(root, &programs));
                self.check("benchmark of the ceiling", |_| bench::ceiling::check(root, &programs));
                self.check("soak benchmark", |_| bench::soak::check(root, &programs));
            }
            Part::Installation => self.installation(),
            Part::Upgrades => self.upgrades()?,
            Part::Hosts => {
                for &step in hosts::Step::value_variants() {
                    self.check(&format!("{} in a guest", step.name()), |_| hosts::check(root, step, &programs, None));
                }
            }
            Part::Soak => self.soak(soak::FULL_TIER_MINUTES)?,
        }
        Ok(())
    }

    /// Installs the PKCS#11 tools. If that fails, the test that needs them reports it.
    fn prepare_pkcs11(&mut self) {
        if setup::prepare(self.root, Purpose::Pkcs11, false).is_ok() {
            let name = quipu_testkit::SshAgent::PKCS11_TOOLS.to_owned();
            self.environment.insert(name, self.target.display().to_string());
        }
    }

    /// Prints the last line, and fails if a test or check has failed.
    fn finish(self, what: &str) -> anyhow::Result<()> {
        println!("\n== done in {} s: {what}", self.started.elapsed().as_secs());
        println!("{}", self.count);
        ensure!(self.count.failed == 0, "{} tests failed; see above", self.count.failed);
        Ok(())
    }

    /// A cargo command; `arguments` are separated by spaces.
    fn cargo(&self, arguments: &str) -> Command {
        let mut cargo = command::cargo(self.root, &self.environment);
        cargo.args(arguments.split(' '));
        cargo
    }

    /// Builds the programs. The quick tier's tests share their profile, and fill the cores while a program waits for
    /// one crate.
    fn build(&self) -> anyhow::Result<()> {
        let mut cargo = Profile::of_tier(self.full).command(self.root, &self.environment);
        if !self.full {
            cargo.args(["--workspace", "--tests"]);
        }
        timed("build", || command::run(&mut cargo))
    }

    /// Runs and counts a check that can be skipped. A failure does not end the run.
    fn check(&mut self, name: &str, check: impl FnOnce(&Self) -> anyhow::Result<Outcome>) {
        let result = timed(name, || check(self)?.report(quipu_testkit::is_ci()));
        self.count.add(&result);
    }

    /// Runs and counts a cargo command, whose `arguments` are separated by spaces.
    fn check_with_cargo(&mut self, name: &str, arguments: &str) {
        self.check(name, |suite| command::run(&mut suite.cargo(arguments)).map(|()| Outcome::Passed));
    }

    /// The part [`Part::Checks`].
    fn checks(&mut self) -> anyhow::Result<()> {
        // The next checks use one thread or wait for nodes, so clippy runs beside them. Its second run then has little
        // to do but show the findings.
        let mut clippy = command::spawn_in_background(self.cargo(CLIPPY))?;
        self.static_checks();
        let checked = self.end_to_end();
        timed("rest of clippy's run", || Ok(clippy.wait()?))?;
        self.check_with_cargo("Rust lints", CLIPPY);
        self.check_with_cargo("examples in the API documentation", "test --workspace --doc --no-fail-fast");
        if self.full {
            self.check("API documentation", |suite| {
                let mut doc = suite.cargo("doc --no-deps --workspace --document-private-items");
                command::run(doc.env("RUSTDOCFLAGS", "-D warnings")).map(|()| Outcome::Passed)
            });
            // A build of the workspace turns on features, such as the ledger's `store`, that applications do not have.
            self.check_with_cargo("quipu-client on its own", "check --package quipu-client --examples");
        }
        checked
    }

    fn static_checks(&mut self) {
        self.check("format", |suite| {
            command::run(&mut suite.cargo("fmt --all --check")).context("run `cargo fmt --all`")?;
            Ok(Outcome::Passed)
        });
        self.check("Python lints and types", |suite| lint::python(suite.root, &suite.environment));
        self.check("JavaScript lints and types", |suite| lint::javascript(suite.root, &suite.environment));
        self.check("licences, sources and direction of dependencies", Self::supply_chain);
        if self.full {
            self.check("lints of Go, Java, the curl example and the workflows", |suite| {
                lint::examples_and_workflows(suite.root, &suite.environment)
            });
            self.check("the manual's site", |suite| book::check(suite.root, &suite.environment));
        }
    }

    fn supply_chain(&self) -> anyhow::Result<Outcome> {
        let Some(program) = setup::downloads::cargo_deny(&self.target) else {
            return Ok(Outcome::Skipped("cargo-deny is not installed"));
        };
        let mut deny = Command::new(program);
        deny.args(["--locked", "check", "licenses", "bans", "sources"]);
        command::run(deny.current_dir(self.root)).context("see deny.toml")?;
        Ok(Outcome::Passed)
    }

    /// Checks with the real programs, each counted as one test.
    fn end_to_end(&mut self) -> anyhow::Result<()> {
        let root = self.root;
        let programs = self.programs.clone();
        for page in manual_test::pages(root)? {
            self.check(&page, |_| manual_test::check(root, &page, &programs));
        }
        if !self.full {
            self.check("marks of unoptimised programs", |_| demo::unoptimised_test::check_marks(root, &programs));
        }
        self.check("demo", |_| demo::check(root, &programs));
        self.check("metrics, alerts and dashboard", |_| monitoring_test::check(root, &programs));
        Ok(())
    }

    /// Runs the example and the tests that need a Spark cluster.
    fn spark(&mut self) -> anyhow::Result<()> {
        let is_installed = self.environment.contains_key(quipu_testkit::SparkCluster::PACKAGES);
        self.check("example on Spark", |suite| {
            if !is_installed {
                return Ok(Outcome::Skipped("Java or Spark is not installed"));
            }
            spark::example(suite.root, &suite.programs).map(|()| Outcome::Passed)
        });
        if !is_installed {
            return Ok(());
        }
        self.run_tests("tests on a Spark cluster", self.test_runner(Binaries::Named("cli"), &[], Some("spark::")))
    }

    /// Tests each way to get the programs.
    fn installation(&mut self) {
        let root = self.root;
        let programs = self.programs.clone();
        self.check("unoptimised programs of the demo", |_| demo::unoptimised_test::check(root));
        self.check("Debian package", |_| {
            setup::prepare(root, Purpose::Package, false)?;
            package::check(root, &programs)
        });
        self.check("files of a release", |_| dist::check(root, &programs));
        self.check("install from a git URL", |suite| install_test::check(root, &suite.environment));
    }

    /// Builds each release, and runs the tests that need its programs.
    fn upgrades(&mut self) -> anyhow::Result<()> {
        let root = self.root;
        for release in released::ALL {
            let mut variables = None;
            self.check(&format!("build of release {}", release.commit), |suite| {
                variables = release.build(root, &suite.environment)?;
                Ok(variables.as_ref().map_or(released::NO_HISTORY, |_| Outcome::Passed))
            });
            let Some(variables) = variables else { continue };
            let mut runner = self.test_runner(Binaries::Named("compatibility"), &[], Some("released::"));
            runner.args(release.skipped_tests.iter().flat_map(|tests| ["--skip", tests]));
            runner.envs(variables);
            self.run_tests(&format!("compatibility with release {}", release.commit), runner)?;
        }
        Ok(())
    }
}
