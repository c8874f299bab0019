//! Tests of the expression language on its own, without a ledger.

mod fuzz;
mod host;
mod language;
mod level_6;
mod limits;

use quipu_fixtures::linked::rule;
use quipu_ledger::cel::{self, Budget, ErrorKind, Value};
use quipu_ledger::rule_list::RuleList;

/// The value as CEL text, or `unsupported`, `error` or `budget`; and the steps used at level 5.
fn run(source: &str, bindings: &[(&str, Value)], steps: u64) -> (String, u64) {
    run_with(source, bindings, Budget::new(steps))
}

fn run_with(source: &str, bindings: &[(&str, Value)], mut budget: Budget) -> (String, u64) {
    let outcome = match cel::eval(source, bindings, &mut budget) {
        Ok(Ok(value)) => value.to_string(),
        Ok(Err(error)) => {
            assert!(source.get(error.span).is_some_and(|part| !part.is_empty()), "{source}");
            if error.kind == ErrorKind::Budget { "budget" } else { "error" }.into()
        }
        Err(error) => {
            assert!(source.is_char_boundary(error.offset), "{source}");
            assert!(!error.message.contains(char::is_control), "{source}");
            "unsupported".into()
        }
    };
    (outcome, budget.used())
}

fn outcome(source: &str) -> String {
    run(source, &[], cel::EVAL_STEPS).0
}

/// The protocol level that a rule with this check needs. `None` if it does not compile.
fn level_of(check: &str) -> Option<u32> {
    Some(RuleList(vec![rule("only", check)]).compile().ok()?.level().0)
}

/// The cases of a table, which are separated by semicolons or line ends.
fn cases(table: &str) -> impl Iterator<Item = &str> {
    table.split([';', '\n']).map(str::trim).filter(|case| !case.is_empty())
}

#[track_caller]
fn all_give(expected: &str, table: &str) {
    for source in cases(table) {
        assert_eq!(outcome(source), expected, "{source}");
    }
}
