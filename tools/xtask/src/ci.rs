//! `cargo xtask test`: the checks of both tiers, in order.
//!
//! A failure of the formatter or the build ends the run. After them every check runs, whatever fails.
//! Everything is built with `--release`. The last line counts the tests and checks.

mod count;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, bail, ensure};
use count::Count;

use crate::check::Outcome;
use crate::setup::Purpose;
use crate::{bench, command, demo, install_test, lint, manual_test, monitoring_test, package, released, setup, spark};

/// A run of the checks.
struct Suite<'a> {
    root: &'a Path,
    environment: setup::Environment,
    target: PathBuf,
    full: bool,
    count: Count,
}

/// Runs the quick tier, or the full one.
pub(crate) fn run(root: &Path, full: bool) -> anyhow::Result<()> {
    let started = Instant::now();
    println!("== set-up");
    let mut environment = setup::prepare(root, Purpose::Tests, false)?;
    environment.push(("INSTA_UPDATE".to_owned(), "no".to_owned()));
    let tier = choose_tier(root, full, &mut environment);
    println!("\n== {tier}");
    let mut suite = Suite {
        root,
        environment,
        target: setup::target_directory(root)?,
        full,
        count: Count::default(),
    };
    suite.static_checks()?;
    suite.build()?;
    suite.end_to_end_beside_rust_lints()?;
    suite.tests()?;
    if full {
        suite.run_tests("tests of the full tier only", suite.test_runner(Some("full_tier::")))?;
        suite.spark()?;
        suite.check("benchmark against etcd", |suite| {
            bench::ratios::check(root, &suite.output_folder().join("release"))
        });
        suite.installation_and_upgrade()?;
    }
    println!("\n== done in {} s: {tier}", started.elapsed().as_secs());
    println!("{}", suite.count);
    ensure!(
        suite.count.failed == 0,
        "{} tests failed; see above",
        suite.count.failed
    );
    Ok(())
}

/// Adds the tier and its first seed to the environment, and describes them.
fn choose_tier(root: &Path, full: bool, environment: &mut setup::Environment) -> String {
    let name = quipu_testkit::FIRST_SEED;
    let commit = || command::git(root, &["rev-parse", "HEAD"]).and_then(|commit| seed_of(&commit));
    // The full tier asserts that its seeds meet every fault, which is known of the seeds from 1.
    let default = if full { 1 } else { commit().unwrap_or(1) };
    let seed = std::env::var(name).unwrap_or_else(|_| default.to_string());
    let description = format!("{} tier, {name}={seed}", if full { "full" } else { "quick" });
    environment.push((name.to_owned(), seed));
    environment.extend((!full).then(|| (quipu_testkit::QUICK.to_owned(), "1".to_owned())));
    description
}

/// The first eight hexadecimal digits of a commit id, as a number.
fn seed_of(commit: &str) -> Option<u64> {
    u64::from_str_radix(commit.get(..8)?, 16).ok()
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

impl Suite<'_> {
    /// A cargo command; `arguments` are separated by spaces.
    fn cargo(&self, arguments: &str) -> Command {
        let mut cargo = command::cargo(self.root, &self.environment);
        cargo.args(arguments.split(' '));
        cargo
    }

    /// Where the tier's programs go. The quick tier's are barely optimised, so they must not replace the real ones.
    fn output_folder(&self) -> PathBuf {
        if self.full {
            self.target.clone()
        } else {
            self.target.join("quick")
        }
    }

    /// A cargo command that compiles our crates with the tier's settings; `options` follow `command`.
    fn compile(&self, command: &str, options: &str) -> Command {
        let mut cargo = self.cargo(&format!("{command} --release --workspace"));
        if !self.full {
            cargo
                .args(["--config", ".config/quick-tier.toml", "--target-dir"])
                .arg(self.output_folder());
            // Compiled dependencies stay in the usual folder, which both tiers share.
            cargo.env("CARGO_BUILD_BUILD_DIR", &self.target);
        }
        cargo.args(options.split(' '));
        cargo
    }

    /// Runs and counts a check that can be skipped. A failure does not end the run.
    fn check(&mut self, name: &str, check: impl FnOnce(&Self) -> anyhow::Result<Outcome>) {
        let result = timed(name, || check(self)?.report(quipu_testkit::is_ci()));
        self.count.add(&result);
    }

    fn static_checks(&mut self) -> anyhow::Result<()> {
        timed("format", || command::run(&mut self.cargo("fmt --all --check"))).context("run `cargo fmt --all`")?;
        self.check("Python lints and types", |suite| {
            lint::python(suite.root, &suite.environment)
        });
        self.check("JavaScript lints and types", |suite| {
            lint::javascript(suite.root, &suite.environment)
        });
        self.check("licences, sources and direction of dependencies", Self::supply_chain);
        Ok(())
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

    fn build(&self) -> anyhow::Result<()> {
        println!("\nThe first run in a target folder compiles RocksDB and the other dependencies now.");
        timed("build", || {
            command::run(&mut self.compile("build", "--bins --tests --timings"))
        })
    }

    /// Runs every test, and the examples in the API documentation.
    fn tests(&mut self) -> anyhow::Result<()> {
        self.run_tests("tests", self.test_runner(None))?;
        let examples = self.compile("test", "--doc --no-fail-fast");
        self.run_tests("examples in the API documentation", examples)
    }

    /// The command that runs all tests, or only the ignored ones whose name contains `ignored`.
    fn test_runner(&self, ignored: Option<&str>) -> Command {
        let nextest = command::output_of("cargo", ["nextest", "--version"]).is_some();
        let mut runner = self.compile(
            if nextest { "nextest run" } else { "test" },
            "--tests --no-fail-fast --",
        );
        // Cargo's own runner knows nothing of the limits in .config/nextest.toml.
        runner.args((!nextest).then_some("--test-threads=1"));
        runner.args(ignored.into_iter().flat_map(|name| ["--ignored", name]));
        runner
    }

    /// Runs a test runner and counts its tests. Only a runner that reports no failed test, yet fails, ends the run.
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

    /// The end-to-end checks mostly wait for nodes, so clippy and rustdoc run meanwhile, at the lowest priority.
    fn end_to_end_beside_rust_lints(&mut self) -> anyhow::Result<()> {
        let clippy = self.cargo("clippy --workspace --all-targets --release --keep-going -- -D warnings");
        let mut doc = self.cargo("doc --no-deps --workspace --release --document-private-items");
        doc.env("RUSTDOCFLAGS", "-D warnings");
        // A build of the workspace turns on features, such as the ledger's `store`, that applications do not have.
        let client = self.cargo("check --package quipu-client --examples --release");
        let lints = std::thread::spawn(move || {
            // On Linux this affects only this thread and what it starts. If it fails, the lints merely take more CPU.
            let _ = rustix::process::nice(19);
            [
                ("Rust lints", clippy),
                ("API documentation", doc),
                ("quipu-client on its own", client),
            ]
            .map(|(name, mut cargo)| {
                let output = cargo.output();
                (name, command::display(&cargo), output)
            })
        });
        self.end_to_end()?;
        for (name, command_line, output) in lints.join().ok().context("the thread of the lints panicked")? {
            self.check(name, |_| {
                let output = output?;
                print!("$ {command_line}\n{}", String::from_utf8_lossy(&output.stderr));
                ensure!(output.status.success(), "`{command_line}` failed; see above");
                Ok(Outcome::Passed)
            });
        }
        Ok(())
    }

    /// Checks with the real programs, each counted as one test.
    fn end_to_end(&mut self) -> anyhow::Result<()> {
        let root = self.root;
        let programs = self.output_folder().join("release");
        for page in manual_test::pages(root)? {
            self.check(&page, |_| manual_test::check(root, &page, &programs));
        }
        self.check("demo", |_| demo::check(root, &programs));
        self.check("metrics, alerts and dashboard", |_| {
            monitoring_test::check(root, &programs)
        });
        Ok(())
    }

    /// Installs Spark, and runs its example and its tests. Only the full tier does.
    fn spark(&mut self) -> anyhow::Result<()> {
        let (root, programs) = (self.root, self.output_folder().join("release"));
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
        runner.env(
            quipu_testkit::SparkCluster::PACKAGES,
            setup::spark::packages(&self.target),
        );
        self.run_tests("tests on a Spark cluster", runner)
    }

    /// The slow end-to-end checks, which only the full tier runs.
    fn installation_and_upgrade(&mut self) -> anyhow::Result<()> {
        let root = self.root;
        let programs = self.output_folder().join("release");
        self.check("Debian package", |_| package::check(root, &programs));
        self.check("install from a git URL", |suite| {
            install_test::check(root, &suite.environment)
        });
        let mut release = None;
        self.check("build of the released commit", |suite| {
            release = released::build(root, &suite.environment)?;
            Ok(release.as_ref().map_or(released::NO_HISTORY, |_| Outcome::Passed))
        });
        let Some(release) = release else { return Ok(()) };
        let mut runner = self.test_runner(Some("released::"));
        runner.envs(release);
        self.run_tests("compatibility with the released programs", runner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_seed_derives_from_the_commit() {
        assert_eq!(seed_of("000001ff9a0c"), Some(511));
        assert_eq!(seed_of("cee339a"), None);
    }
}
