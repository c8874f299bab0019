//! Starts nextest, or else cargo's own test runner, and counts the results.

use std::process::Command;

use anyhow::bail;

use super::{Suite, timed};
use crate::{command, setup};

/// A selection of the workspace's test binaries.
#[derive(Clone, Copy)]
pub(super) enum Binaries {
    All,
    /// The tests of the libraries, which have the searches and sweeps. Only these are compiled with `--release`.
    Libraries,
    /// The other tests. Most of their work happens in the programs, so their own optimisation gains little.
    Programs,
    /// The integration tests of this name.
    Named(&'static str),
}

impl Binaries {
    /// The two selections that together are [`Self::All`], as the full tier runs them.
    pub(super) const FULL_TIER: [Self; 2] = [Self::Libraries, Self::Programs];

    fn options(self) -> Vec<&'static str> {
        match self {
            Self::All => vec!["--tests"],
            Self::Libraries => vec!["--release", "--lib", "--test=it"],
            Self::Programs => vec!["--bins", "--test=cli", "--test=cluster", "--test=compatibility"],
            Self::Named(name) => vec!["--test", name],
        }
    }
}

impl Suite<'_> {
    /// The command that runs the tests of `binaries`, or only the ignored ones whose name contains `ignored`.
    /// `options` go to the runner, and arguments that the caller adds go to the test binaries.
    pub(super) fn test_runner(&self, binaries: Binaries, options: &[&str], ignored: Option<&str>) -> Command {
        let has_nextest = setup::nextest().is_some();
        let mut runner = self.cargo(if has_nextest { "nextest run" } else { "test" });
        runner.args(["--workspace", "--no-fail-fast"]).args(binaries.options()).args(options).arg("--");
        // Cargo's own runner knows nothing of the limits in .config/nextest.toml.
        runner.args((!has_nextest).then_some("--test-threads=1"));
        // For most of these runs the group `idle` has no test, and its slots must not go to tests with real nodes.
        if ignored.is_some() || matches!(binaries, Binaries::Programs | Binaries::Named(_)) {
            runner.env("NEXTEST_TEST_THREADS", "8");
        }
        runner.args(ignored.into_iter().flat_map(|name| ["--ignored", name]));
        runner.env(quipu_testkit::PROGRAMS, &self.programs);
        runner
    }

    /// Runs a test runner and counts its tests. Only a runner that reports no failed test, yet fails, is an error.
    pub(super) fn run_tests(&mut self, name: &str, mut runner: Command) -> anyhow::Result<()> {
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_full_tier_selects_each_test_binary_once() {
        let root = crate::workspace_root().unwrap();
        let packages = cargo_metadata::MetadataCommand::new().current_dir(root).no_deps().exec().unwrap().packages;
        let options = Binaries::FULL_TIER.map(Binaries::options).concat();
        for target in packages.iter().flat_map(|package| &package.targets).filter(|target| target.test) {
            let option = match target.kind[0].to_string().as_str() {
                "lib" => "--lib".to_owned(),
                "bin" => "--bins".to_owned(),
                kind => format!("--{kind}={}", target.name),
            };
            assert_eq!(options.iter().filter(|given| **given == option).count(), 1, "{option}");
        }
    }

    #[test]
    fn tests_run_with_debug_assertions_unless_they_are_built_for_release() {
        let is_release = std::env::current_exe().unwrap().parent().unwrap().ends_with("release/deps");
        assert!(is_release || std::panic::catch_unwind(|| debug_assert!(is_release)).is_err());
    }
}
