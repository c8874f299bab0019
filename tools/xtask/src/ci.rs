//! `cargo xtask test`: the checks of both tiers, in order.
//!
//! A failure of the programs' build ends the run. Otherwise every check runs, whatever fails.
//! Everything is built with `--release`. The last line counts the tests and checks.

mod background;
mod bft;
pub(crate) mod changed;
mod count;
mod part;
mod soak;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, bail, ensure};
use count::Count;
pub(crate) use part::Part;

use crate::check::Outcome;
use crate::setup::Purpose;
use crate::setup::quick_rustc::{self, Compiler};
use crate::{
    api, bench, book, command, demo, dist, install_test, lint, manual_test, monitoring_test, package, released, setup,
    spark,
};

/// A run of the checks.
struct Suite<'a> {
    root: &'a Path,
    environment: setup::Environment,
    target: PathBuf,
    /// The rustc wrapper that compiles and lints our crates in the quick tier.
    quick_rustc: PathBuf,
    full: bool,
    started: Instant,
    count: Count,
}

/// Runs the quick tier, or the full one. If `named` has parts, it runs only those.
pub(crate) fn run(root: &Path, full: bool, named: &[Part]) -> anyhow::Result<()> {
    let parts = part::select(full, named);
    let mut suite = Suite::new(root, full)?;
    // The other checks leave a core idle, because they use one thread or wait for nodes. So cargo runs beside them.
    println!(
        "\nBuilding in the background. The first run in a target folder compiles RocksDB and the other dependencies."
    );
    let mut programs = suite.compile("build", "--timings --bin quipu --bin quipu-node");
    // The quick tier needs these later, and they occupy the other cores while the programs wait for one crate.
    if !full {
        programs.args(["--lib", "--examples"]);
    }
    let mut programs = programs.spawn().context("cannot start cargo")?;
    if parts.contains(&Part::Checks) {
        suite.static_checks();
    }
    timed("rest of the programs' build", || {
        ensure!(programs.wait()?.success(), "see cargo's errors above");
        Ok(())
    })?;
    let mut failed = Vec::new();
    for &part in &parts {
        // The static checks above belong to the part `checks`, which is the first.
        let failed_before = if part == Part::Checks { 0 } else { suite.count.failed };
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
    timed("build", || command::run(&mut suite.compile("build", "--bins --tests")))?;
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
        environment.push(("INSTA_UPDATE".to_owned(), "no".to_owned()));
        environment.extend((!full).then(|| (quipu_testkit::QUICK.to_owned(), "1".to_owned())));
        environment.extend(soak::seed_variables(quipu_testkit::first_seed()));
        let target = setup::target_directory(root)?;
        Ok(Self {
            root,
            environment,
            quick_rustc: quick_rustc::install(&target.join("quick"), Compiler::Clippy)?,
            target,
            full,
            started,
            count: Count::default(),
        })
    }

    /// Runs one part with the built programs. No part depends on another.
    fn run_part(&mut self, part: Part) -> anyhow::Result<()> {
        let root = self.root;
        let programs = self.output_folder().join("release");
        match part {
            Part::Checks => {
                let background = self.start_background_jobs();
                let checked = self.end_to_end();
                // Even after an error, so that the jobs do not run beside the next part.
                self.report(background).and(checked)?;
            }
            Part::Tests => self.run_tests("tests", self.test_runner(None))?,
            Part::Api => {
                self.check("listing of the public API", |suite| api::check_listing(root, &suite.environment));
                self.check("Rust API of the latest release", |suite| api::check_semver(root, &suite.environment));
            }
            Part::LongTests => {
                self.prepare_pkcs11();
                self.run_tests("tests of the full tier only", self.test_runner(Some("full_tier::")))?;
            }
            Part::Bft => {
                self.prepare_pkcs11();
                self.bft()?;
            }
            Part::Spark => self.spark()?,
            Part::Benchmarks => {
                self.check("benchmark against etcd", |_| bench::ratios::check(root, &programs));
                self.check("benchmark on long links", |_| bench::links::check(root, &programs));
            }
            Part::Installation => self.installation(),
            Part::Upgrades => self.upgrades()?,
            Part::Soak => self.soak(soak::FULL_TIER_MINUTES)?,
        }
        Ok(())
    }

    /// Installs the PKCS#11 tools. If that fails, the test that needs them reports it.
    fn prepare_pkcs11(&mut self) {
        if setup::prepare(self.root, Purpose::Pkcs11, false).is_ok() {
            let name = quipu_testkit::SshAgent::PKCS11_TOOLS.to_owned();
            self.environment.push((name, self.target.display().to_string()));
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

    /// Where the tier's programs go. The quick tier's are barely optimised, so they must not replace the real ones.
    fn output_folder(&self) -> PathBuf {
        if self.full { self.target.clone() } else { self.target.join("quick") }
    }

    /// A cargo command that compiles our crates with the tier's settings; `options` follow `command`.
    fn compile(&self, command: &str, options: &str) -> Command {
        let mut cargo = self.compile_only(command);
        cargo.arg("--workspace").args(options.split(' '));
        cargo
    }

    /// Like [`Self::compile`], for the packages that the caller selects.
    fn compile_only(&self, command: &str) -> Command {
        let mut cargo = self.cargo(&format!("{command} --release"));
        if !self.full {
            cargo.env("RUSTC_WORKSPACE_WRAPPER", &self.quick_rustc);
            cargo.arg("--target-dir").arg(self.output_folder());
            // Compiled dependencies stay in the usual folder, which both tiers share.
            cargo.env("CARGO_BUILD_BUILD_DIR", &self.target);
        }
        cargo
    }

    /// Runs and counts a check that can be skipped. A failure does not end the run.
    fn check(&mut self, name: &str, check: impl FnOnce(&Self) -> anyhow::Result<Outcome>) {
        let result = timed(name, || check(self)?.report(quipu_testkit::is_ci()));
        self.count.add(&result);
    }

    fn check_format(&mut self) {
        self.check("format", |suite| {
            command::run(&mut suite.cargo("fmt --all --check")).context("run `cargo fmt --all`")?;
            Ok(Outcome::Passed)
        });
    }

    fn static_checks(&mut self) {
        self.check_format();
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

    /// The command that runs all tests, or only the ignored ones whose name contains `ignored`.
    fn test_runner(&self, ignored: Option<&str>) -> Command {
        self.runner_for("--tests", ignored)
    }

    /// Like [`Self::test_runner`], for the test binaries that cargo's options `targets` select.
    fn runner_for(&self, targets: &str, ignored: Option<&str>) -> Command {
        let nextest = setup::nextest().is_some();
        let mut runner =
            self.compile(if nextest { "nextest run" } else { "test" }, &format!("{targets} --no-fail-fast --"));
        // Cargo's own runner knows nothing of the limits in .config/nextest.toml.
        runner.args((!nextest).then_some("--test-threads=1"));
        // For most of these runs the group `idle` has no test, and its slots must not go to tests with real nodes.
        runner.envs(ignored.map(|_| ("NEXTEST_TEST_THREADS", "8")));
        runner.args(ignored.into_iter().flat_map(|name| ["--ignored", name]));
        runner
    }

    /// Runs a test runner and counts its tests. Only a runner that reports no failed test, yet fails, is an error.
    fn run_tests(&mut self, name: &str, mut runner: Command) -> anyhow::Result<()> {
        let skipped = tempfile::NamedTempFile::new()?;
        runner.env(quipu_testkit::SKIPPED_FILE, skipped.path());
        timed(name, || {
            println!("$ {}", command::display(&runner));
            let (succeeded, lines) = command::run_captured(&mut runner)?;
            let failed_before = self.count.failed;
            self.count.add_summaries(&lines);
            let records = std::fs::read_to_string(skipped.path())?;
            records.lines().for_each(|line| println!("   skipped: {line}"));
            self.count.add_skipped(&records);
            if !succeeded && self.count.failed == failed_before {
                bail!("{name}: the test runner failed; see above");
            }
            Ok(())
        })
    }

    /// Checks with the real programs, each counted as one test.
    fn end_to_end(&mut self) -> anyhow::Result<()> {
        let root = self.root;
        let programs = self.output_folder().join("release");
        for page in manual_test::pages(root)? {
            self.check(&page, |_| manual_test::check(root, &page, &programs));
        }
        self.check("demo", |_| demo::check(root, &programs));
        self.check("metrics, alerts and dashboard", |_| monitoring_test::check(root, &programs));
        Ok(())
    }

    /// Installs Spark, and runs its example and its tests. Only the full tier does.
    fn spark(&mut self) -> anyhow::Result<()> {
        let root = self.root;
        let programs = self.output_folder().join("release");
        let mut is_installed = false;
        self.check("example on Spark", |_| {
            is_installed = setup::prepare(root, Purpose::Spark, false).is_ok();
            if !is_installed {
                return Ok(Outcome::Skipped("Java or Spark is not installed"));
            }
            spark::example(root, &programs).map(|()| Outcome::Passed)
        });
        if !is_installed {
            return Ok(());
        }
        let mut runner = self.test_runner(Some("spark::"));
        runner.env(quipu_testkit::SparkCluster::PACKAGES, setup::spark::packages(&self.target));
        self.run_tests("tests on a Spark cluster", runner)
    }

    /// Tests each way to get the programs.
    fn installation(&mut self) {
        let root = self.root;
        let programs = self.output_folder().join("release");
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
            let mut runner = self.test_runner(Some("released::"));
            runner.args(release.skipped_tests.iter().flat_map(|tests| ["--skip", tests]));
            runner.envs(variables);
            self.run_tests(&format!("compatibility with release {}", release.commit), runner)?;
        }
        Ok(())
    }
}
