//! Counts passed, failed and skipped tests for the last line of `cargo xtask test`.

use std::collections::BTreeSet;
use std::fmt;

use crate::check::Outcome;

/// Numbers of tests and checks.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Count {
    pub(super) passed: u64,
    pub(super) failed: u64,
    pub(super) skipped: u64,
}

impl Count {
    /// Adds the summaries of nextest (`Summary [..] 3 tests run: 2 passed, 1 failed`) and of cargo's own runner
    /// (`test result: ok. 2 passed; 0 failed; ...`). Ignored tests do not count: they are parts of other tests.
    pub(super) fn add_summaries(&mut self, lines: &[String]) {
        // nextest repeats the output of failed tests, indented. Their own `test result:` must not count.
        let is_summary =
            |line: &&String| line.trim_start().starts_with("Summary [") || line.starts_with("test result:");
        for line in lines.iter().filter(is_summary) {
            let words = line.split([' ', ',', ';', '(', ')']).filter(|word| !word.is_empty());
            for (number, what) in words.clone().zip(words.skip(1)) {
                let number = number.parse().unwrap_or(0);
                match what {
                    "passed" => self.passed = self.passed.saturating_add(number),
                    "failed" | "timed" => self.failed = self.failed.saturating_add(number),
                    _ => {}
                }
            }
        }
    }

    /// Takes the lines that [`quipu_testkit::skip`] wrote. The test runner has counted those tests as passed.
    pub(super) fn add_skipped(&mut self, records: &str) {
        let tests: BTreeSet<_> = records.lines().filter_map(|line| line.split('\t').next()).collect();
        let skipped = u64::try_from(tests.len()).unwrap_or(u64::MAX);
        self.passed = self.passed.saturating_sub(skipped);
        self.skipped = self.skipped.saturating_add(skipped);
    }

    /// Adds one check.
    pub(super) fn add(&mut self, result: &anyhow::Result<Outcome>) {
        let counter = match result {
            Ok(Outcome::Passed) => &mut self.passed,
            Ok(Outcome::Skipped(_)) => &mut self.skipped,
            Err(_) => &mut self.failed,
        };
        *counter = counter.saturating_add(1);
    }
}

impl fmt::Display for Count {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} passed, {} failed, {} skipped", self.passed, self.failed, self.skipped)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn summaries_are_counted() {
        let lines = [
            "     Summary [   0.005s] 5 tests run: 3 passed (1 slow), 1 failed, 1 timed out, 2 skipped",
            "test result: ok. 4 passed; 0 failed; 1 ignored; 0 measured; 9 filtered out; finished in 0.1s",
            "    test result: FAILED. 0 passed; 1 failed; 0 ignored; 0 measured; 45 filtered out; finished in 1.49s",
            "not a summary: 7 passed",
        ];
        let mut count = Count::default();
        count.add_summaries(&lines.map(str::to_owned));
        assert_eq!(count.to_string(), "7 passed, 2 failed, 0 skipped");
    }

    #[test]
    fn a_check_that_cannot_run_is_skipped_but_fails_under_ci() {
        let mut count = Count::default();
        count.add(&Outcome::Skipped("no tool").report(false));
        assert_eq!(count.to_string(), "0 passed, 0 failed, 1 skipped");
        count.add(&Outcome::Skipped("no tool").report(true));
        count.add(&Outcome::Passed.report(true));
        assert_eq!(count.to_string(), "1 passed, 1 failed, 1 skipped");
    }

    #[test]
    #[ignore = "started by the test below"]
    fn child_that_cannot_run() {
        quipu_testkit::skip("no tool");
        quipu_testkit::skip("no other tool");
    }

    #[test]
    fn a_test_that_cannot_run_is_skipped_but_fails_under_ci() {
        for (is_ci, expected) in [(false, "0 passed, 0 failed, 1 skipped"), (true, "0 passed, 1 failed, 0 skipped")] {
            let records = tempfile::NamedTempFile::new().unwrap();
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.args(["--ignored", "child_that_cannot_run"]).env_remove("CI");
            child.envs(is_ci.then_some(("CI", "true")));
            let output = child.env(quipu_testkit::SKIPPED_FILE, records.path()).output().unwrap();
            let lines: Vec<_> = String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect();
            let mut count = Count::default();
            count.add_summaries(&lines);
            count.add_skipped(&std::fs::read_to_string(records.path()).unwrap());
            assert_eq!(count.to_string(), expected);
        }
    }
}
