//! `rules test`: runs the tests of a rule file.

use std::path::PathBuf;

use clap::Args;
use quipu_ledger::display::escape_inline;
use quipu_ledger::governance::Level;
use quipu_ledger::operation::Namespace;
use serde::Serialize;

use super::case::{PASS, TestCase};
use super::file::RuleFile;
use super::verdict::{part_lines, unmatched};
use crate::commands::governance::reconfigure::printable;
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::{read_namespace, to_json};
use crate::output::rules::{bypass_warnings, offline_hazards};
use crate::output::text::counted;

#[derive(Args, Debug)]
pub(crate) struct Test {
    /// The rule file, at most 1 MiB; `-` is standard input.
    file: PathBuf,
    /// The namespace in which the tests write. It matters if a rule names its own namespace, as in `get` or `changes`.
    #[arg(long, default_value = "default", value_parser = read_namespace)]
    namespace: Namespace,
}

#[derive(Serialize)]
struct ReportView {
    rules: String,
    passed: String,
    failed: String,
    warnings: Vec<String>,
    tests: Vec<TestView>,
}

#[derive(Serialize)]
pub(super) struct TestView {
    name: String,
    line: String,
    expect: String,
    result: String,
    pub(super) ok: bool,
    /// Why the refusing rule gave neither true nor false.
    error: Option<String>,
    steps: String,
    budget: String,
    #[serde(skip)]
    pub(super) text: String,
}

pub(super) fn run_tests(file: &RuleFile, level: Level) -> Vec<TestView> {
    let run = |(line, case): &(usize, TestCase)| {
        let report = case.run(&file.rules, level);
        let refusal = report.refusal.as_ref();
        let steps = report.steps;
        let budget = report.budget;
        let result = refusal.map(|it| it.rule.name.as_str());
        let error = refusal.and_then(|it| it.error.clone());
        let ok = result == case.expected.as_deref();
        let name = escape_inline(case.name.as_bytes());
        let expect = case.expected.as_deref().unwrap_or(PASS).to_owned();
        let failed = format!("FAILED  {name} (line {line}): expected {expect}, but");
        let unmatched = unmatched(steps == 0);
        let text = match refusal {
            // A mistake in a test's value also makes a rule refuse, so the author should see the cause.
            _ if ok => {
                let cause = error.iter().map(|error| format!("; error: {}", printable(error)));
                format!("ok      {name} ({steps} of {budget} steps{unmatched}{})", String::from_iter(cause))
            }
            Some(refusal) => format!("{failed} rule '{}' refuses{}", refusal.rule.name, part_lines(refusal)),
            None => format!("{failed} the write passes{unmatched}"),
        };
        TestView {
            name: case.name.clone(),
            line: line.to_string(),
            result: result.unwrap_or(PASS).to_owned(),
            steps: steps.to_string(),
            budget: budget.to_string(),
            expect,
            ok,
            error,
            text,
        }
    };
    file.tests.iter().map(run).collect()
}

/// Runs the tests at the lowest level that the rules need, or at the last one that changed rules if more pass there.
/// Also returns a warning if the level decides a result.
fn run_at_best_level(file: &RuleFile) -> (Vec<TestView>, Option<String>) {
    let mut runs = [file.rules.level(), Level::APPLICATIONS].map(|level| (level, run_tests(file, level)));
    runs.sort_by_key(|(_, tests)| tests.iter().filter(|test| !test.ok).count());
    let [(level, tests), (other_level, others)] = runs;
    let differing = tests.iter().zip(others).find(|(test, other)| test.ok && !other.ok);
    let warning = differing.map(|(test, _)| {
        format!(
            "the test on line {} passes at protocol level {level}, but not at {other_level}; `quipu network status` \
             shows your chain's level",
            test.line
        )
    });
    (tests, warning)
}

impl Test {
    pub(super) fn run(&self, output: Output) -> Result<(), CliError> {
        let file = RuleFile::read(&self.file, &self.namespace)?;
        let (tests, level_warning) = run_at_best_level(&file);
        let list = file.rules.list();
        let [passed, failed] = [true, false].map(|ok| tests.iter().filter(|test| test.ok == ok).count());
        let lines = String::from_iter(tests.iter().map(|test| format!("{}\n", test.text)));
        let text =
            format!("{lines}{}; {} passed, {failed} failed", counted(list.0.len(), "rule"), counted(passed, "test"));
        let view = ReportView {
            rules: list.0.len().to_string(),
            passed: passed.to_string(),
            failed: failed.to_string(),
            warnings: [
                bypass_warnings(list),
                file.warnings(file.implied_policy(), Level::HIGHEST),
                offline_hazards(&file.rules, &self.namespace),
                Vec::from_iter(level_warning),
            ]
            .concat(),
            tests,
        };
        output.data(&to_json(&view), text)?;
        output.warn_all(&view.warnings);
        if failed > 0 {
            return Err(CliError::general("tests_failed", format!("{} failed", counted(failed, "test"))));
        }
        Ok(())
    }
}
