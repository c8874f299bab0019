//! Differential test of the rule language: the evaluator in `verify.py` must give the same results and steps.

pub mod steps;

use std::collections::BTreeSet;

use quipu_fixtures::linked::rule;
use quipu_ledger::cel::{self, Budget, ErrorKind, Value};
use quipu_ledger::rule_list::{NamedRule, RuleList};
use quipu_testkit::{by_tier, first_seed};
use serde_json::{Value as Json, json};

use crate::policies::spec::{has_python, python};

fn to_json(value: &Value) -> Json {
    let content = match value {
        Value::Null => Json::Null,
        Value::Bool(flag) => flag.to_string().into(),
        Value::Int(number) => number.to_string().into(),
        Value::Decimal(number) => number.to_string().into(),
        Value::String(text) => text.as_str().into(),
        Value::Bytes(bytes) => hex::encode(bytes).into(),
        Value::List(elements) => elements.iter().map(to_json).collect(),
        Value::Map(entries) => entries.iter().map(|(key, value)| vec![to_json(key), to_json(value)]).collect(),
        Value::Type(kind) => kind.name().into(),
    };
    Json::Array(vec![value.type_of().name().into(), content])
}

/// Evaluates `source` with the JSON `doc` as a variable of that name. Returns the case as level 5 lists it.
pub fn evaluated(source: &str, doc: &str, mut budget: Budget) -> Json {
    let result = match Value::from_json(doc.as_bytes()).map(|doc| cel::eval(source, &[("doc", doc)], &mut budget)) {
        Err(_) => "invalid_json".to_owned(),
        Ok(Err(_)) => "unsupported".to_owned(),
        Ok(Ok(Err(error))) => match error.kind {
            ErrorKind::Evaluation => "error".to_owned(),
            ErrorKind::Budget => "exhausted".to_owned(),
            _ => panic!("{source}: {error}"),
        },
        // As text, because `serde_json` would not read the deepest values.
        Ok(Ok(Ok(value))) => to_json(&value).to_string(),
    };
    json!({ "source": source, "doc": doc, "budget": budget.limit(), "result": result, "steps": budget.used() })
}

/// The case as `expressions.py` has it, at level 5 or 6.
pub fn evaluated_at(level: u64, source: &str, doc: &str, limit: u64) -> Json {
    let budget = if level == 5 { Budget::new } else { Budget::at_level_6 };
    let mut case = evaluated(source, doc, budget(limit));
    case["level"] = level.into();
    case
}

/// A rule for every key, with these bits as `on`.
pub fn rule_on(on: u8, name: &str, check: &str) -> NamedRule {
    NamedRule { on, ..rule(name, check) }
}

/// A list of one rule, with the level that it needs, or `null` if it is invalid.
pub fn judged(check: &str, on: u8, prefix: &str) -> Json {
    let list = RuleList(vec![NamedRule { prefix: prefix.into(), ..rule_on(on, "only", check) }]);
    let level = list.compile().ok().map(|rules| rules.level().0);
    json!({ "check": check, "on": on, "prefix": prefix, "level": level })
}

/// Runs `expressions.py`, which must succeed, and returns what it printed.
pub fn run_script(arguments: &[&str]) -> String {
    let output = python("tests/independent/expressions.py").args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn generated_expressions_have_the_same_results_and_steps_in_python() {
    if !has_python() {
        return;
    }
    let count = by_tier(1_000, 100_000);
    let mut kinds = BTreeSet::new();
    let mut levels = BTreeSet::new();
    let cases = run_script(&["generate", &first_seed().to_string(), &count.to_string()]);
    assert_eq!(cases.lines().count(), count);
    for line in cases.lines() {
        let line: Json = serde_json::from_str(line).unwrap();
        for case in line["expressions"].as_array().unwrap() {
            let [source, doc, result] = ["source", "doc", "result"].map(|field| case[field].as_str().unwrap());
            let [level, limit] = ["level", "budget"].map(|field| case[field].as_u64().unwrap());
            assert_eq!(evaluated_at(level, source, doc, limit), *case);
            kinds.insert(result.split('"').nth(1).unwrap_or(result).to_owned());
        }
        let list = &line["lists"][0];
        let [check, prefix] = ["check", "prefix"].map(|field| list[field].as_str().unwrap());
        assert_eq!(judged(check, list["on"].as_u64().unwrap() as u8, prefix), *list);
        levels.insert(list["level"].as_u64());
    }
    assert_eq!(levels, [None, Some(5), Some(6)].into());
    for kind in "bool int decimal string list map invalid_json unsupported error exhausted".split(' ') {
        assert!(kinds.contains(kind), "no result is {kind}");
    }
}
